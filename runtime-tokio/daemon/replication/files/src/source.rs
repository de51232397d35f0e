//! Reads the replicated directories for a capture.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, Read, Seek, SeekFrom};
use std::os::unix::ffi::OsStringExt;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{self, Component, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant, UNIX_EPOCH};

use nix::libc::{EACCES, EBADMSG, EINVAL, EIO, ELOOP, ENOENT, ENOTDIR, ENXIO};
use nix::unistd::geteuid;
use quorate_replication::files::capture::{Change, Directories};
use quorate_replication::files::{Chunk, Contents, Entry, Path, Tree, join};

use crate::archive::{Archive, CHUNK_BYTES};
use crate::config::{Config, Progress};
use crate::databases::Watched;
use crate::error::Error;
use crate::history::History;
use crate::owners::Owners;
use crate::root::{LastParent, Location, Root, nanoseconds, path_of, stamp};
use crate::verify::{Damage, is_mapped};
use crate::warnings::{SLOW_FSYNC_BYTES, Warning, Warnings};
use crate::watch::{Watcher, await_notifications};
use crate::{attributes, logs, writers};

/// Maximum number of undeclared databases that are remembered as protected. The next commit adds one again.
const MAX_GATED: usize = 100_000;
/// The resolution of the coarsest timestamps, in nanoseconds.
const TIMESTAMP_NS: i64 = 2_000_000_000;
/// Interval between the rounds of a capture that does not settle.
const ROUND_PAUSE: Duration = Duration::from_millis(5);
const SQLITE_MAGIC: [u8; 16] = *b"SQLite format 3\0";

/// The replicated directories on this node.
#[derive(Debug)]
pub(crate) struct Local {
    pub(crate) config: Config,
    pub(crate) roots: Vec<Root>,
    pub(crate) owners: Owners,
    /// `None` until the directories have been extracted.
    pub(crate) watcher: Option<Watcher>,
    pub(crate) warnings: Warnings,
    /// Whether what cannot be replicated is refused, and not only reported.
    pub(crate) is_strict: bool,
    /// How long the current capture waits for the directories to rest, if it must show one instant.
    pub(crate) settle_by: Option<Instant>,
    /// Why a call of the program has failed, until the host has taken that.
    pub(crate) refused: Option<Error>,
    /// The files whose fsync waits for the current capture, by device and inode number.
    pub(crate) flushed: BTreeSet<(u64, u64)>,
    /// The files that were followed when notifications were lost. A mapping may have changed them
    /// without changing their stamps.
    pub(crate) doubtful: BTreeSet<(u64, u64)>,
    /// Whether work has failed because it was cancelled or the archive could not be written, and so
    /// through no fault of the directories.
    pub(crate) was_interrupted: bool,
    /// Whether files are read even if their stamps are unchanged.
    pub(crate) rereads: bool,
    pub(crate) history: History,
    pub(crate) damage: Damage,
    /// The WALs of undeclared databases whose commits wait for a capture.
    gated: BTreeSet<Path>,
    /// The program's databases. Empty until it may run.
    databases: Vec<Watched>,
    /// Whether the program may be running.
    pub(crate) is_live: bool,
    /// The times of the last two polls. A change whose notification was lost came after the first.
    polled_ns: [i64; 2],
    /// Saves most system calls of the scans before the program starts. Each poll closes it.
    last_parent: LastParent,
}

impl Local {
    pub(crate) fn open(config: &Config) -> Result<Local, Error> {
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
            is_strict: false,
            settle_by: None,
            refused: None,
            flushed: BTreeSet::new(),
            doubtful: BTreeSet::new(),
            was_interrupted: false,
            rereads: false,
            history: History::default(),
            damage: Damage::default(),
            gated: BTreeSet::new(),
            databases: Vec::new(),
            is_live: false,
            polled_ns: [i64::MAX; 2],
            last_parent: None,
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

    /// Returns whether a file has at most gained or lost a hard link outside the directories since it
    /// was archived. No notification reports that.
    pub(crate) fn is_unwritten(&self, file: &fs::Metadata, archived: &Entry) -> bool {
        let now = stamp(file);
        let is_same = (now.file, now.length) == (archived.stamp.file, archived.stamp.length);
        // The notification of any other change would have been polled by now.
        let is_settled = now.changed_ns < self.polled_ns[1] - TIMESTAMP_NS;
        now == archived.stamp || is_same && is_settled && modified_ns(file) == archived.modified_ns
    }

    /// Notes that the program may start.
    pub(crate) fn go_live(&mut self) {
        let archive = self.config.archive.canonicalize().ok();
        let watch =
            |path: &PathBuf| Watched::new(path, archive.as_ref().is_none_or(|it| it == path));
        self.databases = self.config.excluded.iter().filter_map(watch).collect();
        self.is_live = true;
    }

    /// Returns the archive's path for a file in one of the directories.
    pub(crate) fn path_of(&self, real: &path::Path) -> Option<Path> {
        let inside = |root: &Root| {
            Some(join(
                &root.key,
                real.strip_prefix(&root.path).ok()?.as_os_str().as_encoded_bytes(),
            ))
        };
        self.roots.iter().find_map(inside)
    }

    pub(crate) fn note_gated(&mut self, wal: Path) {
        // A new database is created with a rollback journal.
        for path in [&wal[..], wal.strip_suffix(b"-wal").unwrap_or_default()] {
            self.warnings.remove(path, Warning::Undeclared);
            self.warnings.remove(path, Warning::UnsafeDatabase);
        }
        if self.gated.len() >= MAX_GATED {
            self.gated.clear();
        }
        self.gated.insert(wal);
    }

    /// Returns the archive's path for the file `id`, which the program knows as `seen`. In a container
    /// only the end of that path is the same.
    pub(crate) fn find(&self, tree: &Tree, seen: &path::Path, id: (u64, u64)) -> Option<Path> {
        let mut rest = seen.components();
        while rest.next().is_some() {
            for root in &self.roots {
                let path = match rest.as_path().as_os_str().as_encoded_bytes() {
                    b"" => root.key.clone(),
                    inside => join(&root.key, inside),
                };
                if tree.get(&path).is_some_and(|entry| entry.stamp.file == id) {
                    return Some(path);
                }
            }
        }
        None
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

/// An access control list is not replicated, so the group gets its own rights and not the list's mask.
fn replicated_mode(path: &path::Path, file: &fs::Metadata) -> u32 {
    let mode = file.mode() & if file.is_dir() { 0o3777 } else { 0o777 };
    let exceeds_others = mode >> 3 & !mode & 0o7 != 0;
    let own = exceeds_others.then(|| quorate_platform::fs::group_rights(path)).flatten();
    own.map_or(mode, |rights| mode & (!0o070 | rights << 3))
}

fn modified_ns(file: &fs::Metadata) -> i64 {
    nanoseconds(file.mtime(), file.mtime_nsec())
}

/// Returns whether SQLite commits to `file`: it is a WAL with frames, or a database that has no WAL.
fn takes_commits(file: &File, path: &[u8]) -> bool {
    /// The offset of a database's write version, which is 2 in WAL mode.
    const WRITE_VERSION: usize = 18;
    // One byte more than a WAL's header.
    let mut start = [0; 33];
    let is_read = file.read_exact_at(&mut start, 0).is_ok();
    is_read
        && ((start.starts_with(&SQLITE_MAGIC) && start[WRITE_VERSION] != 2)
            || (path.ends_with(b"-wal") && start.starts_with(b"\x37\x7f\x06")))
}

/// Returns whether the commit that is changing such a `file` cannot be recognized: it has a rollback journal, or its
/// WAL has another page size. Any other may be an upload, or a transaction whose commit is yet to come.
fn bypasses_gate(file: &File, path: &path::Path) -> bool {
    /// The offset of a WAL's page size, and the size that the gate recognizes.
    const PAGE_SIZE: (u64, u32) = (8, 4_096);
    if path.as_os_str().as_encoded_bytes().ends_with(b"-wal") {
        let mut size = [0; 4];
        let is_read = file.read_exact_at(&mut size, PAGE_SIZE.0).is_ok();
        return is_read && u32::from_be_bytes(size) != PAGE_SIZE.1;
    }
    let mut journal = path.as_os_str().to_owned();
    journal.push("-journal");
    path::Path::new(&journal).exists()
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
        has_changed: bool,
    ) -> io::Result<Option<Entry>> {
        let mut metadata = at.path.symlink_metadata()?;
        let is_doubtful = self.local.doubtful.remove(&stamp(&metadata).file);
        let is_current = |it: &&Entry| {
            !has_changed
                && !is_doubtful
                && !self.local.rereads
                && it.stamp == stamp(&metadata)
                && it.stamp.changed_ns < self.local.polled_ns[0] - TIMESTAMP_NS
        };
        let contents = if metadata.is_dir() {
            Contents::Directory
        } else if metadata.is_symlink() {
            let target = at.path.read_link()?;
            if self.local.is_outside(path, &target) {
                self.local.warnings.add(path, Warning::Leaves);
            }
            Contents::Symlink(target.into_os_string().into_vec())
        } else if !metadata.is_file() {
            return Ok(None);
        } else if let Some(known) = known.filter(is_current) {
            known.contents.clone()
        } else {
            let Some(contents) = self.contents(at, path, known, &mut metadata)? else {
                return Ok(None);
            };
            contents
        };
        if self.tree.is_some() {
            attributes::warnings(&at.path).iter().for_each(|it| self.local.warnings.add(path, *it));
        }
        let archived = self.tree.and_then(|tree| tree.get(path)).map(|it| &it.owner);
        let ids = [metadata.uid(), metadata.gid()];
        let owner = match archived
            .filter(|it| self.local.owners.is_substitute(ids, it) && geteuid().is_root())
        {
            Some(owner) => {
                self.local.warnings.add(path, Warning::NoOwner);
                owner.clone()
            }
            None => self.local.owners.names(ids, self.local.config.numeric_owners),
        };
        let is_file = metadata.is_file();
        Ok(Some(Entry {
            contents,
            mode: replicated_mode(&at.path, &metadata),
            owner,
            modified_ns: if is_file { modified_ns(&metadata) } else { 0 },
            link: if is_file && metadata.nlink() > 1 { metadata.ino() } else { 0 },
            stamp: stamp(&metadata),
        }))
    }

    /// Returns the contents of a regular file, and updates `metadata` to the version that was read.
    fn contents(
        &mut self,
        at: &Location,
        path: &[u8],
        known: Option<&Entry>,
        metadata: &mut fs::Metadata,
    ) -> io::Result<Option<Contents>> {
        let id = stamp(metadata).file;
        let earlier = known.filter(|it| self.local.is_live && it.stamp.file == id);
        let log = earlier.filter(|it| {
            let may_have_closed = self.local.history.logs.has_only_appenders(path);
            (logs::MIN_BYTES..metadata.len() + u64::from(may_have_closed))
                .contains(&it.stamp.length)
                && metadata.nlink() == 1
                && self.local.history.knows_writers(path)
        });
        if let Some(watcher) = self.local.watcher.as_mut().filter(|_| self.local.is_live) {
            watcher.follow(at, id, path, log.is_some())?;
            *metadata = at.path.symlink_metadata()?;
        }
        let unwritten = self.local.history.unwritten(path, stamp(metadata));
        let unwritten = unwritten.filter(|_| metadata.nlink() == 1).cloned();
        if let Some(archived) =
            unwritten.as_ref().filter(|it| it.modified_ns == modified_ns(metadata))
        {
            return Ok(Some(archived.contents.clone()));
        }
        let unchanged =
            log.map(|it| self.local.history.logs.unchanged(at, path, it)).transpose()?;
        let (file, first) = match unchanged.flatten() {
            Some(unchanged) => unchanged,
            None => (Arc::new(at.open()?), &[][..]),
        };
        *metadata = file.metadata()?;
        if !metadata.is_file() {
            return Ok(None);
        }
        let mut chunks = match self.chunks(&file, first, metadata.len()) {
            // No chunk has this hash, so the file is replaced from the archive.
            Err(error)
                if self.archive.is_none()
                    && matches!(error.raw_os_error(), Some(EIO | EBADMSG)) =>
            {
                vec![Chunk::default()]
            }
            chunks => chunks?,
        };
        earlier.iter().for_each(|it| self.local.damage.mask(it, &mut chunks));
        // If it only got a new time or name, a difference is damage. A write since the poll causes another read.
        let dated = unwritten.filter(|_| stamp(metadata).changed_ns == modified_ns(metadata));
        let is_linked = metadata.nlink() > 1 || earlier.is_some_and(|it| it.link != 0);
        let certain = dated.or_else(|| is_linked.then(|| self.unwritten_link(metadata))?);
        let is_certain = certain.is_some() || self.local.history.was_watched(path);
        if let Some(archived) = certain.or_else(|| self.relocated(path, metadata))
            && archived.chunks() != chunks
            && archived.stamp.length == metadata.len()
            && !is_mapped(&file)?
            && writers::find(|_| true).iter().all(|it| it.file != id)
        {
            if is_certain {
                return Ok(Some(archived.contents));
            }
            self.local.warnings.add(path, Warning::Suspect);
        }
        if let Some(earlier) = earlier {
            self.warn_of_change(&file, path, earlier, &chunks, first.len());
        }
        Ok(Some(Contents::File(chunks)))
    }

    /// Compares the chunks of a file with its `earlier` version. The first `skipped` were not read.
    fn warn_of_change(
        &mut self,
        file: &File,
        path: &[u8],
        earlier: &Entry,
        chunks: &[Chunk],
        skipped: usize,
    ) {
        let real = self.local.real(path);
        let Local { warnings, gated, flushed, is_live, .. } = &mut *self.local;
        if earlier.chunks() != chunks && !gated.contains(path) && takes_commits(file, path) {
            let is_certain = *is_live && bypasses_gate(file, &real);
            warnings
                .add(path, if is_certain { Warning::UnsafeDatabase } else { Warning::Undeclared });
        }
        if flushed.remove(&earlier.stamp.file) {
            let read = earlier.chunks().iter().zip(chunks).skip(skipped);
            if read.filter(|(old, new)| old == new).count() * CHUNK_BYTES > SLOW_FSYNC_BYTES {
                warnings.add(path, Warning::SlowFsync);
            }
        }
    }

    /// Returns the archived version of a file that had another name, if it still has its old time.
    fn relocated(&self, path: &[u8], file: &fs::Metadata) -> Option<Entry> {
        let archived = self.local.history.relocated(path, stamp(file).file)?;
        let born_ns = file.created().ok()?.duration_since(UNIX_EPOCH).ok()?.as_nanos() as i64;
        let is_same = born_ns <= archived.stamp.changed_ns && file.nlink() == 1;
        // A recent write may have left the time unchanged.
        let is_old = archived.modified_ns < self.local.polled_ns[1] - TIMESTAMP_NS;
        (is_same && is_old && archived.modified_ns == modified_ns(file)).then(|| archived.clone())
    }

    /// Returns the archived version of a file with hard links, if it still has its old time.
    fn unwritten_link(&mut self, file: &fs::Metadata) -> Option<Entry> {
        let Local { history, roots, is_live, polled_ns, .. } = &mut *self.local;
        // A recent write may have left the time unchanged.
        let is_old = modified_ns(file) < polled_ns[0] - TIMESTAMP_NS;
        let archive = self.tree.filter(|_| *is_live && is_old)?;
        let file_at = |path: &[u8]| {
            let at = roots.iter().find(|root| path.starts_with(&root.key))?.locate(path).ok()?;
            Some(stamp(&at.path.symlink_metadata().ok()?).file)
        };
        let archived = history.unwritten_link(archive, stamp(file).file, file_at)?;
        (archived.modified_ns == modified_ns(file)).then(|| archived.clone())
    }

    /// Reads the chunks that follow the `first`. Stops at `length` bytes, because the file may grow
    /// faster than it is read.
    fn chunks(&mut self, mut file: &File, first: &[Chunk], length: u64) -> io::Result<Vec<Chunk>> {
        let mut chunks = first[..first.len().min(length as usize / CHUNK_BYTES)].to_vec();
        let length = length - file.seek(SeekFrom::Start((chunks.len() * CHUNK_BYTES) as u64))?;
        let (mut file, mut data) = (file.take(length), Vec::with_capacity(CHUNK_BYTES));
        while file.by_ref().take(CHUNK_BYTES as u64).read_to_end(&mut data)? > 0 {
            let chunk = blake3::hash(&data).into();
            let (activity, stored) = match &mut self.archive {
                Some(archive) => ("replicating", archive.store(chunk, &data)),
                None => ("checking", Ok(())),
            };
            stored
                .and_then(|()| (self.progress)(activity, data.len()).map_err(Error::Cancelled))
                .inspect_err(|_| self.local.was_interrupted = true)
                .map_err(io::Error::other)?;
            chunks.push(chunk);
            data.clear();
        }
        Ok(chunks)
    }

    pub(crate) fn read_entry(
        &mut self,
        path: &[u8],
        known: Option<&Entry>,
        has_changed: bool,
    ) -> Result<Option<Entry>, Error> {
        self.local.warnings.before_read(path);
        if self.local.config.excludes(&self.local.real(path)) {
            return Ok(None);
        }
        let mut last_parent = self.local.last_parent.take().filter(|_| !self.local.is_live);
        let location = self.local.root(path).locate_beside(path, &mut last_parent);
        self.local.last_parent = last_parent;
        let read = location.and_then(|at| {
            let entry = self.entry(&at, path, known, has_changed);
            let has_changed = entry.as_ref().ok().map(Option::as_ref) != Some(known);
            if has_changed && self.local.watcher.is_some() {
                await_notifications(&at.parent);
            }
            entry
        });
        if matches!(read, Ok(None)) {
            self.local.warnings.forget(path);
        }
        read.or_else(|error| self.tolerate(path, error, None, known.cloned()))
    }

    /// Returns `missing` or `unreadable` for the errors that are no failure of the capture.
    fn tolerate<T>(
        &mut self,
        path: &[u8],
        error: io::Error,
        missing: T,
        unreadable: T,
    ) -> Result<T, Error> {
        match error.raw_os_error() {
            // The entry was removed or replaced by another kind, and a notification follows.
            Some(ENOENT | ENOTDIR | ELOOP | ENXIO | EINVAL) => {
                self.local.warnings.forget(path);
                Ok(missing)
            }
            Some(EACCES) => {
                self.local.warnings.add(path, Warning::Unreadable);
                Ok(unreadable)
            }
            _ => Err(Error::Io("replicate", self.local.real(path), error)),
        }
    }
}

impl Directories<Error> for Source<'_> {
    fn pause(&mut self) -> Result<bool, Error> {
        if self.local.settle_by.is_none_or(|deadline| Instant::now() >= deadline) {
            return Ok(false);
        }
        (self.progress)("waiting for a pause in the changes of", 0)
            .map_err(Error::Cancelled)
            .inspect_err(|_| self.local.was_interrupted = true)?;
        std::thread::park_timeout(ROUND_PAUSE);
        Ok(true)
    }

    fn poll(&mut self) -> Result<Option<Vec<(Path, Change)>>, Error> {
        let local = &mut *self.local;
        local.last_parent = None;
        let Some(watcher) = &mut local.watcher else { return Ok(Some(Vec::new())) };
        local.polled_ns =
            [local.polled_ns[1], UNIX_EPOCH.elapsed().map_or(0, |it| it.as_nanos() as i64)];
        let mut changes = watcher.poll(&mut local.history).map_err(Error::Watch)?;
        for root in &mut local.roots {
            if root.follow_replacement()? {
                changes = None;
            }
        }
        local.databases.iter_mut().try_for_each(Watched::check)?;
        match (&changes, self.tree) {
            (None, _) => {
                local.history.note_gap();
                local.doubtful = watcher.followed();
            }
            (Some(_), Some(tree)) => local.history.prepare(tree),
            (Some(_), None) => {}
        }
        if let Some(changes) = &mut changes {
            changes.retain(|(path, _)| !local.config.excludes(&local.real(path)));
            for (path, change) in changes {
                // A new mode may have made a directory readable.
                if *change == Change::Entry
                    && local.warnings.is_at_or_below(path, Warning::Unreadable)
                {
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
    ) -> Result<Option<Entry>, Error> {
        self.read_entry(path, known, has_changed)
    }

    fn list(&mut self, path: &[u8]) -> Result<Option<Vec<Vec<u8>>>, Error> {
        // A scan that reads no file must be cancellable too.
        (self.progress)(if self.archive.is_some() { "replicating" } else { "checking" }, 0)
            .map_err(Error::Cancelled)
            .inspect_err(|_| self.local.was_interrupted = true)?;
        let listed = self.local.root(path).locate(path).and_then(|at| {
            let directory = at.open()?;
            self.local.watcher.iter_mut().try_for_each(|it| it.add(&directory, path))?;
            fs::read_dir(path_of(&directory))?.map(|it| Ok(it?.file_name().into_vec())).collect()
        });
        listed.map(Some).or_else(|error| self.tolerate(path, error, Some(Vec::new()), None))
    }
}
