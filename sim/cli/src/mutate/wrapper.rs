//! The compiler wrapper, through which Cargo builds mutated packages from the instrumented copy.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};
use std::{env, fs};

/// Environment variables with the directories of the workspace and of its copy.
const ROOT: &str = "QUORATE_MUTATE_ROOT";
const COPY: &str = "QUORATE_MUTATE_COPY";
/// File that lists the directories of the mutated packages, one per line. It is next to the copy.
pub(super) const PACKAGES: &str = "packages";

/// Returns the variables that make this program act as the wrapper.
pub(super) fn environment<'a>(root: &'a Path, copy: &'a Path) -> [(&'static str, &'a Path); 2] {
    [(ROOT, root), (COPY, copy)]
}

/// If Cargo started this process as its compiler wrapper, runs the compiler and returns its exit
/// code. Otherwise returns `None`.
///
/// The compiler gets Cargo's arguments. For a mutated package the crate root is replaced by the one
/// in the copy, from which the compiler finds the other files.
pub(crate) fn wrap_compiler() -> Option<ExitCode> {
    let copy = PathBuf::from(env::var_os(COPY)?);
    let root = PathBuf::from(env::var_os(ROOT)?);
    let mut args = env::args_os().skip(1);
    let compiler = args.next()?;
    let folder = env::var_os("CARGO_MANIFEST_DIR").unwrap_or_default();
    let changed = copy.parent().and_then(|parent| fs::read_to_string(parent.join(PACKAGES)).ok());
    let is_changed = changed.unwrap_or_default().lines().any(|line| *line == *folder);
    let args = args.map(|arg| match is_changed.then(|| in_copy(&arg, &root, &copy)).flatten() {
        Some(file) => file.into_os_string(),
        None => arg,
    });
    let mut command = Command::new(compiler);
    command.args(args).env_remove(COPY);
    if is_changed {
        // Instrumentation can leave code unused, which must not fail the build.
        command.args(["--cap-lints", "allow"]);
    }
    let status = command.status().ok()?;
    Some(ExitCode::from(status.code().and_then(|code| u8::try_from(code).ok()).unwrap_or(1)))
}

/// If `arg` is a source file, returns the corresponding file in the copy.
fn in_copy(arg: &OsString, root: &Path, copy: &Path) -> Option<PathBuf> {
    let named = Path::new(arg);
    if named.extension()? != "rs" {
        return None;
    }
    // Cargo names a file relative to the root, or in full when it builds another workspace.
    let file = copy.join(named.strip_prefix(root).unwrap_or(named));
    file.is_file().then_some(file)
}
