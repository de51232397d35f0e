//! Meshes of real processes: import, invitation, SIGKILL during a sync, and joining while the
//! founder is down.

use std::time::{Duration, Instant};

use crate::process::{PATIENCE, TestNode, newer_packages, packages};
use quorate_core::transfer::{PAGE_BYTES, WINDOW};

/// Number of rows to import. An import packs many rows into one entry.
const ROWS: usize = 8_000;
/// Bytes that a sync may use beyond the entries that it transfers: handshakes, heartbeats and
/// version vectors. If both ends start a sync at once, the pages in flight are also sent twice.
const OVERHEAD_BYTES: u64 = 200_000 + 2 * (WINDOW * PAGE_BYTES) as u64;

fn number(status: &serde_json::Value, name: &str) -> u64 {
    status[name].as_u64().unwrap_or_else(|| panic!("{name} in {status:#}"))
}

/// Returns a member that was killed partway through its first sync, and the number of entries on
/// its disk.
async fn killed_in_the_middle(founder: &TestNode, total: u64) -> (TestNode, u64) {
    for _ in 0..10 {
        let mut node = TestNode::up();
        founder.admit(&node);
        let began = Instant::now();
        while node.entries() <= total / 4 {
            assert!(began.elapsed() < PATIENCE, "the sync does not advance");
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        node.kill();
        let entries = number(&node.status(), "entries");
        if entries < total {
            return (node, entries);
        }
    }
    panic!("every sync was over before it could be cut");
}

#[tokio::test]
async fn an_interrupted_sync_resumes_and_a_node_joins_without_the_founder() {
    let mut ada = TestNode::up();
    let imported = ada.run_with(&["import", "-"], packages(ROWS).as_bytes()).ok();
    assert_eq!(imported, format!("imported {ROWS} entries\n"));

    let written = number(&ada.status(), "entries");
    let (mut ben, entries) = killed_in_the_middle(&ada, written).await;
    assert!(entries > written / 4, "it had a part");
    let founder = ada.status();
    let total = number(&founder, "entries");
    let digest = founder["digest"].clone();
    // The restart resets Ben's byte counters.
    ben.start();
    let whole = |status: &serde_json::Value| status["digest"] == digest;
    let again = ben.until("Ben holds what Ada holds", whole).await;
    assert_eq!(number(&again, "entries"), total);
    assert_eq!(again["standing"], "active");

    let mut cai = TestNode::new();
    let ticket = ada.run(&["invite", &cai.id]).ok();
    let invited = ada.status()["digest"].clone();
    ben.until("Ben has the invitation", |status| status["digest"] == invited).await;
    ada.kill();
    let from_ben = ben.run(&["invite", &cai.id]).ok();
    assert_ne!(ticket, from_ben, "each names itself first");
    cai.start();
    cai.run(&["join", from_ben.trim()]).ok();
    let third = cai.until("Cai holds it too", |status| status["digest"] == invited).await;
    assert_eq!(number(&third, "links"), 1, "with Ben alone");

    // Cai's traffic is the cost of the whole store. After the restart, Ben must have received only
    // the missing part.
    let (all, rest) = (number(&third, "bytes_in"), number(&again, "bytes_in"));
    let missing = all * (total - entries) / total;
    assert!(
        rest <= missing + OVERHEAD_BYTES,
        "{rest} bytes for {} of {total} entries; all of them cost {all}",
        total - entries
    );

    ada.start();
    ada.synced().await;
    for (node, name) in [(&ada, "Ada"), (&ben, "Ben"), (&cai, "Cai")] {
        node.until(name, |status| status["digest"] == invited).await;
        let exported = node.run(&["export"]).ok();
        assert_eq!(exported.lines().count(), ROWS, "{name}");
    }
}

#[tokio::test]
async fn a_new_member_syncs_from_a_configured_peer() {
    let mut ada = TestNode::up();
    ada.run(&["put", "colour", "green"]).ok();
    let (ben, mut cai) = (TestNode::up(), TestNode::new());
    let ticket = ada.run(&["invite", &cai.id]).ok();
    ada.admit(&ben);
    let digest = ada.status()["digest"].clone();
    ben.until("Ben holds what Ada holds", |status| status["digest"] == digest).await;
    ada.kill();
    // The ticket lists only Ada, which is down.
    cai.start_with(&["--peer", &ben.listens()]);
    cai.run(&["join", ticket.trim()]).ok();
    cai.until("Cai holds it too", |status| status["digest"] == digest).await;
    cai.run(&["put", "shape", "round"]).ok();
    ben.until("Cai may write", |_| ben.run(&["get", "shape"]).out == "round").await;
}

#[tokio::test]
async fn members_write_apart_and_merge_and_a_removed_one_is_cut_off() {
    let (mut ada, ben) = (TestNode::up(), TestNode::up());
    ada.admit(&ben);
    ben.until("Ben is a member", |status| status["standing"] == "active").await;
    ada.run(&["put", "colour", "green"]).ok();
    ben.synced().await;
    assert_eq!(ben.run(&["get", "colour"]).ok(), "green");

    assert_eq!(ada.terminate(), 0);
    ada.run(&["put", "colour", "red"]).ok();
    ada.run(&["counter", "add", "visits", "2"]).ok();
    ben.run(&["put", "colour", "blue"]).ok();
    ben.run(&["counter", "add", "visits", "40"]).ok();
    ada.start();
    let visits = |node: &TestNode| node.run(&["get", "visits"]).out;
    ada.until("both additions", |_| visits(&ada) == "42\n" && visits(&ben) == "42\n").await;
    assert_eq!(ada.status()["digest"], ben.status()["digest"]);

    let (at_ada, at_ben) = (ada.run(&["get", "colour"]), ben.run(&["get", "colour"]));
    assert_eq!(at_ada.out, at_ben.out, "one winner");
    assert!(at_ada.err.contains("conflict"), "{at_ada:?}");
    let heads = ben.run(&["heads", "colour", "--json"]).ok();
    assert_eq!(heads.lines().count(), 2, "{heads}");
    ada.run(&["put", "colour", "violet"]).ok();
    ada.synced().await;
    let output = ben.run(&["get", "colour"]);
    assert_eq!((&output.out[..], &output.err[..]), ("violet", ""));

    let refused = ben.run(&["remove", &ada.id[..12]]).refused(4);
    assert!(refused.contains("nearer the founder"), "{refused}");
    ada.run(&["remove", &ben.id[..12]]).ok();
    ada.until("Ben is gone", |status| status["links"] == 0).await;
    ben.until("Ben knows", |status| status["links"] == 0).await;
    ada.run(&["put", "after", "1"]).ok();
    ben.run(&["get", "after"]).refused(3);
    // A write on a removed node either fails or is ignored by the members.
    let late = ben.run(&["put", "late", "1"]);
    assert!(late.code == 0 || late.code == 4, "{late:?}");
    ada.run(&["get", "late"]).refused(3);
}

#[tokio::test]
async fn a_watch_shows_the_state_and_then_the_changes() {
    use std::io::{BufRead, BufReader};
    let ada = TestNode::up();
    ada.run(&["put", "a/1", "one"]).ok();
    ada.run(&["put", "b/1", "other"]).ok();
    let mut watch = crate::process::quorate(&ada.data, &["watch", "a/", "--json"])
        .stdout(std::process::Stdio::piped())
        .spawn()
        .unwrap();
    let mut lines = BufReader::new(watch.stdout.take().unwrap()).lines();
    let mut next = || -> serde_json::Value {
        serde_json::from_str(&lines.next().expect("one more line").unwrap()).unwrap()
    };
    let now = next();
    assert_eq!(
        (&now["event"], &now["key"], &now["value"]),
        (&"now".into(), &"a/1".into(), &"one".into())
    );
    assert_eq!(next()["event"], "live");
    ada.run(&["set", "add", "a/2", "x"]).ok();
    ada.run(&["put", "b/2", "unseen"]).ok();
    ada.run(&["delete", "a/1"]).ok();
    let (set, deleted) = (next(), next());
    assert_eq!((&set["event"], &set["value"]), (&"changed".into(), &serde_json::json!(["x"])));
    assert_eq!((&deleted["event"], &deleted["key"]), (&"deleted".into(), &"a/1".into()));
    watch.kill().unwrap();
    watch.wait().unwrap();
    ada.until("the watch is forgotten", |status| status["watches"] == 0).await;
}

/// Copies a data directory as a backup program does.
fn copy(from: &std::path::Path, to: &std::path::Path) {
    let done = std::process::Command::new("cp").arg("-a").arg(from).arg(to).status().unwrap();
    assert!(done.success());
}

#[tokio::test]
async fn a_restored_node_catches_up_before_it_writes() {
    let (ada, mut ben) = (TestNode::up(), TestNode::up());
    ada.admit(&ben);
    ben.until("Ben is a member", |status| status["standing"] == "active").await;
    ben.run(&["put", "before", "the backup"]).ok();
    ben.terminate();
    let backup = ben.data.with_extension("backup");
    copy(&ben.data, &backup);
    ben.start();
    ben.run(&["put", "after", "the backup"]).ok();
    ben.synced().await;
    ben.kill();

    std::fs::remove_dir_all(&ben.data).unwrap();
    copy(&backup, &ben.data);
    let refused = ben.run(&["put", "too", "early"]).refused(4);
    assert!(refused.contains("quorate up"), "{refused}");
    ben.start();
    ben.until("Ben writes again", |status| status["writable"] == true).await;
    assert_eq!(ben.run(&["get", "after"]).ok(), "the backup", "fetched from Ada");
    ben.run(&["put", "again", "at last"]).ok();
    ben.synced().await;
    for node in [&ada, &ben] {
        let status = node.status();
        assert_eq!(status["forks"], serde_json::json!([]));
        assert_eq!(status["digest"], ada.status()["digest"]);
    }
    // The data directory is now permanently trusted.
    let trusted = |_: &serde_json::Value| ben.data.join("instance").exists();
    ben.until("the directory is trusted", trusted).await;
    ben.kill();
    ben.run(&["put", "and", "offline"]).ok();
}

#[tokio::test]
async fn a_sync_right_after_joining_waits_for_the_link() {
    let (ada, ben) = (TestNode::up(), TestNode::up());
    ada.run(&["put", "k", "v"]).ok();
    ada.admit(&ben);
    ben.run(&["sync"]).ok();
    assert_eq!(ben.run(&["get", "k"]).ok(), "v");
}

#[tokio::test]
async fn strangers_and_garbage_are_counted_and_others_served() {
    use std::io::{Read, Write};
    let (ada, ben) = (TestNode::up(), TestNode::up());
    let listens = ada.status()["listens"].as_str().unwrap().to_owned();
    let mut garbage = std::net::TcpStream::connect(&listens).unwrap();
    garbage.write_all(&[0x55; 4096]).unwrap();
    // The node closes the connection; its reply does not matter.
    let _ = garbage.read_to_end(&mut Vec::new());
    let counted = |status: &serde_json::Value| status["closed"]["handshake_failed"] == 1;
    ada.until("the garbage is counted", counted).await;

    // A ticket for a different node is rejected.
    let other = TestNode::new();
    let ticket = ada.run(&["invite", &other.id]).ok();
    let stderr = ben.run(&["join", ticket.trim()]).refused(4);
    assert!(stderr.contains(&other.id[..10]) && stderr.contains(&ben.id[..10]), "{stderr}");

    // The ticket is for this node, but the node has since been removed.
    let ticket = ada.run(&["invite", &ben.id]).ok();
    ada.run(&["remove", &ben.id]).ok();
    ben.run(&["join", ticket.trim()]).ok();
    let refused = |status: &serde_json::Value| {
        let reasons = status["disconnected"].as_object().unwrap();
        reasons.keys().any(|reason| reason.starts_with("refused"))
    };
    ada.until("the stranger is refused", refused).await;
    let peers = ada.run(&["peers"]).ok();
    assert!(peers.contains(&ben.id[..10]) && peers.contains("refused: "), "{peers}");
    let hears = |status: &serde_json::Value| {
        let reasons = status["disconnected"].as_object().unwrap();
        reasons.keys().any(|reason| reason.starts_with("it refused us"))
    };
    ben.until("Ben learns of the refusal", hears).await;
    // Ben keeps redialling and is briefly connected each time, so retry.
    let says_why = |_: &serde_json::Value| {
        ben.run(&["sync", "--wait", "0"]).refused(5).contains("a peer refused this node")
    };
    ben.until("`sync` says why", says_why).await;
    ada.run(&["put", "k", "v"]).ok();
    assert_eq!(ben.status()["entries"], 0);
}

#[tokio::test]
async fn a_new_member_starts_from_the_pruned_state() {
    let (mut ada, mut ben) = (TestNode::up(), TestNode::up());
    ada.admit(&ben);
    for round in 0..5 {
        ada.run_with(&["import", "-"], newer_packages(300, round).as_bytes()).ok();
    }
    ada.run(&["put", "gone", "soon"]).ok();
    ada.run(&["delete", "gone"]).ok();
    let digest = ada.status()["digest"].clone();
    ben.until("Ben holds what Ada holds", |status| status["digest"] == digest).await;
    let exported = ada.run(&["export"]).ok();

    let plan = ada.run(&["store", "prune", "--dry-run"]).ok();
    assert!(plan.contains("would be pruned"), "{plan}");
    assert!(plan.contains(&ben.id[..10]), "the plan must list the confirming members: {plan}");
    let pruned = ada.run(&["store", "prune"]).ok();
    assert!(
        pruned.contains("were pruned; 3 are retained"),
        "300 keys in two, and an invitation: {pruned}"
    );
    let again = ada.run(&["store", "prune"]).refused(4);
    assert!(again.contains("nothing was written"), "{again}");

    let left = ada.status()["entries"].clone();
    ben.until("Ben has forgotten it, too", |status| status["entries"] == left).await;

    // Both nodes can restart from the pruned state after a crash.
    ada.kill();
    ben.kill();
    ada.start();
    ben.start();
    for node in [&ada, &ben] {
        node.until("the same as before", |status| status["digest"] == digest).await;
        assert_eq!(node.status()["entries"], left, "pruned entries must stay pruned");
        assert_eq!(node.run(&["export"]).ok(), exported);
    }
    let cai = TestNode::up();
    ada.admit(&cai);
    cai.until("Cai is a member", |status| status["standing"] == "active").await;
    assert_eq!(cai.run(&["export"]).ok(), exported);
    let entries = number(&cai.status(), "entries");
    assert!(entries < 6, "not the history: {entries}");
    cai.run(&["put", "late", "guest"]).ok();
    ben.until("Ben has Cai's write", |_| ben.run(&["get", "late"]).out == "guest").await;
}

#[tokio::test]
async fn a_snapshot_in_a_file_is_enough_to_start_from() {
    let (mut ada, mut cai) = (TestNode::up(), TestNode::new());
    let home = tempfile::tempdir().unwrap();
    let path = |name: &str| home.path().join(name).to_str().unwrap().to_owned();
    let (file, bad) = (path("whole"), path("bad"));
    for _ in 0..3 {
        ada.run_with(&["import", "-"], packages(500).as_bytes()).ok();
    }
    let none = ada.run(&["store", "snapshot", "save", &file]).refused(3);
    assert!(none.contains("store prune"), "{none}");
    ada.run(&["store", "prune"]).ok();
    let saved = ada.run(&["store", "snapshot", "save", &file]).ok();
    assert!(saved.starts_with("saved 3 entries"), "{saved}");
    let exported = ada.run(&["export"]).ok();
    let ticket = ada.run(&["invite", &cai.id]).ok();
    ada.run(&["put", "later", "than that"]).ok();
    ada.kill();

    // No member is reachable, so the snapshot file is the only source.
    let load = |file: &str| cai.run(&["store", "snapshot", "load", file]);
    assert!(load(&file).refused(4).contains("join that store first"));
    cai.run(&["join", ticket.trim()]).ok();
    let whole = std::fs::read(&file).unwrap();
    let altered = |at: usize| {
        let mut bytes = whole.clone();
        bytes[at] ^= 1;
        bytes
    };
    let half = whole.len() / 2;
    for bytes in [whole[..half].to_vec(), altered(2), altered(60), altered(half), Vec::new()] {
        std::fs::write(&bad, bytes).unwrap();
        let refused = load(&bad).refused(4);
        assert!(refused.contains("nothing was changed"), "{refused}");
        assert_eq!(cai.run(&["export"]).ok(), "");
    }
    assert!(load(&file).ok().starts_with("loaded 3 entries"));
    assert_eq!(cai.run(&["export"]).ok(), exported);
    assert!(load(&file).refused(4).contains("already has this snapshot"));

    cai.start();
    ada.start();
    cai.until("what came later has come", |_| cai.run(&["get", "later"]).out == "than that").await;
    let digest = ada.status()["digest"].clone();
    cai.until("Cai holds what Ada holds", |status| status["digest"] == digest).await;
    assert!(number(&cai.status(), "entries") < 8, "not the history");
}
