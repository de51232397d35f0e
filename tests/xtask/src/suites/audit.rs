//! Dependencies and coverage.

use xshell::cmd;

use crate::context::Context;
use crate::error::Result;
use crate::results::not_run;
use crate::suites::rust::RUNTIME;
use crate::tools;

pub(crate) fn deny(cx: &Context) -> Result {
    let deny = tools::conda(cx, "deny", "cargo-deny=0.19")?.join("bin/cargo-deny");
    let checks = cx.args_or(&["licenses", "sources"]);
    cmd!(cx.sh, "{deny} --workspace check {checks...}").run()?;
    if !cx.input.args.is_empty() {
        return Ok(());
    }
    if cmd!(cx.sh, "{deny} fetch db").run().is_ok() {
        cmd!(cx.sh, "{deny} --workspace check advisories").run()?;
    } else {
        not_run("advisories, because their database cannot be fetched");
    }
    Ok(())
}

/// Reports the lines that `cargo test` and the `runtime` suite reach, in `target/coverage`.
pub(crate) fn coverage(cx: &Context) -> Result {
    let sh = &cx.sh;
    let llvm = tools::llvm(cx)?;
    sh.set_var("LLVM_COV", llvm.join("llvm-cov"));
    sh.set_var("LLVM_PROFDATA", llvm.join("llvm-profdata"));
    let bin = tools::conda(cx, "coverage", "cargo-llvm-cov")?.join("bin");
    let tool = || cmd!(sh, "{bin}/cargo-llvm-cov llvm-cov");
    tool().args(["clean", "--workspace"]).run()?;
    tool().arg("--no-report").run()?;
    tool().arg("--no-report").args(RUNTIME.split_whitespace()).run()?;
    tool().args(["report", "--html", "--output-dir"]).arg(cx.target.join("coverage")).run()?;
    Ok(tool().arg("report").run()?)
}
