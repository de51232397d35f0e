//! Runs the tests of the client libraries in `../clients`. Each is skipped if its interpreter is not
//! installed.

use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Command, Stdio};

use crate::process::TestNode;

/// Runs a client's test against two nodes, and kills the node that the client is watching.
async fn uses_two_nodes(interpreter: &str, test: &str) {
    if Command::new(interpreter).arg("--version").output().is_err() {
        return crate::not_run::needs(&format!("`{interpreter}`"));
    }
    let [mut ada, ben] = [(); 2].map(|()| {
        let mut node = TestNode::new();
        node.start_with(&["--http", "127.0.0.1:0"]);
        node
    });
    ada.admit(&ben);
    ben.synced().await;
    // The client finds each node's token as it finds those of `quorate dev`.
    let dev = tempfile::tempdir().unwrap();
    for (node, name) in [(&ada, "n1"), (&ben, "n2")] {
        std::os::unix::fs::symlink(&node.data, dev.path().join(name)).unwrap();
    }
    let mut client = Command::new(interpreter)
        .env("QUORATE_DEV_DIR", dev.path())
        .env("PYTHONDONTWRITEBYTECODE", "1")
        .arg(Path::new(env!("CARGO_MANIFEST_DIR")).join("../clients").join(test))
        .args([&ada, &ben].map(|node| format!("http://{}", node.http())))
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let mut lines = BufReader::new(client.stdout.take().unwrap()).lines();
    assert_eq!(lines.next().unwrap().unwrap(), "watching");
    ben.synced().await;
    ada.kill();
    ben.run(&["delete", "a/new"]).ok();
    assert_eq!(lines.next().unwrap().unwrap(), "done");
    assert!(client.wait().unwrap().success());
}

#[tokio::test]
async fn a_python_program_uses_a_store() {
    uses_two_nodes("python3", "python/test_quorate.py").await;
}

#[tokio::test]
async fn a_javascript_program_uses_a_store() {
    uses_two_nodes("node", "javascript/test.js").await;
}
