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
    // Profiles can be read only by the compiler's own version of LLVM.
    let llvm = cx.rustc("LLVM version")?;
    let major = llvm.split('.').next().unwrap_or_default();
    let readers = format!("llvm-tools={major}");
    tools::need(&["micromamba"])?;
    let probe = cmd!(sh, "micromamba create --dry-run --yes --name probe {readers}");
    let is_offered =
        tools::succeeds(probe.args(["--override-channels", "--channel", "conda-forge"]));
    tools::require(is_offered, &format!("conda-forge does not offer {readers}"))?;
    let bin = tools::conda(cx, "coverage", &format!("cargo-llvm-cov {readers}"))?.join("bin");
    sh.set_var("LLVM_COV", bin.join("llvm-cov"));
    sh.set_var("LLVM_PROFDATA", bin.join("llvm-profdata"));
    let tool = || cmd!(sh, "{bin}/cargo-llvm-cov llvm-cov");
    tool().args(["clean", "--workspace"]).run()?;
    tool().arg("--no-report").run()?;
    tool().arg("--no-report").args(RUNTIME.split_whitespace()).run()?;
    tool().args(["report", "--html", "--output-dir"]).arg(cx.target.join("coverage")).run()?;
    Ok(tool().arg("report").run()?)
}
