//! Tests which blobs a node fetches automatically, and which it deletes.

use std::time::Duration;

use quorate_runtime_tokio::node::content::BlobRetention;
use quorate_runtime_tokio::node::data_dir::DataDir;
use quorate_runtime_tokio::node::{Node, Options, RunningNode};

use crate::support::hung;

/// A node on disk that deletes unreferenced blobs immediately.
struct TestNode {
    node: Node,
    running: RunningNode,
    _dir: tempfile::TempDir,
}

async fn home(limit_bytes: u64) -> TestNode {
    let dir = tempfile::tempdir().unwrap();
    let options = Options {
        keeping: BlobRetention { limit_bytes, linger: Duration::ZERO },
        ..Options::listening("127.0.0.1:0")
    };
    let data = DataDir::open(dir.path(), true).unwrap();
    let (node, running) = Node::start(data, options).await.unwrap();
    TestNode { node, running, _dir: dir }
}

impl TestNode {
    /// Waits until the node's blobs total exactly `bytes` bytes.
    async fn wait_for_blob_bytes(&self, bytes: u64) {
        let blob_store = self.node.blob_store().unwrap();
        let wait = async {
            while blob_store.total().1 != bytes {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        hung(wait).await;
    }

    async fn value(&self, key: &[u8]) -> Vec<u8> {
        let mut value = Vec::new();
        let mut download = self.node.read(key, 0..u64::MAX).await.unwrap().unwrap();
        while let Some(piece) = download.next().await.unwrap() {
            value.extend_from_slice(&piece);
        }
        value
    }
}

#[tokio::test]
async fn only_referenced_blobs_are_retained() {
    let (ada, ben) = (home(u64::MAX).await, home(u64::MAX).await);
    ben.node.join(ada.node.invite(ben.node.id()).await.unwrap()).await.unwrap();
    let (film, song) = (vec![1; 3_000_000], vec![2; 2_000_000]);
    ada.node.put_from(b"film", &film[..]).await.unwrap();
    ada.node.put(b"song", &song).await.unwrap();
    ada.wait_for_blob_bytes(5_000_000).await;
    ben.wait_for_blob_bytes(5_000_000).await;
    // Make a second key refer to the same blob.
    let reference = ben.node.get(b"film").await.unwrap().unwrap().value.to_string();
    ben.node.put(b"copy", reference.as_bytes()).await.unwrap();
    ben.node.put(b"film", b"short").await.unwrap();
    ben.node.delete(b"song").await.unwrap();
    ada.wait_for_blob_bytes(3_000_000).await;
    ben.wait_for_blob_bytes(3_000_000).await;
    ben.node.prune(None, true).await.unwrap();
    ada.node.sync(None, Duration::from_secs(30)).await.unwrap();
    assert!(ada.value(b"copy").await == film);
    ada.node.delete(b"copy").await.unwrap();
    ada.wait_for_blob_bytes(0).await;
    ben.wait_for_blob_bytes(0).await;
    ada.running.stop().await.unwrap();
    ben.running.stop().await.unwrap();
}

#[tokio::test]
async fn a_blob_over_the_limit_is_fetched_on_read() {
    let (ada, ben) = (home(0).await, home(2_000_000).await);
    ben.node.join(ada.node.invite(ben.node.id()).await.unwrap()).await.unwrap();
    let film = vec![1; 3_000_000];
    ada.node.put(b"film", &film).await.unwrap();
    ada.node.put(b"song", &vec![2; 1_000_000]).await.unwrap();
    ben.wait_for_blob_bytes(1_000_000).await;
    assert!(ben.value(b"film").await == film);
    ben.wait_for_blob_bytes(1_000_000).await;
    ada.wait_for_blob_bytes(4_000_000).await;
    ada.running.stop().await.unwrap();
    assert!(ben.value(b"film").await == film, "the blob should be served from the read cache");
}

#[tokio::test]
async fn a_node_can_wait_until_its_blobs_are_copied() {
    let ada = home(u64::MAX).await;
    let ben = home(2_500_000).await;
    ben.node.join(ada.node.invite(ben.node.id()).await.unwrap()).await.unwrap();
    ada.node.put(b"song", &vec![2; 2_000_000]).await.unwrap();
    let wait = || hung(ada.node.wait_for_blob_copies(None, Duration::MAX));
    // On a slow machine, the wait can end before the fetch begins.
    while wait().await.unwrap().count > 0 {}
    assert_eq!(ben.node.blob_store().unwrap().total().1, 2_000_000);
    ada.node.put(b"film", &vec![1; 3_000_000]).await.unwrap();
    let uncopied = wait().await.unwrap();
    assert_eq!((uncopied.count, uncopied.is_late), (1, false), "it exceeds the peer's limit");
}
