//! The README's `cargo install --git`, from outside the checkout. It installs the last commit.

use std::process::Command;
use std::time::{Duration, Instant};

use xshell::{Cmd, cmd};

use crate::context::{Context, pause, root};
use crate::error::{Result, ensure};
use crate::tools;

const PACKAGES: [&str; 2] = ["quorate", "quorate-scenarios-cli"];
/// Answers cargo's questions about the compiler, but refuses to compile.
const WRAPPER: &str = r#"#!/bin/sh
case "$*" in *--emit=*) echo "reached the compiler" >&2; exit 1 ;; esac
exec "$@"
"#;

fn install(cx: &Context) -> Cmd<'_> {
    let repository = root();
    let scratch = &cx.scratch;
    cx.sh.change_dir(scratch);
    cmd!(
        cx.sh,
        "cargo install --locked --color never --git file://{repository} {PACKAGES...}
                 --root {scratch} --target-dir {scratch}/target"
    )
}

/// Checks that each package gets as far as compiling.
pub(crate) fn from_git(cx: &Context) -> Result {
    let sh = &cx.sh;
    let tree = cmd!(sh, "cargo tree -p quorate -e normal,features").read()?;
    let tokio = cmd!(sh, "cargo tree -p quorate -e normal,features --invert tokio").read()?;
    let is_clean = !(tree + &tokio).contains("tokio feature \"test-util\"");
    ensure(
        is_clean,
        "the binary has tokio's test-util: see `cargo tree -p quorate -e normal,features -i tokio`",
    )?;

    let wrapper = cx.scratch.join("wrapper");
    sh.write_file(&wrapper, WRAPPER)?;
    cmd!(sh, "chmod +x {wrapper}").run()?;
    let output = install(cx).env("RUSTC_WRAPPER", wrapper).ignore_status().read_stderr()?;
    let stopped = |name| output.contains(&format!("failed to compile `{name} v"));
    let builds = output.split(" Installing ");
    let reached = builds.filter(|build| build.contains("reached the compiler")).count();
    let holds = PACKAGES.into_iter().all(stopped) && reached == PACKAGES.len();
    ensure(holds, format!("cargo install did not get as far as compiling:\n{output}"))
}

/// Installs both binaries, and uses them.
pub(crate) fn and_run(cx: &Context) -> Result {
    // A commit may be made during the long build.
    let repository = root();
    let commit = cmd!(cx.sh, "git -C {repository} rev-parse --short=10 HEAD").read()?;
    install(cx).run()?;
    let binary = cx.scratch.join("bin/quorate");
    let quorate = || cmd!(cx.sh, "{binary} --data node");
    let version = cmd!(cx.sh, "{binary} --version").read()?;
    ensure(version == format!("quorate {} ({commit})", env!("CARGO_PKG_VERSION")), version)?;

    // If a check fails, the reaper stops the node.
    let up = quorate().args(["up", "--listen", "127.0.0.1:0", "--http", "127.0.0.1:0"]);
    let mut node = Command::from(up).spawn()?;
    let started = Instant::now();
    while !cx.sh.path_exists("node/control.sock") || !tools::succeeds(quorate().arg("status")) {
        ensure(node.try_wait()?.is_none(), "the node exited")?;
        ensure(started.elapsed() < Duration::from_secs(120), "the node did not start")?;
        pause();
    }
    quorate().args(["put", "colour", "green"]).run()?;
    let value = quorate().args(["get", "colour"]).read()?;
    ensure(value == "green", format!("wrote `green`, and read `{value}`"))?;
    ensure(node.try_wait()?.is_none(), "the node exited")?;
    let pages = ["README.md", "docs/guides/web-tutorial.md"].map(|page| repository.join(page));
    cmd!(cx.sh, "python3 {repository}/tests/e2e/guides/run_guides.py {binary} {pages...}").run()?;
    Ok(cmd!(cx.sh, "{binary} sim run --seeds 1").run()?)
}
