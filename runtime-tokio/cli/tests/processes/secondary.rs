//! Redirects a test's keys and values to an encrypted secondary store, in that [condition](super::conditions).

use std::cell::Cell;
use std::ffi::OsStr;
use std::path::Path;
use std::time::{Duration, Instant};

use super::conditions::{Condition, current};
use super::{Done, pause_after, quorate};

const STORE: &str = "condition";
const DATA_COMMANDS: [&str; 15] = [
    "del", "rm", "batch", "counter", "delete", "export", "get", "heads", "history", "import",
    "list", "proof", "put", "set", "watch",
];
/// Time after which a node without the store is taken to be in another mesh.
const OPEN_TIMEOUT: Duration = Duration::from_secs(10);

thread_local! {
    /// Whether the store could be created, once this test has tried. That needs a running node.
    static IS_CREATED: Cell<Option<bool>> = const { Cell::new(None) };
}

pub(super) fn is_used() -> bool {
    IS_CREATED.get() == Some(true)
}

/// Returns the options that select the store for a command. The first data command creates it.
pub(super) fn options<S: AsRef<OsStr>>(data: &Path, args: &[S]) -> &'static [&'static str] {
    let words = args.iter().filter_map(|word| word.as_ref().to_str());
    let words: Vec<&str> = words.filter(|word| *word != "--json").collect();
    if current() != Condition::Secondary || words.contains(&"--store") {
        return &[];
    }
    let is_data = words.first().is_some_and(|word| DATA_COMMANDS.contains(word));
    if is_data && IS_CREATED.get().is_none() {
        IS_CREATED.set(Some(create(data)));
    }
    let follows = matches!(words[..], ["status", ..] | ["store", "prune", ..]);
    if is_used() && (is_data || follows) && await_open(data) { &["--store", STORE] } else { &[] }
}

fn run(data: &Path, args: &[&str]) -> Done {
    Done::of(&quorate(data, args).output().unwrap())
}

fn create(data: &Path) -> bool {
    let is_created = run(data, &["store", "create", STORE]).code == 0;
    if is_created {
        run(data, &["--store", STORE, "store", "seal"]).ok();
        // Some peers may be stopped.
        run(data, &["sync", "--wait", "5s"]);
        println!("using an encrypted secondary store");
    }
    is_created
}

#[allow(clippy::disallowed_methods, reason = "it polls a real process")]
fn await_open(data: &Path) -> bool {
    const NOT_FOUND: i32 = 3;
    let until = Instant::now() + OPEN_TIMEOUT;
    while Instant::now() < until {
        let began = Instant::now();
        let done = run(data, &["--store", STORE, "store", "status"]);
        if done.code != NOT_FOUND && !done.err.contains("not open on this node yet") {
            return true;
        }
        std::thread::sleep(pause_after(began));
    }
    false
}
