//! Extracts the archive on a standby, so that a takeover has to write only the latest changes.
//!
//! The result is only a cache. The memo records what was written, and a start compares that with the
//! archive as always. So it does no harm that the replica changes while it is read.

use std::fs::{File, TryLockError};

use quorate_replication::files::memo::Memo;
use quorate_replication::files::startup::is_slow_to_extract;
use quorate_replication::files::{Entry, Path, Stamp, Tree};

use crate::archive::{Archive, used_bytes};
use crate::config::{Config, Progress};
use crate::error::{Error, failed};
use crate::extract::Extraction;
use crate::memo::{self, Examined};
use crate::quarantine::Quarantine;
use crate::root::{Root, stamp};
use crate::source::Local;
use crate::verify::{Cursor, Verified, differs};

/// The right to change the directories.
#[derive(Debug)]
pub(crate) struct Lock(File);

impl Drop for Lock {
    fn drop(&mut self) {
        // A child that another thread is starting shares the lock until it executes its program, so
        // closing the file is not enough. If this fails, the lock ends then.
        let _ = self.0.unlock();
    }
}

/// Takes the lock, unless someone has it.
pub(crate) fn try_lock(config: &Config) -> Result<Option<Lock>, Error> {
    let failed = failed("lock", &config.state);
    let directory = File::open(&config.state).map_err(failed)?;
    match directory.try_lock() {
        Ok(()) => Ok(Some(Lock(directory))),
        Err(TryLockError::WouldBlock) => Ok(None),
        Err(TryLockError::Error(error)) => Err(failed(error)),
    }
}

/// Updates a standby's directories, unless the archive still has the generation `last`. Returns the
/// generation to pass next time.
///
/// # Errors
///
/// Fails if `progress` does, if a file cannot be written, or if a change arrived in the middle of a
/// read. The next call continues the work.
pub fn extract_on_standby(
    config: &Config,
    last: Option<i64>,
    progress: Progress<'_>,
) -> Result<Option<i64>, Error> {
    // A WAL belongs to a program that has run here, and has commits that the file itself lacks.
    let has_wal = std::fs::exists(format!("{}-wal", config.archive.display())).unwrap_or(true);
    let bytes = used_bytes(&config.archive);
    if has_wal || bytes == 0 {
        return Ok(None);
    }
    let Some(_lock) = try_lock(config)? else { return Ok(None) };
    let mut archive = Archive::open_replica(&config.archive)?;
    let (generation, importer) = archive.state()?;
    let own = relative_only(config);
    if last == Some(generation) || own.directories.is_empty() {
        return Ok(last);
    }
    let mut tree = archive.load()?;
    if !is_slow_to_extract(tree.len() as u64, bytes) {
        return Ok(Some(generation));
    }
    let mut local = Local::open(&own)?;
    let mut memo = memo::read(&config.state).unwrap_or_default();
    let is_due = |root: &&Root| {
        let directory = Examined { config: &local.config, root };
        let situation =
            memo.situation(&root.key, &directory, &tree, generation, importer.is_some());
        situation.extracts_on_standby(is_own(config, root))
    };
    let keys: Vec<Path> = local.roots.iter().filter(is_due).map(|it| it.key.clone()).collect();
    if keys.is_empty() {
        return Ok(Some(generation));
    }
    if memo.invalidate(&keys, generation) {
        memo::write(&config.state, memo.generation, &memo.tree)?;
    }
    let mut extraction = Extraction {
        local: &mut local,
        archive: &archive,
        remembered: &memo.tree,
        quarantine: &Quarantine::next(&config.state),
        progress,
    };
    let result = keys.iter().try_for_each(|key| extraction.run(key, &mut tree));
    if result.is_ok() {
        memo.tree.retain(|path, _| !keys.iter().any(|key| path.starts_with(key)));
        memo.tree.extend(keys.into_iter().map(|key| (key, Entry::default())));
    }
    // Files that the memo lacks would later be quarantined instead of deleted.
    memo.tree.extend(tree.into_iter().filter(|(_, it)| it.stamp != Stamp::default()));
    memo::write(&config.state, memo.generation, &memo.tree)?;
    result.map(|()| Some(generation))
}

/// A pass over the files that a standby has extracted, or that a stopped program has left.
#[derive(Debug)]
pub struct StandbyCheck {
    local: Local,
    /// The files as they were when the pass began. One that has been written since is skipped.
    tree: Tree,
    cursor: Cursor,
}

impl StandbyCheck {
    /// Starts a pass. Returns `None` if the standby keeps no directory extracted.
    ///
    /// # Errors
    ///
    /// Fails if a directory cannot be opened.
    pub fn new(config: &Config) -> Result<Option<StandbyCheck>, Error> {
        let mut tree = memo::read(&config.state).unwrap_or_default().tree;
        let bytes = tree.values().map(|it| it.stamp.length).sum();
        if !is_slow_to_extract(tree.len() as u64, bytes) {
            return Ok(None);
        }
        let local = Local::open(&relative_only(config))?;
        let own: Vec<&Root> = local.roots.iter().filter(|root| is_own(config, root)).collect();
        tree.retain(|path, _| own.iter().any(|root| path.starts_with(&root.key)));
        Ok(Some(StandbyCheck { local, tree, cursor: Cursor::default() }))
    }

    /// Starts a pass for a stopped application. Returns `None` unless its program last ended here,
    /// since this machine's boot.
    ///
    /// # Errors
    ///
    /// Fails if a directory cannot be opened.
    pub fn of_stopped(config: &Config) -> Result<Option<StandbyCheck>, Error> {
        let memo = memo::read(&config.state).filter(|it| it.generation.is_some());
        let Some(Memo { mut tree, .. }) = memo else { return Ok(None) };
        let mut existing = config.clone();
        existing.directories.retain(|(_, path)| path.exists());
        let local = Local::open(&existing)?;
        tree.retain(|path, _| local.roots.iter().any(|root| path.starts_with(&root.key)));
        Ok(Some(StandbyCheck { local, tree, cursor: Cursor::default() }))
    }

    /// Restores a file as the next start would, unless it was changed by hand. Returns whether it has.
    fn repair(&mut self, path: &Path, mut memo: Memo) -> Result<bool, Error> {
        let mut archive = Archive::open_replica(&self.local.config.archive)?;
        if memo.generation != Some(archive.state()?.0) {
            return Ok(false);
        }
        let damaged = self.tree[path].stamp;
        let mut names = archive.load()?;
        names.retain(|name, _| self.tree.get(name).is_some_and(|it| it.stamp == damaged));
        names.values_mut().for_each(|entry| entry.stamp = damaged);
        let key = self.local.root(path).key.clone();
        let quarantine = &Quarantine::next(&self.local.config.state);
        self.local.rereads = true;
        let mut extraction = Extraction {
            local: &mut self.local,
            archive: &archive,
            remembered: &memo.tree,
            quarantine,
            progress: &mut |_, _| Ok(()),
        };
        let damaged_names = extraction.find_damaged(&key, &names)?;
        extraction.repair(&damaged_names, &names)?;
        let now = self.local.root(path).locate(path).and_then(|at| at.path.symlink_metadata());
        let Some(now) = now.ok().map(|it| stamp(&it)).filter(|it| it.file != damaged.file) else {
            return Ok(false);
        };
        memo.tree.values_mut().filter(|it| it.stamp == damaged).for_each(|it| it.stamp = now);
        memo::write(&self.local.config.state, memo.generation, &memo.tree).map(|()| true)
    }

    /// Verifies about a megabyte. A damaged file is quarantined, and the next extraction writes it again.
    ///
    /// # Errors
    ///
    /// Fails if a damaged file cannot be quarantined.
    pub fn step(&mut self, index: u64) -> Result<Verified, Error> {
        let is_damaged = |file: &File, _: &Path, entry: &Entry, chunk| {
            Ok(stamp(&file.metadata()?).file == entry.stamp.file && differs(file, entry, chunk))
        };
        let (mut verified, damaged) =
            self.cursor.step(&self.tree, index, &self.local.roots, is_damaged);
        if let Some(file) = &verified.unreadable {
            return Err(Error::Unreadable(file.clone()));
        }
        let Some(path) = damaged else { return Ok(verified) };
        let Some(_lock) = try_lock(&self.local.config)? else { return Ok(verified) };
        let state = &self.local.config.state;
        let memo = memo::read(state).unwrap_or_default();
        if memo.tree.get(&path) != self.tree.get(&path) {
            return Ok(verified);
        }
        let real = self.local.real(&path);
        if memo.generation.is_some() {
            verified.damaged = self.repair(&path, memo)?.then_some(real);
            return Ok(verified);
        }
        let at = self.local.root(&path).locate(&path);
        at.and_then(|at| Quarantine::next(state).add(&at, &real, false))
            .map_err(failed("quarantine", &real))?;
        verified.damaged = Some(real);
        Ok(verified)
    }
}

/// Leaves out the directories with absolute paths, which may be shared with the primary.
fn relative_only(config: &Config) -> Config {
    let mut relative = config.clone();
    relative.directories.retain(|(name, _)| !name.starts_with('/'));
    relative
}

/// Returns whether no link leads from the application's own directory to `root`.
fn is_own(config: &Config, root: &Root) -> bool {
    root.path.starts_with(config.state.canonicalize().unwrap_or_else(|_| config.state.clone()))
}
