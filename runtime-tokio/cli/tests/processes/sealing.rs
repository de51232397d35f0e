//! Encrypted stores with real processes: a mirror stores and serves data that it cannot read, and
//! no plaintext reaches any disk.

use std::fs;
use std::path::Path;

use crate::process::TestNode;
use serde_json::Value as Json;

/// Plaintexts that are written as keys, values and set members.
const SECRETS: [&str; 6] = [
    "account-of-ada",
    "seven-thousand-crowns",
    "known-to-few",
    "ludmilla",
    "the-mill",
    "at-midnight",
];

/// Returns each secret that occurs in a file under `dir`, with the file's path.
fn leaks(dir: &Path) -> Vec<String> {
    let mut found = Vec::new();
    for entry in fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            found.extend(leaks(&path));
        } else if path.is_file() {
            let bytes = fs::read(&path).unwrap();
            let holds =
                |word: &&&str| bytes.windows(word.len()).any(|part| part == word.as_bytes());
            found.extend(SECRETS.iter().filter(holds).map(|word| format!("{word} in {path:?}")));
        }
    }
    found
}

fn write_secrets(ada: &TestNode, ben: &TestNode) {
    ada.run(&["put", SECRETS[0], SECRETS[1]]).ok();
    ada.run(&["set", "add", SECRETS[2], SECRETS[3]]).ok();
    ben.run(&["put", SECRETS[4], SECRETS[5]]).ok();
    ben.run(&["counter", "add", SECRETS[2].to_uppercase().as_str(), "3"]).ok();
}

#[tokio::test]
async fn a_mirror_serves_a_newcomer_what_it_cannot_read() {
    let (mut ada, mut ben, mut mia, cai) =
        (TestNode::up(), TestNode::up(), TestNode::up(), TestNode::up());
    assert!(ada.run(&["store", "rotate-key"]).refused(4).contains("not encrypted"));
    let sealed = ada.run(&["store", "seal"]).ok();
    assert!(sealed.starts_with("encrypted: only members can read"), "{sealed}");
    ada.admit(&ben);
    let ticket = ada.run(&["invite", "--mirror", &mia.id]).ok();
    mia.run(&["join", ticket.trim()]).ok();
    mia.until("Mia is a mirror", |status| status["standing"] == "mirror").await;
    ben.until("Ben is a member", |status| status["standing"] == "active").await;
    write_secrets(&ada, &ben);
    ada.run(&["invite", &cai.id]).ok();
    ben.synced().await;
    ada.synced().await;
    let export = ada.run(&["export"]).ok();
    assert_eq!(export.lines().count(), 4, "{export}");
    assert_eq!(ben.run(&["export"]).ok(), export);
    let entries = ada.status()["entries"].clone();
    mia.until("Mia holds all", |status| status["entries"] == entries).await;
    assert_eq!(mia.run(&["export"]).ok(), "", "and reads nothing");
    assert!(mia.run(&["put", "k", "v"]).refused(4).contains("mirror"));
    assert_eq!((ada.terminate(), ben.terminate()), (0, 0));

    // Only the mirror is reachable.
    let ticket = mia.run(&["invite", &cai.id]).ok();
    cai.run(&["join", ticket.trim()]).ok();
    let read = |status: &Json| status["entries"] == entries && status["sealing"]["opening"] == 0;
    cai.until("Cai has it all", read).await;
    assert_eq!(cai.run(&["export"]).ok(), export);
    assert_eq!(cai.run(&["get", SECRETS[0]]).ok(), SECRETS[1]);
    assert!(cai.run(&["history", SECRETS[4]]).ok().contains(SECRETS[5]));
    cai.run(&["put", SECRETS[4], "elsewhere"]).ok();

    assert_eq!(mia.terminate(), 0);
    for node in [&ada, &ben, &mia, &cai] {
        assert_eq!(leaks(&node.data), [""; 0]);
    }
}

#[tokio::test]
async fn encrypted_entries_remain_readable_after_a_restart() {
    let (ada, mut ben) = (TestNode::up(), TestNode::up());
    ada.run(&["store", "seal", "--newcomers-read", "all"]).ok();
    write_secrets(&ada, &ada);
    ada.admit(&ben);
    let digest = ada.status()["digest"].clone();
    // Ben receives the encrypted entries before the entry that contains the key.
    ben.until("Ben has read it", |status| status["digest"] == digest).await;
    ben.kill();
    assert_eq!(ben.run(&["get", SECRETS[0]]).ok(), SECRETS[1], "by a command that starts a node");
    ben.start();
    assert_eq!(ben.status()["digest"], digest);

    ada.run(&["remove", &ben.id]).ok();
    let before = ada.run(&["store", "status", "--json"]).ok();
    let sealing: Json = serde_json::from_str(&before).unwrap();
    assert_eq!(sealing["sealing"]["epochs"], 2, "the removal brought a new key: {sealing}");
    ada.run(&["put", SECRETS[0], "after"]).ok();
    assert_eq!(ada.run(&["get", SECRETS[0]]).ok(), "after");
}

#[tokio::test]
async fn a_from_now_member_reads_only_later_writes() {
    let (ada, ben) = (TestNode::up(), TestNode::up());
    ada.run(&["store", "seal", "--newcomers-read", "from-now"]).ok();
    ada.run(&["put", "before", "1"]).ok();
    ada.admit(&ben);
    ada.run(&["put", "after", "2"]).ok();
    ben.until("Ben reads the new write", |_| ben.run(&["get", "after"]).out == "2").await;
    for command in ["get", "history"] {
        let refused = ben.run(&[command, "before"]).refused(3);
        assert!(refused.contains("cannot decrypt 1 of the store's entries"), "{refused}");
    }
    let status = ben.run(&["store", "status"]).ok();
    assert!(status.contains("cannot read 1 entries"), "{status}");

    // Ben cannot determine which entries are live, so it cannot start a prune, but it still
    // confirms the checkpoint.
    let refused = ben.run(&["store", "prune"]).refused(4);
    assert!(refused.contains("prune on a member that can"), "{refused}");
    ada.run(&["put", "before", "3"]).ok();
    ben.until("Ben reads the rewritten key", |_| ben.run(&["get", "before"]).out == "3").await;
    let pruned = ada.run(&["store", "prune"]).ok();
    assert!(pruned.contains("1 of 5 entries were pruned"), "{pruned}");
    ben.until("Ben has forgotten it too", |status| status["sealing"]["sealed"] == 0).await;
    assert_eq!(ben.run(&["export"]).ok(), ada.run(&["export"]).ok());
}

#[tokio::test]
async fn a_pruned_encrypted_store_is_readable_with_its_keys() {
    let (mut ada, mut ben, mia, cai) =
        (TestNode::up(), TestNode::up(), TestNode::up(), TestNode::up());
    ada.run(&["store", "seal"]).ok();
    ada.admit(&ben);
    let ticket = ada.run(&["invite", "--mirror", &mia.id]).ok();
    mia.run(&["join", ticket.trim()]).ok();
    for n in 0..5 {
        write_secrets(&ada, &ben);
        ada.run(&["put", SECRETS[0], &format!("{} {n}", SECRETS[1])]).ok();
    }
    ada.run(&["store", "rotate-key"]).ok();
    ben.run(&["put", "gone", "soon"]).ok();
    ben.run(&["delete", "gone"]).ok();
    let digest = ben.status()["digest"].clone();
    ada.until("Ada holds what Ben holds", |status| status["digest"] == digest).await;
    let export = ada.run(&["export"]).ok();
    let pruned = ada.run(&["store", "prune"]).ok();
    assert!(pruned.contains("were pruned"), "{pruned}");
    let home = tempfile::tempdir().unwrap();
    let file = home.path().join("snapshot").to_str().unwrap().to_owned();
    let saves = |_: &Json| mia.run(&["store", "snapshot", "save", &file]).code == 0;
    mia.until("Mia has pruned what she cannot read", saves).await;
    assert_eq!(leaks(home.path()), [""; 0]);

    // The pruned state suffices for a restart, and for the mirror to serve a new member.
    ben.kill();
    ben.start();
    ben.until("the same as before", |status| status["digest"] == digest).await;
    assert_eq!(ben.run(&["export"]).ok(), export);
    ada.run(&["invite", &cai.id]).ok();
    mia.synced().await;
    assert_eq!((ada.terminate(), ben.terminate()), (0, 0));
    let ticket = mia.run(&["invite", &cai.id]).ok();
    cai.run(&["join", ticket.trim()]).ok();
    let status = cai.until("Cai reads it all", |_| cai.run(&["export"]).out == export).await;
    assert!(status["entries"].as_u64().unwrap() < 20, "not the history: {status}");
    for node in [&ada, &ben, &mia, &cai] {
        assert_eq!(leaks(&node.data), [""; 0]);
    }
}

#[tokio::test]
async fn a_new_store_is_encrypted_if_the_main_store_is() {
    let ada = TestNode::up();
    ada.run(&["store", "create", "before"]).ok();
    ada.run(&["store", "seal"]).ok();
    ada.run(&["store", "create", "after"]).ok();
    for (store, is_encrypted) in [("before", false), ("after", true)] {
        let status = || ada.run(&["--store", store, "--json", "store", "status"]);
        ada.until("the store is served", |_| status().code == 0).await;
        let status: Json = serde_json::from_str(&status().ok()).unwrap();
        assert_eq!(status["sealing"].is_object(), is_encrypted, "{store}: {status}");
    }
}
