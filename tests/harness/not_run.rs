//! How a Rust test reports that this machine or build cannot run it. Packages include this file by its path.

use std::io::{self, Write};

/// Reports that the current test leaves out checks that need `what`. `cargo xtask` then calls its
/// suite `partly run`.
#[allow(clippy::disallowed_methods, reason = "tests do not run in the simulated operator")]
pub(crate) fn needs(what: &str) {
    let thread = std::thread::current();
    let test = thread.name().unwrap_or("a test");
    // `eprintln!` is captured when a test passes. One write keeps other output out of the lines.
    let lines = format!("\n{test} is skipped\nNOT RUN: tests that need {what}\n");
    io::stderr().write_all(lines.as_bytes()).expect("standard error is open");
}
