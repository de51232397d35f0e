//! Makes a local directory equal to the archive. Only what differs is written. Nothing is fsynced,
//! because an extraction is repeated after a reboot.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::fs::{self, File, Permissions};
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt, PermissionsExt, lchown, symlink};
use std::time::{Duration, UNIX_EPOCH};

use nix::unistd::geteuid;
use quorate_replication::files::capture::{Scope, Tracker};
use quorate_replication::files::startup::{Disposal, dispose, is_damaged};
use quorate_replication::files::{Contents, Entry, Path, Stamp, Tree, below, join, split};

use crate::archive::{Archive, CHUNK_BYTES};
use crate::config::Progress;
use crate::error::Error;
use crate::quarantine::Quarantine;
use crate::root::{Location, path_of, stamp};
use crate::source::{Local, Source};

static ZEROS: [u8; CHUNK_BYTES] = [0; CHUNK_BYTES];

pub(crate) struct Extraction<'a> {
    pub(crate) local: &'a mut Local,
    pub(crate) archive: &'a Archive,
    pub(crate) remembered: &'a Tree,
    pub(crate) quarantine: &'a Quarantine,
    pub(crate) progress: Progress<'a>,
}

impl Extraction<'_> {
    /// Extracts the directory `key`, and records the stamps of its files in `tree`.
    pub(crate) fn run(&mut self, key: &Path, tree: &mut Tree) -> Result<(), Error> {
        let existing = self.remove_outdated(key, tree)?;
        let (mut directories, mut links) = (BTreeSet::from([key.clone()]), BTreeMap::new());
        for (path, entry) in tree.range_mut(below(key)) {
            // A capture that did not settle can leave an entry without a parent.
            let has_parent = split(path).is_some_and(|(parent, _)| directories.contains(parent));
            if !has_parent || self.local.config.excludes(&self.local.real(path)) {
                continue;
            }
            let identity =
                (entry.link != 0).then(|| (entry.link, entry.modified_ns, entry.chunks().to_vec()));
            let first = identity.map_or(path, |it| *links.entry(it).or_insert(path));
            let metadata = |it: &Entry| (it.mode, it.owner.clone(), it.modified_ns);
            let is_current = |it: &&Entry| !it.is_directory() && metadata(it) == metadata(entry);
            if let Some(current) = existing.get(path).filter(is_current) {
                entry.stamp = current.stamp;
                continue;
            }
            self.at(path, |this, at| {
                match existing.get(path) {
                    Some(_) => {}
                    None if first == path => this.create(at, &entry.contents)?,
                    None => fs::hard_link(&this.local.root(first).locate(first)?.path, &at.path)?,
                }
                if entry.is_directory() {
                    directories.insert(path.clone());
                } else {
                    this.set_metadata(at, entry)?;
                }
                entry.stamp = stamp(&at.path.symlink_metadata()?);
                Ok(())
            })?;
        }
        // Directories come last, because they may be read-only.
        directories
            .iter()
            .rev()
            .try_for_each(|path| self.at(path, |this, at| this.set_metadata(at, &tree[path])))
    }

    /// Returns the damaged files of the directory `key`.
    pub(crate) fn find_damaged(&mut self, key: &Path, tree: &Tree) -> Result<Vec<Path>, Error> {
        let mut damaged = Vec::new();
        let mut source =
            Source { local: self.local, archive: None, tree: None, progress: self.progress };
        // A file without a stamp has changed while the program ran.
        let is_known = |it: &Entry| !it.chunks().is_empty() && it.stamp != Stamp::default();
        for (path, entry) in tree.range(below(key)).filter(|(_, it)| is_known(it)) {
            if source.read_entry(path, Some(entry), false)?.is_some_and(|it| is_damaged(&it, entry))
            {
                damaged.push(path.clone());
            }
        }
        Ok(damaged)
    }

    /// Quarantines damaged files and extracts them again, so that an import does not take the damage
    /// for a manual change.
    pub(crate) fn repair(&mut self, damaged: &[Path], tree: &Tree) -> Result<(), Error> {
        let mut links = BTreeMap::new();
        for path in damaged {
            let entry = &tree[path];
            let first = *links.entry(entry.stamp.file).or_insert(path);
            self.at(path, |this, at| {
                this.quarantine.add(at, &this.local.real(path), false)?;
                match first == path {
                    true => this.create(at, &entry.contents)?,
                    false => fs::hard_link(&this.local.root(first).locate(first)?.path, &at.path)?,
                }
                this.set_metadata(at, entry)
            })?;
        }
        Ok(())
    }

    fn at(
        &mut self,
        path: &[u8],
        act: impl FnOnce(&mut Self, &Location) -> io::Result<()>,
    ) -> Result<(), Error> {
        let done = self.local.root(path).locate(path).and_then(|at| act(self, &at));
        done.map_err(|error| Error::Io("restore", self.local.real(path), error))
    }

    /// Removes the local entries whose contents differ from the archive's, and returns the others.
    fn remove_outdated(&mut self, key: &Path, tree: &Tree) -> Result<Tree, Error> {
        let remembered = self.remembered;
        let mut source =
            Source { local: self.local, archive: None, tree: None, progress: self.progress };
        let capture = Tracker::new(vec![key.clone()]).capture(&mut source, remembered, Scope::All);
        let mut found = capture?.entries;
        for (path, entry) in remembered.range(below(key)) {
            found.entry(path.clone()).or_insert_with(|| Some(entry.clone()));
        }
        let mut is_incomplete = false;
        for (path, entry) in &found {
            if let Some(entry) =
                entry.as_ref().filter(|it| it.is_directory() && it.mode & 0o700 != 0o700)
            {
                self.at(path, |_, at| at.set_directory_mode(entry.mode | 0o700))?;
                // Its contents could not be listed.
                is_incomplete |= entry.mode & 0o500 != 0o500 && !geteuid().is_root();
            }
        }
        if is_incomplete {
            return self.remove_outdated(key, tree);
        }
        let mut kept = Tree::new();
        for (path, entry) in found.into_iter().rev().filter_map(|(path, it)| Some((path, it?))) {
            let [archived, earlier] =
                [tree, remembered].map(|it| it.get(&path).map(|it| &it.contents));
            let disposal = dispose(&entry.contents, archived, earlier);
            // Hard links are made again, because they may now connect other names.
            if disposal == Disposal::Keep && entry.link == 0 && tree[&path].link == 0 {
                kept.insert(path, entry);
                continue;
            }
            self.at(&path, |this, at| match disposal {
                _ if entry.is_directory() && archived.is_some() => this.clear(at, &path),
                // It stays if it has an excluded file, a database or a socket.
                _ if entry.is_directory() => fs::remove_dir(&at.path).or(Ok(())),
                Disposal::Keep | Disposal::Delete => fs::remove_file(&at.path),
                Disposal::Quarantine => {
                    this.quarantine.add(at, &this.local.real(&path), !remembered.contains_key(key))
                }
            })?;
        }
        Ok(kept)
    }

    /// Removes a directory that is in the way of a file, and quarantines the excluded files in it.
    fn clear(&mut self, at: &Location, path: &[u8]) -> io::Result<()> {
        let real = self.local.real(path);
        if let Some(kept) = self.local.config.excluded.iter().find(|it| it.starts_with(&real)) {
            let why = format!("it is a directory here, and has {}", kept.display());
            return Err(io::Error::other(why));
        }
        let directory = at.open()?;
        for name in fs::read_dir(path_of(&directory))? {
            let child = join(path, name?.file_name().as_bytes());
            let at = self.local.root(path).locate(&child)?;
            let kind = at.path.symlink_metadata()?.file_type();
            if kind.is_dir() {
                self.clear(&at, &child)?;
            } else if kind.is_file() || kind.is_symlink() {
                self.quarantine.add(&at, &self.local.real(&child), false)?;
            } else {
                fs::remove_file(&at.path)?;
            }
        }
        fs::remove_dir(&at.path)
    }

    fn create(&mut self, at: &Location, contents: &Contents) -> io::Result<()> {
        // Sockets and pipes are not replicated, and have no data.
        if at.path.symlink_metadata().is_ok_and(|it| !it.is_file() && !it.is_dir()) {
            fs::remove_file(&at.path)?;
        }
        let chunks = match contents {
            Contents::Directory => return fs::create_dir(&at.path),
            Contents::Symlink(target) => return symlink(OsStr::from_bytes(target), &at.path),
            Contents::File(chunks) => chunks,
        };
        let file = File::options().write(true).create_new(true).mode(0o600).open(&at.path)?;
        let written = chunks.iter().try_fold(0, |offset, chunk| {
            let data = self.archive.read(chunk).map_err(io::Error::other)?;
            (self.progress)("extracting", data.len()).map_err(io::Error::other)?;
            let end = offset + data.len() as u64;
            // A sparse file stays sparse.
            if data == ZEROS { file.set_len(end) } else { file.write_all_at(&data, offset) }
                .map(|()| end)
        });
        written.map(drop).inspect_err(|_| drop(fs::remove_file(&at.path)))
    }

    fn set_metadata(&mut self, at: &Location, entry: &Entry) -> io::Result<()> {
        let [uid, gid] = self.local.owners.ids(&entry.owner);
        if geteuid().is_root() {
            lchown(&at.path, Some(uid), Some(gid))?;
        } else if at.path.symlink_metadata()?.uid() == geteuid().as_raw() {
            // This works only for the groups of the node's user.
            let _ = lchown(&at.path, None, Some(gid));
        } else {
            return Ok(());
        }
        if let Contents::Symlink(_) = entry.contents {
            return Ok(());
        }
        if entry.is_directory() {
            return at.set_directory_mode(entry.mode & 0o3777);
        }
        let file = at.open()?;
        let since = Duration::from_nanos(entry.modified_ns.unsigned_abs());
        file.set_modified(if entry.modified_ns < 0 {
            UNIX_EPOCH - since
        } else {
            UNIX_EPOCH + since
        })?;
        file.set_permissions(Permissions::from_mode(entry.mode & 0o777))
    }
}
