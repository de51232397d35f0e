//! The setting `files`: replicated directories. They are stored in one more database, the file
//! archive, so placement, failover, zones and backups treat them like any other.

use alloc::format;

use crate::definition::{Database, Definition, MAX_LISTED, is_path};
use crate::values::{Mode, Name, ValidationError};

/// The name of the database that has an application's `files`.
pub const ARCHIVE: &str = "file-archive";
/// Maximum number of replicated directories per application.
pub const MAX_DIRECTORIES: usize = 16;

impl Definition {
    /// Returns whether `database` is this application's file archive.
    #[must_use]
    pub fn is_archive(&self, database: &Name) -> bool {
        !self.files.is_empty() && database.as_str() == ARCHIVE
    }

    /// Returns the name of the file archive, if the application has `files`.
    #[must_use]
    pub fn archive(&self) -> Option<&Name> {
        self.database.keys().find(|name| self.is_archive(name))
    }

    /// Returns the databases in the order in which they are copied. The volumes and the archive are last,
    /// so that they have the files that the others refer to.
    pub fn copy_order(&self) -> impl Iterator<Item = &Name> {
        self.own_databases().map(|(name, _)| name).chain(self.volume_image()).chain(self.archive())
    }

    /// Adds the file archive, unless it is defined or not needed. Deserialization does this.
    pub fn add_archive(&mut self) {
        if self.files.is_empty() {
            return;
        }
        for path in self.files.iter_mut().chain(&mut self.exclude).filter(|path| path.len() > 1) {
            path.truncate(path.trim_end_matches('/').len());
        }
        let mut archive = Database::at(format!(".{ARCHIVE}/archive.db"));
        archive.copies = self.database.values().map(|it| it.copies).max().unwrap_or(archive.copies);
        archive.keep = self.database.values().map(|it| it.keep).max().unwrap_or(archive.keep);
        self.database.entry(ARCHIVE.parse().expect("it is a valid name")).or_insert(archive);
    }

    fn check_exclusions(&self) -> Result<(), ValidationError> {
        if self.exclude.len() > MAX_LISTED {
            return Err(ValidationError(format!(
                "`exclude` can have at most {MAX_LISTED} entries"
            )));
        }
        for pattern in &self.exclude {
            let contains = |directory: &str| {
                pattern.strip_prefix(directory).is_some_and(|rest| rest.starts_with('/'))
            };
            let is_inside = self.files.iter().any(|it| !pattern.contains('/') || contains(it));
            let why = if !is_path(pattern)
                || pattern.contains("**")
                || pattern.contains(['?', '[', '{'])
            {
                "is not a name or a path in which only `*` is special, such as \"*.tmp\""
            } else if pattern.starts_with('!') {
                "cannot include files again: list only what is left out"
            } else if pattern == "*" || self.files.iter().any(|it| *pattern == format!("{it}/*")) {
                "leaves nothing of its directory to replicate"
            } else if !is_inside {
                "is not inside an entry of `files`: begin it with that entry, or give only a name"
            } else {
                continue;
            };
            return Err(ValidationError(format!("`exclude`: `{}` {why}", pattern.escape_debug())));
        }
        Ok(())
    }

    pub(crate) fn check_files(&self) -> Result<(), ValidationError> {
        self.check_exclusions()?;
        let wrong = |why: &str| Err(ValidationError(format!("`files`{why}")));
        if self.files.is_empty() {
            return Ok(());
        }
        if self.mode != Mode::Singleton {
            return wrong(" have one writer, so they require a `singleton`, not a pool or a ring");
        }
        if self.files.len() > MAX_DIRECTORIES {
            return wrong(&format!(" can have at most {MAX_DIRECTORIES} directories"));
        }
        if self.archive().is_none() {
            return wrong(&format!(" need the database `{ARCHIVE}`"));
        }
        for (index, path) in self.files.iter().enumerate() {
            let shown = path.escape_debug();
            if !is_path(path) {
                return wrong(&format!(
                    ": `{shown}` is not a valid directory, such as \"/var/lib/shop/uploads\""
                ));
            }
            let contains = |other: &str| {
                path.strip_prefix(other).is_some_and(|it| it.is_empty() || it.starts_with('/'))
            };
            if self.files.iter().enumerate().any(|(at, other)| at != index && contains(other)) {
                return wrong(&format!(
                    ": `{shown}` is already included in another entry: remove it"
                ));
            }
        }
        Ok(())
    }
}
