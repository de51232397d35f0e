//! A copy of this binary that is the helper on a server whose own Quorate, version 0.2, has none.

use std::env::consts::{ARCH, OS};
use std::fs::File;

use quorate_control::protocol::Failure;
use quorate_control::protocol::OUTDATED;

use super::ssh::{Destination, HELPER, forward};
use crate::cli::output::note;

const PATH: &str = "/var/cache/quorate/helper";
/// Writes `$2` bytes to the file `$1`, if they are a program that runs on this machine, whose processor is `$3`.
const STORE: &str = r#"set -e; [ "$(uname -m)" = "$3" ]; echo; mkdir -p "${1%/*}"; f=$(mktemp "$1.XXXXXX")
trap 'rm -f "$f"' EXIT; trap exit HUP PIPE TERM
cat >"$f"; [ "$(wc -c <"$f")" = "$2" ]; chmod 700 "$f"; "$f" --version; mv "$f" "$1""#;

/// Returns the script that runs the helper with its arguments. It deletes the copy after an upgrade.
pub(super) fn helper_script() -> String {
    format!(
        r#"if [ -x {PATH} ]; then quorate {HELPER} listen </dev/null >/dev/null 2>&1 || exec {PATH} {HELPER} "$@"
rm -f {PATH}; fi; exec quorate {HELPER} "$@""#
    )
}

/// Uploads the copy if that remedies `failure`, and returns whether it has.
pub(super) fn provide(server: &Destination, failure: &Failure) -> bool {
    let upload = || {
        let mut binary = File::open(std::env::current_exe().ok()?).ok()?;
        let size = binary.metadata().ok()?.len().to_string();
        let mut script = server.start(STORE, &[PATH, &size, ARCH]).ok()?;
        script.line().ok()?;
        note(&format!("{server} has an older Quorate: uploading a helper to {PATH}"));
        forward(&mut binary, script.writer()).ok()?;
        script.finish().ok()
    };
    // Otherwise `failure` stands, whose remedy is an upgrade.
    failure.detail.contains_key(OUTDATED) && OS == "linux" && upload().is_some()
}
