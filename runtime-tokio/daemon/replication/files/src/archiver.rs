//! Keeps the archive equal to the directories of one run of a program.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::fs::File;
use std::os::unix::ffi::OsStrExt;
use std::time::{Duration, Instant};

use quorate_replication::files::capture::{Directories, Scope, Tracker};
use quorate_replication::files::memo::Memo;
use quorate_replication::files::startup::{Action, rereads_all};
use quorate_replication::files::{Chunk, Entry, Path, Stamp, Tree};

use crate::archive::Archive;
use crate::config::{Config, Progress};
use crate::error::Error;
use crate::extract::Extraction;
use crate::memo::{self, Examined};
use crate::quarantine::Quarantine;
use crate::refusals::Attempt;
use crate::root::{KEY_BYTES, Root};
use crate::source::{Local, Source};
use crate::verify::{Cursor, Damage, Verified, differs, is_mapped};
use crate::warnings::Warning;
use crate::watch::Watcher;
use crate::{standby, writers};

/// How long the files that were missing at the start are reported.
const REPORT_MISSING_FOR: Duration = Duration::from_secs(600);

/// Minimum interval between searches for synchronous writers whose `open` the gate has not reported.
const SEARCH_INTERVAL: Duration = Duration::from_secs(10);

/// Interval at which a start checks whether a standby's extraction has stopped.
const LOCK_INTERVAL: Duration = Duration::from_millis(5);

/// Interval between attempts at a last capture that settles.
const SETTLE_INTERVAL: Duration = Duration::from_millis(100);

/// How long commits wait for directories that keep changing, before the program is stopped.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(30);

/// Maximum number of steps that follow at once when one has found damage.
const SURVEY_STEPS: usize = 256;
/// Maximum number of further damaged files that are named.
const MAX_ALSO_DAMAGED: usize = 60;

/// Returns why a path must not be in the directories.
type Objection = dyn Fn(&std::path::Path) -> Option<String> + Send + Sync;

/// The host's check of the paths in the directories, and the first path that has failed it.
struct NameCheck {
    check: Box<Objection>,
    found: Option<(Path, String)>,
}

impl NameCheck {
    fn search<'a>(&mut self, mut paths: impl Iterator<Item = &'a Path>) {
        let check = |path: &Path| {
            let inside = OsStr::from_bytes(path.get(KEY_BYTES + 1..)?);
            (self.check)(inside.as_ref()).map(|warning| (path.clone(), warning))
        };
        self.found = self.found.take().or_else(|| paths.find_map(check));
    }
}

impl std::fmt::Debug for NameCheck {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.found.fmt(f)
    }
}

/// The only writer of a file archive. After an error it must be [abandoned](Self::abandon) or dropped.
#[derive(Debug)]
pub struct Archiver {
    archive: Archive,
    tree: Tree,
    local: Local,
    tracker: Tracker,
    /// Whether the last capture shows one instant.
    is_settled: bool,
    /// Whether the program has exited. Its last files are saved, whatever else they have.
    is_stopping: bool,
    names: Option<NameCheck>,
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
        Archiver::start_with(config, false, progress)
    }

    /// Like [`start`](Self::start). With `is_strict`, the start and each capture fail rather than warn of data
    /// that a failover would lose.
    pub fn start_with(
        config: &Config,
        is_strict: bool,
        progress: Progress<'_>,
    ) -> Result<Archiver, String> {
        let lock = loop {
            match standby::try_lock(config)? {
                Some(lock) => break lock,
                None => progress("waiting for the extraction of", 0)?,
            }
            std::thread::park_timeout(LOCK_INTERVAL);
        };
        let (mut local, mut archive) = (Local::open(config)?, Archive::open(&config.archive)?);
        local.is_strict = is_strict;
        let mut tree = archive.load()?;
        let mut memo = memo::read(&config.state).unwrap_or_default();
        let generation = archive.state()?.0;
        archive.own_generation = memo.continues(generation).then_some(generation);
        let actions = decide(&local, &archive, &tree, &memo)?;
        let is_new =
            |root: &Root| !tree.contains_key(&root.key) && local.config.has_files_in(&root.path);
        let imports = local.roots.iter().any(is_new);
        archive.set_importer(imports.then_some(&config.node))?;
        for (path, entry) in &mut tree {
            let same = memo.tree.get(path).filter(|it| it.contents == entry.contents);
            entry.stamp = same.map_or_default(|it| it.stamp);
        }
        let keys: Vec<Path> = local.roots.iter().map(|root| root.key.clone()).collect();
        let actions = keys.iter().zip(actions).collect::<Vec<_>>();
        extract(&mut local, (&archive, &mut tree), &mut memo, &actions, progress)?;
        drop(memo);
        let removed = tree.keys().filter(|path| !keys.iter().any(|key| path.starts_with(key)));
        let removed = removed.map(|path| (path.clone(), None)).collect();
        archive.publish(&mut tree, removed, true)?;
        local.watcher = Some(
            Watcher::new(local.roots.iter().map(|root| root.path.clone()).collect())
                .map_err(Error::Watch)?,
        );
        let mut archiver = Archiver {
            archive,
            tree,
            local,
            tracker: Tracker::new(keys),
            is_settled: true,
            is_stopping: false,
            names: None,
            missing: None,
            cursor: Cursor::default(),
            unverified: None,
            _lock: lock,
            search: (None, false),
        };
        archiver.update(Scope::All, !imports, progress)?;
        archiver.archive.claim()?;
        memo::write(&config.state, None, &archiver.tree)?;
        memo::reserve(&config.state)?;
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
    pub fn flush(&mut self, id: (u64, u64), path: Option<&std::path::Path>) {
        let path = path.filter(|it| !self.local.config.excludes(it));
        // Notifications report any other file.
        let path = path.and_then(|it| self.local.find(&self.tree, it, id));
        self.local.flushed.insert(id);
        path.iter().for_each(|path| self.local.history.note_write(path));
        self.tracker.flush(id, path);
    }

    /// Notes that the commits to `wal` wait for a capture. Returns false if that file is excluded.
    pub fn note_commit(&mut self, wal: &std::path::Path) -> bool {
        // A path that seems to be outside may lead into the directories in a container.
        let is_excluded = self.local.config.excludes(wal);
        let Some(path) = self.local.path_of(wal) else { return !is_excluded };
        let database = path.strip_suffix(b"-wal").filter(|_| is_excluded);
        if let Some(database) =
            database.filter(|it| !self.local.config.excludes(&self.local.real(it)))
        {
            self.local.warnings.add(database, Warning::ExcludedWal);
        }
        self.local.note_gated(path);
        !is_excluded
    }

    /// Decides whether the program may do this to the file that it knows as `path`, in the `directory` with these
    /// device and inode numbers. Returns `None` if the file is outside the directories, as of the last capture.
    pub fn admits(
        &mut self,
        attempt: Attempt<'_>,
        directory: (u64, u64),
        path: &std::path::Path,
    ) -> Option<bool> {
        let path = self.local.resolve(&self.tree, directory, path)?;
        Some(self.local.admits(attempt, &path))
    }

    /// Returns the last refusal of [`admits`](Self::admits) since the previous call.
    pub fn take_refusal(&mut self) -> Option<Error> {
        self.local.refused.take()
    }

    /// Reports the first warning that `check` returns for a path, which is relative to its directory.
    pub fn check_names(
        &mut self,
        check: impl Fn(&std::path::Path) -> Option<String> + Send + Sync + 'static,
    ) {
        let names = self.names.insert(NameCheck { check: Box::new(check), found: None });
        names.search(self.tree.keys());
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
            path.iter().for_each(|path| self.local.warnings.add(path, Warning::WriteThrough));
        }
    }

    fn update(
        &mut self,
        scope: Scope,
        is_atomic: bool,
        progress: Progress<'_>,
    ) -> Result<(), Error> {
        let refuses = self.local.is_strict && !self.is_stopping;
        self.local.settle_by = refuses.then(|| Instant::now() + SETTLE_TIMEOUT);
        let mut source = Source {
            local: &mut self.local,
            archive: Some(&mut self.archive),
            tree: Some(&self.tree),
            progress,
        };
        let capture = self.tracker.capture(&mut source, &self.tree, scope)?;
        capture.unsettled.iter().for_each(|it| self.local.warnings.add(it, Warning::Unsettled));
        if refuses {
            self.local.check_captured(&self.tree)?;
        }
        self.local.flushed.clear();
        self.search.1 |= !capture.entries.is_empty();
        self.is_settled = capture.unsettled.is_none();
        if !self.local.is_live {
            self.note_missing(&capture.entries);
        }
        if let Some(names) = &mut self.names {
            names.search(capture.entries.iter().filter(|(_, it)| it.is_some()).map(|it| it.0));
        }
        let published = self.archive.publish(&mut self.tree, capture.entries, is_atomic);
        published.inspect_err(|_| self.local.was_interrupted = true)?;
        self.local.history.keep_pending(&self.tracker);
        if let Some(names) = &mut self.names
            && names.found.take_if(|(path, _)| !self.tree.contains_key(path)).is_some()
        {
            names.search(self.tree.keys());
        }
        Ok(())
    }

    /// Records files that were deleted while the program was stopped. An operator's deletion looks the same
    /// as a loss in `fsck`, so both cause a warning.
    fn note_missing(&mut self, changes: &BTreeMap<Path, Option<Entry>>) {
        let new: BTreeSet<&[Chunk]> = changes.values().flatten().map(Entry::chunks).collect();
        let is_lost = |path: &&Path| {
            // Without a stamp, the program itself has deleted it after its last capture.
            let archived = self.tree.get(*path).filter(|it| it.stamp != Stamp::default());
            let chunks = archived.map_or(&[][..], Entry::chunks);
            let is_renamed = new.contains(chunks);
            !chunks.is_empty() && !is_renamed && !self.local.config.excludes(&self.local.real(path))
        };
        let deleted = changes.iter().filter(|(_, entry)| entry.is_none()).map(|(path, _)| path);
        let mut lost = deleted.filter(is_lost);
        self.missing = lost.next().map(|first| (first.clone(), 1 + lost.count(), Instant::now()));
    }

    /// Compares about a megabyte of the files with the archive. `index` counts their chunks. The next
    /// [`start`](Self::start) restores a damaged file.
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
        Ok(self.archive.sweep().inspect_err(|_| self.local.was_interrupted = true)?)
    }

    /// Returns the [warnings](Self::warnings), one on each line.
    #[must_use]
    pub fn warning(&self) -> String {
        self.warnings().join("\n")
    }

    /// Returns one warning for each kind of file that a failover could lose.
    #[must_use]
    pub fn warnings(&self) -> Vec<String> {
        let deleted = self.local.roots.iter().find(|root| !root.path.exists()).map(|root| format!(
            "{} no longer exists. If it was deleted by mistake, go back with `quorate app restore NAME --at TIME`",
            root.path.display()
        ));
        let named = self.names.as_ref().and_then(|it| Some(it.found.as_ref()?.1.clone()));
        let all = deleted.into_iter().chain(self.local.warnings.describe(|it| self.local.real(it)));
        let all = all.chain(named).chain(self.missing_warning()).chain(self.stray_warning());
        // A file's name may have a line break.
        all.map(|warning| warning.replace('\n', "\\n")).collect()
    }

    fn missing_warning(&self) -> Option<String> {
        let (path, count, _) =
            self.missing.as_ref().filter(|(.., at)| at.elapsed() < REPORT_MISSING_FOR)?;
        let more = if *count > 1 { format!(" (and {} more)", count - 1) } else { String::new() };
        Some(format!(
            "{}{more} disappeared while the application was stopped, and is now deleted on all nodes: \
             if that was not intended, go back with `quorate app restore NAME --at TIME`",
            self.local.real(path).display()
        ))
    }

    fn stray_warning(&self) -> Option<String> {
        self.local.config.find_stray_directory().map(|path| {
            format!(
                "{} is not replicated, so a failover or a restore leaves it behind: add `{}` to `files`, or delete it",
                path.display(),
                path.file_name().unwrap_or_default().display()
            )
        })
    }

    /// Commits the last changes of a program that has exited. Succeeds only if the archive then has
    /// all that the program wrote.
    ///
    /// # Errors
    ///
    /// As for [`capture`](Self::capture), and the archiver is then [abandoned](Self::abandon). Also fails
    /// if the node's user may not read a file.
    pub fn stop(mut self, progress: Progress<'_>) -> Result<(), String> {
        self.is_stopping = true;
        if let Err(error) = self.settle(progress) {
            return Err(self.abandon(error.to_string()));
        }
        self.remember()?;
        Ok(self.local.check_saved()?)
    }

    /// Captures until the result shows one instant. Any other may mix versions, and lacks deletions.
    fn settle(&mut self, progress: Progress<'_>) -> Result<(), Error> {
        self.update(Scope::All, true, progress)?;
        while !self.is_settled {
            progress("waiting for another process to stop changing", 0)
                .map_err(Error::Cancelled)
                .inspect_err(|_| self.local.was_interrupted = true)?;
            std::thread::park_timeout(SETTLE_INTERVAL);
            self.update(Scope::All, true, progress)?;
        }
        Ok(())
    }

    /// Ends after `error`, and returns it. Unless the directories have caused it, the next start on this
    /// node imports what the archive lacks, provided that nothing else has changed the archive.
    #[must_use]
    pub fn abandon(mut self, error: String) -> String {
        let progress = &mut |_, _| Ok(());
        let mut source = Source { local: &mut self.local, archive: None, tree: None, progress };
        if !source.local.was_interrupted || source.poll().is_err() {
            return error;
        }
        let Local { history, watcher, roots, damage, .. } = &self.local;
        let followed = watcher.as_ref().map_or_default(Watcher::followed);
        self.tree.retain(|path, entry| {
            // These can differ from the archive under the same modification time, which is no damage.
            let has_changed = history.has_changed(path) || followed.contains(&entry.stamp.file);
            if has_changed && !damage.affects(entry) {
                entry.stamp = Stamp::default();
            }
            // A replaced directory would pass for a volume that is not mounted.
            !(has_changed && entry.is_directory())
        });
        for root in roots {
            let stamp = Stamp { file: root.id, ..Stamp::default() };
            self.tree.insert(root.key.clone(), Entry { stamp, ..Entry::default() });
        }
        match self.remember() {
            Ok(()) => error,
            Err(also) => format!("{error}, and the next start quarantines its last files: {also}"),
        }
    }

    /// Records that the directories continue the archive.
    fn remember(&mut self) -> Result<(), Error> {
        for (path, entry) in &mut self.tree {
            let is_unverified = self.unverified.as_ref().is_some_and(|first| path >= first);
            if self.local.damage.affects(entry) || is_unverified && !entry.chunks().is_empty() {
                // A start reads only the files whose stamps differ.
                entry.stamp.changed_ns = 0;
            }
        }
        memo::write(&self.local.config.state, self.archive.own_generation, &self.tree)
    }
}

/// Extracts the directories that the archive replaces, and the damaged files of the others.
fn extract(
    local: &mut Local,
    (archive, tree): (&Archive, &mut Tree),
    memo: &mut Memo,
    actions: &[(&Path, Action)],
    progress: Progress<'_>,
) -> Result<(), Error> {
    let state = local.config.state.clone();
    let generation = archive.state()?.0;
    let quarantine = &Quarantine::next(&state);
    let replaced = actions.iter().filter(|(_, action)| *action == Action::Extract);
    let replaced: Vec<Path> = replaced.map(|(key, _)| (*key).clone()).collect();
    if memo.invalidate(&replaced, generation) {
        memo::write(&state, memo.generation, &memo.tree)?;
    }
    local.rereads = rereads_all(&memo.tree);
    for (key, action) in actions {
        let remembered = &memo.tree;
        let mut extraction = Extraction { local, archive, remembered, quarantine, progress };
        if *action == Action::Extract {
            extraction.run(key, tree)?;
            continue;
        }
        let damaged = extraction.find_damaged(key, tree)?;
        if !damaged.is_empty() {
            let store = |generation| memo::write(&state, generation, remembered);
            memo.around_repair(store, || extraction.repair(&damaged, tree))?;
        }
    }
    local.rereads = false;
    Ok(())
}

/// Returns what to do with each directory.
fn decide(
    local: &Local,
    archive: &Archive,
    tree: &Tree,
    memo: &Memo,
) -> Result<Vec<Action>, Error> {
    let (generation, importer) = archive.state()?;
    let importer = importer.filter(|node| *node != local.config.node);
    let action = |root: &Root| {
        let directory = Examined { config: &local.config, root };
        let situation = memo.situation(&root.key, &directory, tree, generation, importer.is_some());
        Some(situation.decide()).filter(|it| *it != Action::Refuse).ok_or_else(|| {
            Error::ImportUnfinished(importer.clone().unwrap_or_default(), root.path.clone())
        })
    };
    local.roots.iter().map(action).collect()
}
