//! Refuses what the archive cannot replicate: a call of the program fails, and anything that a capture finds
//! fails that capture before it is committed.
//!
//! A warning would come after the program has acknowledged the data.

use std::os::unix::ffi::OsStrExt;
use std::path;

use quorate_replication::files::{Path, Tree, join};

use crate::attributes;
use crate::error::Error;
use crate::source::Local;
use crate::warnings::Warning;

/// What a program is about to do to a file, and which no capture would replicate in time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Attempt<'a> {
    /// It writes with `O_SYNC`, `O_DSYNC` or `RWF_DSYNC`.
    SynchronousWrite,
    /// It maps the file for writing.
    Mapping,
    /// It sets the extended attribute with this name.
    Attribute(&'a [u8]),
}

/// What a capture may not find. The last three cannot be saved by any later capture either.
const FATAL: [Warning; 7] = [
    Warning::Unsettled,
    Warning::UnsafeDatabase,
    Warning::ExcludedWal,
    Warning::WriteThrough,
    Warning::Unreadable,
    Warning::Attributes,
    Warning::Acl,
];

impl Local {
    /// Returns the archive's path for the file that a program knows as `seen`, in the `directory` with these
    /// device and inode numbers.
    pub(crate) fn resolve(
        &self,
        tree: &Tree,
        directory: (u64, u64),
        seen: &path::Path,
    ) -> Option<Path> {
        let in_container = || {
            let parent = self.find(tree, seen.parent()?, directory)?;
            Some(join(&parent, seen.file_name()?.as_bytes()))
        };
        in_container().or_else(|| self.path_of(seen))
    }

    /// Returns whether the program may do this to the file at `path`, and notes what the operator must know.
    pub(crate) fn admits(&mut self, attempt: Attempt<'_>, path: &[u8]) -> bool {
        if self.config.excludes(&self.real(path)) {
            return true;
        }
        let what = match attempt {
            Attempt::SynchronousWrite if !self.is_strict => {
                self.warnings.add(path, Warning::WriteThrough);
                return true;
            }
            _ if !self.is_strict => return true,
            Attempt::SynchronousWrite => "writes with O_SYNC, O_DSYNC or RWF_DSYNC",
            Attempt::Mapping => "writes through mmap",
            Attempt::Attribute(name) => match attributes::classify(name) {
                None => return true,
                // `cp -p` and `sed -i` try that for every file, and then set the mode instead.
                Some(Warning::Acl) => return false,
                Some(_) => "extended attributes",
            },
        };
        self.warnings.add(path, Warning::Refused(what));
        self.refused = Some(self.refusal(path, Warning::Refused(what)));
        false
    }

    /// Fails if the last capture has found what a failover would lose. `archived` is the tree before it.
    pub(crate) fn check_captured(&self, archived: &Tree) -> Result<(), Error> {
        // A link is replicated. Only one that the program has not made itself suggests data behind it.
        let mut links = self.warnings.all(Warning::Leaves).filter(|_| !self.is_live);
        match links.find(|path| !archived.contains_key(*path)) {
            Some(link) => Err(self.refusal(link, Warning::Leaves)),
            None => self.check(&FATAL),
        }
    }

    /// Fails if the archive lacks something after the last capture of a program that has exited.
    pub(crate) fn check_saved(&self) -> Result<(), Error> {
        self.check(if self.is_strict { &FATAL[4..] } else { &[Warning::Unreadable] })
    }

    fn check(&self, kinds: &[Warning]) -> Result<(), Error> {
        let found = kinds.iter().find_map(|kind| Some((self.warnings.all(*kind).next()?, *kind)));
        found.map_or(Ok(()), |(path, kind)| Err(self.refusal(path, kind)))
    }

    fn refusal(&self, path: &[u8], kind: Warning) -> Error {
        Error::Refused(self.real(path), kind.to_string())
    }
}
