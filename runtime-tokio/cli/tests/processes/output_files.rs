//! Commands that write a file which the user names must not destroy a node's files.

use std::fs;
use std::os::unix::fs::symlink;

use crate::process::{Done, TestNode, quorate};

#[test]
fn no_command_writes_to_the_files_of_a_data_directory() {
    let (mut node, other) = (TestNode::new(), TestNode::new());
    node.start_with(&["--flight-recorder", "100kB"]);
    node.run(&["put", "k", "v"]).ok();
    node.run(&["store", "prune"]).ok();
    let home = node.data.parent().unwrap();
    let run =
        |args: &[&str]| Done::of(&quorate(&node.data, args).current_dir(home).output().unwrap());
    symlink("data/identity.key", home.join("key.link")).unwrap();
    symlink("data/old-journal", home.join("dangling.link")).unwrap();
    symlink("data", home.join("folder")).unwrap();
    let keys = || [&node, &other].map(|node| fs::read(node.data.join("identity.key")).unwrap());
    let (before, foreign) = (keys(), other.data.join("identity.key"));
    for target in [
        "data/identity.key",
        "key.link",
        "dangling.link",
        "folder/log.redb",
        "data/../data/journal/new.journal",
        foreign.to_str().unwrap(),
    ] {
        for command in [
            &["debug", "capture", target][..],
            &["store", "snapshot", "save", target],
            &["backup", "create", target],
            &["app", "init", "shop", "--output", target, "--", "/bin/true"],
            &["rollout", "keys", "new", "--key", target],
        ] {
            let done = run(command);
            let is_explained = ["belongs to the data directory", "dangling symbolic link"]
                .iter()
                .any(|why| done.err.contains(why));
            assert!(done.code != 0 && is_explained, "{command:?}: {done:?}");
        }
    }
    assert!(keys() == before && !node.data.join("old-journal").exists());

    fs::write(home.join("notes"), "mine").unwrap();
    assert!(run(&["debug", "capture", "notes"]).refused(4).contains("not a capsule"));
    assert_eq!(fs::read_to_string(home.join("notes")).unwrap(), "mine");
    run(&["store", "snapshot", "save", "notes"]).ok();
    for _ in 0..2 {
        run(&["debug", "capture", "data/mine.capsule"]).ok();
    }
}

#[test]
fn a_bad_key_file_is_described_correctly() {
    let node = TestNode::new();
    fs::write(node.data.join("identity.key"), [0; 1215]).unwrap();
    let error = node.run(&["get", "k"]).refused(6);
    assert!(error.contains("has 1215 bytes") && error.contains("backups contain none"), "{error}");
}

#[test]
fn doctor_notices_a_lost_key_while_the_node_still_runs() {
    let node = TestNode::up();
    for key in [&[7; 32][..], b"text"] {
        fs::write(node.data.join("identity.key"), key).unwrap();
        let done = node.run(&["doctor"]);
        assert!(done.code == 1 && done.out.contains("cannot restart"), "{done:?}");
    }
}
