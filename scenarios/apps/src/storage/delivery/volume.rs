//! A stack's volume in memory, whose writer may crash before any step.

use std::collections::BTreeMap;

use quorate_core::apps::stack::delivery::{DIRECTORY, Entry, REPLACED, Record, Volume};
use quorate_core::apps::stack::path::{ancestors, below, is_within};

use crate::storage::crash::{Crash, Lifetime};

/// The contents of files by their paths.
pub(super) type Files = BTreeMap<String, String>;

#[derive(Debug)]
pub(super) struct Disk {
    pub(super) files: Files,
    pub(super) record: Record,
    /// The paths that the version which is being delivered leaves alone.
    pub(super) ignored: Vec<String>,
    pub(super) lifetime: Lifetime,
}

impl Disk {
    /// Removes what is at and below a path, and returns it by the rest of each path.
    pub(super) fn take(&mut self, path: &str) -> Files {
        let taken = self.files.extract_if(.., |it, _| is_within(it, path));
        taken.map(|(it, contents)| (it[path.len()..].to_owned(), contents)).collect()
    }

    pub(super) fn put(&mut self, path: &str, files: Files) {
        self.files.extend(files.into_iter().map(|(rest, it)| (format!("{path}{rest}"), it)));
    }

    fn create_parents(&mut self, copy: &str) {
        let parents = ancestors(copy).filter(|_| copy.starts_with(REPLACED));
        self.files.extend(parents.map(|it| (it.to_owned(), DIRECTORY.to_owned())));
    }

    fn check_replaceable(&self, path: &str) {
        assert!(self.files.get(path).is_none_or(|it| it != DIRECTORY), "{path} is in the way");
    }
}

impl Volume for Disk {
    type Error = Crash;

    fn is_ignored(&self, path: &str, _: bool) -> bool {
        self.ignored.iter().any(|it| is_within(path, it))
    }

    fn describe(&self, path: &str) -> Result<Option<String>, Crash> {
        Ok(self.files.get(path).cloned())
    }

    fn entries(&self, path: &str) -> Result<Vec<String>, Crash> {
        let is_entry = |it: &&String| below(it, path).is_some_and(|it| it.rfind('/') == Some(0));
        Ok(self.files.keys().filter(is_entry).cloned().collect())
    }

    fn is_empty(&self, path: &str) -> Result<bool, Crash> {
        Ok(self.files.get(path).is_some_and(|it| it == DIRECTORY) && self.entries(path)?.is_empty())
    }

    fn remove(&mut self, path: &str) -> Result<(), Crash> {
        self.lifetime.step()?;
        assert_eq!(self.take(path).len(), 1, "{path} is a file or an empty directory");
        Ok(())
    }

    fn rename(&mut self, from: &str, to: &str) -> Result<(), Crash> {
        self.lifetime.step()?;
        self.check_replaceable(to);
        self.create_parents(to);
        let files = self.take(from);
        self.put(to, files);
        Ok(())
    }

    fn link(&mut self, from: &str, to: &str) -> Result<(), Crash> {
        self.lifetime.step()?;
        self.create_parents(to);
        assert!(self.files.insert(to.into(), self.files[from].clone()).is_none(), "{to} is new");
        Ok(())
    }

    fn install(&mut self, path: &str, entry: &Entry) -> Result<(), Crash> {
        self.lifetime.step()?;
        self.check_replaceable(path);
        let parent = path.rsplit_once('/').and_then(|(it, _)| self.files.get(it));
        assert!(parent.is_none_or(|it| it == DIRECTORY), "{path} is in a directory");
        self.files.insert(path.into(), entry.contents.clone());
        Ok(())
    }

    fn set_permissions(&mut self, path: &str, _: &Entry) -> Result<(), Crash> {
        assert!(self.files.contains_key(path), "{path} exists");
        self.lifetime.step()
    }

    fn write_record(&mut self, record: &Record) -> Result<(), Crash> {
        self.lifetime.step().map(|()| self.record = record.clone())
    }
}
