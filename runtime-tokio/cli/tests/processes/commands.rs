//! Output and exit codes of the `quorate` commands.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::os::unix::fs::{FileTypeExt, PermissionsExt, symlink};
use std::process::{Command, Stdio};

use crate::process::{Done, TestNode, packages, quorate, words};
use quorate_runtime_tokio::node::data_dir::DataDir;

#[test]
fn values_of_each_type_are_written_and_read_without_a_running_node() {
    let node = TestNode::new();
    node.run(&["put", "motto", "gutta cavat lapidem"]).ok();
    assert_eq!(node.run(&["get", "motto"]).ok(), "gutta cavat lapidem");
    assert_eq!(node.run_with(&["put", "blob", "-"], b"\xff\x00\n").ok(), "");
    let blob = node.run(&["get", "blob", "--json"]).ok();
    assert_eq!(
        blob,
        "{\"conflict\":false,\"key\":\"blob\",\"type\":\"register\",\"value\":{\"hex\":\"ff000a\"}}\n"
    );
    node.run(&["counter", "add", "n", "5"]).ok();
    node.run(&["counter", "add", "n", "-7"]).ok();
    assert_eq!(node.run(&["get", "n"]).ok(), "-2\n");
    for member in ["x", "y"] {
        node.run(&["set", "add", "s", member]).ok();
    }
    node.run(&["set", "remove", "s", "x"]).ok();
    assert_eq!(node.run(&["get", "s"]).ok(), "y\n");
    let listed = node.run(&["list", "--json", "--from", "c", "--to", "s"]).ok();
    assert_eq!(listed.lines().count(), 2, "motto and n: {listed}");
    assert_eq!(node.run(&["list", "--limit", "1"]).ok().lines().count(), 1);
    node.run(&["delete", "motto"]).ok();
    node.run(&["get", "motto"]).refused(3);
    node.run(&["delete", "motto"]).refused(3);
    let history = node.run(&["history", "motto", "--json"]).ok();
    assert!(history.contains("\"put\"") && history.contains("\"delete\""), "{history}");
    let wrong = node.run(&["set", "add", "n", "x"]).refused(4);
    assert!(wrong.contains("holds a counter"), "{wrong}");
    node.run(&["doctor"]).ok();
}

#[tokio::test]
async fn commands_work_beside_a_running_node_and_after_it() {
    let mut node = TestNode::up();
    node.run(&["put", "k", "v"]).ok();
    assert_eq!(node.status()["running"], true);
    let second = node.run(&["up", "--listen", "127.0.0.1:0"]).refused(4);
    assert!(second.contains("in use by another quorate process"), "{second}");
    assert_eq!(node.terminate(), 0);
    assert!(!node.data.join("control.sock").exists());
    assert_eq!(node.run(&["get", "k"]).ok(), "v");
    assert_eq!(node.status()["running"], false);
    assert_eq!(node.status()["health"]["verdict"], "failing");
    for args in [&["watch"][..], &["sync"]] {
        let refused = node.run(args).refused(5);
        assert!(refused.contains("no node is running"), "{refused}");
    }
    // SIGKILL leaves a stale control socket behind.
    node.start();
    node.kill();
    assert!(node.data.join("control.sock").exists());
    assert_eq!(node.run(&["get", "k"]).ok(), "v");
    node.start();
    assert_eq!(node.run(&["get", "k"]).ok(), "v");
    node.run(&["sync"]).refused(5);
}

/// A shell sends SIGHUP to its jobs when its terminal closes.
#[test]
fn sighup_shuts_a_node_down_gracefully() {
    let mut node = TestNode::up();
    node.run(&["put", "k", "v"]).ok();
    let pid = node.pid().to_string();
    assert!(Command::new("kill").args(["-HUP", &pid]).status().unwrap().success());
    assert_eq!(node.ended(), 0);
    assert!(!node.data.join("control.sock").exists());
    // Under `nohup`, the node ignores SIGHUP.
    node.start_as(|up| {
        let mut nohup = Command::new("nohup");
        nohup.args(words(&up)).stdin(Stdio::null());
        nohup
    });
    let pid = node.pid().to_string();
    assert!(Command::new("kill").args(["-HUP", &pid]).status().unwrap().success());
    assert_eq!(node.run(&["get", "k"]).ok(), "v");
    assert_eq!(node.terminate(), 0);
}

#[test]
fn a_relative_directory_for_data_is_ignored() {
    let home = tempfile::tempdir().unwrap();
    let program = words(&quorate(home.path(), &["id"])).remove(0);
    let id = |data: &std::path::Path| {
        let mut command = Command::new(&program);
        command.arg("id").current_dir(home.path()).env_remove("QUORATE_DATA");
        let command = command.env("HOME", home.path()).env("XDG_DATA_HOME", data);
        Done::of(&command.output().unwrap()).ok()
    };
    id(std::path::Path::new("relative"));
    assert!(home.path().join(".local/share/quorate").is_dir());
    assert!(!home.path().join("relative").exists());
    id(&home.path().join("absolute"));
    assert!(home.path().join("absolute/quorate").is_dir());
}

#[test]
fn a_suspended_node_is_reported_as_unresponsive() {
    let node = TestNode::up();
    node.run(&["put", "k", "v"]).ok();
    let signal = |signal: &str| {
        let done = Command::new("kill").args([signal, &node.pid().to_string()]).status().unwrap();
        assert!(done.success());
    };
    signal("-STOP");
    let silent = [&["put", "k", "w"][..], &["sync"], &["watch"]];
    let start = |args: &&[&str]| {
        let mut command = quorate(&node.data, args);
        command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap()
    };
    let status = start(&&["status"][..]);
    let second = start(&&["up", "--listen", "127.0.0.1:0"][..]);
    for command in silent.iter().map(start).collect::<Vec<_>>() {
        let stderr = Done::of(&command.wait_with_output().unwrap()).refused(5);
        assert!(stderr.contains("is not responding: is it suspended"), "{stderr}");
    }
    let verdict = Done::of(&status.wait_with_output().unwrap());
    assert!(verdict.out.starts_with("health       failing"), "{verdict:?}");
    assert!(verdict.refused(5).contains("is not responding: is it suspended"));
    let stderr = Done::of(&second.wait_with_output().unwrap()).refused(4);
    assert!(stderr.contains("in use by another quorate process"), "{stderr}");
    signal("-CONT");
    node.run(&["get", "k"]).ok();
}

#[test]
fn a_node_that_starts_while_a_command_has_the_directory_waits_for_it() {
    let node = TestNode::new();
    let data_dir = DataDir::open(&node.data, false).unwrap();
    let mut up = quorate(&node.data, &["up", "--json", "--listen", "127.0.0.1:0"]);
    let mut up = up.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let mut log = BufReader::new(up.stderr.take().unwrap()).lines();
    assert!(log.any(|line| line.unwrap().contains("waiting for a command")));
    drop(data_dir);
    let mut banner = String::new();
    BufReader::new(up.stdout.take().unwrap()).read_line(&mut banner).unwrap();
    up.kill().unwrap();
    up.wait().unwrap();
    assert!(banner.contains(&node.id), "it runs: {banner}");
}

#[test]
fn many_commands_at_once_take_turns() {
    let node = TestNode::new();
    let children: Vec<_> = (0..8)
        .map(|n| quorate(&node.data, &["counter", "add", "n", &n.to_string()]).spawn().unwrap())
        .collect();
    for mut child in children {
        assert!(child.wait().unwrap().success());
    }
    assert_eq!(node.run(&["get", "n"]).ok(), "28\n");
}

#[test]
fn errors_are_one_line_with_the_right_exit_code() {
    let node = TestNode::new();
    let nowhere = node.data.join("nowhere");
    let run = |args: &[&str]| {
        let output = quorate(&nowhere, args).output().unwrap();
        (output.status.code(), String::from_utf8_lossy(&output.stderr).into_owned())
    };
    let (code, stderr) = run(&["get", "k"]);
    assert_eq!(code, Some(3));
    assert!(stderr.contains("quorate up"), "{stderr}");
    for args in [&["explode"][..], &["put", "k"], &["counter", "add", "n", "many"], &[]] {
        assert_eq!(run(args).0, Some(2), "{args:?}");
    }
    node.run(&["invite", "abc"]).refused(2);
    node.run(&["join", "hello"]).refused(2);
    node.run(&["join", "quorate9abc"]).refused(2);
    node.run(&["remove", "abc"]).refused(3);
    let other = TestNode::new();
    let nowhere = node.run(&["invite", &other.id]).refused(5);
    assert!(nowhere.contains("is not listening"), "{nowhere}");
    node.run(&["import", "/nonexistent"]).refused(3);
    node.run(&["import", "/"]).refused(2);
    let long = "k".repeat(1025);
    node.run(&["put", &long, "v"]).refused(2);
    let big = vec![b'x'; 300 * 1024];
    node.run_with(&["put", &long, "-"], &big).refused(2);
    for args in [["up", "--listen", "nonsense"], ["up", "--peer", "foo"]] {
        let (code, stderr) = run(&args);
        assert_eq!(code, Some(2), "{stderr}");
        assert!(stderr.contains("a host and a port"), "{stderr}");
    }
    // These ids are not valid Ed25519 public keys.
    node.run(&["invite", &format!("02{}", "0".repeat(62))]).refused(2);
    node.run(&["invite", &"0".repeat(64)]).refused(2);
}

#[test]
fn errors_are_json_with_the_json_flag() {
    let node = TestNode::new();
    let error_of = |args: &[&str], code: u8| -> serde_json::Value {
        let text = node.run(args).refused(code.into());
        let document: serde_json::Value = serde_json::from_str(&text).expect("one document");
        assert_eq!(document["exit_code"], code);
        document
    };
    assert_eq!(error_of(&["get", "none", "--json"], 3)["code"], "not_found");
    let error = error_of(&["--json", "counter", "add", "n", "many"], 2);
    assert!(error["error"].as_str().unwrap().contains("many"), "{error}");
    error_of(&["--json", "invite", "abc"], 2);
}

#[test]
fn removing_the_local_node_requires_the_leave_flag() {
    let node = TestNode::new();
    let stderr = node.run(&["remove", &node.id[..12]]).refused(4);
    assert!(stderr.contains("--leave"), "{stderr}");
    let stranger = TestNode::new().id.clone();
    node.run(&["remove", &stranger]).refused(3);
    node.run(&["remove", &stranger, "--leave"]).refused(2);
    node.run(&["put", "k", "v"]).ok();
    assert!(node.run(&["remove", &node.id, "--leave"]).ok().contains("removed"));
    assert!(node.run(&["remove", &node.id, "--leave"]).ok().contains("was already removed"));
    node.run(&["put", "k", "w"]).refused(4);
}

#[test]
fn the_demo_supports_json_output() {
    let node = TestNode::new();
    let stdout = node.run(&["demo", "--json"]).ok();
    let documents: Vec<serde_json::Value> =
        stdout.lines().map(|line| serde_json::from_str(line).expect("a document a line")).collect();
    let digests: Vec<_> = documents.iter().filter_map(|of| of.get("digest")).collect();
    assert!(digests.len() == 3 && digests.iter().all(|digest| digest == &digests[0]), "{stdout}");
    assert!(documents.iter().any(|document| document["step"] == "converged"));
}

#[test]
fn a_taken_port_is_named() {
    let taken = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let addr = taken.local_addr().unwrap().to_string();
    let stderr = TestNode::new().run(&["up", "--listen", &addr]).refused(7);
    assert!(stderr.contains(&addr), "{stderr}");
}

#[test]
fn keys_that_others_may_read_are_refused() {
    let node = TestNode::new();
    let key = node.data.join("identity.key");
    fs::set_permissions(&key, fs::Permissions::from_mode(0o644)).unwrap();
    for args in [&["id"][..], &["get", "k"], &["up", "--listen", "127.0.0.1:0"]] {
        let stderr = node.run(args).refused(4);
        assert!(stderr.contains("chmod 600"), "{stderr}");
    }
}

#[test]
fn a_bad_line_is_named_and_the_lines_before_it_are_kept() {
    let node = TestNode::new();
    let done = node.run_with(&["import", "-"], b"{\"key\":\"a\"}\n\n{\"key\":\"b\"}\nnonsense\n");
    assert_eq!(done.code, 2, "{done:?}");
    assert!(done.err.contains("line 4"), "{done:?}");
    assert_eq!(node.run(&["list"]).ok().lines().count(), 2);
    let other = node.run_with(&["import", "--key", "name", "-"], b"{\"key\":\"a\"}\n");
    assert!(other.refused(2).contains("no field `name`"));
}

#[test]
fn an_export_can_be_imported() {
    let (from, to) = (TestNode::new(), TestNode::new());
    from.run_with(&["import", "-"], packages(1000).as_bytes()).ok();
    from.run_with(&["put", "odd", "-"], b"\xfe\n").ok();
    let exported = from.run(&["export"]).ok();
    assert_eq!(exported.lines().count(), 1001);
    to.run_with(&["import", "--value", "value", "-"], exported.as_bytes()).ok();
    assert_eq!(to.run(&["export"]).ok(), exported);
}

#[test]
fn a_copied_directory_reads_and_does_not_write_until_it_is_trusted() {
    let node = TestNode::new();
    node.run(&["put", "k", "v"]).ok();
    let copy = node.copy();
    copy.run(&["get", "k"]).ok();
    let stderr = copy.run(&["put", "k", "w"]).refused(4);
    assert!(stderr.contains("--trust-disk"), "{stderr}");
    assert_eq!(copy.run(&["doctor"]).code, 1);
    copy.run(&["doctor", "--trust-disk"]).ok();
    copy.run(&["put", "k", "w"]).ok();
}

#[tokio::test]
async fn two_nodes_with_one_key_refuse_to_connect() {
    let one = TestNode::up();
    let mut other = one.copy();
    // With its original's address, the copy would not even start.
    std::fs::remove_file(other.data.join("address")).unwrap();
    let listens = one.status()["listens"].as_str().unwrap().to_owned();
    other.start_with(&["--peer", &listens]);
    for node in [&one, &other] {
        let refused = |status: &serde_json::Value| {
            status["closed"]["self_connection"].is_u64()
                && node.log().contains("a copy of its data directory, in which case one of the two")
        };
        let status = node.until("the duplicate key is rejected and logged", refused).await;
        assert_eq!(status["links"], 0);
    }
}

#[tokio::test]
async fn a_long_path_does_not_matter() {
    let temp = tempfile::tempdir().unwrap();
    let data = temp.path().join("d".repeat(120));
    let mut up = quorate(&data, &["up", "--json", "--listen", "127.0.0.1:0"])
        .stdout(std::process::Stdio::piped())
        .spawn()
        .unwrap();
    let mut line = String::new();
    let mut out = std::io::BufReader::new(up.stdout.take().unwrap());
    std::io::BufRead::read_line(&mut out, &mut line).unwrap();
    let put = quorate(&data, &["put", "k", "v"]).output().unwrap();
    let status = quorate(&data, &["status", "--json"]).output().unwrap();
    up.kill().unwrap();
    up.wait().unwrap();
    assert!(put.status.success(), "{put:?}");
    assert!(String::from_utf8_lossy(&status.stdout).contains("\"running\":true"));
}

#[test]
fn the_shell_runs_a_script_and_ends_as_its_last_command() {
    let node = TestNode::new();
    let script = b"put k 'a value'\nnonsense\nget k\nget k\n";
    let done = node.run_with(&["shell"], script);
    assert_eq!(done.code, 0, "{done:?}");
    assert_eq!(done.out, "a value\na value\n", "each on a line of its own");
    assert!(done.err.contains("nonsense"), "{done:?}");
    node.run_with(&["shell"], b"get none\n").refused(3);
    node.run_with(&["shell", "--json"], b"get none\n").refused(3);
}

#[test]
fn the_shell_uses_the_data_directory_from_its_flag() {
    let (node, other) = (TestNode::new(), TestNode::new());
    let mut shell = quorate(&node.data, &["shell"]);
    shell.env("QUORATE_DATA", &other.data).stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut shell = shell.spawn().unwrap();
    shell.stdin.take().unwrap().write_all(b"id\n").unwrap();
    let stdout = String::from_utf8(shell.wait_with_output().unwrap().stdout).unwrap();
    assert_eq!(stdout.trim(), node.id);
}

#[test]
fn sigterm_during_startup_stops_the_node() {
    let node = TestNode::new();
    let _held = DataDir::open(&node.data, false).unwrap();
    let mut up = quorate(&node.data, &["up", "--listen", "127.0.0.1:0"]);
    let mut up = up.stderr(Stdio::piped()).spawn().unwrap();
    let mut log = BufReader::new(up.stderr.take().unwrap()).lines();
    assert!(log.any(|line| line.unwrap().contains("waiting for a command")));
    let pid = up.id().to_string();
    assert!(Command::new("kill").args(["-TERM", &pid]).status().unwrap().success());
    assert_eq!(up.wait().unwrap().code(), Some(0));
}

#[test]
fn the_demo_ends_with_equal_digests() {
    let done = TestNode::new().run(&["demo"]);
    assert!(done.out.contains("The digests are equal."), "{done:?}");
    let digests: Vec<&str> = done
        .out
        .lines()
        .filter_map(|line| line.split_whitespace().last().filter(|word| word.len() == 64))
        .collect();
    assert_eq!(digests.len(), 3, "{done:?}");
    assert!(digests.iter().all(|digest| *digest == digests[0]));
    assert_eq!(done.code, 0);
}

#[test]
fn bash_completes_commands_and_flags() {
    let script = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&script, TestNode::new().run(&["completions", "bash"]).ok()).unwrap();
    let complete = r#". "$0"; COMP_WORDS=(quorate "$@"); COMP_CWORD=$#
        _quorate quorate "${COMP_WORDS[$#]}" "${COMP_WORDS[$# - 1]}"; printf %s "${COMPREPLY[*]}""#;
    for (typed, expected) in [
        ("coun", "counter"),
        ("logs --fol", "--follow"),
        ("dev n2 app appl", "apply"),
        ("etcd --data-d", "--data-dir"),
    ] {
        let mut bash = std::process::Command::new("bash");
        bash.args(["-c", complete]).arg(script.path()).args(typed.split(' '));
        assert_eq!(String::from_utf8(bash.output().unwrap().stdout).unwrap(), expected);
    }
}

#[test]
fn the_simulator_is_the_program_beside_this_one() {
    let dir = tempfile::tempdir().unwrap();
    let quorate = dir.path().join("quorate");
    // If this process wrote the copy, another test's child could inherit its descriptor, which makes
    // exec fail.
    let copied = Command::new("cp").arg(env!("CARGO_BIN_EXE_quorate")).arg(&quorate).status();
    assert!(copied.unwrap().success());
    let run = |args: &[&str]| {
        let mut command = Command::new(&quorate);
        Done::of(&command.env("PATH", dir.path()).args(args).output().unwrap())
    };
    let missing = run(&["sim", "list"]).refused(1);
    assert!(missing.contains("`quorate-sim`"), "{missing}");
    let simulator = dir.path().join("quorate-sim");
    symlink("/bin/echo", &simulator).unwrap();
    let stdout = run(&["--json", "sim", "run", "--seeds", "7", "--help"]).ok();
    assert_eq!(stdout, "--json run --seeds 7 --help\n");
    fs::remove_file(&simulator).unwrap();
    symlink("/bin/false", &simulator).unwrap();
    run(&["sim", "list"]).ended_silently(1);
}

#[test]
fn a_number_put_onto_a_counter_sets_it() {
    let node = TestNode::new();
    node.run(&["counter", "add", "n", "40"]).ok();
    node.run(&["put", "n", "7"]).ok();
    assert!(node.run(&["get", "n", "--json"]).ok().contains(r#""type":"counter","value":7"#));
    assert!(node.run(&["put", "n", "many"]).refused(4).contains("holds a counter"));
    node.run(&["counter", "set", "n", "-3"]).ok();
    node.run(&["counter", "set", "new", "12"]).ok();
    assert_eq!([node.run(&["get", "n"]).ok(), node.run(&["get", "new"]).ok()], ["-3\n", "12\n"]);
    node.run(&["put", "text", "7"]).ok();
    node.run(&["counter", "set", "text", "8"]).refused(4);
}

#[test]
fn the_shell_keeps_the_backslashes_that_a_shell_keeps() {
    let node = TestNode::new();
    let script = br#"put k "C:\new\table \"x\" \\"
get k
"#;
    assert_eq!(node.run_with(&["shell"], script).ok(), "C:\\new\\table \"x\" \\\n");
}

#[test]
fn removal_rejects_a_short_id_prefix() {
    let (ada, ben) = (TestNode::up(), TestNode::new());
    ada.run(&["invite", &ben.id]).ok();
    let stderr = ada.run(&["remove", &ben.id[..7]]).refused(2);
    assert!(stderr.contains(&ben.id), "{stderr}");
    ada.run(&["remove", &ben.id[..8]]).ok();
    ada.run(&["put", "k", "v"]).ok();
    ada.run(&["rm", "k"]).ok();
    ada.run(&["get", "k"]).refused(3);
    ada.run(&["del", "k"]).refused(3);
}

#[test]
fn a_snapshot_can_be_saved_to_symlinks_pipes_and_devices() {
    let node = TestNode::new();
    node.run(&["put", "k", "v"]).ok();
    node.run(&["put", "k", "w"]).ok();
    node.run(&["store", "prune"]).ok();
    let home = tempfile::tempdir().unwrap();
    let at = |name: &str| home.path().join(name).to_str().unwrap().to_owned();
    let save = |file: &str| node.run(&["store", "snapshot", "save", file]);
    fs::write(at("file"), "old").unwrap();
    symlink("file", at("link")).unwrap();
    save(&at("link")).ok();
    let meta = fs::symlink_metadata(at("file")).unwrap();
    assert!(fs::symlink_metadata(at("link")).unwrap().is_symlink());
    assert_eq!(meta.permissions().mode() & 0o777, 0o600);
    let printed = quorate(&node.data, &["store", "snapshot", "save", "-"]).output().unwrap();
    assert!(printed.status.success() && printed.stderr.is_empty(), "{printed:?}");
    assert_eq!(printed.stdout, fs::read(at("file")).unwrap());
    let made = Command::new("mkfifo").arg(at("pipe")).status().unwrap();
    assert!(made.success());
    let reader = Command::new("cat").arg(at("pipe")).stdout(Stdio::piped()).spawn().unwrap();
    save(&at("pipe")).ok();
    assert_eq!(reader.wait_with_output().unwrap().stdout, printed.stdout);
    assert!(save("/dev/null").ok().contains("saved"));
    assert!(fs::metadata("/dev/null").unwrap().file_type().is_char_device());
    save(home.path().to_str().unwrap()).refused(1);
    assert_eq!(fs::read_dir(home.path()).unwrap().count(), 3, "nothing is left beside it");
}

#[test]
fn exit_codes_are_correct_when_output_cannot_be_written() {
    let node = TestNode::up();
    let full = || Stdio::from(fs::OpenOptions::new().write(true).open("/dev/full").unwrap());
    let code = |args: &[&str]| {
        let mut command = quorate(&node.data, args);
        command.stdout(full()).stderr(full()).status().unwrap().code()
    };
    assert_eq!(code(&["get", "none"]), Some(3));
    assert_eq!(code(&["status"]), Some(1), "unwritable output must fail the command");
    assert_eq!(code(&["put", "k", "v"]), Some(0));
    assert_eq!(code(&["import", "/nonexistent"]), Some(3));
    assert_eq!(code(&["-vvv", "get", "none"]), Some(3));
    assert_eq!(code(&["explode"]), Some(2));
}

#[test]
fn a_watch_ends_when_its_reader_has_gone() {
    let node = TestNode::up();
    node.run(&["put", "k", "0"]).ok();
    let mut watch = quorate(&node.data, &["watch", "--key", "k"]);
    let mut watch = watch.stdout(Stdio::piped()).spawn().unwrap();
    let mut out = BufReader::new(watch.stdout.take().unwrap());
    let mut line = String::new();
    while !line.contains("live changes follow") {
        line.clear();
        assert!(out.read_line(&mut line).unwrap() > 0);
    }
    // There are no more writes, so the watch must notice the closed pipe without writing to it.
    drop(out);
    assert_eq!(watch.wait().unwrap().code(), Some(0));
}

#[test]
fn one_change_is_waited_for() {
    let node = TestNode::up();
    node.run(&["put", "k", "0"]).ok();
    let once = ["watch", "--key", "k", "--once", "--json"];
    let mut watch = quorate(&node.data, &once).stdout(Stdio::piped()).spawn().unwrap();
    // The watch may not have started yet, so keep writing until it exits.
    let mut value = 0;
    while watch.try_wait().unwrap().is_none() {
        value += 1;
        node.run(&["put", "k", &value.to_string()]).ok();
    }
    let stdout = String::from_utf8(watch.wait_with_output().unwrap().stdout).unwrap();
    assert!(stdout.lines().count() == 1 && stdout.contains("\"changed\""), "{stdout}");
}

#[test]
fn watching_from_a_future_revision_fails() {
    let node = TestNode::up();
    node.run(&["cluster", "init"]).ok();
    node.run(&["reg", "put", "k", "v"]).ok();
    let stderr = node.run(&["reg", "watch", "--from", "99"]).refused(3);
    assert!(stderr.contains("revision 99 does not exist yet"), "{stderr}");
    let seen = node.run(&["reg", "watch", "--key", "k", "--from", "1", "--once"]).ok();
    assert_eq!(seen.lines().count(), 1, "{seen}");
}

#[test]
fn removing_a_member_asks_for_confirmation() {
    let (ada, ben) = (TestNode::up(), TestNode::new());
    ada.run(&["invite", &ben.id]).ok();
    let remove = |answer: &str| {
        let command = quorate(&ada.data, &["remove", &ben.id[..10]]);
        let line = std::iter::once(command.get_program()).chain(command.get_args());
        let line: Vec<&str> = line.map(|arg| arg.to_str().unwrap()).collect();
        // `script` gives the command a terminal.
        let mut script = Command::new("script");
        script.args(["-qec", &line.join(" "), "/dev/null"]);
        let mut script = script.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        script.stdin.take().unwrap().write_all(answer.as_bytes()).unwrap();
        Done::of(&script.wait_with_output().unwrap())
    };
    let output = remove("n\n");
    assert!(output.code == 4 && output.out.contains(&ben.id), "{output:?}");
    let done = remove("y\n");
    assert!(done.code == 0 && done.out.contains("removed"), "{done:?}");
}
