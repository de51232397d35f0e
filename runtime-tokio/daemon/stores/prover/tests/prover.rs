//! The prover on a real node.

use quorate_prover::{IDLE_TIMEOUT, ProverError, Provers};
use quorate_runtime_tokio::node::data_dir::DataDir;
use quorate_runtime_tokio::node::{Node, Options};

#[tokio::test]
async fn a_tree_is_built_on_demand_updated_limited_and_dropped() {
    let home = tempfile::tempdir().unwrap();
    let dir = home.path();
    let data = DataDir::open(dir, true).unwrap();
    let (node, running) = Node::start(data, Options::offline()).await.unwrap();
    let provers = Provers::default();
    let mut random = 1u64;
    assert_eq!(provers.status(dir), None);
    for _ in 0..10 {
        for _ in 0..12 {
            random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            let [action, key, member, ..] = random.to_be_bytes();
            let (key, member) = (vec![0; usize::from(key % 8)], [member % 3]);
            // A write of the wrong type is refused, which changes nothing.
            let _ = match action % 5 {
                0 => node.put(&key, &member).await,
                1 => node.add(&key, 1).await,
                2 => node.set_add(&key, &member).await,
                3 => node.set_remove(&key, &member).await,
                _ => node.delete(&key).await,
            };
        }
        let rebuilt = Provers::default().root(dir, &node).await.unwrap();
        assert_eq!(provers.root(dir, &node).await.unwrap(), rebuilt);
    }
    assert!(provers.status(dir).unwrap().is_current);
    node.put(b"new", b"1").await.unwrap();
    assert!(!provers.status(dir).unwrap().is_current);

    let refused = Provers::with_memory_limit(10).root(dir, &node).await;
    assert!(matches!(refused, Err(ProverError::MemoryLimit { limit_bytes: 10 })), "{refused:?}");

    tokio::time::pause();
    tokio::time::advance(IDLE_TIMEOUT).await;
    tokio::time::sleep(IDLE_TIMEOUT / 10).await;
    assert_eq!(provers.status(dir), None);
    tokio::time::resume();
    running.stop().await.unwrap();
}
