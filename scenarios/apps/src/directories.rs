//! Captures of a directory whose program creates, rewrites, renames and deletes entries between any
//! two system calls, while notifications overflow.
//!
//! - A capture shows the directory as it was at one instant since the commit began.
//! - If it reports that the directory did not settle, it has every entry that stayed in place.
//! - An fsync returns only once the archive has what was written to its file, however large.

use quorate_core::machine::sorted::SortedSet;
use quorate_core::machine::{Cx, Effects, Input, Machine, Never, Time};
use quorate_core::replication::files::capture::{Change, Directories, Scope, Tracker};
use quorate_core::replication::files::{Contents, Entry, Path, Stamp, Tree, below, join, split};
use quorate_sim::trial::Named;
use quorate_sim::{HostCx, Plan, Rng, SimTime, System, scenarios};
use serde::{Deserialize, Serialize};

pub(crate) static SCENARIOS: [Named; 1] = scenarios! { "directories", Captures;
    directory_captures "captures of a directory that changes while it is read" [CONCURRENT, UNSETTLED];
};

const CONCURRENT: &str = "changed during a capture";
const UNSETTLED: &str = "did not settle";
const ROOT: &[u8] = b"r";
/// Maximum number of queued notifications.
const MAX_QUEUED: usize = 12;

/// The program makes `changes`, and fsyncs a file or commits. Another thread then makes a change before
/// `busy_percent` of the capture's system calls.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Commit {
    seed: u32,
    changes: u8,
    busy_percent: u8,
}

#[derive(Clone, Debug)]
struct FileSystem {
    tree: Tree,
    watched: SortedSet<Path>,
    queue: Vec<(Path, Change)>,
    /// Every state since the commit began.
    states: Vec<Tree>,
    busy_percent: u8,
    rng: Rng,
}

impl FileSystem {
    /// Returns a path in an existing directory. One name sorts between `a` and its entries.
    fn pick(&mut self) -> Path {
        let parents = self.tree.iter().filter(|(path, it)| it.is_directory() && path.len() < 6);
        let parents: Vec<&Path> = parents.map(|(path, _)| path).collect();
        let name = ["a", "a.", "b"][self.rng.below(3) as usize];
        join(parents[self.rng.below(parents.len() as u64) as usize], name.as_bytes())
    }

    fn notify(&mut self, path: &Path, entry: &Entry) {
        if split(path).is_some_and(|(parent, _)| self.watched.contains(parent)) {
            let change = if entry.is_directory() { Change::Subtree } else { Change::Entry };
            self.queue.push((path.clone(), change));
        }
    }

    /// Removes an entry and everything below it.
    fn take(&mut self, path: &Path) -> Tree {
        let Some(entry) = self.tree.remove(path) else { return Tree::new() };
        self.notify(path, &entry);
        self.watched.retain(|it| it != path && !below(path).contains(it));
        self.tree.extract_if(below(path), |_, _| true).chain([(path.clone(), entry)]).collect()
    }

    fn change(&mut self) {
        let (to, from) = (self.pick(), self.pick());
        let is_related = from == to || below(&from).contains(&to) || below(&to).contains(&from);
        self.take(&to);
        let file = Contents::File(vec![[self.rng.next_u64() as u8; 32]]);
        let length = 1 << self.rng.below(40);
        let stamp = Stamp { file: (0, self.rng.next_u64()), length, changed_ns: 0 };
        let new = match self.rng.below(6) {
            0 | 1 if !is_related => self.take(&from),
            2 | 3 => [(from.clone(), Entry::default())].into(),
            4 | 5 => [(from.clone(), Entry { contents: file, stamp, ..Entry::default() })].into(),
            _ => Tree::new(),
        };
        for (path, entry) in new {
            let path = [&to, &path[from.len()..]].concat();
            self.notify(&path, &entry);
            self.tree.insert(path, entry);
        }
    }

    /// Writes to a file that stays open, and returns its inode.
    fn write(&mut self) -> Option<(u64, u64)> {
        let path = self.pick();
        let entry = self.tree.get_mut(&path).filter(|it| !it.is_directory())?;
        entry.contents = Contents::File(vec![[self.rng.next_u64() as u8; 32]]);
        if split(&path).is_some_and(|(parent, _)| self.watched.contains(parent)) {
            self.queue.push((path, Change::Written));
        }
        Some(entry.stamp.file)
    }

    fn interleave(&mut self) {
        if self.rng.below(100) < self.busy_percent.into() {
            self.change();
            self.states.push(self.tree.clone());
        }
    }
}

impl Directories for FileSystem {
    fn poll(&mut self) -> Result<Option<Vec<(Path, Change)>>, String> {
        self.interleave();
        Ok(Some(std::mem::take(&mut self.queue)).filter(|queue| queue.len() <= MAX_QUEUED))
    }

    fn read(&mut self, path: &[u8], _: Option<&Entry>, _: bool) -> Result<Option<Entry>, String> {
        self.interleave();
        Ok(self.tree.get(path).cloned())
    }

    fn list(&mut self, path: &[u8]) -> Result<Option<Vec<Vec<u8>>>, String> {
        self.interleave();
        self.watched
            .extend(self.tree.get(path).filter(|it| it.is_directory()).map(|_| path.to_vec()));
        let children = self.tree.keys().filter_map(|it| split(it)).filter(|it| it.0 == path);
        Ok(Some(children.map(|(_, name)| name.to_vec()).collect()))
    }
}

/// A primary. Its event is a coverage mark, or a violation.
#[derive(Clone, Debug)]
pub(crate) struct Primary {
    files: FileSystem,
    tracker: Tracker,
    archive: Tree,
}

impl Machine for Primary {
    type Message = Never;
    type Record = Never;
    type Command = Commit;
    type Event = Result<&'static str, &'static str>;

    fn restore(&mut self, record: Never) {
        match record {}
    }

    fn handle(&mut self, _: Cx, input: Input<Self>, fx: &mut dyn Effects<Self>) {
        let Input::Command(Commit { seed, changes, busy_percent }) = input else { return };
        let Primary { files, tracker, archive } = self;
        (files.rng, files.busy_percent) = (Rng::new(seed.into()), busy_percent);
        (0..changes).for_each(|_| files.change());
        if let Some(file) = files.write() {
            tracker.flush(file, None);
        }
        files.states = vec![files.tree.clone()];
        let capture =
            tracker.capture(files, archive, Scope::Closed).expect("simulated I/O succeeds");
        for (path, entry) in capture.entries {
            archive.remove(&path);
            archive.extend(entry.map(|entry| (path, entry)));
        }
        let is_missing = |(path, entry): (&Path, &Entry)| {
            archive.get(path) != Some(entry)
                && files.states.iter().all(|it| it.get(path) == Some(entry))
        };
        fx.emit(match capture.unsettled {
            _ if files.tree.iter().any(is_missing) => {
                Err("a capture must have every file that was closed before the commit, or is being fsynced")
            }
            Some(_) => Ok(UNSETTLED),
            None if !files.states.contains(archive) => {
                Err("a capture must show one instant since the commit began")
            }
            None => Ok(if files.states.len() > 1 { CONCURRENT } else { "captured at rest" }),
        });
    }

    fn deadline(&self) -> Option<Time> {
        None
    }
}

#[derive(Clone, Debug)]
pub(crate) struct Captures;

impl System for Captures {
    type Machine = Primary;
    type Op = Commit;

    fn nodes(&self) -> usize {
        1
    }

    fn boot(&self, _: usize) -> Primary {
        let files = FileSystem {
            tree: [(ROOT.to_vec(), Entry::default())].into(),
            watched: SortedSet::new(),
            queue: Vec::new(),
            states: Vec::new(),
            busy_percent: 0,
            rng: Rng::new(0),
        };
        Primary { files, tracker: Tracker::new(vec![ROOT.to_vec()]), archive: Tree::new() }
    }

    fn op(&mut self, _: usize, commit: Commit, cx: &mut HostCx<'_, Self>) {
        cx.command(commit);
    }

    fn event(
        &mut self,
        _: usize,
        event: Result<&'static str, &'static str>,
        cx: &mut HostCx<'_, Self>,
    ) {
        match event {
            Ok(mark) => cx.mark(mark),
            Err(violation) => cx.fail(violation.to_owned()),
        }
    }
}

fn directory_captures(seed: u64) -> (Captures, Plan<Commit>) {
    let (mut rng, mut plan) = (Rng::stream(seed, "directories", 0), Plan::calm(SimTime::secs(31)));
    for second in 1..=30 {
        let (seed, changes) = (rng.next_u64() as u32, rng.below(16) as u8);
        let busy_percent = (rng.below(100) >> rng.below(5)) as u8;
        plan = plan.op(SimTime::secs(second), 0, Commit { seed, changes, busy_percent });
    }
    (Captures, plan)
}
