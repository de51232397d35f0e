//! The files that `.quorateignore` leaves out of an artifact.
//!
//! `.gitignore` does not count, because it usually lists what a program needs to run, such as its libraries.

use std::fs;
use std::path::Path;

use ignore::gitignore::{Gitignore, GitignoreBuilder};
use quorate_app_host::artifact::is_occupied;
use quorate_control::protocol::Failure;
use quorate_core::apps::program::artifact::is_placeholder;

use crate::cli::input;

pub(in crate::cli) const IGNORE_FILE: &str = ".quorateignore";
/// Maximum size of that file, in bytes.
const MAX_FILE_BYTES: u64 = 1 << 20;

pub(in crate::cli) struct Exclusions(Gitignore);

impl Exclusions {
    /// Returns the patterns at the top of the directory `source` as text.
    pub(in crate::cli) fn text(source: &Path) -> Result<String, Failure> {
        let path = source.join(IGNORE_FILE);
        if path.symlink_metadata().is_err() {
            return Ok(String::new());
        }
        let text = String::from_utf8(input::read(&path, MAX_FILE_BYTES)?).map_err(|_| {
            Failure::usage(format!("{IGNORE_FILE} is not valid UTF-8: save it in that encoding"))
        })?;
        Ok(text.trim_start_matches('\u{feff}').to_owned())
    }

    /// Reads the patterns at the top of the artifact `source`, if it has any.
    pub(in crate::cli) fn read(source: &Path) -> Result<Exclusions, Failure> {
        let mut builder = GitignoreBuilder::new(".");
        for (index, line) in Exclusions::text(source)?.lines().enumerate() {
            builder
                .add_line(None, line)
                .map_err(|error| Failure::usage(format!("{IGNORE_FILE}:{}: {error}", index + 1)))?;
        }
        let patterns = builder.build();
        patterns.map(Exclusions).map_err(|error| Failure::usage(format!("{IGNORE_FILE}: {error}")))
    }

    /// Returns whether to leave out the entry `inside`, given that its directory is not left out.
    pub(in crate::cli) fn matches(&self, inside: &Path, is_directory: bool) -> bool {
        inside == Path::new(IGNORE_FILE) || self.0.matched(inside, is_directory).is_ignore()
    }

    /// Returns whether the artifact `source` is packed with contents of its own at `inside`.
    pub(super) fn leave_contents(&self, source: &Path, inside: &Path) -> bool {
        let is_directory =
            |it: &Path| source.join(it).symlink_metadata().is_ok_and(|it| it.is_dir());
        let mut named = inside.ancestors().filter(|it| it.file_name().is_some());
        let path = source.join(inside);
        if named.any(|it| self.matches(it, is_directory(it))) || !is_occupied(&path) {
            return false;
        }
        let children = is_directory(inside).then(|| fs::read_dir(path).ok()).flatten();
        // Packing reports a directory that cannot be read.
        children.is_none_or(|all| {
            let mut names = all.flatten().map(|it| it.file_name());
            names.any(|name| {
                !is_placeholder(&name.to_string_lossy())
                    && self.leave_contents(source, &inside.join(name))
            })
        })
    }
}
