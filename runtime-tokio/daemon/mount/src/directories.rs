//! Looks up, creates, deletes and renames the entries of directories. Each change is one entry in
//! the store, so it is atomic on every node.

use std::collections::BTreeMap;
use std::io::Cursor;

use fuser::{Errno, FileType};
use quorate_core::entry::{MAX_KEY_BYTES, MAX_OPS};
use quorate_core::reference::Reference;

use crate::Result;
use crate::contents::{Contents, MAX_INLINE_BYTES};
use crate::files::{Files, now_ns};
use crate::metadata::{Metadata, digest};
use crate::names;
use crate::store::{Changes, register};
use crate::versions;
use crate::view::{self, Entry, Location, Role};

/// Maximum number of keys in a directory that is renamed. Each takes four changes.
const MAX_RENAMED_KEYS: usize = MAX_OPS / 4 - 1;
/// Maximum size of such a rename's keys and values, which leaves room for the entry's encoding.
const MAX_RENAMED_BYTES: usize = 200 << 10;

/// A directory's inode, and a name in it.
pub(crate) type Name<'a> = (u64, &'a [u8]);

impl Files {
    fn find(&mut self, (directory, name): Name<'_>) -> Result<Option<Entry>> {
        view::find(&mut self.store, &self.inodes.prefix(directory)?, name)
    }

    /// Returns the inode with unsaved changes that has this name, if any.
    fn unsaved(&mut self, (directory, name): Name<'_>) -> Result<Option<u64>> {
        let key = names::key_of(&self.inodes.prefix(directory)?, name);
        Ok(key.ok().and_then(|key| self.inodes.dirty_at(&key)))
    }

    pub(crate) fn look_up(&mut self, name: Name<'_>) -> Result<u64> {
        if let Some(number) = self.unsaved(name)? {
            return Ok(self.inodes.count_lookup(number));
        }
        let entry = self.find(name)?.ok_or(Errno::ENOENT)?;
        let (location, value) = (entry.location.clone(), entry.value.clone());
        let number = self.inodes.found(entry);
        for retry in self.retries.iter_mut().filter(|retry| retry.awaits(&location)) {
            retry.found.insert(number, value.clone());
        }
        Ok(number)
    }

    pub(crate) fn list(&mut self, directory: u64) -> Result<BTreeMap<Vec<u8>, FileType>> {
        let prefix = self.inodes.prefix(directory)?;
        let mut found = view::list(&mut self.store, &prefix)?;
        for (key, _) in self.inodes.dirty_below(&prefix) {
            let rest = &key[prefix.len()..];
            if !rest.contains(&b'/') {
                found.entry(names::name_of(rest)).or_insert(FileType::RegularFile);
            }
        }
        Ok(found)
    }

    /// Returns the location of a new file or directory.
    fn locate(&mut self, (directory, name): Name<'_>, role: Role) -> Result<Location> {
        let key = names::key_of(&self.inodes.prefix(directory)?, name)?;
        let is_marker = role != Role::Directory && (key.is_empty() || key.ends_with(b"/"));
        if names::is_reserved(&key) || is_marker {
            return Err(Errno::EINVAL);
        }
        let key = if role == Role::Directory { names::prefix_of(&key) } else { key };
        if key.len() > MAX_KEY_BYTES {
            Err(Errno::ENAMETOOLONG)
        } else {
            Ok(Location { key, role })
        }
    }

    /// Creates and opens a file. The store gets it when it is first saved.
    pub(crate) fn create(&mut self, name: Name<'_>, mode: u16) -> Result<u64> {
        let entry = Entry::new(self.locate(name, Role::Value)?, Vec::new(), mode, now_ns());
        let draft = tempfile::tempfile_in(self.store.data())?;
        let number = self.inodes.add(entry);
        let inode = self.inodes.get(number)?;
        (inode.contents, inode.is_dirty, inode.handles) = (Some(Contents::Draft(draft)), true, 1);
        (inode.writers, inode.has_new_mode) = (1, true);
        Ok(number)
    }

    fn add(&mut self, entry: Entry) -> Result<u64> {
        let mut changes = Changes::new();
        put(&entry, &entry.location.key, &mut changes);
        self.store.write(changes)?;
        Ok(self.inodes.add(entry))
    }

    pub(crate) fn make_directory(&mut self, name: Name<'_>, mode: u16) -> Result<u64> {
        let location = self.locate(name, Role::Directory)?;
        self.add(Entry::new(location, Vec::new(), mode, now_ns()))
    }

    pub(crate) fn make_symlink(&mut self, name: Name<'_>, target: &[u8]) -> Result<u64> {
        if Reference::read(target).is_some() {
            return Err(Errno::EINVAL);
        }
        let mut entry = Entry::new(self.locate(name, Role::Value)?, target.into(), 0o777, now_ns());
        entry.stat.metadata.is_symlink = true;
        self.add(entry)
    }

    /// Writes changes that delete keys from `directory`, which must not vanish with its last key.
    fn write_removal(&mut self, directory: u64, mut changes: Changes) -> Result<()> {
        let prefix = self.inodes.prefix(directory)?;
        let is_deleted = |key: &Vec<u8>| changes.get(key).is_some_and(Option::is_none);
        let gains_key = changes.iter().any(|(key, new)| new.is_some() && key.starts_with(&prefix));
        if !prefix.is_empty() && !gains_key {
            let keys = self.store.list(&prefix, b"", changes.len() + 1)?;
            if keys.iter().all(|item| is_deleted(&item.key.0)) {
                changes.insert(prefix, Some(Vec::new()));
            }
        }
        self.store.write(changes)
    }

    pub(crate) fn unlink(&mut self, name: Name<'_>) -> Result<()> {
        let Some(entry) = self.find(name)? else {
            let unsaved = self.unsaved(name)?.ok_or(Errno::ENOENT)?;
            let location = self.inodes.get(unsaved)?.location.clone();
            location.iter().for_each(|location| self.inodes.unlink(location));
            return Ok(());
        };
        let location = &entry.location;
        let (key, mut changes) = (&location.key, Changes::new());
        match location.role {
            Role::Directory => return Err(Errno::EISDIR),
            // Writing the winner again resolves the conflict.
            Role::Conflict(_) if !view::is_directory(&mut self.store, key)? => {
                let winner = self.store.get(key)?.and_then(|item| register(item.value));
                changes.insert(key.clone(), Some(winner.ok_or(Errno::ENOENT)?));
            }
            _ => Metadata::delete_with(&mut self.store, key, &mut changes)?,
        }
        versions::keep_conflicting(&mut self.store, location)?;
        self.write_removal(name.0, changes)?;
        self.inodes.keep_value(&entry);
        self.inodes.unlink(location);
        Ok(())
    }

    fn check_empty(&mut self, directory: &Location) -> Result<()> {
        if directory.role != Role::Directory {
            return Err(Errno::ENOTDIR);
        }
        let keys = self.store.list(&directory.key, b"", 2)?;
        let is_empty = keys.iter().all(|item| item.key.0 == directory.key && view::is_marker(item));
        match is_empty && self.inodes.dirty_below(&directory.key).is_empty() {
            true => Ok(()),
            false => Err(Errno::ENOTEMPTY),
        }
    }

    pub(crate) fn remove_directory(&mut self, name: Name<'_>) -> Result<()> {
        let Entry { location, .. } = self.find(name)?.ok_or(Errno::ENOENT)?;
        self.check_empty(&location)?;
        let mut changes = Changes::new();
        Metadata::delete_with(&mut self.store, &location.key, &mut changes)?;
        self.write_removal(name.0, changes)?;
        self.inodes.unlink(&location);
        Ok(())
    }

    pub(crate) fn rename(&mut self, from: Name<'_>, to: Name<'_>, may_replace: bool) -> Result<()> {
        self.unsaved(from)?.map_or(Ok(()), |number| self.save(number))?;
        let source = self.find(from)?.ok_or(Errno::ENOENT)?;
        let origin = source.location.clone();
        let is_directory = origin.role == Role::Directory;
        let target = self.locate(to, if is_directory { Role::Directory } else { Role::Value })?;
        let replaced = self.find(to)?;
        match &replaced {
            Some(_) if !may_replace => return Err(Errno::EEXIST),
            Some(it) if is_directory => self.check_empty(&it.location)?,
            Some(it) if it.location.role == Role::Directory => return Err(Errno::EISDIR),
            Some(it) if it.stat.is_read_only => return Err(Errno::EPERM),
            _ => {}
        }
        if origin.role == Role::Value {
            versions::keep_conflicting(&mut self.store, &origin)?;
            versions::keep_conflicting(&mut self.store, &target)?;
        }
        let mut changes = Changes::new();
        match origin.role {
            Role::Directory => {
                let moved = self.move_directory(&origin.key, &target.key, &mut changes);
                moved.map_err(|errno| self.refuse_copy(&origin.key, errno))?;
            }
            Role::Value => self.move_file(source, &target.key, &mut changes)?,
            // The file keeps its mode.
            Role::Conflict(_) if origin.key == target.key => {
                versions::keep_conflicting(&mut self.store, &origin)?;
                changes.insert(target.key.clone(), Some(source.value));
            }
            Role::Conflict(_) => return Err(Errno::EXDEV),
        }
        self.write_removal(from.0, changes)?;
        replaced
            .iter()
            .filter(|it| it.location == target)
            .for_each(|it| self.inodes.keep_value(it));
        self.inodes.rename(&origin, &target);
        if let Role::Conflict(_) = origin.role {
            // The version's inode is no longer read-only.
            let number = self.look_up(to)?;
            self.inodes.forget(number, 1);
        }
        Ok(())
    }

    fn move_file(&mut self, mut file: Entry, to: &[u8], changes: &mut Changes) -> Result<()> {
        if file.stat.is_read_only {
            return Err(Errno::EPERM);
        }
        let key = &file.location.key;
        // A command can store a value that leaves no room for the rename's other changes.
        if file.value.len() > MAX_INLINE_BYTES {
            file.value = self.store.write_blob(key, Cursor::new(file.value))?.ok_or(Errno::EIO)?;
            file.stat.metadata.digest = digest(&file.value);
        }
        put(&file, to, changes);
        Metadata::delete_with(&mut self.store, key, changes)
    }

    /// Keeps `mv` from copying a directory in which a file is open for writing. Later writes would go
    /// to the deleted original.
    fn refuse_copy(&self, prefix: &[u8], errno: Errno) -> Errno {
        let Some(key) = self.inodes.written_below(prefix).filter(|_| errno == Errno::EXDEV) else {
            return errno;
        };
        let path = String::from_utf8_lossy(key);
        tracing::warn!(
            "{path:?} is open for writing, and its directory can only be moved by copying: close it first"
        );
        Errno::EBUSY
    }

    /// Fails with `EXDEV` if one entry cannot move the directory. `mv` then copies it.
    fn move_directory(&mut self, from: &[u8], to: &[u8], changes: &mut Changes) -> Result<()> {
        self.inodes.dirty_below(from).into_iter().try_for_each(|(_, number)| self.save(number))?;
        let items = self.store.list(from, b"", MAX_RENAMED_KEYS + 1)?;
        if items.len() > MAX_RENAMED_KEYS {
            return Err(Errno::EXDEV);
        }
        for item in items {
            let (key, new) = (item.key.0.clone(), [to, &item.key.0[from.len()..]].concat());
            let entry = match view::is_marker(&item) {
                true => view::directory(&mut self.store, key.clone())?,
                false if item.conflict => return Err(Errno::EXDEV),
                false => view::file(&mut self.store, item)?,
            };
            if entry.stat.is_read_only {
                return Err(Errno::EPERM);
            }
            if new.len() > MAX_KEY_BYTES {
                return Err(Errno::ENAMETOOLONG);
            }
            put(&entry, &new, changes);
            Metadata::delete_with(&mut self.store, &key, changes)?;
        }
        let sizes = changes.iter().map(|(key, new)| key.len() + new.as_ref().map_or(0, Vec::len));
        if sizes.sum::<usize>() > MAX_RENAMED_BYTES { Err(Errno::EXDEV) } else { Ok(()) }
    }
}

/// Adds the changes that store `entry` at `key`.
fn put(entry: &Entry, key: &[u8], changes: &mut Changes) {
    changes.insert(key.to_vec(), Some(entry.value.clone()));
    entry.stat.metadata.put(key, changes);
}
