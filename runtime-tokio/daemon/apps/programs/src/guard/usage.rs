//! Notices a program that keeps its data elsewhere than in the declared databases or directories.

use std::fs;
use std::path::{Path, PathBuf};

use quorate_files::Config;
use quorate_gate::{Commit, Flush};

use super::Spec;

/// Number of fsyncs after which a program whose directories are empty has its data elsewhere.
const SUSPICIOUS_FSYNCS: u32 = 5;

#[derive(Debug)]
pub(super) struct Usage {
    /// The declared databases, until the program has used one.
    unused: Vec<PathBuf>,
    /// Another database to which it has committed meanwhile.
    other: Option<String>,
    /// The directories of a program without databases, until they have a file.
    empty: Option<Config>,
    /// The number of its fsyncs meanwhile, and the file of the one that was suspicious.
    fsyncs: u32,
    outside: Option<PathBuf>,
}

impl Usage {
    pub(super) fn new(spec: &Spec) -> Usage {
        let empty = spec.files.clone().filter(|_| spec.databases.is_empty());
        Usage { unused: spec.databases.clone(), other: None, empty, fsyncs: 0, outside: None }
    }

    /// Notes one of the program's blocked calls. Returns whether that has changed the warning.
    pub(super) fn observe(&mut self, call: &Commit) -> bool {
        if self.unused.is_empty() {
            return self.observe_fsync(call);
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

    fn observe_fsync(&mut self, call: &Commit) -> bool {
        let Some(Flush::File { path: Some(path), .. } | Flush::Commit(path)) = call.flush() else {
            return false;
        };
        self.empty.take_if(|directories| directories.has_files());
        if self.empty.is_none() {
            return self.outside.take().is_some();
        }
        self.fsyncs = self.fsyncs.saturating_add(1);
        self.fsyncs == SUSPICIOUS_FSYNCS && self.outside.replace(path.clone()).is_none()
    }

    fn is_open_in(&self, thread: u32) -> bool {
        let descriptors =
            fs::read_dir(format!("/proc/{thread}/fd")).into_iter().flatten().flatten();
        descriptors.flat_map(|it| it.path().read_link()).any(|path| self.unused.contains(&path))
    }

    pub(super) fn warning(&self) -> Option<String> {
        if let Some(path) = &self.outside {
            return Some(format!(
                "the program fsyncs {}, but its replicated directories are empty: correct `files`, \
                 or a failover loses its data",
                path.display()
            ));
        }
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
