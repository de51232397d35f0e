//! Checks that the lock server example behaves as docs/guides/protocol.md describes.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::path::PathBuf;
use std::process::{Command, Stdio};

const GUIDE: &str = include_str!("../../../docs/guides/protocol.md");
/// The path by which the guide invokes the program.
const CALLED: &str = "target/release/lock_server";

/// Returns the path of the example binary, which `cargo test` builds along with the tests.
fn program() -> PathBuf {
    let here = std::env::current_exe().expect("the test binary's path is known");
    let example = format!("examples/lock_server{}", std::env::consts::EXE_SUFFIX);
    // Cargo does not promise how deep in the profile's directory it puts a test.
    let program = here.ancestors().map(|folder| folder.join(&example)).find(|path| path.is_file());
    program.expect(
        "the example is missing: run `cargo build -p quorate-sim-cli --example lock_server`",
    )
}

/// Runs a command from the guide and returns its stdout.
fn stdout_of(dir: &tempfile::TempDir, command: &str) -> String {
    let program = program();
    let args = command.split(' ');
    let done = Command::new(&program).args(args).current_dir(dir).output().expect("it runs");
    let text = String::from_utf8(done.stdout).expect("text");
    text.replace(&program.display().to_string(), CALLED)
}

/// Removes the seeds-per-second figure, which varies between runs.
fn without_rate(text: &str) -> String {
    let parts = text.split(", ").filter(|part| !part.ends_with(" a second"));
    parts.collect::<Vec<_>>().join(", ")
}

/// Asserts that each line of `text` appears in the guide as an indented line.
fn assert_in_guide(text: &str) {
    for line in text.lines() {
        let line = format!("\n    {}\n", without_rate(line));
        assert!(without_rate(GUIDE).contains(&line), "not in the guide: {line}");
    }
}

#[test]
fn every_command_prints_what_the_guide_shows() {
    let dir = tempfile::tempdir().expect("a directory");
    assert_in_guide(&stdout_of(&dir, "run"));
    let shrink = "shrink --scenario careless --seed 45 --out lock.capsule";
    assert!(GUIDE.contains(&format!("$ {CALLED} {shrink}\n")));
    assert_in_guide(&stdout_of(&dir, shrink));
    let capsule = fs::read_to_string(dir.path().join("lock.capsule")).expect("it was written");
    let happens = capsule.lines().filter(|line| line.starts_with("at "));
    assert_in_guide(&happens.collect::<Vec<_>>().join("\n"));

    let draw = "replay lock.capsule --html lock.html";
    assert!(GUIDE.contains(&format!("$ {CALLED} {draw}\n")));
    let replayed = stdout_of(&dir, draw);
    assert!(replayed.contains("exact replay: same code"), "{replayed}");
    let page = fs::read_to_string(dir.path().join("lock.html")).expect("it was written");
    assert!(
        page.contains("hold the lock") && page.contains("a client accepts a grant from any round")
    );
}

#[test]
fn the_careful_lock_has_at_most_one_holder() {
    let dir = tempfile::tempdir().expect("a directory");
    let stdout = stdout_of(&dir, "run --scenario careful --seeds 300");
    assert!(stdout.contains(" ok ") && !stdout.contains("not reached by these seeds"), "{stdout}");
}

/// Tests the worker protocol of `mutate`. The instrumented build is too slow to test here.
#[test]
fn a_worker_runs_seeds_until_stdin_closes() {
    let mut worker = Command::new(program())
        .env("QUORATE_MUTATE_WORKER", "1")
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .expect("it runs");
    let mut orders = worker.stdin.take().expect("a pipe");
    let mut answers = BufReader::new(worker.stdout.take().expect("a pipe")).lines();
    let mut run = |seed: u64, mutant: Option<u32>| {
        let order = serde_json::json!({ "scenario": 0, "seed": seed, "mutant": mutant });
        writeln!(orders, "{order}").expect("it reads");
        let answer = answers.next().expect("it answers").expect("text");
        let answer: serde_json::Value = serde_json::from_str(&answer).expect("JSON");
        (answer["failure"].as_str().map(str::to_owned), answer["trace_hash"].clone())
    };
    let (failure, _) = run(45, None);
    assert!(failure.is_some_and(|how| how.contains("nodes [1, 3] hold the lock")));
    assert_eq!(run(1, None), run(1, Some(7)), "an ordinary build contains no mutants");
    drop(orders);
    assert!(worker.wait().expect("it ends").success());
}

#[test]
fn the_guide_shows_the_files_as_they_are() {
    for file in [
        include_str!("../examples/lock_server/machine.rs"),
        include_str!("../examples/lock_server/cluster.rs"),
        include_str!("../examples/lock_server/main.rs"),
    ] {
        assert!(GUIDE.contains(&format!("```rust\n{file}```")), "not in the guide:\n{file}");
    }
}

#[test]
fn the_machine_stays_small() {
    let source = include_str!("../examples/lock_server/machine.rs");
    let code = source.lines().map(str::trim).filter(|line| !line.is_empty());
    assert!(code.filter(|line| !line.starts_with("//")).count() <= 60);
}
