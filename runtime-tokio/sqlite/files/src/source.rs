//! Reads the replicated directories for a capture.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::ffi::OsStringExt;
use std::os::unix::fs::MetadataExt;
use std::path::{self, Component, PathBuf};
use std::time::UNIX_EPOCH;

use nix::libc::{EACCES, EBADMSG, EINVAL, EIO, ELOOP, ENOENT, ENOTDIR, ENXIO};
use quorate_replication::files::capture::{Change, Directories};
use quorate_replication::files::{Chunk, Contents, Entry, Path, Tree, below};

use crate::archive::{Archive, CHUNK_BYTES};
use crate::config::{Config, Progress};
use crate::history::History;
use crate::owners::Owners;
use crate::root::{Location, Root, nanoseconds, path_of, stamp};
use crate::watch::{Watcher, await_notifications};

/// Maximum number of entries with a warning.
const MAX_WARNINGS: usize = 1_000;
/// The resolution of the coarsest timestamps, in nanoseconds.
const TIMESTAMP_NS: i64 = 2_000_000_000;
const UNREADABLE: &str = "is not replicated, because the node's user may not read it";
const LEAVES: &str = "is a symbolic link that leaves the directory: its target is not replicated";
const CHANGING: &str = "changed while it was read: it is replicated again once it is closed";

/// The replicated directories on this node.
#[derive(Debug)]
pub(crate) struct Local {
    pub(crate) config: Config,
    pub(crate) roots: Vec<Root>,
    pub(crate) owners: Owners,
    /// `None` until the directories have been extracted.
    pub(crate) watcher: Option<Watcher>,
    pub(crate) warnings: BTreeMap<Path, &'static str>,
    /// Whether files are read even if their stamps are unchanged.
    pub(crate) rereads: bool,
    pub(crate) history: History,
    /// The times of the last two polls. A change whose notification was lost came after the first.
    polled_ns: [i64; 2],
}

impl Local {
    pub(crate) fn open(config: &Config) -> Result<Local, String> {
        let roots = config.directories.iter().map(|(name, path)| Root::open(name, path));
        let roots: Vec<Root> = roots.collect::<Result<_, _>>()?;
        let mut config = config.resolved();
        config.excluded.extend(roots.iter().map(|root| root.path.join("lost+found")));
        let (owners, warnings) = Default::default();
        Ok(Local {
            config,
            roots,
            owners,
            watcher: None,
            warnings,
            rereads: false,
            history: History::default(),
            polled_ns: [i64::MAX; 2],
        })
    }

    pub(crate) fn root(&self, path: &[u8]) -> &Root {
        self.roots
            .iter()
            .find(|root| path.starts_with(&root.key))
            .expect("the path is in a directory")
    }

    pub(crate) fn real(&self, path: &[u8]) -> PathBuf {
        self.root(path).real(path)
    }

    fn warn(&mut self, path: &[u8], warning: &'static str) {
        if self.warnings.len() < MAX_WARNINGS {
            self.warnings.insert(path.to_vec(), warning);
        }
    }

    fn is_outside(&self, link: &[u8], target: &path::Path) -> bool {
        let mut resolved = self.real(link);
        resolved.pop();
        for component in target.components() {
            match component {
                Component::ParentDir => _ = resolved.pop(),
                other => resolved.push(other),
            }
        }
        !self.roots.iter().any(|root| resolved.starts_with(&root.path))
    }
}

fn modified_ns(file: &fs::Metadata) -> i64 {
    nanoseconds(file.mtime(), file.mtime_nsec())
}

pub(crate) struct Source<'a> {
    pub(crate) local: &'a mut Local,
    /// Where chunks are stored. Without it they are only hashed.
    pub(crate) archive: Option<&'a mut Archive>,
    /// The archived entries, while changes are being captured.
    pub(crate) tree: Option<&'a Tree>,
    pub(crate) progress: Progress<'a>,
}

impl Source<'_> {
    fn entry(
        &mut self,
        at: &Location,
        path: &[u8],
        known: Option<&Entry>,
    ) -> io::Result<Option<Entry>> {
        let mut metadata = at.path.symlink_metadata()?;
        let is_current = |it: &&Entry| {
            !self.local.rereads
                && it.stamp == stamp(&metadata)
                && it.stamp.changed_ns < self.local.polled_ns[0] - TIMESTAMP_NS
        };
        let contents = if metadata.is_dir() {
            Contents::Directory
        } else if metadata.is_symlink() {
            let target = at.path.read_link()?;
            if self.local.is_outside(path, &target) {
                self.local.warn(path, LEAVES);
            }
            Contents::Symlink(target.into_os_string().into_vec())
        } else if !metadata.is_file() {
            return Ok(None);
        } else if let Some(known) = known.filter(is_current) {
            known.contents.clone()
        } else if metadata.nlink() == 1
            && let Some(contents) =
                self.local.history.contents(path, stamp(&metadata), modified_ns(&metadata))
        {
            contents.clone()
        } else {
            let file = at.open()?;
            metadata = file.metadata()?;
            if !metadata.is_file() {
                return Ok(None);
            }
            let chunks = match self.chunks(&file, metadata.len()) {
                // No chunk has this hash, so the file is replaced from the archive.
                Err(error)
                    if self.archive.is_none()
                        && matches!(error.raw_os_error(), Some(EIO | EBADMSG)) =>
                {
                    vec![Chunk::default()]
                }
                chunks => chunks?,
            };
            if stamp(&file.metadata()?) != stamp(&metadata) {
                self.local.warn(path, CHANGING);
            }
            Contents::File(chunks)
        };
        let is_file = metadata.is_file();
        Ok(Some(Entry {
            contents,
            mode: metadata.mode() & if metadata.is_dir() { 0o3777 } else { 0o777 },
            owner: self
                .local
                .owners
                .names([metadata.uid(), metadata.gid()], self.local.config.numeric_owners),
            modified_ns: if is_file { modified_ns(&metadata) } else { 0 },
            link: if is_file && metadata.nlink() > 1 { metadata.ino() } else { 0 },
            stamp: stamp(&metadata),
        }))
    }

    /// Reads no more than `length` bytes, because the file may grow faster than it is read.
    fn chunks(&mut self, file: &File, length: u64) -> io::Result<Vec<Chunk>> {
        let mut chunks =
            Vec::with_capacity(length.div_ceil(CHUNK_BYTES as u64).min(1 << 10) as usize);
        let (mut file, mut data) = (file.take(length), Vec::with_capacity(CHUNK_BYTES));
        while file.by_ref().take(CHUNK_BYTES as u64).read_to_end(&mut data)? > 0 {
            let chunk = blake3::hash(&data).into();
            let (activity, stored) = match &mut self.archive {
                Some(archive) => ("replicating", archive.store(chunk, &data)),
                None => ("checking", Ok(())),
            };
            stored
                .and_then(|()| (self.progress)(activity, data.len()))
                .map_err(io::Error::other)?;
            chunks.push(chunk);
            data.clear();
        }
        Ok(chunks)
    }

    /// Returns `missing` or `unreadable` for the errors that are no failure of the capture.
    fn tolerate<T>(
        &mut self,
        path: &[u8],
        error: &io::Error,
        missing: T,
        unreadable: T,
    ) -> Result<T, String> {
        match error.raw_os_error() {
            // The entry was removed or replaced by another kind, and a notification follows.
            Some(ENOENT | ENOTDIR | ELOOP | ENXIO | EINVAL) => {
                self.local.warnings.extract_if(below(path), |_, _| true).for_each(drop);
                Ok(missing)
            }
            Some(EACCES) => {
                self.local.warn(path, UNREADABLE);
                Ok(unreadable)
            }
            _ => Err(format!("cannot replicate {}: {error}", self.local.real(path).display())),
        }
    }
}

impl Directories for Source<'_> {
    fn poll(&mut self) -> Result<Option<Vec<(Path, Change)>>, String> {
        let local = &mut *self.local;
        let Some(watcher) = &mut local.watcher else { return Ok(Some(Vec::new())) };
        local.polled_ns =
            [local.polled_ns[1], UNIX_EPOCH.elapsed().map_or(0, |it| it.as_nanos() as i64)];
        let mut changes = watcher
            .poll(&mut local.history)
            .map_err(|error| format!("cannot watch `files`: {error}"))?;
        for root in &mut local.roots {
            if root.follow_replacement()? {
                changes = None;
            }
        }
        match (&changes, self.tree) {
            (None, _) => local.history.note_gap(),
            (Some(_), Some(tree)) => local.history.prepare(tree),
            (Some(_), None) => {}
        }
        if let Some(changes) = &mut changes {
            changes.retain(|(path, _)| !local.config.excludes(&local.real(path)));
            for (path, change) in changes {
                // A new mode may have made a directory readable.
                let is_barred = |it: &&str| *it == UNREADABLE;
                let mut affected = local
                    .warnings
                    .range(below(path))
                    .map(|(_, it)| it)
                    .chain(local.warnings.get(path));
                if *change == Change::Entry && affected.any(is_barred) {
                    *change = Change::Subtree;
                }
            }
        }
        Ok(changes)
    }

    fn read(
        &mut self,
        path: &[u8],
        known: Option<&Entry>,
        has_changed: bool,
    ) -> Result<Option<Entry>, String> {
        self.local.warnings.remove(path);
        if self.local.config.excludes(&self.local.real(path)) {
            return Ok(None);
        }
        let read = self.local.root(path).locate(path).and_then(|at| {
            let entry = self.entry(&at, path, known.filter(|_| !has_changed));
            if entry.as_ref().ok().map(Option::as_ref) != Some(known) {
                await_notifications(&at.parent);
            }
            entry
        });
        read.or_else(|error| self.tolerate(path, &error, None, known.cloned()))
    }

    fn list(&mut self, path: &[u8]) -> Result<Option<Vec<Vec<u8>>>, String> {
        let listed = self.local.root(path).locate(path).and_then(|at| {
            let directory = at.open()?;
            self.local.watcher.iter_mut().try_for_each(|it| it.add(&directory, path))?;
            fs::read_dir(path_of(&directory))?.map(|it| Ok(it?.file_name().into_vec())).collect()
        });
        listed.map(Some).or_else(|error| self.tolerate(path, &error, Some(Vec::new()), None))
    }
}
