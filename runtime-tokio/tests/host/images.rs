//! Tests startup from an index snapshot, and without a usable one.

use std::fs;
use std::path::{Path, PathBuf};

use quorate_core::hash::Hash;
use quorate_runtime_tokio::Node;
use quorate_runtime_tokio::disk::storage::Storage;
use quorate_runtime_tokio::node::data_dir::DataDir;
use quorate_runtime_tokio::node::{Options, RunningNode};

async fn start(dir: &Path) -> (Node, RunningNode) {
    let data = DataDir::open(dir, true).unwrap();
    Node::start(data, Options::offline()).await.unwrap()
}

/// Increments a counter, then writes enough data for shutdown to write an index snapshot.
async fn fill(dir: &Path, round: u8) {
    let (node, running) = start(dir).await;
    node.add(b"counter", 1).await.unwrap();
    for n in 0..20 {
        node.put(&[round, n], &vec![n; 60_000]).await.unwrap();
    }
    running.stop().await.unwrap();
}

fn image(dir: &Path) -> PathBuf {
    dir.join("log.image")
}

/// Starts the node, and returns the store's digest and the counter's value.
async fn read(dir: &Path) -> (Option<Hash>, String) {
    let (node, running) = start(dir).await;
    let counter = node.get(b"counter").await.unwrap();
    let digest = node.status().await.unwrap().digest;
    running.stop().await.unwrap();
    (digest, counter.map_or_default(|item| item.value.to_string()))
}

#[tokio::test]
async fn startup_reads_the_index_snapshot_and_later_records() {
    let dir = tempfile::tempdir().unwrap();
    fill(dir.path(), 0).await;
    let written = fs::metadata(image(dir.path())).unwrap().modified().unwrap();
    let (node, running) = start(dir.path()).await;
    node.put(b"after", b"the image").await.unwrap();
    running.stop().await.unwrap();
    let again = fs::metadata(image(dir.path())).unwrap().modified().unwrap();
    assert_eq!(written, again, "a small write should not cause a new snapshot");
    // State in the snapshot is not read from the log, so delete the counter's record at position 1.
    Storage::open(dir.path()).unwrap().forget(&[1]).unwrap();
    assert_eq!(read(dir.path()).await.1, "1");
    let (node, running) = start(dir.path()).await;
    assert_eq!(node.get(b"after").await.unwrap().unwrap().value.to_string(), "the image");
    running.stop().await.unwrap();
    fs::remove_file(image(dir.path())).unwrap();
    assert_ne!(read(dir.path()).await.1, "1", "without the snapshot, only the log should be read");
}

#[tokio::test]
async fn an_unusable_index_snapshot_is_ignored() {
    let (dir, other) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let image = image(dir.path());
    fill(dir.path(), 0).await;
    let older = fs::read(&image).unwrap();
    fill(dir.path(), 1).await;
    fill(other.path(), 0).await;
    let newest = fs::read(&image).unwrap();
    assert_ne!(older, newest);
    let expected = read(dir.path()).await;
    assert_eq!(expected.1, "2");
    let flipped = |at: usize| {
        let mut bytes = newest.clone();
        bytes[at] ^= 1;
        bytes
    };
    let torn = newest[..newest.len() / 2].to_vec();
    let another = fs::read(other.path().join("log.image")).unwrap();
    let end = newest.len() - 1;
    for bytes in [older, torn, another, vec![], flipped(7), flipped(end / 2), flipped(end)] {
        fs::write(&image, &bytes).unwrap();
        assert_eq!(read(dir.path()).await, expected);
    }
    fs::remove_file(&image).unwrap();
    assert_eq!(read(dir.path()).await, expected);
    assert!(image.exists(), "a full replay should leave a new snapshot");
}
