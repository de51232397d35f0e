//! The cluster's feature level.

use serde_json::Value as Json;

use crate::process::TestNode;

/// The JSON document that a command prints, whatever its exit code.
pub(crate) fn document(node: &TestNode, args: &[&str]) -> Json {
    let done = node.run(&[args, &["--json"]].concat());
    let text = if done.out.is_empty() { &done.err } else { &done.out };
    serde_json::from_str(text).unwrap_or_else(|_| panic!("one document: {done:?}"))
}

#[tokio::test]
async fn a_new_cluster_and_every_member_that_joins_it_are_at_the_latest_level() {
    let is_latest = |node: &TestNode| {
        let status = document(node, &["cluster", "status"]);
        status["feature_level"].is_u64() && status["feature_level"] == status["supported_level"]
    };
    let mut nodes = [TestNode::up(), TestNode::up(), TestNode::up()];
    nodes[0].run(&["cluster", "init"]).ok();
    assert!(is_latest(&nodes[0]));
    nodes[0].run_with(&["reg", "put", "large", "-"], &vec![b'x'; 600_000]).ok();

    for (node, seat) in nodes[1..].iter().zip(["--witness", "--learner"]) {
        nodes[0].admit(node);
        nodes[0].run(&["cluster", "add", &node.id, seat]).ok();
    }
    for node in &mut nodes {
        node.until("the level is reached", |_| is_latest(node)).await;
        node.kill();
        node.start();
        node.until("the level is kept", |_| is_latest(node)).await;
    }
}
