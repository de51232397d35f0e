//! The supported Rust API against the last release.

use std::collections::BTreeSet;
use std::process::Command;

use xshell::cmd;

use crate::context::Context;
use crate::error::{Result, ensure};
use crate::tools;

const LAST_RELEASE: &str = "bd3ad400";
const TOOL: &str = "cargo-semver-checks@0.51.0";
/// The supported libraries. The tool does not follow re-exports, so `core`'s parts are listed too.
const LIBRARIES: &str = "runtime-tokio database machine proof sim sim-cli core apps cluster content \
                         etcd-backend mesh mirror node quorum replication store supervisor";
/// The tool can only turn off a whole kind of finding, which would hide the next one of that kind.
const ACCEPTED: &str = "tests/xtask/accepted-api-changes.txt";

pub(crate) fn check(cx: &Context) -> Result {
    let has_release = tools::succeeds(cmd!(cx.sh, "git cat-file -e {LAST_RELEASE}"));
    tools::require(has_release, "the last release is missing: run git fetch --unshallow")?;
    if !tools::has("cargo-semver-checks") {
        // Neither conda-forge nor Debian has it, and a debug build compiles sooner.
        let prefix = tools::once("semver", TOOL, |prefix| {
            Ok(cmd!(cx.sh, "cargo install --locked --debug --root {prefix} {TOOL}").run()?)
        })?;
        cx.sh.set_var("PATH", format!("{}/bin:{}", prefix.display(), cx.sh.var("PATH")?));
    }
    let mut found = BTreeSet::new();
    for library in LIBRARIES.split_whitespace() {
        found.extend(changes_of(cx, library)?);
    }
    let accepted = cx.sh.read_file(ACCEPTED)?;
    let accepted = accepted.lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
    let accepted: BTreeSet<String> = accepted.map(String::from).collect();
    found.difference(&accepted).for_each(|change| println!("not accepted: {change}"));
    accepted.difference(&found).for_each(|change| println!("no longer found: {change}"));
    ensure(found == accepted, format!("undo these changes, or update {ACCEPTED} with a reason"))
}

fn changes_of(cx: &Context, library: &str) -> Result<Vec<String>> {
    let check = cmd!(
        cx.sh,
        "cargo semver-checks --color never --baseline-rev {LAST_RELEASE} --release-type minor
               --default-features --package quorate-{library}"
    );
    let output = Command::from(check).output()?;
    let report = String::from_utf8_lossy(&output.stdout);
    let progress = String::from_utf8_lossy(&output.stderr);
    print!("{progress}{report}");
    let changes = findings(&report);
    let explained = output.status.success() || !changes.is_empty();
    ensure(explained, format!("quorate-{library} could not be checked: see the output above"))?;
    Ok(changes.iter().map(|change| format!("{library} {change}")).collect())
}

/// Returns the findings of a report, each with its lint and without its place in the source.
fn findings(report: &str) -> Vec<String> {
    let mut found = Vec::new();
    for section in report.split("\n--- ").skip(1) {
        let lint = section.split([' ', ':']).nth(1).unwrap_or_default();
        let lines = section.lines().skip_while(|line| *line != "Failed in:").skip(1);
        for line in lines.take_while(|line| line.starts_with("  ")) {
            let place = [", previously in ", ", in /", " in file ", " in /", " at /"];
            let end = place.iter().filter_map(|start| line.find(start)).min().unwrap_or(line.len());
            found.push(format!("{lint}: {}", line[..end].trim()));
        }
    }
    found
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_finding_keeps_its_lint_and_loses_its_place() {
        let report = "
--- failure enum_variant_added: enum variant added on exhaustive enum ---

Description:
  An indented line of the description.

Failed in:
  variant Step:Prepare in /src/activation.rs:48
  variant Command:Inspected in /src/agent.rs:141

--- warning struct_missing: pub struct removed or renamed ---

Failed in:
  struct apps::Gone, previously in file /src/lib.rs:3
";
        let expected = [
            "enum_variant_added: variant Step:Prepare",
            "enum_variant_added: variant Command:Inspected",
            "struct_missing: struct apps::Gone",
        ];
        assert_eq!(super::findings(report), expected);
    }
}
