//! Keeps the archive equal to the directories of one run of a program.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::time::{Duration, Instant};

use quorate_replication::files::capture::{Scope, Tracker};
use quorate_replication::files::startup::{Action, rereads_all};
use quorate_replication::files::{Chunk, Entry, Path, Tree};

use crate::archive::Archive;
use crate::config::{Config, Progress};
use crate::extract::Extraction;
use crate::memo::Memo;
use crate::quarantine::Quarantine;
use crate::root::Root;
use crate::source::{EXCLUDED_WAL, Local, Source, WRITE_THROUGH};
use crate::verify::{Cursor, Damage, Verified, differs, is_mapped};
use crate::watch::Watcher;
use crate::{standby, writers};

/// How long a capture that did not settle is reported.
const REPORT_FOR: Duration = Duration::from_secs(10);

/// How long the files that were missing at the start are reported.
const REPORT_MISSING_FOR: Duration = Duration::from_secs(600);

/// Minimum interval between searches for files that are written without an fsync.
const SEARCH_INTERVAL: Duration = Duration::from_secs(10);

/// Interval at which a start checks whether a standby's extraction has stopped.
const LOCK_INTERVAL: Duration = Duration::from_millis(5);

/// Maximum number of steps that follow at once when one has found damage.
const SURVEY_STEPS: usize = 256;
/// Maximum number of further damaged files that are named.
const MAX_ALSO_DAMAGED: usize = 60;

/// The only writer of a file archive. After an error it must be dropped.
#[derive(Debug)]
pub struct Archiver {
    archive: Archive,
    tree: Tree,
    local: Local,
    tracker: Tracker,
    unsettled: Option<(Path, Instant)>,
    /// The first file that had disappeared while the program was stopped, their number, and the time.
    missing: Option<(Path, usize, Instant)>,
    cursor: Cursor,
    /// The first of the files that a pass did not reach, because damage has ended it.
    unverified: Option<Path>,
    /// Keeps a standby's extraction away from the program's directories.
    _lock: standby::Lock,
    /// When the writers were last searched, and whether a file has changed since.
    search: (Option<Instant>, bool),
}

impl Archiver {
    /// Makes the directories and the archive equal. The program must not be running.
    ///
    /// # Errors
    ///
    /// Returns the reason why the program must not start.
    pub fn start(config: &Config, progress: Progress<'_>) -> Result<Archiver, String> {
        let lock = loop {
            match standby::try_lock(config)? {
                Some(lock) => break lock,
                None => progress("waiting for the extraction of", 0)?,
            }
            std::thread::park_timeout(LOCK_INTERVAL);
        };
        let (mut local, mut archive) = (Local::open(config)?, Archive::open(&config.archive)?);
        let (mut tree, memo) = (archive.load()?, Memo::read(&config.state).unwrap_or_default());
        let actions = decide(&local, &archive, &tree, &memo)?;
        let is_new =
            |root: &Root| !tree.contains_key(&root.key) && local.config.has_files_in(&root.path);
        let imports = local.roots.iter().any(is_new);
        archive.set_importer(imports.then_some(&config.node))?;
        if memo.generation.is_some() {
            // An interrupted extraction must not pass for a manual change.
            Memo::write(&config.state, None, &memo.tree)?;
        }
        for (path, entry) in &mut tree {
            let same = memo.tree.get(path).filter(|it| it.contents == entry.contents);
            entry.stamp = same.map(|it| it.stamp).unwrap_or_default();
        }
        let keys: Vec<Path> = local.roots.iter().map(|root| root.key.clone()).collect();
        let (quarantine, remembered) = (&Quarantine::next(&config.state), &memo.tree);
        local.rereads = rereads_all(remembered);
        for (key, action) in keys.iter().zip(actions) {
            let mut extraction = Extraction {
                local: &mut local,
                archive: &archive,
                remembered,
                quarantine,
                progress,
            };
            match action {
                Action::Extract => extraction.run(key, &mut tree)?,
                _ => extraction.repair(key, &tree)?,
            }
        }
        local.rereads = false;
        drop(memo);
        let removed = tree.keys().filter(|path| !keys.iter().any(|key| path.starts_with(key)));
        let removed = removed.map(|path| (path.clone(), None)).collect();
        archive.publish(&mut tree, removed, true)?;
        local.watcher = Some(
            Watcher::new(local.roots.iter().map(|root| root.path.clone()).collect())
                .map_err(|error| format!("cannot watch `files`: {error}"))?,
        );
        let mut archiver = Archiver {
            archive,
            tree,
            local,
            tracker: Tracker::new(keys),
            unsettled: None,
            missing: None,
            cursor: Cursor::default(),
            unverified: None,
            _lock: lock,
            search: (None, false),
        };
        archiver.update(Scope::All, !imports, progress)?;
        archiver.archive.set_importer(None)?;
        archiver.archive.claim()?;
        Memo::write(&config.state, None, &archiver.tree)?;
        archiver.local.go_live();
        Ok(archiver)
    }

    /// Commits the changes since the last call to the archive.
    ///
    /// # Errors
    ///
    /// Fails if a file cannot be read, or the archive cannot be written.
    pub fn capture(&mut self, scope: Scope, progress: Progress<'_>) -> Result<(), String> {
        self.update(scope, true, progress)?;
        if scope == Scope::All {
            self.find_synchronous_writers();
        }
        Ok(())
    }

    /// Makes the next capture include a file that the program is fsyncing. `path` is its name in the
    /// program.
    #[doc(hidden)]
    pub fn flush(&mut self, id: (u64, u64), path: Option<&std::path::Path>) {
        let path = path.filter(|it| !self.local.config.excludes(it));
        let path = path.and_then(|it| self.local.path_of(it));
        // Notifications report any other file.
        let path = path.filter(|it| self.tree.get(it).is_some_and(|entry| entry.stamp.file == id));
        path.iter().for_each(|path| self.local.history.note_write(path));
        self.tracker.flush(id, path);
    }

    /// Notes that the commits to `wal` wait for a capture. Returns false if that file is excluded.
    #[doc(hidden)]
    pub fn note_commit(&mut self, wal: &std::path::Path) -> bool {
        // A path that seems to be outside may lead into the directories in a container.
        let is_excluded = self.local.config.excludes(wal);
        let Some(path) = self.local.path_of(wal) else { return !is_excluded };
        let database = path.strip_suffix(b"-wal").filter(|_| is_excluded);
        if let Some(database) =
            database.filter(|it| !self.local.config.excludes(&self.local.real(it)))
        {
            self.local.warn(database, EXCLUDED_WAL);
        }
        self.local.note_gated(path);
        !is_excluded
    }

    /// Warns that the program takes a write to `path` for durable before the replicas have it.
    #[doc(hidden)]
    pub fn warn_of_synchronous_write(&mut self, path: &std::path::Path) {
        if let Some(path) = self.local.path_of(path).filter(|_| !self.local.config.excludes(path)) {
            self.local.warn(&path, WRITE_THROUGH);
        }
    }

    /// Warns about writes that the program takes for durable, although they pass no gate.
    fn find_synchronous_writers(&mut self) {
        let (searched, has_changed) = self.search;
        if !has_changed || searched.is_some_and(|at| at.elapsed() < SEARCH_INTERVAL) {
            return;
        }
        self.search = (Some(Instant::now()), false);
        for writer in writers::find(|_| true).iter().filter(|it| it.flags & nix::libc::O_DSYNC != 0)
        {
            let path = self.local.watcher.as_ref().and_then(|it| it.path_of(writer.file)).cloned();
            path.iter().for_each(|path| self.local.warn(path, WRITE_THROUGH));
        }
    }

    fn update(
        &mut self,
        scope: Scope,
        is_atomic: bool,
        progress: Progress<'_>,
    ) -> Result<(), String> {
        let mut source = Source {
            local: &mut self.local,
            archive: Some(&mut self.archive),
            tree: Some(&self.tree),
            progress,
        };
        let capture = self.tracker.capture(&mut source, &self.tree, scope)?;
        self.local.history.keep_pending(&self.tracker);
        self.search.1 |= !capture.entries.is_empty();
        if let Some(path) = capture.unsettled {
            self.unsettled = Some((path, Instant::now()));
        }
        if !self.local.is_live {
            self.note_missing(&capture.entries);
        }
        self.archive.publish(&mut self.tree, capture.entries, is_atomic)
    }

    /// Records files that were deleted while the program was stopped. An operator's deletion looks the same
    /// as a loss in `fsck`, so both cause a warning.
    fn note_missing(&mut self, changes: &BTreeMap<Path, Option<Entry>>) {
        let new: BTreeSet<&[Chunk]> = changes.values().flatten().map(Entry::chunks).collect();
        let is_lost = |path: &&Path| {
            let chunks = self.tree.get(*path).map_or(&[][..], Entry::chunks);
            let is_renamed = new.contains(chunks);
            !chunks.is_empty() && !is_renamed && !self.local.config.excludes(&self.local.real(path))
        };
        let deleted = changes.iter().filter(|(_, entry)| entry.is_none()).map(|(path, _)| path);
        let mut lost = deleted.filter(is_lost);
        self.missing = lost.next().map(|first| (first.clone(), 1 + lost.count(), Instant::now()));
    }

    /// Compares about a megabyte of the files with the archive. `index` counts their chunks. The next
    /// [`start`](Self::start) restores a damaged file.
    #[doc(hidden)]
    pub fn verify(&mut self, index: u64) -> Verified {
        let mut all = self.verify_step(index);
        if all.damaged.is_none() {
            return all;
        }
        // The program is stopped next, which ends the pass. One restart must repair all files.
        for _ in 0..SURVEY_STEPS {
            let Some(index) = all.next else { return all };
            let step = self.verify_step(index);
            all.bytes += step.bytes;
            all.next = step.next;
            all.also_damaged.extend(step.damaged);
            all.also_damaged.truncate(MAX_ALSO_DAMAGED);
        }
        self.unverified = all.next.take().map(|_| self.cursor.path.clone());
        all
    }

    fn verify_step(&mut self, index: u64) -> Verified {
        let mut chunks = Vec::new();
        let is_damaged = |file: &File, path: &Path, entry: &Entry, chunk| {
            let is_unwritten = || file.metadata().map(|it| self.local.is_unwritten(&it, entry));
            if self.local.damage.affects(entry)
                || !differs(file, entry, chunk)
                || !is_unwritten()?
                || self.tracker.is_pending(path)
                || is_mapped(file)?
            {
                return Ok(false);
            }
            chunks = Damage::survey(file, entry);
            is_unwritten()
        };
        let (mut verified, damaged) =
            self.cursor.step(&self.tree, index, &self.local.roots, is_damaged);
        if let Some(path) = &damaged {
            self.local.damage.insert(&self.tree[path], chunks);
        }
        verified.damaged = damaged.map(|path| self.local.real(&path));
        verified
    }

    /// Frees some of the space of deleted files. Returns whether more may be left.
    ///
    /// # Errors
    ///
    /// Fails if the archive cannot be written.
    pub fn sweep(&mut self) -> Result<bool, String> {
        self.archive.sweep()
    }

    /// Returns a warning about files that a failover could lose, or an empty string.
    #[must_use]
    pub fn warning(&self) -> String {
        if let Some(root) = self.local.roots.iter().find(|root| !root.path.exists()) {
            return format!(
                "{} no longer exists. If it was deleted by mistake, go back with `quorate app restore NAME --at TIME`",
                root.path.display()
            );
        }
        let restless =
            "keeps changing, so a failover may mix older and newer files: move it out of `files`";
        let unsettled = self.unsettled.iter().filter(|(_, at)| at.elapsed() < REPORT_FOR);
        let mut all = unsettled.map(|(path, _)| (path, &restless)).chain(&self.local.warnings);
        let Some((path, warning)) = all.next() else { return self.missing_warning() };
        let more = Some(all.count()).filter(|it| *it > 0).map(|it| format!(" (and {it} more)"));
        format!("{} {warning}{}", self.local.real(path).display(), more.unwrap_or_default())
    }

    fn missing_warning(&self) -> String {
        let missing = self.missing.as_ref().filter(|(.., at)| at.elapsed() < REPORT_MISSING_FOR);
        let Some((path, count, _)) = missing else { return self.stray_warning() };
        let more = if *count > 1 { format!(" (and {} more)", count - 1) } else { String::new() };
        format!(
            "{}{more} disappeared while the application was stopped, and is now deleted on all nodes: \
             if that was not intended, go back with `quorate app restore NAME --at TIME`",
            self.local.real(path).display()
        )
    }

    fn stray_warning(&self) -> String {
        self.local.config.find_stray_directory().map_or_else(String::new, |path| {
            format!(
                "{} is not replicated, so a failover or a restore leaves it behind: add `{}` to `files`, or delete it",
                path.display(),
                path.file_name().unwrap_or_default().display()
            )
        })
    }

    /// Commits the last changes of a program that has exited.
    ///
    /// # Errors
    ///
    /// As for [`capture`](Self::capture).
    pub fn stop(mut self, progress: Progress<'_>) -> Result<(), String> {
        self.capture(Scope::All, progress)?;
        for (path, entry) in &mut self.tree {
            let is_unverified = self.unverified.as_ref().is_some_and(|first| path >= first);
            if self.local.damage.affects(entry) || is_unverified && !entry.chunks().is_empty() {
                // A start reads only the files whose stamps differ.
                entry.stamp.changed_ns = 0;
            }
        }
        Memo::write(&self.local.config.state, Some(self.archive.state()?.0), &self.tree)
    }
}

/// Returns what to do with each directory.
fn decide(
    local: &Local,
    archive: &Archive,
    tree: &Tree,
    memo: &Memo,
) -> Result<Vec<Action>, String> {
    let (generation, importer) = archive.state()?;
    let importer = importer.filter(|node| *node != local.config.node);
    let action = |root: &Root| {
        let situation = memo.situation(&local.config, root, tree, generation, importer.is_some());
        Some(situation.decide()).filter(|it| *it != Action::Refuse).ok_or_else(|| format!(
            "node {:.10} has not finished replicating {}: move the application there, or copy the files to this node",
            importer.as_deref().unwrap_or_default(),
            root.path.display(),
        ))
    };
    local.roots.iter().map(action).collect()
}
