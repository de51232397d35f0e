//! Pruning of superseded entries, both automatic and on request.

use crate::process::TestNode;

#[tokio::test]
async fn superseded_entries_are_pruned_automatically() {
    let mut node = TestNode::new();
    for n in 0..8 {
        node.run(&["put", "colour", &n.to_string()]).ok();
    }
    let young = node.run(&["store", "prune", "--older-than", "1d"]).refused(4);
    assert!(young.contains("old enough"), "{young}");
    let status = node.status();
    assert_eq!((&status["entries"], &status["replaced"]["entries"]), (&8.into(), &7.into()));
    let findings = node.run(&["doctor"]).out;
    assert!(
        findings.contains("7 entries (") && findings.contains("B) were superseded"),
        "{findings}"
    );
    std::fs::write(node.data.join("quorate.toml"), "prune = \"1s\"\n").unwrap();
    node.start();
    let status = node.until("forgotten", |status| status["entries"] == 1).await;
    assert_eq!(status["replaced"]["kept_ms"], 1_000);
    assert_eq!(node.run(&["get", "colour"]).ok(), "7");
}
