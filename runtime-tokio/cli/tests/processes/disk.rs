//! Error messages and exit codes when the disk is full or fails.

use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};

use crate::process::{Done, TestNode, newer_packages, packages, quorate, words};

/// Wraps `command` so that no file can grow beyond `bytes`, which simulates a full disk.
pub(crate) fn with_file_size_limit(command: Command, bytes: u64) -> Command {
    // `ulimit -f` counts 512-byte blocks. With SIGXFSZ ignored, the write fails with an error
    // instead.
    let script = format!("trap '' XFSZ; ulimit -f {} && exec \"$0\" \"$@\"", bytes / 512);
    let mut sh = Command::new("sh");
    sh.arg("-c").arg(script).arg(command.get_program()).args(command.get_args());
    sh.env_remove("RUST_LOG").env_remove("QUORATE_DATA").stdin(Stdio::null());
    sh
}

/// Returns the size of the record log in bytes.
fn log_bytes(data: &Path) -> u64 {
    fs::metadata(data.join("log.redb")).unwrap().len()
}

/// Runs a shell script in a temporary directory and a private mount namespace, with `$Q` set to the
/// binary. Prints a notice and skips the script if loop devices cannot be mounted.
fn with_disks(script: &str) {
    let home = tempfile::tempdir().unwrap();
    let may = |command: &mut Command| command.output().is_ok_and(|done| done.status.success());
    if !may(Command::new("unshare").args(["--mount", "losetup", "--find"])) {
        return crate::not_run::needs("root and loop devices");
    }
    let mut sh = Command::new("unshare");
    sh.args(["--mount", "sh", "-exc", script]).current_dir(home.path());
    let done = sh.env("Q", &words(&quorate::<&str>(home.path(), &[]))[0]).output().unwrap();
    assert!(done.status.success(), "{:?}", Done::of(&done));
}

#[test]
fn a_file_system_without_birth_times_may_change_device() {
    with_disks(
        "truncate -s 24m disk
        mkfs.ext2 -q -I 128 disk
        mkdir u
        one=$(losetup --find --show disk)
        trap 'umount u || true; losetup -d $one $two' EXIT
        mount $one u
        $Q --data u/n id
        $Q --data u/n put k 1
        umount u
        two=$(losetup --find --show disk)
        mount $two u
        $Q --data u/n put k 2
        cp -a u/n u/copy
        if $Q --data u/copy put k 3; then exit 9; fi
        $Q --data u/n put k 4",
    );
}

#[test]
fn the_doctor_warns_of_a_blob_volume_without_room() {
    with_disks(
        "$Q --data n id
        $Q --data n put k 1
        mkdir -p n/content
        mount -t tmpfs -o size=1m,mode=700 tmpfs n/content
        if $Q --data n doctor --strict > out; then exit 9; fi
        grep 'content has only' out",
    );
}

/// The disk is thinly provisioned. Data that it failed to write remains visible in the page cache
/// until a remount.
#[test]
fn data_from_a_failed_write_is_not_relied_on() {
    with_disks(
        "mkdir thin u
        mount -t tmpfs -o size=24m tmpfs thin
        truncate -s 96m thin/disk
        mkfs.ext2 -q -b 4096 -m 0 thin/disk
        loop=$(losetup --find --show thin/disk)
        trap 'umount u || true; losetup -d $loop; umount thin' EXIT
        mount $loop u
        $Q --data u/n id
        $Q --data u/n put before 1
        sync -f u
        cat /dev/zero > thin/ballast || true
        if head -c 200000 /dev/urandom | $Q --data u/n put large -; then exit 9; fi
        rm thin/ballast
        $Q --data u/n put after 1
        $Q --data u/n export > before
        umount u
        mount $loop u
        $Q --data u/n export > after
        cmp before after
        test $(wc -l < after) -ge 2",
    );
}

#[test]
fn an_import_on_a_disk_that_fills_ends_as_a_full_disk_does() {
    let lines = tempfile::NamedTempFile::new().unwrap();
    fs::write(lines.path(), packages(8000)).unwrap();
    let import = ["import", lines.path().to_str().unwrap()];
    let mut node = TestNode::new();
    node.run(&["put", "k", "v"]).ok();
    let room = log_bytes(&node.data) + 4096;
    for _ in 0..3 {
        let output = with_file_size_limit(quorate(&node.data, &import), room).output().unwrap();
        let stderr = Done::of(&output).refused(6);
        assert!(stderr.contains("partly imported") && stderr.contains("log cannot be"), "{stderr}");
    }
    node.start_as(|up| with_file_size_limit(up, room));
    let stderr = node.run(&import).refused(6);
    assert!(stderr.contains("log cannot be"), "{stderr}");
    assert_eq!(node.ended(), 6);
    assert_eq!(node.run(&["get", "k"]).ok(), "v");
}

#[tokio::test]
async fn pruning_frees_disk_space_while_the_node_runs() {
    let mut node = TestNode::up();
    for round in 0..10 {
        node.run_with(&["import", "-"], newer_packages(3_000, round).as_bytes()).ok();
    }
    // The file has holes, and blocks that are allocated ahead.
    let taken_bytes = || {
        let log = fs::read(node.data.join("log.redb")).unwrap();
        log.chunks(4096).filter(|page| **page != [0; 4096]).count() * 4096
    };
    let (full, exported) = (taken_bytes(), node.run(&["export"]).ok());
    assert!(node.run(&["store", "prune"]).ok().contains("were pruned"));
    node.until("the file is small", |_| taken_bytes() < full / 4).await;
    node.run(&["put", "written", "since"]).ok();
    node.kill();
    node.start();
    assert_eq!(node.run(&["get", "written"]).ok(), "since", "it is not taken for a copy");
    node.run(&["delete", "written"]).ok();
    assert_eq!(node.run(&["export"]).ok(), exported);
}

/// Flips a bit in every occurrence of `text` in the record log.
fn corrupt(data: &Path, text: &str) {
    let path = data.join("log.redb");
    let mut bytes = fs::read(&path).unwrap();
    let found = |at: &usize| bytes[*at..].starts_with(text.as_bytes());
    let found: Vec<usize> = (0..bytes.len()).filter(found).collect();
    assert!(!found.is_empty(), "{text} is not in the file");
    found.into_iter().for_each(|at| bytes[at] ^= 1);
    fs::write(&path, bytes).unwrap();
}

#[tokio::test]
async fn a_corrupt_last_record_is_fetched_from_a_peer() {
    let (mut ada, ben) = (TestNode::up(), TestNode::up());
    ada.admit(&ben);
    ada.synced().await;
    ada.run(&["put", "last", "a value like no other"]).ok();
    ada.synced().await;
    assert_eq!(ada.terminate(), 0);
    corrupt(&ada.data, "a value like no other");
    ada.start();
    let writes = |status: &serde_json::Value| status["writable"] == true;
    ada.until("it has its entry back", writes).await;
    ada.run(&["put", "next", "value"]).ok();
    ada.synced().await;
    let exported = ada.run(&["export"]).ok();
    assert!(exported.contains("a value like no other") && exported.lines().count() == 2);
    assert_eq!(ben.run(&["export"]).ok(), exported);
}

#[test]
fn entries_after_a_lost_entry_are_retained_and_reported() {
    let mut node = TestNode::new();
    // Import one row at a time, because rows imported together share an entry.
    for row in packages(60).lines() {
        node.run_with(&["import", "-"], row.as_bytes()).ok();
    }
    corrupt(&node.data, "\"key\":\"package-000029\"");
    let check = |node: &TestNode, trust: &[&str]| {
        let done = node.run(&["export"]);
        assert_eq!((done.code, done.out.lines().count()), (6, 29), "{}", done.err);
        assert!(
            done.err.contains("the export is incomplete") && done.err.contains("30 intact"),
            "{}",
            done.err
        );
        let stderr = node.run(&["put", "k", "v"]).refused(4);
        assert!(stderr.contains("entry 30") && stderr.contains("identity.key"), "{stderr}");
        let done = node.run(&[&["doctor"], trust].concat());
        assert!(
            done.code == 1
                && done.out.contains("!!  directory   this node has lost its own entry 30"),
            "{done:?}"
        );
    };
    check(&node, &["--trust-disk"]);
    check(&node, &[]);
    node.start();
    check(&node, &["--trust-disk"]);
    check(&node, &[]);
    assert_eq!(node.terminate(), 0);
    check(&node, &[]);
}
