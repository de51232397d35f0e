//! Captures of a directory whose program creates, rewrites, renames and deletes entries between any
//! two system calls, while notifications overflow.
//!
//! - A capture shows the directory as it was at one instant since the commit began.
//! - If it reports that the directory did not settle, it has every entry that stayed in place.
//! - An fsync returns only once the archive has what was written to its file, however large, and
//!   under each of its names.
//! - A commit writes only what has changed, and does not wait for large files that are still open.
//!   What it leaves out is reported as pending.

use quorate_core::machine::sorted::SortedSet;
use quorate_core::replication::files::capture::{Change, Directories, Scope, Tracker};
use quorate_core::replication::files::startup::{
    is_own_generation, is_slow_to_extract, next_generation, rereads_all, restored_generation,
};
use quorate_core::replication::files::{Contents, Entry, Path, Stamp, Tree, join, split};
use quorate_sim::{Rng, ensure, require};

use super::Mark;

pub(super) const MARKS: &[&str] = &[CONCURRENT, UNSETTLED];

const CONCURRENT: &str = "changed during a capture";
const UNSETTLED: &str = "did not settle";
const ROOT: &[u8] = b"r";
/// Maximum number of queued notifications.
const MAX_QUEUED: usize = 12;

struct FileSystem {
    tree: Tree,
    watched: SortedSet<Path>,
    queue: Vec<(Path, Change)>,
    /// Every state since the commit began.
    states: Vec<Tree>,
    /// The share of a capture's system calls before which another thread makes a change.
    busy_percent: u64,
    /// The inodes with writes that were neither closed nor fsynced.
    unsynced: SortedSet<(u64, u64)>,
    /// Whether a file may have been left open since the last capture of all files.
    has_written: bool,
    /// The entries that captures have read.
    reads: Vec<Path>,
    has_hard_links: bool,
    clock_ns: i64,
    rng: Rng,
}

fn is_within(path: &[u8], top: &[u8]) -> bool {
    path.strip_prefix(top).is_some_and(|rest| matches!(rest, [] | [b'/', ..]))
}

impl FileSystem {
    /// Returns a path in an existing directory. Two names sort just around the entries of `a`.
    fn pick(&mut self) -> Path {
        let parents = self.tree.iter().filter(|(path, it)| it.is_directory() && path.len() < 6);
        let parents: Vec<&Path> = parents.map(|(path, _)| path).collect();
        let name = self.rng.any(&["a", "a.", "a0"]);
        join(parents[self.rng.below(parents.len() as u64) as usize], name.as_bytes())
    }

    fn notify(&mut self, path: &Path, change: Change) {
        if split(path).is_some_and(|(parent, _)| self.watched.contains(parent)) {
            self.queue.push((path.clone(), change));
        }
    }

    fn notify_name(&mut self, path: &Path, entry: &Entry) {
        self.notify(path, if entry.is_directory() { Change::Subtree } else { Change::Entry });
    }

    /// Removes an entry and everything below it.
    fn take(&mut self, path: &Path) -> Tree {
        let Some(entry) = self.tree.get(path).cloned() else { return Tree::new() };
        self.notify_name(path, &entry);
        self.watched.retain(|it| !is_within(it, path));
        self.tree.extract_if(.., |it, _| is_within(it, path)).collect()
    }

    fn new_file(&mut self) -> Entry {
        let inode = 1 + self.rng.below(1 << 60);
        Entry {
            contents: Contents::File(vec![[inode as u8; 32]]),
            stamp: Stamp { file: (0, inode), length: 1 << self.rng.below(40), changed_ns: 0 },
            link: if self.has_hard_links { inode } else { 0 },
            ..Entry::default()
        }
    }

    fn change(&mut self) {
        let to = self.pick();
        let from = self.pick();
        let directory = self.tree.get_mut(&to).filter(|it| it.is_directory());
        if let Some(directory) = directory.filter(|_| self.rng.one_in(2)) {
            directory.mode += 1;
            return self.notify(&to, Change::Entry);
        }
        self.take(&to);
        let linked = self.tree.get(&from).filter(|it| it.link != 0).cloned();
        let new = match self.rng.below(6) {
            0 | 1 if !is_within(&from, &to) && !is_within(&to, &from) => self.take(&from),
            2 | 3 => [(from.clone(), Entry::default())].into(),
            4 | 5 => [(from.clone(), linked.unwrap_or_else(|| self.new_file()))].into(),
            _ => Tree::new(),
        };
        for (path, entry) in new {
            let path = [&to, &path[from.len()..]].concat();
            self.notify_name(&path, &entry);
            self.tree.insert(path, entry);
        }
    }

    /// Writes to a file, and then closes it, fsyncs it or leaves it open. Only the thread that
    /// commits has the `tracker`; others close their files.
    fn write(&mut self, tracker: Option<&mut Tracker>) {
        let path = self.pick();
        let Some(entry) = self.tree.get(&path).filter(|it| !it.is_directory()) else { return };
        let file = entry.stamp.file;
        // A write through a memory mapping causes no notification, and leaves the stamp as it is.
        let is_mapped = tracker.is_some() && !self.has_hard_links && self.rng.one_in(4);
        self.clock_ns += 1;
        self.has_written = true;
        for name in self.tree.values_mut().filter(|it| it.stamp.file == file) {
            name.contents = Contents::File(vec![[self.clock_ns as u8; 32]]);
            name.stamp.changed_ns = if is_mapped { name.stamp.changed_ns } else { self.clock_ns };
        }
        let Some(tracker) = tracker else { return self.notify(&path, Change::Entry) };
        self.unsynced.remove(&file);
        if is_mapped {
            return tracker.flush(file, Some(path));
        }
        self.notify(&path, Change::Written);
        match self.rng.below(3) {
            0 if !self.has_hard_links => drop(self.unsynced.insert(file)),
            1 => tracker.flush(file, None),
            _ => self.notify(&path, Change::Entry),
        }
    }

    /// Returns whether the archive has this entry. An open file may have any contents there.
    fn is_archived(&self, (path, entry): (&Path, &Entry), archive: &Tree) -> bool {
        let file = entry.stamp.file;
        let is_open = self.unsynced.contains(&file);
        archive.get(path).is_some_and(|it| it == entry || is_open && it.stamp.file == file)
    }

    /// Checks a tracker that has seen every notification.
    fn check_pending(&self, tracker: &Tracker, archive: &Tree) -> Result<(), String> {
        let mut behind = self.tree.iter().filter(|(path, it)| archive.get(*path) != Some(it));
        let promise = "a file that a capture has left out is pending";
        if let Some((path, _)) =
            behind.find(|it| !(tracker.is_pending(it.0) && tracker.has_pending()))
        {
            return ensure(false, promise, path.escape_ascii(), "nothing");
        }
        let is_pending = tracker.has_pending() || self.tree.keys().any(|it| tracker.is_pending(it));
        let promise = "nothing is pending once all files are closed and captured";
        ensure(!is_pending || self.has_written, promise, "nothing", "a path")
    }

    fn interleave(&mut self) {
        if self.rng.below(100) < self.busy_percent {
            if self.has_hard_links || self.rng.one_in(3) {
                self.write(None);
            } else {
                self.change();
            }
            self.states.push(self.tree.clone());
        }
    }
}

impl Directories for FileSystem {
    fn pause(&mut self) -> Result<bool, String> {
        self.interleave();
        Ok(!self.rng.one_in(4))
    }

    fn poll(&mut self) -> Result<Option<Vec<(Path, Change)>>, String> {
        self.interleave();
        Ok(Some(std::mem::take(&mut self.queue)).filter(|queue| queue.len() <= MAX_QUEUED))
    }

    fn read(
        &mut self,
        path: &[u8],
        known: Option<&Entry>,
        has_changed: bool,
    ) -> Result<Option<Entry>, String> {
        self.interleave();
        self.reads.push(path.to_vec());
        let Some(entry) = self.tree.get(path) else { return Ok(None) };
        let known =
            known.filter(|it| !has_changed && !it.is_directory() && it.stamp == entry.stamp);
        Ok(Some(known.unwrap_or(entry).clone()))
    }

    fn list(&mut self, path: &[u8]) -> Result<Option<Vec<Vec<u8>>>, String> {
        self.interleave();
        self.watched
            .extend(self.tree.get(path).filter(|it| it.is_directory()).map(|_| path.to_vec()));
        let children = self.tree.keys().filter_map(|it| split(it)).filter(|it| it.0 == path);
        Ok(Some(children.map(|(_, name)| name.to_vec()).collect()))
    }
}

pub(super) fn check(rng: &mut Rng, mark: Mark<'_>) -> Result<(), String> {
    let mut files = FileSystem {
        tree: [(ROOT.to_vec(), Entry::default())].into(),
        watched: SortedSet::new(),
        queue: Vec::new(),
        states: Vec::new(),
        busy_percent: 0,
        unsynced: SortedSet::new(),
        has_written: false,
        reads: Vec::new(),
        has_hard_links: rng.one_in(4),
        clock_ns: 0,
        rng: Rng::new(rng.next_u64()),
    };
    let mut tracker = Tracker::new(vec![ROOT.to_vec()]);
    let mut archive = Tree::new();
    for _ in 0..40 {
        // A write is notified only under its own name, which must therefore stay until it is captured.
        if files.has_hard_links && files.busy_percent > 0 {
            files.busy_percent = 0;
        } else {
            files.busy_percent = rng.below(100) >> rng.below(5);
            (0..rng.below(16) >> rng.below(4)).for_each(|_| files.change());
            (0..rng.below(6)).for_each(|_| files.write(Some(&mut tracker)));
        }
        let scope = if rng.one_in(6) { Scope::All } else { Scope::Closed };
        files.unsynced.retain(|_| scope == Scope::Closed);
        files.has_written &= scope == Scope::Closed;
        files.states = vec![files.tree.clone()];
        let capture = tracker.capture(&mut files, &archive, scope)?;
        let is_settled = capture.unsettled.is_none();
        let is_concurrent = files.states.len() > 1;
        for (path, entry) in capture.entries {
            let promise = "a capture writes only the entries that have changed";
            ensure(archive.get(&path) != entry.as_ref(), promise, "a change", path.escape_ascii())?;
            let promise = "a capture that has not settled deletes nothing";
            ensure(is_settled || entry.is_some(), promise, "no deletion", path.escape_ascii())?;
            archive.remove(&path);
            archive.extend(entry.map(|entry| (path, entry)));
        }
        let has_stayed = |(path, entry): &(&Path, &Entry)| {
            files.states.iter().all(|it| it.get(*path) == Some(entry))
        };
        let missing =
            files.tree.iter().filter(has_stayed).find(|it| !files.is_archived(*it, &archive));
        if let Some((path, entry)) = missing {
            let promise =
                "a capture has every file that was closed before the commit, or is being fsynced";
            require(promise, &Some(entry), &archive.get(path))?;
        }
        if !is_concurrent {
            files.check_pending(&tracker, &archive)?;
        }
        // Nor does a concurrent write conflict with the read of another name.
        if is_concurrent && (!is_settled || files.has_hard_links) {
            mark(UNSETTLED);
            continue;
        }
        let is_shown = |state: &Tree| {
            state.len() == archive.len() && state.iter().all(|it| files.is_archived(it, &archive))
        };
        let promise = "a capture shows one instant since the commit began";
        ensure(
            is_settled && files.states.iter().any(is_shown),
            promise,
            "a state that the directory had",
            "a mixture",
        )?;
        mark(if is_concurrent { CONCURRENT } else { "captured at rest" });
    }
    check_open_file(&mut files)?;
    check_start(rng)
}

/// Checks what a commit reads while one file is open and being written to.
fn check_open_file(files: &mut FileSystem) -> Result<(), String> {
    let open = join(ROOT, b"open");
    let closed = join(ROOT, b"closed");
    let mut entry = files.new_file();
    entry.stamp.length = (4 << 20) - files.rng.below(2);
    let is_large = entry.stamp.length == 4 << 20;
    files.tree = [(ROOT.to_vec(), Entry::default()), (open.clone(), entry)].into();
    files.busy_percent = 0;
    files.queue.clear();
    let archive = files.tree.clone();
    let mut tracker = Tracker::new(vec![ROOT.to_vec()]);
    tracker.capture(files, &archive, Scope::All)?;
    let mut reads = |news: &[(&Path, Change)], scope| {
        files.queue.extend(news.iter().map(|(path, change)| ((*path).clone(), *change)));
        files.reads.clear();
        tracker.capture(files, &archive, scope).map(|_| files.reads.clone())
    };
    let promise = "a commit reads nothing unless a file was closed";
    require(promise, &Vec::new(), &reads(&[(&open, Change::Written)], Scope::Closed)?)?;
    // A lower limit makes any two changes a scan of everything.
    let found = reads(&[(&closed, Change::Entry)], Scope::Closed)?;
    let promise = "a commit also reads an open file, unless that is large";
    let is_right = found.contains(&open) != is_large || found.contains(&ROOT.to_vec());
    ensure(is_right, promise, !is_large, is_large)
}

/// Checks what a node concludes from an archive's generation and size before a start.
fn check_start(rng: &mut Rng) -> Result<(), String> {
    let any = rng.next_u64().cast_signed();
    let last = rng.any(&[0, -1, i64::MAX, any]);
    let later = (0..=rng.below(4)).fold(last, |it, _| next_generation(it));
    let found = [last, later, restored_generation(later)].map(|it| is_own_generation(last, it));
    require("only a node's own transactions continue its directory", &[true, true, false], &found)?;
    ensure(!is_own_generation(later, last), "an earlier archive is not continued", false, true)?;

    let found = [(1, 1 << 20), (1, 1 << 30), (100_000, 0)].map(|it| is_slow_to_extract(it.0, it.1));
    require("a standby extracts large archives in advance", &[false, true, true], &found)?;
    let stamp = Stamp { length: 1 << 30, ..Stamp::default() };
    let large = [(ROOT.to_vec(), Entry { stamp, ..Entry::default() })].into();
    let found = [Tree::new(), large].map(|it| rereads_all(&it));
    require("a start rereads only small directories", &[true, false], &found)
}
