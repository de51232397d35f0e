//! Notices a program that keeps its data in another SQLite file than the declared ones.

use std::fs;
use std::path::{Path, PathBuf};

use quorate_gate::{Commit, Flush};

use super::Spec;

#[derive(Debug)]
pub(super) struct Usage {
    /// The declared databases, until the program has used one.
    unused: Vec<PathBuf>,
    /// Another database to which it has committed meanwhile.
    other: Option<String>,
}

impl Usage {
    pub(super) fn new(spec: &Spec) -> Usage {
        Usage { unused: spec.databases.clone(), other: None }
    }

    /// Notes one of the program's blocked calls. Returns whether that has changed the warning.
    pub(super) fn observe(&mut self, call: &Commit) -> bool {
        if self.unused.is_empty() {
            return false;
        }
        let other = match call.flush() {
            Some(Flush::File { path: Some(path), .. } | Flush::Commit(path)) => database_of(path),
            _ => None,
        };
        if call.database().is_some() || (other.is_some() && self.is_open_in(call.thread())) {
            self.unused.clear();
            return self.other.take().is_some();
        }
        let is_first = self.other.is_none() && other.is_some();
        self.other = self.other.take().or(other);
        is_first
    }

    fn is_open_in(&self, thread: u32) -> bool {
        let descriptors =
            fs::read_dir(format!("/proc/{thread}/fd")).into_iter().flatten().flatten();
        descriptors.flat_map(|it| it.path().read_link()).any(|path| self.unused.contains(&path))
    }

    pub(super) fn warning(&self) -> Option<String> {
        Some(format!(
            "the program commits to {}, which is not a declared database, and has not used {}: \
             correct `path`, or a failover loses its data",
            self.other.as_ref()?,
            self.unused.first()?.display()
        ))
    }
}

/// Returns the database whose WAL or rollback journal is at `path`.
fn database_of(path: &Path) -> Option<String> {
    let path = path.to_string_lossy();
    path.strip_suffix("-wal").or_else(|| path.strip_suffix("-journal")).map(str::to_owned)
}
