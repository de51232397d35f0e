//! The files and directories that the kernel knows.
//!
//! A value that someone else has changed gets a new inode, as after a rename. A reader of the old
//! one therefore never sees a mix of both, and the kernel's page cache stays valid.

use std::collections::{BTreeMap, BTreeSet};

use fuser::{Errno, FileType, INodeNo};

use crate::Result;
use crate::contents::Contents;
use crate::view::{Entry, Location, Role, Stat};

pub(crate) struct Inode {
    /// `None` once it has been deleted or replaced through this mount.
    pub(crate) location: Option<Location>,
    /// The value that it had then, for an open whose lookup came first.
    pub(crate) last_value: Option<Vec<u8>>,
    pub(crate) stat: Stat,
    pub(crate) kind: FileType,
    /// Present while the file is open.
    pub(crate) contents: Option<Contents>,
    /// Whether the draft has changes that the store lacks.
    pub(crate) is_dirty: bool,
    /// Whether the mode was set through this mount, and is not saved yet.
    pub(crate) has_new_mode: bool,
    pub(crate) handles: u64,
    /// The number of those handles that may write.
    pub(crate) writers: u64,
    lookups: u64,
}

pub(crate) struct Inodes {
    all: BTreeMap<u64, Inode>,
    /// A location's highest number is its current inode.
    located: BTreeSet<(Location, u64)>,
    last: u64,
}

fn kind_of(entry: &Entry) -> FileType {
    match (&entry.location.role, entry.stat.metadata.is_symlink) {
        (Role::Directory, _) => FileType::Directory,
        (_, true) => FileType::Symlink,
        (_, false) => FileType::RegularFile,
    }
}

impl Inodes {
    pub(crate) fn new(root: Entry) -> Inodes {
        let mut inodes = Inodes { all: BTreeMap::new(), located: BTreeSet::new(), last: 0 };
        assert_eq!(inodes.add(root), INodeNo::ROOT.0);
        inodes
    }

    pub(crate) fn get(&mut self, number: u64) -> Result<&mut Inode> {
        self.all.get_mut(&number).ok_or(Errno::ESTALE)
    }

    /// Returns the prefix of a directory's keys.
    pub(crate) fn prefix(&mut self, directory: u64) -> Result<Vec<u8>> {
        Ok(self.get(directory)?.location.as_ref().ok_or(Errno::ENOENT)?.key.clone())
    }

    /// Returns a location's inodes, the current one first.
    fn at(&self, location: &Location) -> impl Iterator<Item = u64> + use<'_> {
        let range = self.located.range((location.clone(), 0)..=(location.clone(), u64::MAX));
        range.rev().map(|(_, number)| *number)
    }

    /// Returns the inodes of the keys that start with `prefix`.
    fn below<'a>(&'a self, prefix: &'a [u8]) -> impl Iterator<Item = &'a (Location, u64)> {
        let first = (Location { key: prefix.to_vec(), role: Role::Directory }, 0);
        self.located.range(first..).take_while(|(location, _)| location.key.starts_with(prefix))
    }

    /// Returns the inode of `key` that has changes which the store lacks, if any.
    pub(crate) fn dirty_at(&self, key: &[u8]) -> Option<u64> {
        let location = Location { key: key.to_vec(), role: Role::Value };
        self.at(&location).find(|number| self.all[number].is_dirty)
    }

    /// Returns the same for each key that starts with `prefix`.
    pub(crate) fn dirty_below(&self, prefix: &[u8]) -> Vec<(Vec<u8>, u64)> {
        let dirty = self.below(prefix).filter(|(_, number)| self.all[number].is_dirty);
        dirty.map(|(location, number)| (location.key.clone(), *number)).collect()
    }

    /// Returns a key that starts with `prefix` and is open for writing, if there is one.
    pub(crate) fn written_below<'a>(&'a self, prefix: &'a [u8]) -> Option<&'a [u8]> {
        self.below(prefix)
            .find(|(_, number)| self.all[number].writers > 0)
            .map(|(at, _)| &at.key[..])
    }

    /// Adds an inode that has been looked up once.
    pub(crate) fn add(&mut self, entry: Entry) -> u64 {
        self.last += 1;
        self.located.insert((entry.location.clone(), self.last));
        let inode = Inode {
            kind: kind_of(&entry),
            location: Some(entry.location),
            last_value: None,
            stat: entry.stat,
            contents: None,
            is_dirty: false,
            has_new_mode: false,
            handles: 0,
            writers: 0,
            lookups: 1,
        };
        self.all.insert(self.last, inode);
        self.last
    }

    /// Counts a lookup that has found `entry`, and returns its inode.
    pub(crate) fn found(&mut self, entry: Entry) -> u64 {
        let current = self.at(&entry.location).next();
        let Some(number) = current.filter(|number| self.all[number].shows(&entry)) else {
            return self.add(entry);
        };
        self.all.get_mut(&number).expect("a located inode exists").stat = entry.stat;
        self.count_lookup(number)
    }

    pub(crate) fn count_lookup(&mut self, number: u64) -> u64 {
        self.all.get_mut(&number).expect("the inode was just found").lookups += 1;
        number
    }

    pub(crate) fn forget(&mut self, number: u64, lookups: u64) {
        let Some(inode) = self.all.get_mut(&number) else { return };
        inode.lookups = inode.lookups.saturating_sub(lookups);
        if inode.lookups == 0 && inode.handles == 0 && number != INodeNo::ROOT.0 {
            self.relocate(number, None);
            self.all.remove(&number);
        }
    }

    fn relocate(&mut self, number: u64, to: Option<Location>) {
        let inode = self.all.get_mut(&number).expect("a located inode exists");
        if let Some(from) = std::mem::replace(&mut inode.location, to.clone()) {
            self.located.remove(&(from, number));
        }
        self.located.extend(to.map(|to| (to, number)));
    }

    /// Lets the inodes of `entry`, which is being deleted or replaced, still be opened.
    pub(crate) fn keep_value(&mut self, entry: &Entry) {
        for number in self.at(&entry.location).collect::<Vec<_>>() {
            let inode = self.all.get_mut(&number).expect("a located inode exists");
            inode.last_value = inode.shows(entry).then(|| entry.value.clone());
        }
    }

    pub(crate) fn unlink(&mut self, location: &Location) {
        for number in self.at(location).collect::<Vec<_>>() {
            self.relocate(number, None);
        }
    }

    /// Replaces `to` with `from`, which moves with everything in it.
    pub(crate) fn rename(&mut self, from: &Location, to: &Location) {
        self.unlink(to);
        let moved: Vec<(Location, u64)> = match from.role {
            Role::Directory => self.below(&from.key).cloned().collect(),
            _ => self.at(from).map(|number| (from.clone(), number)).collect(),
        };
        for (Location { key, role }, number) in moved {
            let role = if from.role == Role::Directory { role } else { to.role.clone() };
            let key = [&to.key, &key[from.key.len()..]].concat();
            self.relocate(number, Some(Location { key, role }));
        }
    }
}

impl Inode {
    /// Returns whether `entry` has the contents of this inode.
    pub(crate) fn shows(&self, entry: &Entry) -> bool {
        self.kind == kind_of(entry) && self.stat.metadata.digest == entry.stat.metadata.digest
    }
}
