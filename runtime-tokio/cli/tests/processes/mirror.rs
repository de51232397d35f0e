//! A mirror as a real process: it serves a store while all members are down, stays within its
//! quota, and its accounting matches its disk after a kill at any moment.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;
use std::process::{Command, Stdio};

use crate::process::{TestNode, newer_packages, packages, quorate};
use crate::stores::{until, until_done};

/// Default number of times that the mirror is killed. `QUORATE_KILLS` overrides it.
const KILLS: usize = 4;

/// Starts the node with `quorate mirror serve`.
pub(crate) fn serve(node: &mut TestNode, terms: &[&str]) {
    let data = node.data.clone();
    node.start_as(|up| {
        // Reuse the arguments of `up`.
        let rest: Vec<_> = up.get_args().skip_while(|arg| *arg != "up").skip(1).collect();
        let mut command = quorate(&data, &["mirror", "serve"]);
        command.args(rest).args(terms);
        command
    });
}

/// Makes `mirror` trust `owner`, and makes `owner` use the mirror, with stores that are not encrypted.
pub(crate) fn use_mirror(owner: &TestNode, mirror: &TestNode) {
    mirror.run(&["mirror", "trust", &owner.id]).ok();
    let at = format!("{}@{}", mirror.id, mirror.listens());
    owner.run(&["mirror", "use", &at, "--plaintext"]).ok();
}

/// Returns the disk usage in bytes of each directory in `path`.
fn on_disk(path: &Path) -> BTreeMap<String, u64> {
    let folders = std::fs::read_dir(path).map(|entries| entries.flatten().collect::<Vec<_>>());
    let size = |folder: &std::fs::DirEntry| {
        let files = std::fs::read_dir(folder.path()).into_iter().flatten().flatten();
        let all = files.chain(std::fs::read_dir(path).into_iter().flatten().flatten());
        let here = all.filter(|at| at.path().starts_with(folder.path()));
        here.filter_map(|file| Some(file.metadata().ok()?.blocks() * 512)).sum::<u64>()
    };
    let folders = folders.unwrap_or_default();
    folders.iter().map(|at| (at.file_name().into_string().unwrap(), size(at))).collect()
}

/// Returns the size of each store in bytes according to the mirror's accounting.
fn accounted_bytes(mirror: &TestNode) -> BTreeMap<String, u64> {
    let status = mirror.run(&["mirror", "status", "--json"]).ok();
    let lines = status.lines().map(|line| serde_json::from_str::<serde_json::Value>(line).unwrap());
    let stores = lines.filter(|line| line["limit_bytes"].is_u64() && line["leaving"].is_null());
    stores
        .map(|line| (line["store"].as_str().unwrap().to_owned(), line["bytes"].as_u64().unwrap()))
        .collect()
}

#[tokio::test]
async fn a_new_member_syncs_from_the_mirror_while_all_members_are_down() {
    let (mut ada, mut ben, mut cai, mut mirror) =
        (TestNode::up(), TestNode::up(), TestNode::new(), TestNode::new());
    serve(&mut mirror, &[]);
    ada.admit(&ben);
    ada.run_with(&["import", "-"], packages(2_000).as_bytes()).ok();
    use_mirror(&ada, &mirror);
    // Ben writes too, and Cai gets a ticket that lists the mirror.
    ben.until("Ben is a member", |status| status["standing"] == "active").await;
    ben.synced().await;
    ben.run(&["put", "colour", "green"]).ok();
    ada.until("Ada has it", |_| ada.run(&["get", "colour"]).out == "green").await;
    let has_all = |status: &serde_json::Value| {
        ada.run(&["mirror", "renew"]);
        let side = ada.run(&["mirror", "list", "--json"]).ok();
        serde_json::from_str::<serde_json::Value>(&side).unwrap()["entries"] == status["entries"]
    };
    ada.until("the mirror is there, to be named in a ticket", has_all).await;
    let ticket = ada.run(&["invite", &cai.id]).ok();
    let digest = ada.until("the mirror has all", has_all).await["digest"].clone();
    let for_mirrors = ada.run(&["invite", "--mirror", &mirror.id, "--plaintext"]).ok();
    let audited = ada.run(&["mirror", "audit"]).ok();
    assert!(audited.contains("last audit: passed"), "{audited}");
    assert_eq!((ada.terminate(), ben.terminate()), (0, 0));

    cai.start();
    cai.run(&["join", ticket.trim()]).ok();
    let all = cai.until("Cai has it from the mirror", |status| status["digest"] == digest).await;
    assert_eq!(all["links"], 1, "connected only to the mirror");
    assert_eq!(cai.run(&["get", "colour"]).ok(), "green");
    cai.run(&["put", "shape", "round"]).ok();

    // A non-member gets no data from the mirror, with any ticket.
    let mut eve = TestNode::new();
    eve.start();
    let refused = eve.run(&["join", ticket.trim()]).refused(4);
    assert!(refused.contains("this ticket is for"), "{refused}");
    eve.run(&["join", for_mirrors.trim()]).ok();
    eve.until("Eve is turned away", |status| {
        status["disconnected"].as_object().is_some_and(|reasons| !reasons.is_empty())
    })
    .await;
    assert_eq!(eve.status()["entries"], 0);
    // Ada restarts and reads a value that was written while it was down.
    cai.until("the mirror has it", |_| cai.run(&["sync"]).code == 0).await;
    cai.kill();
    ada.start();
    assert_eq!(ada.run(&["get", "shape"]).ok(), "round", "by the first read");
}

#[tokio::test]
async fn reads_after_a_restart_wait_for_the_mirror_with_a_timeout() {
    let (mut ada, mut ben, mut mirror) = (TestNode::up(), TestNode::up(), TestNode::new());
    serve(&mut mirror, &[]);
    ada.admit(&ben);
    use_mirror(&ada, &mirror);
    ada.run(&["put", "colour", "red"]).ok();
    ben.until("Ben has it", |_| ben.run(&["get", "colour"]).out == "red").await;
    ada.synced().await;
    ben.until("Ben knows the mirror", |_| ben.run(&["sync", &mirror.id]).code == 0).await;
    let away = |ada: &mut TestNode, ben: &TestNode, colour: &str| {
        assert_eq!(ada.terminate(), 0);
        ben.run(&["put", "colour", colour]).ok();
        ben.run(&["sync", &mirror.id]).ok();
    };
    // Try each kind of read as the first request after a start.
    let reads = [&["get", "colour"][..], &["list"], &["heads", "colour"], &["export"]];
    for (n, read) in reads.into_iter().enumerate() {
        let colour = format!("colour-{n}");
        away(&mut ada, &ben, &colour);
        ada.start();
        let read = ada.run(read).ok();
        assert!(read.contains(&colour), "{read}");
    }
    // Without a running node, a command reads only local data.
    away(&mut ada, &ben, "green");
    assert_eq!(ada.run(&["get", "colour"]).ok(), "colour-3");

    // The mirror accepts connections but does not respond. The status shows the wait, and reads
    // proceed after a timeout.
    assert_eq!(ben.terminate(), 0);
    let signal = |name: &str| {
        let pid = mirror.pid().to_string();
        assert!(Command::new("kill").args([name, &pid]).status().unwrap().success());
    };
    signal("-STOP");
    // On a busy machine the wait can be over before a command has run.
    let shows_after_a_start = |ada: &mut TestNode, shows: &dyn Fn(&TestNode) -> bool| {
        (0..10).any(|_| {
            ada.start();
            let is_shown = shows(ada);
            assert_eq!(ada.terminate(), 0);
            is_shown
        })
    };
    assert!(shows_after_a_start(&mut ada, &|it| it.status()["awaits"][0] == mirror.id));
    let text = "wait for a sync with the mirror";
    assert!(shows_after_a_start(&mut ada, &|it| it.run(&["status"]).ok().contains(text)));
    ada.start();
    assert_eq!(ada.run(&["get", "colour"]).ok(), "colour-3");
    assert_eq!(ada.status()["awaits"], serde_json::json!([]));
    signal("-CONT");
    ada.until("it comes all the same", |_| ada.run(&["get", "colour"]).out == "green").await;

    // A removed mirror is listed as removed, and `mirror use` readmits it.
    ada.run(&["remove", &mirror.id]).ok();
    let listed = ada.run(&["mirror", "list"]).ok();
    assert!(listed.contains("removed from the store"), "{listed}");
    ada.run(&["put", "colour", "blue"]).ok();
    ada.run(&["mirror", "use", &format!("{}@{}", mirror.id, mirror.listens()), "--plaintext"]).ok();
    ada.until("it has all again", |_| ada.run(&["sync", &mirror.id]).code == 0).await;
    let listed = ada.run(&["mirror", "list"]).ok();
    assert!(!listed.contains("removed"), "{listed}");

    // After its store is deleted from the mirror, the node no longer waits for that mirror.
    let store = ada.status()["store"].as_str().unwrap().to_owned();
    ada.run(&["mirror", "delete", &store]).ok();
    assert_eq!(ada.terminate(), 0);
    signal("-STOP");
    ada.start();
    assert_eq!(ada.status()["awaits"], serde_json::json!([]));
    signal("-CONT");
}

#[tokio::test]
async fn reads_raise_the_priority_of_a_store_also_across_a_restart() {
    let (mut owner, mut reader, mut mirror) = (TestNode::up(), TestNode::new(), TestNode::new());
    let terms = ["--read-priority", "3"];
    serve(&mut mirror, &terms);
    owner.run(&["put", "colour", "green"]).ok();
    use_mirror(&owner, &mirror);
    let has_all = |status: &serde_json::Value| {
        owner.run(&["mirror", "renew"]);
        let side = owner.run(&["mirror", "list", "--json"]).ok();
        serde_json::from_str::<serde_json::Value>(&side).unwrap()["entries"] == status["entries"]
    };
    owner.until("the mirror is there, to be named in a ticket", has_all).await;
    let ticket = owner.run(&["invite", &reader.id]).ok();
    owner.until("the mirror has all", has_all).await;
    owner.run(&["mirror", "audit"]).ok();
    assert_eq!(owner.terminate(), 0);
    let status = |mirror: &TestNode| mirror.run(&["mirror", "status"]).ok();
    assert!(!status(&mirror).contains("raised"), "writes and audits are no reads");

    reader.start();
    reader.run(&["join", ticket.trim()]).ok();
    let raised = "reads have raised its priority from 0 to 1";
    mirror.until("the read counts", |_| status(&mirror).contains(raised)).await;
    assert_eq!((reader.terminate(), mirror.terminate()), (0, 0));
    serve(&mut mirror, &terms);
    assert!(status(&mirror).contains(raised));
    assert_eq!(mirror.terminate(), 0);
    serve(&mut mirror, &[]);
    assert!(!status(&mirror).contains("raised"), "without a limit, reads do not count");
}

#[tokio::test]
async fn a_mirror_stays_within_its_quota_whatever_is_offered() {
    let mut mirror = TestNode::new();
    let quota: u64 = 4_500_000;
    serve(&mut mirror, &["--quota", "4500kB", "--owner-quota", "2200kB", "--grace", "1s"]);
    // One owner's store is four times the mirror's quota.
    let owners = [TestNode::up(), TestNode::up(), TestNode::up()];
    let line = |n: usize| format!("{{\"key\":\"{n:06}\",\"value\":\"{n:x>50000}\"}}\n");
    let much: String = (0..400).map(line).collect();
    assert!(much.len() as u64 >= 4 * quota);
    owners[0].run_with(&["import", "-", "--value", "value"], much.as_bytes()).ok();
    owners.iter().for_each(|owner| drop(mirror.run(&["mirror", "trust", &owner.id]).ok()));
    let at = format!("{}@{}", mirror.id, mirror.listens());
    owners[0].run(&["mirror", "use", &at, "--plaintext"]).ok();
    owners[1].run(&["mirror", "use", &at, "--plaintext"]).ok();
    let refused = owners[2].run(&["mirror", "use", &at, "--plaintext"]).refused(4);
    assert!(refused.contains("all its space is reserved"), "{refused}");
    let mirrored = mirror.data.join("mirrored");
    let stored_bytes = || {
        let bytes = on_disk(&mirrored).values().sum::<u64>();
        assert!(bytes <= quota, "{bytes} bytes");
        bytes
    };
    mirror.until("it has as much as it may", |_| stored_bytes() > 1_200_000).await;
    // A full store accepts no more entries, but still passes audits.
    for _ in 0..20 {
        owners[0].run(&["sync", "--wait", "0"]);
        stored_bytes();
    }
    let audited =
        owners[0].run(&["mirror", "renew"]).ok() + &owners[0].run(&["mirror", "audit"]).ok();
    assert!(audited.contains("last audit: passed"), "{audited}");
    // After a restart, the mirror has both stores and is still within its quota.
    mirror.kill();
    serve(&mut mirror, &["--quota", "4500kB", "--owner-quota", "2200kB", "--grace", "1s"]);
    mirror
        .until("both are there", |_| {
            accounted_bytes(&mirror).len() == 2 && stored_bytes() > 1_200_000
        })
        .await;
    mirror.until("it shows what it has", |_| owners[0].run(&["mirror", "audit"]).code == 0).await;
}

#[tokio::test]
async fn a_full_mirror_retains_leased_stores_and_resumes_after_pruning() {
    let (mut owner, mut mirror) = (TestNode::up(), TestNode::new());
    let quota: u64 = 14_000_000;
    serve(&mut mirror, &["--quota", "14MB", "--owner-quota", "14MB", "--grace", "1s"]);
    use_mirror(&owner, &mirror);
    let write = |owner: &TestNode, bytes: usize| {
        let value = "x".repeat(bytes);
        let line = |n: usize| format!("{{\"key\":\"{n:03}\",\"value\":\"{n}{value}\"}}\n");
        let lines: String = (0..300).map(line).collect();
        owner.run_with(&["import", "-", "--value", "value"], lines.as_bytes()).ok();
    };
    let side = |owner: &TestNode| {
        owner.run(&["mirror", "renew"]);
        let side = owner.run(&["mirror", "list", "--json"]).ok();
        serde_json::from_str::<serde_json::Value>(&side).unwrap()
    };
    write(&owner, 90_000);
    owner
        .until("the mirror reports that it is full", |_| side(&owner)["lacks"].as_u64() > Some(0))
        .await;
    assert!(owner.run(&["sync", "--wait", "20"]).ok().contains("full"));

    // All data is live, and is twice the mirror's quota. These two keys were written by one entry,
    // which can then be pruned.
    owner.run(&["put", "000", "short"]).ok();
    owner.run(&["put", "001", "short"]).ok();
    assert!(owner.run(&["store", "prune"]).ok().contains("were pruned"));
    for _ in 0..10 {
        assert!(side(&owner)["refusal"].is_null());
        let stored = on_disk(&mirror.data.join("mirrored"));
        assert!(stored.len() == 1 && stored.values().sum::<u64>() <= quota + 16_384, "{stored:?}");
    }
    assert_eq!(accounted_bytes(&mirror).len(), 1, "it is leased, and does not leave");
    assert_eq!(mirror.run(&["gc", "history"]).ok(), "nothing has been evicted\n");

    // Overwrite the data with small values, so that the pruned store fits.
    write(&owner, 100);
    for n in 0..6 {
        owner.run(&["put", &format!("{n:03}"), &"x".repeat(40_000)]).ok();
    }
    owner.run(&["store", "prune"]).ok();
    let has_all = |status: &serde_json::Value| {
        let side = side(&owner);
        side["lacks"].is_null() && side["entries"] == status["entries"]
    };
    owner.until("the mirror has all that lasts", has_all).await;
    owner.run(&["put", "shape", "round"]).ok();
    let goes_on = |_: &_| owner.run(&["sync", "--wait", "20"]).out.contains("in sync");
    owner.until("the mirror accepts new entries", goes_on).await;
    assert_eq!((owner.terminate(), mirror.terminate()), (0, 0));
}

#[tokio::test]
async fn a_mirror_is_a_member_once_its_use_is_reported() {
    let (owner, mut mirror) = (TestNode::up(), TestNode::new());
    serve(&mut mirror, &[]);
    use_mirror(&owner, &mirror);
    let status = owner.status();
    let mut members = status["members"].as_array().unwrap().iter();
    assert!(members.any(|member| member["node"] == mirror.id.as_str()), "{status:#}");
}

#[tokio::test]
async fn a_mirror_token_can_be_revoked() {
    let (owner, mut mirror) = (TestNode::up(), TestNode::new());
    serve(&mut mirror, &[]);
    let issue_token = |mirror: &TestNode| {
        let token = mirror.run(&["mirror", "token", &owner.id, "--quota", "20MB"]).ok();
        token.trim().to_owned()
    };
    let token = issue_token(&mirror);
    owner.run(&["mirror", "use", &token, "--plaintext"]).ok();
    let listed = mirror.run(&["mirror", "token", "--list"]).ok();
    assert!(listed.starts_with(&owner.id) && listed.contains("20.0 MB, until 20"), "{listed}");

    // While the owner's token is valid, a deleted store is uploaded again.
    let store = owner.status()["store"].as_str().unwrap().to_owned();
    let stdout = mirror.run(&["mirror", "delete", &store]).ok();
    assert!(
        stdout.contains("will upload the store again") && stdout.contains("--revoke"),
        "{stdout}"
    );
    owner.run(&["mirror", "renew"]).ok();
    let stdout = mirror.run(&["mirror", "token", &owner.id[..10], "--revoke"]).ok();
    assert!(stdout.contains(&format!("`quorate mirror delete {}`", &store[..10])), "{stdout}");
    assert_eq!(mirror.run(&["mirror", "token", "--list"]).ok(), "");
    let stdout = mirror.run(&["mirror", "delete", &store]).ok();
    assert_eq!(stdout, format!("deleted {}\n", &store[..10]));
    mirror.kill();
    serve(&mut mirror, &[]);
    let refused = owner.run(&["mirror", "use", &token, "--plaintext"]).refused(4);
    assert!(refused.contains("was revoked"), "{refused}");
    owner.run(&["mirror", "use", &issue_token(&mirror), "--plaintext"]).ok();

    // A trusted owner also uploads its store again.
    mirror.run(&["mirror", "trust", &owner.id]).ok();
    let stdout = mirror.run(&["mirror", "delete", &store]).ok();
    assert!(stdout.contains(&format!("`quorate mirror trust {} --remove`", owner.id)), "{stdout}");
}

#[tokio::test]
async fn a_mirrored_store_with_a_corrupt_log_is_fetched_again() {
    let (owner, mut mirror) = (TestNode::up(), TestNode::new());
    serve(&mut mirror, &[]);
    use_mirror(&owner, &mirror);
    owner.run_with(&["import", "-"], packages(500).as_bytes()).ok();
    owner.until("the mirror has it", |_| owner.run(&["sync", &mirror.id]).code == 0).await;
    assert_eq!(mirror.terminate(), 0);
    let store = mirror.data.join("mirrored").join(owner.status()["store"].as_str().unwrap());
    let log = std::fs::OpenOptions::new().write(true).open(store.join("log.redb")).unwrap();
    log.write_all_at(&[7; 4096], 0).unwrap();
    serve(&mut mirror, &[]);
    owner.until("the mirror has it again", |_| owner.run(&["sync", &mirror.id]).code == 0).await;
    assert!(store.join("log.damaged").exists(), "the corrupt log must be retained");
    // An audit needs a receipt for some entries, and one just after `sync` may have none.
    let is_counted = |_: &_| !owner.run(&["mirror", "renew"]).ok().contains("had 0 entries");
    owner.until("the receipt has the entries", is_counted).await;
    let audited = owner.run(&["mirror", "audit"]).ok();
    assert!(audited.contains("last audit: passed"), "{audited}");
    assert_eq!(mirror.terminate(), 0);
}

#[tokio::test]
async fn the_only_member_gets_a_deleted_secondary_store_back_from_its_mirror() {
    let mut owner = TestNode::up();
    let mut mirror = TestNode::new();
    serve(&mut mirror, &[]);
    owner.run(&["store", "create", "vault"]).ok();
    mirror.run(&["mirror", "trust", &owner.id]).ok();
    let at = format!("{}@{}", mirror.id, mirror.listens());
    owner.run(&["mirror", "use", &at, "--all-stores", "--plaintext"]).ok();
    owner.run(&["--store", "vault", "put", "key", "value"]).ok();
    let has_it = |_: &_| owner.run(&["--store", "vault", "sync", &mirror.id]).code == 0;
    owner.until("the mirror has it", has_it).await;
    assert_eq!(owner.terminate(), 0);
    std::fs::remove_file(owner.data.join("stores/vault/log.redb")).unwrap();
    owner.start();
    let is_back = |_: &_| owner.run(&["--store", "vault", "get", "key"]).code == 0;
    owner.until("the key is back", is_back).await;
    let writes = |_: &_| owner.run(&["--store", "vault", "put", "key", "new"]).code == 0;
    owner.until("it accepts writes", writes).await;
}

#[tokio::test]
async fn a_mirror_gets_every_store_and_no_plaintext_by_default() {
    let (ada, ben, mut mirror) = (TestNode::up(), TestNode::up(), TestNode::new());
    serve(&mut mirror, &[]);
    let at = format!("{}@{}", mirror.id, mirror.listens());
    for owner in [&ada, &ben] {
        mirror.run(&["mirror", "trust", &owner.id]).ok();
        let refused = owner.run(&["mirror", "use", &at]).refused(4);
        assert!(refused.contains("`main` is not encrypted"), "{refused}");
        let refused = owner.run(&["invite", "--mirror", &mirror.id]).refused(4);
        assert!(refused.contains("is not encrypted"), "{refused}");
    }

    // Encrypting a store does not hide its earlier writes.
    ben.run(&["put", "pin", "4711"]).ok();
    ben.run(&["store", "seal"]).ok();
    let refused = ben.run(&["mirror", "use", &at]).refused(4);
    assert!(refused.contains("from before it was encrypted"), "{refused}");
    assert!(accounted_bytes(&mirror).is_empty());

    ada.run(&["store", "seal"]).ok();
    ada.run(&["put", "pin", "4711"]).ok();
    ada.run(&["mirror", "use", &at]).ok();
    ada.run(&["store", "create", "vault"]).ok();
    until(&ada, &["--store", "vault", "put", "pin", "0815"], "").await;
    until(&ada, &["--store", "vault", "sync", &mirror.id], "in sync").await;
    assert_eq!(accounted_bytes(&mirror).len(), 2);
}

#[tokio::test]
async fn a_remaining_member_renews_the_leases_of_a_removed_one() {
    let (ada, mut ben, mut mirror) = (TestNode::up(), TestNode::up(), TestNode::new());
    serve(&mut mirror, &[]);
    ada.run(&["store", "seal"]).ok();
    ada.admit(&ben);
    ada.run(&["store", "create", "vault"]).ok();
    until(&ben, &["--store", "vault", "put", "pin", "4711"], "").await;
    let token = mirror.run(&["mirror", "token", &ben.id]).ok();
    ben.run(&["mirror", "use", token.trim()]).ok();
    until(&ada, &["sync", &mirror.id], "in sync").await;
    until(&ada, &["--store", "vault", "sync", &mirror.id], "in sync").await;
    ben.kill();

    ada.run(&["remove", &ben.id]).ok();
    until(&ada, &["mirror", "renew"], "vault").await;
    ada.run(&["store", "create", "later"]).ok();
    mirror.until("it has the new store too", |_| accounted_bytes(&mirror).len() == 3).await;

    // Once the mirror no longer admits the removed member, the leases would lapse.
    mirror.run(&["mirror", "token", &ben.id, "--revoke"]).ok();
    ada.run(&["mirror", "renew"]).refused(4);
    let doctor = ada.run(&["doctor"]);
    assert!(doctor.code == 1 && doctor.out.contains("refuses the store"), "{doctor:?}");
}

async fn until_expelled(member: &TestNode, removed: &TestNode) {
    let is_gone = |it: &serde_json::Value| it["node"] == removed.id && it["state"] == "removed";
    until_done(member, &["--store", "vault", "status", "--json"], |done| {
        let status: serde_json::Value = serde_json::from_str(&done.out).unwrap_or_default();
        status["members"].as_array().is_some_and(|members| members.iter().any(is_gone))
    })
    .await;
}

#[tokio::test]
async fn a_mirror_does_not_serve_a_secondary_store_to_its_removed_creator() {
    let mut owner = TestNode::up();
    let mut creator = TestNode::up();
    let mut mirror = TestNode::new();
    serve(&mut mirror, &[]);
    owner.admit(&creator);
    creator.until("it is a member", |status| status["standing"] == "active").await;
    until(&creator, &["store", "create", "vault"], "").await;
    use_mirror(&owner, &mirror);
    let at = format!("{}@{}", mirror.id, mirror.listens());
    owner.run(&["mirror", "use", &at, "--all-stores", "--plaintext"]).ok();
    let mirror_id = mirror.id.clone();
    let sync = ["--store", "vault", "sync", &mirror_id];
    until(&creator, &sync, "in sync").await;
    // It misses its removal, and so keeps the store open.
    assert_eq!(creator.terminate(), 0);

    owner.run(&["remove", &creator.id]).ok();
    until_expelled(&owner, &creator).await;
    owner.run(&["--store", "vault", "put", "later", "secret"]).ok();
    until(&owner, &sync, "in sync").await;
    assert!(!owner.run(&["doctor"]).out.contains("may still serve"));
    assert_eq!(owner.terminate(), 0);
    mirror.kill();
    serve(&mut mirror, &[]);

    creator.start();
    assert_ne!(creator.run(&sync).code, 0);
    assert_ne!(creator.run(&["--store", "vault", "get", "later"]).out, "secret");
}

#[tokio::test]
async fn a_mirror_that_awaits_lost_members_is_reported_and_still_returns_the_store() {
    let [mut survivor, mut creator, mut third] = [(); 3].map(|()| TestNode::up());
    let mut mirror = TestNode::new();
    serve(&mut mirror, &[]);
    survivor.admit(&creator);
    survivor.admit(&third);
    until(&creator, &["store", "create", "vault"], "").await;
    let at = format!("{}@{}", mirror.id, mirror.listens());
    for member in [&survivor, &creator, &third] {
        until(member, &["--store", "vault", "put", "key", "value"], "").await;
    }
    for owner in [&survivor, &creator] {
        use_mirror(owner, &mirror);
        owner.run(&["mirror", "use", &at, "--all-stores", "--plaintext"]).ok();
        until(owner, &["sync"], "in sync").await;
    }
    creator.kill();
    third.kill();
    survivor.run(&["remove", &creator.id]).ok();
    until_done(&survivor, &["doctor"], |done| done.out.contains("may still serve")).await;
    assert_eq!(survivor.run(&["sync", "--wait", "2s"]).code, 5);

    survivor.run(&["remove", &third.id]).ok();
    until_expelled(&survivor, &third).await;
    assert_eq!(survivor.terminate(), 0);
    std::fs::remove_file(survivor.data.join("stores/vault/log.redb")).unwrap();
    survivor.start();
    until(&survivor, &["--store", "vault", "get", "key"], "value").await;

    mirror.run(&["mirror", "token", &creator.id, "--revoke"]).ok();
    mirror.run(&["mirror", "trust", &creator.id, "--remove"]).ok();
    until(&survivor, &["sync"], "in sync").await;
    until(&survivor, &["--store", "vault", "put", "key", "new"], "").await;
}

#[tokio::test]
async fn a_backup_fails_until_a_mirror_has_its_lost_entries_again() {
    let mut owner = TestNode::up();
    let mut mirror = TestNode::new();
    serve(&mut mirror, &[]);
    use_mirror(&owner, &mirror);
    owner.run(&["put", "key", "a needle"]).ok();
    owner.until("the mirror has it", |_| owner.run(&["sync", &mirror.id]).code == 0).await;
    let store = owner.status()["store"].as_str().unwrap().to_owned();
    owner.terminate();
    mirror.terminate();
    let log = mirror.data.join("mirrored").join(store).join("log.redb");
    let mut bytes = std::fs::read(&log).unwrap();
    while let Some(at) = bytes.windows(8).position(|it| it == b"a needle") {
        bytes[at] ^= 1;
    }
    std::fs::write(&log, bytes).unwrap();
    serve(&mut mirror, &[]);
    let folder = tempfile::tempdir().unwrap();
    let backup = ["mirror", "backup", folder.path().to_str().unwrap()];
    mirror.run(&backup).refused(6);
    owner.start();
    mirror.until("the backup is complete", |_| mirror.run(&backup).code == 0).await;
}

#[tokio::test]
async fn accounting_matches_the_disk_after_a_kill_at_any_moment() {
    let kills = std::env::var("QUORATE_KILLS").map_or(KILLS, |kills| kills.parse().unwrap());
    let mut mirror = TestNode::new();
    let terms = ["--quota", "100MB", "--owner-quota", "20MB", "--grace", "100ms"];
    serve(&mut mirror, &terms);
    let owners = [TestNode::up(), TestNode::up(), TestNode::up()];
    owners.iter().for_each(|owner| use_mirror(owner, &mirror));
    let at = format!("{}@{}", mirror.id, mirror.listens());
    for round in 0..kills {
        // Keep a write and a deletion in flight during each kill.
        let (writes, leaves) = (&owners[round % 3], &owners[(round + 1) % 3]);
        let lines = mirror.data.with_extension("lines");
        std::fs::write(&lines, newer_packages(300, round)).unwrap();
        let store = leaves.status()["store"].as_str().unwrap().to_owned();
        let write = quorate(&writes.data, &[OsStr::new("import"), lines.as_os_str()])
            .stdout(Stdio::null())
            .spawn();
        let leave =
            quorate(&leaves.data, &["mirror", "delete", &store]).stdout(Stdio::null()).spawn();
        // Vary the delay before the kill: each status request takes a few milliseconds.
        (0..round * 7 % 20).for_each(|_| drop(mirror.status()));
        mirror.kill();
        serve(&mut mirror, &terms);
        assert!(write.unwrap().wait().unwrap().success());
        leave.unwrap().wait().unwrap();
        let again = leaves.run(&["mirror", "use", &at, "--plaintext"]);
        assert_eq!(again.code, 0, "{again:?}");
        mirror
            .until("the books equal the disk", |_| {
                let stored = on_disk(&mirror.data.join("mirrored"));
                stored.len() == owners.len() && accounted_bytes(&mirror) == stored
            })
            .await;
    }
}

#[tokio::test]
async fn a_truncated_blob_fails_the_audit_and_is_fetched_again() {
    let (owner, mut mirror) = (TestNode::up(), TestNode::new());
    serve(&mut mirror, &[]);
    use_mirror(&owner, &mirror);
    owner.run_with(&["put", "film", "-"], &[7; 2_000_000]).ok();
    owner.run(&["sync", &mirror.id]);
    let passes_audit = async || {
        until(&owner, &["mirror", "renew"], "").await;
        until(&owner, &["mirror", "audit"], "last audit: passed").await;
    };
    until(&owner, &["mirror", "list"], "has 1 of 1 blobs").await;
    passes_audit().await;
    let store = mirror.data.join("mirrored").join(owner.status()["store"].as_str().unwrap());
    let mut files = std::fs::read_dir(store.join("content")).unwrap().map(|it| it.unwrap().path());
    std::fs::write(files.find(|path| path.extension().is_none()).unwrap(), b"short").unwrap();
    let failed = owner.run(&["mirror", "audit"]);
    assert!(failed.code != 0 && failed.err.contains("failed the audit"), "{failed:?}");
    passes_audit().await;
}

#[tokio::test]
async fn the_only_member_recovers_its_store_with_its_key() {
    let (mut owner, mut mirror) = (TestNode::up(), TestNode::new());
    serve(&mut mirror, &[]);
    owner.run(&["put", "colour", "green"]).ok();
    use_mirror(&owner, &mirror);
    let has_all = |status: &serde_json::Value| {
        owner.run(&["mirror", "renew"]);
        owner.json(&["mirror", "list"])["entries"] == status["entries"]
    };
    owner.until("the mirror has it", has_all).await;
    owner.kill();
    let (key, saved) = (owner.data.join("identity.key"), owner.data.with_file_name("saved"));
    std::fs::rename(&key, &saved).unwrap();
    std::fs::remove_dir_all(&owner.data).unwrap();
    std::fs::create_dir(&owner.data).unwrap();
    std::fs::rename(&saved, &key).unwrap();
    owner.start();
    use_mirror(&owner, &mirror);
    owner.until("it is back", |_| owner.run(&["get", "colour"]).out == "green").await;
}
