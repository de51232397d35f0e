//! Damage to a member's journal, its seal and its snapshot files.

use std::fs;
use std::path::PathBuf;

use quorate_runtime_tokio::disk::journal::HEADER_BYTES;
use quorate_runtime_tokio::node::cluster::{Halt, Repair, ScrubCursor};

use super::*;

const SEAL: &str = "journal.seal";

fn files(dir: &Path, extension: &str) -> Vec<PathBuf> {
    let paths = fs::read_dir(dir.join(JOURNAL_DIR)).unwrap().map(|entry| entry.unwrap().path());
    paths.filter(|path| path.extension().is_some_and(|it| it == extension)).collect()
}

/// Changes the file that has `text`, given the offset of that.
fn edit(dir: &Path, extension: &str, text: &str, change: fn(&mut Vec<u8>, usize)) {
    let found = files(dir, extension).into_iter().find_map(|path| {
        let bytes = fs::read(&path).unwrap();
        let at = bytes.windows(text.len()).position(|it| it == text.as_bytes())?;
        Some((path, bytes, at))
    });
    let (path, mut bytes, at) = found.expect("a file has the text");
    change(&mut bytes, at);
    fs::write(path, bytes).unwrap();
}

fn flip(dir: &Path) {
    edit(dir, "journal", "order/1", |bytes, at| bytes[at] ^= 1);
}

fn truncate(dir: &Path) {
    edit(dir, "journal", "order/1", Vec::truncate);
}

fn delete(dir: &Path) {
    fs::remove_dir_all(dir.join(JOURNAL_DIR)).unwrap();
}

fn make_unreadable(dir: &Path) {
    for path in files(dir, "journal") {
        fs::remove_file(&path).unwrap();
        fs::create_dir(&path).unwrap();
    }
}

async fn put_orders(cluster: &Cluster, count: usize) {
    for n in 0..count {
        hung(cluster.put(format!("order/{n}"), "paid", WriteOptions::default())).await.unwrap();
    }
}

async fn count_orders(cluster: &Cluster) -> usize {
    let list = List { prefix: "order/".into(), ..List::default() };
    hung(cluster.list(list, Read::Linearizable)).await.unwrap().items.len()
}

async fn wait_for_repair(member: &Member) {
    wait_for_participation(member, None).await;
    hung(async {
        while member.cluster().condition().await.unwrap().repair.is_some() {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    })
    .await;
}

/// Runs a whole pass in small steps, and returns the damaged files.
async fn scrub(cluster: &Cluster) -> Vec<PathBuf> {
    let mut cursor = Some(ScrubCursor::default());
    let mut damaged = Vec::new();
    while let Some(from) = cursor {
        let step = cluster.scrub(from, 500).await.unwrap();
        damaged.extend(step.damaged);
        cursor = step.next;
    }
    damaged
}

/// Only the damaged voter and the last to start have the writes.
async fn survives(damage: fn(&Path)) {
    let mut members = cluster(3).await;
    members[2].stop().await;
    put_orders(&members[0].cluster(), 5).await;
    members[1].stop().await;
    members[0].stop().await;
    damage(members[1].dir.path());
    members[2].restart().await;
    for _ in 0..2 {
        if members[1].running.is_some() {
            members[1].stop().await;
        }
        members[1].restart().await;
        let condition = members[1].cluster().condition().await.unwrap();
        assert_eq!(condition.repair, Some(Repair::LostRecords), "it survives a restart");
    }
    members[0].restart().await;
    wait_for_repair(&members[1]).await;
    members[0].stop().await;
    assert_eq!(count_orders(&members[1].cluster()).await, 5);
}

#[tokio::test]
async fn a_voter_with_a_damaged_journal_abstains_and_then_votes_again() {
    let zero = |dir: &Path| edit(dir, "journal", "order/1", |bytes, at| bytes[at..].fill(0));
    tokio::join!(
        survives(flip),
        survives(truncate),
        survives(zero),
        survives(delete),
        survives(make_unreadable)
    );
}

/// The stores do not depend on the journal.
#[tokio::test]
async fn a_voter_without_journal_and_seal_is_suspended_until_all_others_have_answered() {
    let mut members = cluster(3).await;
    put_orders(&members[0].cluster(), 5).await;
    for member in &mut members {
        member.stop().await;
    }
    let dir = members[2].dir.path();
    edit(dir, "journal", "quorJRN", |bytes, _| bytes[HEADER_BYTES + 32] ^= 1);
    fs::remove_file(dir.join(SEAL)).unwrap();
    members[2].restart().await;
    members[0].restart().await;
    hung(members[2].node.writable()).await.unwrap();
    hung(members[2].node.put(b"k", b"in the store")).await.unwrap();
    let status = members[2].cluster().status().await.unwrap();
    assert_eq!(status.stands_aside, Some(SuspensionState::Unheard));

    members[1].restart().await;
    wait_for_repair(&members[2]).await;
    members[2].stop().await;
    members[0].stop().await;
    members[2].restart().await;
    assert_eq!(count_orders(&members[2].cluster()).await, 5);
}

/// The usable part of the journal then has an earlier membership than the seal.
#[tokio::test]
async fn a_voter_that_was_repaired_before_is_repaired_again() {
    let mut members = cluster(3).await;
    put_orders(&members[0].cluster(), 5).await;
    members[0].stop().await;
    let seal = members[0].dir.path().join(SEAL);
    fs::copy(&seal, seal.with_extension("copy")).unwrap();
    fs::rename(seal.with_extension("copy"), &seal).unwrap();
    members[0].restart().await;
    wait_for_repair(&members[0]).await;
    members[0].stop().await;
    flip(members[0].dir.path());
    for _ in 0..2 {
        members[0].restart().await;
        assert_eq!(members[0].cluster().halted().await.unwrap(), None);
        wait_for_repair(&members[0]).await;
        members[0].stop().await;
    }
    members[1].stop().await;
    members[0].restart().await;
    assert_eq!(count_orders(&members[0].cluster()).await, 5);
}

#[tokio::test]
async fn the_only_voter_halts_until_the_loss_is_accepted() {
    let mut members = cluster(1).await;
    let member = &mut members[0];
    put_orders(&member.cluster(), 5).await;
    member.stop().await;
    truncate(member.dir.path());
    member.restart().await;
    assert_eq!(member.cluster().halted().await.unwrap(), Some(Halt::Journal));
    let refused = hung(member.cluster().get("order/0", Read::Local)).await;
    assert_eq!(refused, Err(ClusterError::Refused(Error::Halted)));
    member.node.trust_disk().await.unwrap();
    member.stop().await;
    member.restart().await;
    assert_eq!(count_orders(&member.cluster()).await, 1);
}

#[tokio::test]
async fn a_running_node_rewrites_damaged_files_from_memory() {
    let dir = tempfile::tempdir().unwrap();
    let config = Config { compact_entries: 16, keep_entries: 8, ..Config::default() };
    let start = async || {
        let options = Options { cluster: config, ..Options::listening("127.0.0.1:0") };
        Node::start(DataDir::open(dir.path(), true).unwrap(), options).await.unwrap()
    };
    let (node, running) = start().await;
    let cluster = node.cluster().with_timeout(HUNG);
    cluster.init().await.unwrap();
    while cluster.status().await.unwrap().counters.compactions == 0 {
        put_orders(&cluster, 10).await;
    }
    assert_eq!(scrub(&cluster).await, [] as [PathBuf; 0]);
    let damages: [fn(&Path); 4] = [
        flip,
        |dir| fs::write(dir.join(SEAL), "damaged").unwrap(),
        |dir| files(dir, "snapshot").iter().for_each(|path| drop(fs::write(path, [0; 4_096]))),
        delete,
    ];
    for (case, damage) in damages.into_iter().enumerate() {
        damage(dir.path());
        assert!(!scrub(&cluster).await.is_empty(), "case {case}");
        hung(async {
            while !scrub(&cluster).await.is_empty() {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        })
        .await;
    }
    running.stop().await.unwrap();
    let (node, _running) = start().await;
    assert_eq!(count_orders(&node.cluster().with_timeout(HUNG)).await, 10);
}
