//! The files and directories that a store's keys stand for.
//!
//! A directory exists while some key starts with its path and a slash. An empty one has just that
//! key, with an empty value: its *marker*. If a path is both a key and a directory, the directory
//! wins, and the value is shown as a conflicting version.

use std::collections::BTreeMap;

use fuser::FileType;
use quorate_control::protocol::{ItemDoc, ValueDoc, VersionDoc};
use quorate_core::reference::Reference;

use crate::Result;
use crate::metadata::{Metadata, digest};
use crate::names::{self, AUTHOR_DIGITS};
use crate::store::Store;

/// The smallest and the largest number of keys that a listing requests at a time.
const PAGE_KEYS: [usize; 2] = [4, 256];
const FILE_MODE: u16 = 0o644;
const DIRECTORY_MODE: u16 = 0o755;
const READ_ONLY_MODE: u16 = 0o444;

/// What a path stands for.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Location {
    /// For a directory, the prefix of its keys.
    pub(crate) key: Vec<u8>,
    pub(crate) role: Role,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Role {
    Directory,
    /// The key's current value.
    Value,
    /// The conflicting version by the author whose id starts with this.
    Conflict(String),
}

#[derive(Clone, Debug)]
pub(crate) struct Stat {
    pub(crate) size: u64,
    pub(crate) is_read_only: bool,
    pub(crate) metadata: Metadata,
}

/// A file or directory in the store.
pub(crate) struct Entry {
    pub(crate) location: Location,
    pub(crate) stat: Stat,
    /// The file's bytes, or a reference to a blob.
    pub(crate) value: Vec<u8>,
}

impl Entry {
    pub(crate) fn new(location: Location, value: Vec<u8>, mode: u16, modified_ns: i64) -> Entry {
        let size = Reference::read(&value).map_or(value.len() as u64, |blob| blob.bytes);
        let metadata = Metadata { mode, digest: digest(&value), modified_ns, is_symlink: false };
        Entry { location, stat: Stat { size, is_read_only: false, metadata }, value }
    }

    fn read_only(mut self) -> Entry {
        (self.stat.is_read_only, self.stat.metadata.mode) = (true, READ_ONLY_MODE);
        self
    }

    fn with_metadata(mut self, store: &mut Store) -> Result<Entry> {
        match Metadata::read(store, &self.location.key)? {
            Some(stored) if stored.digest == self.stat.metadata.digest => {
                self.stat.metadata = stored;
            }
            Some(stored) if !stored.is_symlink => self.stat.metadata.mode = stored.mode,
            _ => {}
        }
        Ok(self)
    }
}

/// Returns a register's value, or a counter or a set as lines of text.
fn render(value: ValueDoc) -> Vec<u8> {
    match value {
        ValueDoc::Register(bytes) => bytes.0,
        ValueDoc::Counter(count) => format!("{count}\n").into_bytes(),
        ValueDoc::Set(members) => {
            members.into_iter().flat_map(|member| member.0.into_iter().chain(*b"\n")).collect()
        }
    }
}

fn written_ns(version: &VersionDoc) -> i64 {
    i64::try_from(version.written_ms).unwrap_or(i64::MAX).saturating_mul(1_000_000)
}

pub(crate) fn is_marker(item: &ItemDoc) -> bool {
    item.key.0.ends_with(b"/") && matches!(&item.value, ValueDoc::Register(it) if it.0.is_empty())
}

pub(crate) fn is_directory(store: &mut Store, key: &[u8]) -> Result<bool> {
    Ok(!store.list(&names::prefix_of(key), b"", 1)?.is_empty())
}

/// Returns the directory of the keys that start with `prefix`.
pub(crate) fn directory(store: &mut Store, prefix: Vec<u8>) -> Result<Entry> {
    let location = Location { key: prefix, role: Role::Directory };
    Entry::new(location, Vec::new(), DIRECTORY_MODE, 0).with_metadata(store)
}

/// Returns the file that shows an item's value.
pub(crate) fn file(store: &mut Store, item: ItemDoc) -> Result<Entry> {
    let modified_ns = store.heads(&item.key.0)?.iter().map(written_ns).max().unwrap_or(0);
    // A key that ends with a slash would share its metadata with the directory.
    let is_writable = matches!(item.value, ValueDoc::Register(_)) && !item.key.0.ends_with(b"/");
    let location = Location { key: item.key.0, role: Role::Value };
    let entry = Entry::new(location, render(item.value), FILE_MODE, modified_ns);
    if is_writable { entry.with_metadata(store) } else { Ok(entry.read_only()) }
}

/// Returns the versions of an item that its own path does not show.
pub(crate) fn conflicts(store: &mut Store, item: &ItemDoc) -> Result<Vec<Entry>> {
    let is_shadowed = is_directory(store, &item.key.0)?;
    let mut heads = store.heads(&item.key.0)?;
    if !matches!(item.value, ValueDoc::Register(_)) {
        // The writes to a counter or a set merge.
        heads.truncate(usize::from(is_shadowed));
        heads.iter_mut().for_each(|head| head.value = Some(item.value.clone()));
    }
    let version = |head: VersionDoc| {
        let role = Role::Conflict(head.author.get(..AUTHOR_DIGITS)?.to_owned());
        let (location, at) = (Location { key: item.key.0.clone(), role }, written_ns(&head));
        let value = head.value.filter(|value| is_shadowed || *value != item.value)?;
        Some(Entry::new(location, render(value), READ_ONLY_MODE, at).read_only())
    };
    Ok(heads.into_iter().filter_map(version).collect())
}

/// Returns the file at `location`, if there is one.
pub(crate) fn load(store: &mut Store, location: &Location) -> Result<Option<Entry>> {
    let Some(item) = store.get(&location.key)?.filter(|it| !is_marker(it)) else { return Ok(None) };
    match location.role {
        Role::Value => file(store, item).map(Some),
        _ => Ok(conflicts(store, &item)?.into_iter().find(|it| it.location == *location)),
    }
}

/// Looks `name` up in the directory whose keys start with `prefix`.
pub(crate) fn find(store: &mut Store, prefix: &[u8], name: &[u8]) -> Result<Option<Entry>> {
    let key = names::key_of(prefix, name);
    if let Ok(key) = &key {
        if names::is_reserved(key) {
            return Ok(None);
        }
        if is_directory(store, key)? {
            return directory(store, names::prefix_of(key)).map(Some);
        }
        if !key.is_empty()
            && let Some(entry) = load(store, &Location { key: key.clone(), role: Role::Value })?
        {
            return Ok(Some(entry));
        }
    }
    let Some((name, author)) = names::split_conflict(name) else { return key.map(|_| None) };
    let role = Role::Conflict(author.to_owned());
    load(store, &Location { key: names::key_of(prefix, name)?, role })
}

/// Returns the names and types in the directory whose keys start with `prefix`.
pub(crate) fn list(store: &mut Store, prefix: &[u8]) -> Result<BTreeMap<Vec<u8>, FileType>> {
    let (mut found, mut conflicting) = (BTreeMap::new(), Vec::new());
    let (mut from, mut limit) = (Vec::new(), PAGE_KEYS[0]);
    loop {
        let page = store.list(prefix, &from, limit)?;
        let (is_last, mut skipped) = (page.len() < limit, 0);
        for item in page {
            let (key, rest) = (&item.key.0, &item.key.0[prefix.len()..]);
            if *key < from {
                skipped += 1;
                continue;
            }
            let slash = rest.iter().position(|byte| *byte == b'/');
            let path = &key[..prefix.len() + slash.unwrap_or(rest.len())];
            let name = names::name_of(&path[prefix.len()..]);
            // A subdirectory's other keys are skipped.
            from = [path, if slash.is_some() { &[b'/' + 1] } else { &[0] }].concat();
            if names::is_reserved(path) || (slash.is_none() && is_marker(&item)) {
                continue;
            }
            let kind = if slash.is_some() { FileType::Directory } else { file_type(store, &item)? };
            let is_shadowed = found.insert(name.clone(), kind).is_some();
            if is_shadowed || (slash.is_none() && item.conflict) {
                conflicting.push((name, path.to_vec()));
            }
        }
        if is_last {
            break;
        }
        limit = if skipped > limit / 2 { PAGE_KEYS[0] } else { (limit * 2).min(PAGE_KEYS[1]) };
    }
    for (name, key) in conflicting {
        let Some(item) = store.get(&key)? else { continue };
        for version in conflicts(store, &item)? {
            let Role::Conflict(author) = &version.location.role else { continue };
            found.entry(names::conflict_name(&name, author)).or_insert(FileType::RegularFile);
        }
    }
    Ok(found)
}

fn file_type(store: &mut Store, item: &ItemDoc) -> Result<FileType> {
    let ValueDoc::Register(value) = &item.value else { return Ok(FileType::RegularFile) };
    let metadata = Metadata::read(store, &item.key.0)?;
    let is_symlink = metadata.is_some_and(|it| it.is_symlink && it.digest == digest(&value.0));
    Ok(if is_symlink { FileType::Symlink } else { FileType::RegularFile })
}
