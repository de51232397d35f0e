//! What a suite works with: a shell in the repository's root, its input, and its directories.

use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{env, thread};

use xshell::{Shell, cmd};

use crate::error::{Error, Result};
use crate::results::DIRTY;

/// Names the suite's scratch directory, and so marks the processes that the suite started.
pub(crate) const SCRATCH: &str = "XTASK_SCRATCH";

#[derive(Default)]
pub(crate) struct Input {
    pub(crate) binary: Option<PathBuf>,
    pub(crate) args: Vec<String>,
}

pub(crate) struct Context {
    pub(crate) sh: Shell,
    pub(crate) input: Input,
    /// Cargo's target directory.
    pub(crate) target: PathBuf,
    /// A directory outside the checkout, which is removed when the suite ends.
    pub(crate) scratch: PathBuf,
}

impl Context {
    pub(crate) fn new(input: Input) -> Result<Context> {
        let sh = Shell::new()?;
        sh.change_dir(root());
        let scratch = env::var_os(SCRATCH).map_or_else(env::temp_dir, PathBuf::from);
        Ok(Context { sh, input, target: target()?, scratch })
    }

    /// Returns the binary under test: that of `--binary`, or else the development build.
    pub(crate) fn binary(&self) -> Result<PathBuf> {
        if let Some(binary) = &self.input.binary {
            return Ok(binary.clone());
        }
        // `-p quorate` would select other features than the tests do, and recompile dependencies.
        cmd!(self.sh, "cargo build --bin quorate").run()?;
        Ok(self.target.join("debug/quorate"))
    }

    /// Returns the suite's arguments, or these if it has none.
    pub(crate) fn args_or<'a>(&'a self, default: &[&'a str]) -> Vec<&'a str> {
        match self.input.args.as_slice() {
            [] => default.to_vec(),
            args => args.iter().map(String::as_str).collect(),
        }
    }

    /// Returns the files of a directory that have this extension.
    pub(crate) fn files(&self, directory: &str, extension: &str) -> Result<Vec<PathBuf>> {
        let mut files = self.sh.read_dir(directory)?;
        files.retain(|file| file.extension().is_some_and(|found| found == extension));
        Ok(files)
    }

    /// Returns a field of `rustc -vV`.
    pub(crate) fn rustc(&self, field: &str) -> Result<String> {
        let text = cmd!(self.sh, "rustc -vV").read()?;
        let value = text.lines().find_map(|line| line.strip_prefix(field)?.strip_prefix(": "));
        value.map(str::to_owned).ok_or_else(|| Error::Failed(format!("rustc names no {field}")))
    }
}

pub(crate) fn root() -> &'static Path {
    let package = Path::new(env!("CARGO_MANIFEST_DIR"));
    package.ancestors().nth(2).expect("the package is in tests/xtask")
}

pub(crate) fn target() -> Result<PathBuf> {
    let chosen = env::var_os("CARGO_TARGET_DIR");
    Ok(chosen.map_or_else(|| Ok(root().join("target")), std::path::absolute)?)
}

/// Resolves a path from the command line.
pub(crate) fn existing(path: impl AsRef<Path>) -> Result<PathBuf> {
    let path = path.as_ref();
    path.canonicalize().map_err(|error| Error::Usage(format!("{}: {error}", path.display())))
}

/// Returns the current commit, marked if the tree differs from it.
pub(crate) fn commit() -> Result<String> {
    let sh = Shell::new()?;
    sh.change_dir(root());
    let head = cmd!(sh, "git rev-parse --short=12 HEAD").read()?;
    let changes = cmd!(sh, "git --no-optional-locks status --porcelain -unormal").read()?;
    Ok(if changes.is_empty() { head } else { head + DIRTY })
}

#[expect(clippy::disallowed_methods, reason = "other processes can only be polled")]
pub(crate) fn pause() {
    thread::sleep(Duration::from_millis(100));
}
