//! Tests the output and exit codes of the `quorate-sim` commands.

use std::fs;
use std::io::Write;
use std::process::{Command, Stdio};

use quorate_core::identity::{Identity, verify};
use quorate_core::machine::{Cx, Input, NodeId, Time, WallTime, discard};
use quorate_core::node::{self, Node};
use quorate_core::store::Change;

/// Exit code and output of a command.
#[derive(Debug)]
struct Done {
    code: Option<i32>,
    out: String,
    err: String,
}

impl Done {
    /// Asserts that the command succeeded and returns its stdout.
    fn ok(self) -> String {
        assert_eq!(self.code, Some(0), "{self:?}");
        self.out
    }

    /// Asserts that the command failed with `code` and returns its one-line error.
    fn refused(self, code: i32) -> String {
        assert_eq!(self.code, Some(code), "{self:?}");
        assert_eq!(self.err.lines().count(), 1, "an error must be one line: {self:?}");
        self.err
    }
}

fn run(args: &[&str]) -> Done {
    run_with(args, b"")
}

fn run_with(args: &[&str], input: &[u8]) -> Done {
    let mut command = Command::new(env!("CARGO_BIN_EXE_quorate-sim"));
    command.args(args).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().unwrap();
    // The command may exit without reading its input.
    let _ = child.stdin.take().unwrap().write_all(input);
    let output = child.wait_with_output().unwrap();
    let text = |bytes: Vec<u8>| String::from_utf8(bytes).unwrap();
    Done { code: output.status.code(), out: text(output.stdout), err: text(output.stderr) }
}

#[test]
fn a_simulated_run_is_drawn_and_written_for_shiviz() {
    let dir = tempfile::tempdir().unwrap();
    let (page, log) = (dir.path().join("run.html"), dir.path().join("run.log"));
    let [html, shiviz] = [&page, &log].map(|file| file.to_str().expect("a path"));
    let args = ["replay", "--scenario", "offline_write", "--seed", "3"];
    let stdout = run(&[&args[..], &["--html", html, "--shiviz", shiviz]].concat()).ok();
    assert!(stdout.contains("all properties held") && !stdout.contains(" Deliver "), "{stdout}");
    let page = fs::read_to_string(page).expect("the page");
    assert!(page.contains("quorate sim replay --scenario offline_write --seed 3"));
    assert!(page.contains("\"tips\""), "the page must contain the nodes' states");
    let log = fs::read_to_string(log).expect("the log");
    assert!(log.lines().all(|line| line.starts_with("node") || line.starts_with("simulator")));
    let capsule = dir.path().join("run.capsule");
    let capsule = capsule.to_str().expect("a path");
    run(&[&args[..], &["--out", capsule]].concat()).ok();
    let stdout = run(&["replay", capsule]).ok();
    assert!(stdout.contains("exact replay: same code"), "{stdout}");
    let nowhere = run(&[&args[..], &["--html", "/nowhere/run.html"]].concat()).refused(1);
    assert!(nowhere.contains("cannot write /nowhere/run.html"), "{nowhere}");
}

#[test]
fn a_seed_is_replayed_to_a_step_and_walked_through() {
    let seed = ["replay", "--scenario", "offline_write", "--seed", "1"];
    let with = |more: &[&'static str]| [&seed[..], more].concat();
    let whole = run(&seed).ok();
    assert!(whole.contains("all properties held"), "{whole}");
    let here = run(&with(&["--until-step", "40", "--node", "2", "--trace"])).ok();
    assert!(here.contains("node 2 starts with 0 records"), "{here}");
    assert!(!here.contains(" node 1 starts") && here.contains("step 40, "), "{here}");
    let script = b"goto 40\nnext\nback\nnode 1\nevents 3\nnonsense\nend\n";
    let walk = run_with(&with(&["--interactive"]), script).ok();
    assert!(walk.contains("`nonsense` is not understood"), "{walk}");
    assert!(walk.contains("end of the run, all properties held"), "{walk}");
    let walk = run_with(&with(&["--interactive", "--json"]), b"goto 40\n").ok();
    assert!(walk.contains("\"step\":40"), "{walk}");
    run(&with(&["--node", "9"])).refused(3);
}

#[test]
fn explore_writes_its_report_to_a_file() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("run.states");
    let out = file.to_str().expect("a path");
    let explore = ["explore", "--exhaustive", "--scenario", "small_election", "--depth", "5"];
    let stdout = run(&[&explore[..], &["--out", out]].concat()).ok();
    assert!(stdout.contains("INCOMPLETE: the depth limit was reached"), "{stdout}");
    assert_eq!(fs::read_to_string(&file).expect("the file").trim_end(), stdout.trim_end());
    let stdout = run(&[&explore[..], &["--out", out, "--json"]].concat()).ok();
    assert!(stdout.contains("\"interrupted\":false"), "{stdout}");
    assert_eq!(fs::read_to_string(&file).expect("the file").trim_end(), stdout.trim_end());
    run(&[&explore[..], &["--out", "/nowhere/states"]].concat()).refused(6);
}

#[test]
fn shrink_and_replay_explain_invalid_input() {
    let dir = tempfile::tempdir().unwrap();
    let shrink = ["shrink", "--scenario", "offline_write", "--seed", "1"];
    let stderr = run(&shrink).refused(1);
    assert!(stderr.contains("seed 1 does not fail"), "{stderr}");
    let file = dir.path().join("run.capsule");
    let file = file.to_str().unwrap();
    run(&["replay", file]).refused(3);
    std::fs::write(file, "quorate capsule 1\nseed seven\n").unwrap();
    let stderr = run(&["replay", file]).refused(2);
    assert!(stderr.contains("line 2: "), "{stderr}");
    let stderr = run(&["replay", file, "--html", file]).refused(2);
    assert!(stderr.contains("is the capsule"), "{stderr}");
    std::fs::write(file, [0xff, 0xfe]).unwrap();
    let stderr = run(&["replay", file]).refused(2);
    assert!(stderr.contains("not a capsule: the file is not UTF-8 text"), "{stderr}");
}

/// Records a node that writes a key and gets a link. If its host uses the ID `me` instead of the
/// node's own, a debug assertion fails.
fn flight_capsule(me: Option<NodeId>) -> Vec<u8> {
    let identity = Identity::from_seed([1; 32]);
    let me = me.unwrap_or(identity.id());
    let mut node = Node::new(node::Config { identity, verify, address: None, suspect: false });
    let changes = vec![Change::Put { key: "colour".into(), value: "green".into() }];
    let inputs = [
        Input::Start,
        Input::Command(node::Command::Found),
        Input::Command(node::Command::TrustDisk),
        Input::Command(node::Command::Write { ticket: 1, changes }),
        Input::Link { peer: NodeId([2; 32]), up: true },
    ];
    let mut recorder = quorate_capsule::node_recorder(1 << 20);
    for (n, input) in (1..).zip(inputs) {
        let cx = Cx { me, now: Time(n), wall: WallTime(n), entropy: n };
        if let Err(panicked) = recorder.step(&mut node, cx, input, true, &mut discard()) {
            return panicked.capsule;
        }
    }
    recorder.capture(&node).unwrap()()
}

#[test]
fn a_flight_capsule_is_verified_stepped_through_and_drawn() {
    let dir = tempfile::tempdir().unwrap();
    let (file, page) = (dir.path().join("capsule"), dir.path().join("page.html"));
    fs::write(&file, flight_capsule(None)).unwrap();
    let (file, page) = (file.to_str().unwrap(), page.to_str().unwrap());

    let text = run(&["replay", file, "--trace", "--html", page]).ok();
    for part in ["green", "node 0 sends to node 1", "1 entries", "arrived at the recorded state"] {
        assert!(text.contains(part), "{part}: {text}");
    }
    assert!(fs::read_to_string(page).unwrap().contains("green"));
    assert!(run(&["replay", file, "--json"]).ok().contains(r#""verdict":"same""#));
    assert!(run(&["replay", file, "--until-step", "3"]).ok().contains("0 entries"));
    let steps = run_with(&["replay", file, "--interactive"], b"end\nback 2\nshow 0\n").ok();
    assert!(steps.contains("end of the run") && steps.contains("0 entries"), "{steps}");
    assert!(run(&["shrink", file]).refused(2).contains("can only be replayed"));
}

#[test]
fn an_unusable_flight_capsule_is_explained() {
    let dir = tempfile::tempdir().unwrap();
    let (file, good) = (dir.path().join("capsule"), flight_capsule(None));
    let replay = |bytes: &[u8]| {
        fs::write(&file, bytes).unwrap();
        run(&["replay", file.to_str().unwrap()])
    };
    let changed = |at: usize| {
        let mut bytes = good.clone();
        bytes[at] ^= 2;
        bytes
    };
    assert!(replay(&good[..good.len() - 1]).refused(2).contains("damaged"));
    assert!(replay(&changed(good.len() / 2)).refused(2).contains("damaged"));
    assert!(replay(&changed(quorate_capsule::MAGIC.len())).refused(2).contains("format version 3"));
    if quorate_core::machine::invariant::IS_CHECKED {
        let panic = replay(&flight_capsule(Some(NodeId([9; 32]))));
        assert_eq!(panic.code, Some(1));
        assert!(panic.err.contains("reproduced the recorded panic"), "{panic:?}");
    }
}

#[test]
fn no_output_replaces_a_file_of_a_data_directory() {
    let data = tempfile::tempdir().unwrap();
    let key = data.path().join("identity.key");
    fs::write(&key, [7; 32]).unwrap();
    for (command, option) in
        [("replay", "--html"), ("replay", "--shiviz"), ("replay", "--out"), ("shrink", "--out")]
    {
        let args = [command, "--scenario", "swarm", "--seed", "0", option, key.to_str().unwrap()];
        assert!(run(&args).refused(6).contains("belongs to the data directory"));
    }
    assert_eq!(fs::read(&key).unwrap(), [7; 32]);
}
