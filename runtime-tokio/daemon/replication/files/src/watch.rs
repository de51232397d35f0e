//! Change notifications from inotify. The kernel queues each one before the call that caused it
//! returns, so a poll has every file that was closed before it.
//!
//! A directory's watch reports a write under the name with which the file was opened, which may be
//! gone or elsewhere. So files that have changed recently are *followed* by watches of their own.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io;
use std::mem::MaybeUninit;
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;

use nix::errno::Errno;
use nix::sys::inotify::{AddWatchFlags as Mask, InitFlags, Inotify, WatchDescriptor};
use quorate_replication::files::capture::Change;
use quorate_replication::files::{Path, join};

use crate::history::History;
use crate::mounts::Mounts;
use crate::root::{Location, path_of};
use crate::writers;

/// The events that add or remove a name.
const NAMES: Mask = Mask::IN_CREATE.union(Mask::IN_DELETE).union(Mask::IN_MOVE);
/// The size of an event without its name, which is padded to a multiple of it.
const EVENT_BYTES: usize = 16;
/// The number of followed files from which those without a writer are dropped.
const MAX_FOLLOWED: usize = 1_024;
/// Maximum number of names of a followed file. A change of one is applied to all its hard links.
const MAX_NAMES: usize = 8;

#[derive(Debug)]
struct Followed {
    /// Its device and inode numbers.
    id: (u64, u64),
    /// The latest paths at which it was read.
    paths: Vec<Path>,
}

#[derive(Debug)]
pub(crate) struct Watcher {
    inotify: Inotify,
    mounts: Mounts,
    directories: BTreeMap<WatchDescriptor, Path>,
    files: BTreeMap<WatchDescriptor, Followed>,
    /// The number of followed files that were last checked for writers, and are still in `files`.
    open_files: usize,
}

fn explain(error: Errno) -> io::Error {
    let limit = match error {
        Errno::ENOSPC => "max_user_watches",
        Errno::EMFILE => "max_user_instances",
        _ => return error.into(),
    };
    io::Error::other(format!("the limit of inotify is reached: raise `sysctl fs.inotify.{limit}`"))
}

impl Watcher {
    pub(crate) fn new(roots: Vec<PathBuf>) -> io::Result<Watcher> {
        let inotify =
            Inotify::init(InitFlags::IN_NONBLOCK | InitFlags::IN_CLOEXEC).map_err(explain)?;
        Ok(Watcher {
            inotify,
            mounts: Mounts::watch(roots)?,
            directories: BTreeMap::new(),
            files: BTreeMap::new(),
            open_files: 0,
        })
    }

    /// Watches a directory, or records the new path of one that is watched.
    pub(crate) fn add(&mut self, directory: &File, path: &[u8]) -> io::Result<()> {
        let mask =
            NAMES | Mask::IN_MODIFY | Mask::IN_CLOSE_WRITE | Mask::IN_ATTRIB | Mask::IN_ONLYDIR;
        let watch = self.watch(&path_of(directory), mask)?;
        self.directories.insert(watch, path.to_vec());
        Ok(())
    }

    /// Reports writes to a file at `path`, whichever name they use. With `opens`, also tells the
    /// history when it is opened.
    pub(crate) fn follow(
        &mut self,
        at: &Location,
        id: (u64, u64),
        path: &[u8],
        opens: bool,
    ) -> io::Result<()> {
        if self.files.len() >= MAX_FOLLOWED + 2 * self.open_files {
            self.drop_closed();
        }
        let mut mask = Mask::IN_MODIFY | Mask::IN_CLOSE_WRITE | Mask::IN_DONT_FOLLOW;
        mask |= Mask::from_bits_retain(nix::libc::IN_MASK_ADD);
        mask.set(Mask::IN_OPEN, opens);
        let watch = self.watch(&at.path, mask)?;
        let Followed { paths, .. } =
            self.files.entry(watch).or_insert(Followed { id, paths: Vec::new() });
        paths.retain(|it| it != path);
        paths.truncate(MAX_NAMES - 1);
        paths.insert(0, path.to_vec());
        Ok(())
    }

    /// Returns the path of a followed file.
    pub(crate) fn path_of(&self, id: (u64, u64)) -> Option<&Path> {
        self.files.values().find(|it| it.id == id)?.paths.first()
    }

    /// Returns the device and inode numbers of the followed files.
    pub(crate) fn followed(&self) -> BTreeSet<(u64, u64)> {
        self.files.values().map(|it| it.id).collect()
    }

    fn watch(&mut self, path: &std::path::Path, mask: Mask) -> io::Result<WatchDescriptor> {
        let added = self.inotify.add_watch(path, mask);
        if added != Err(Errno::ENOSPC) {
            return added.map_err(explain);
        }
        self.drop_closed();
        self.inotify.add_watch(path, mask).map_err(explain)
    }

    fn drop_closed(&mut self) {
        let open: BTreeSet<_> = writers::find(|_| true).into_iter().map(|it| it.file).collect();
        // The entries stay until `IN_IGNORED`, because events may still be queued.
        for (watch, _) in self.files.iter().filter(|(_, it)| !open.contains(&it.id)) {
            // This fails if the file has been deleted.
            let _ = self.inotify.rm_watch(*watch);
        }
        self.open_files = self.files.len();
    }

    /// Returns the queued changes, or `None` if some may be missing.
    pub(crate) fn poll(
        &mut self,
        history: &mut History,
    ) -> io::Result<Option<Vec<(Path, Change)>>> {
        // A busy program could keep the queue from ever being empty.
        let mut left = rustix::io::ioctl_fionread(&self.inotify)? as usize;
        let (mut changes, mut is_complete) = (Vec::new(), !self.mounts.has_new()?);
        while left > 0 {
            for event in self.inotify.read_events()? {
                let name_bytes = event
                    .name
                    .as_ref()
                    .map_or(0, |it| (it.len() + 1).next_multiple_of(EVENT_BYTES));
                left = left.saturating_sub(EVENT_BYTES + name_bytes);
                is_complete &= !event.mask.contains(Mask::IN_Q_OVERFLOW);
                if event.mask.contains(Mask::IN_UNMOUNT) {
                    return Err(io::Error::other("a file system was unmounted"));
                } else if event.mask.contains(Mask::IN_IGNORED) {
                    self.directories.remove(&event.wd);
                    if let Some(file) = self.files.remove(&event.wd) {
                        self.open_files = self.open_files.saturating_sub(1);
                        file.paths.iter().for_each(|path| history.logs.note_open(path));
                    }
                }
                let change = match event.mask {
                    Mask::IN_MODIFY => Change::Written,
                    mask if mask.contains(Mask::IN_ISDIR) && mask.intersects(NAMES) => {
                        Change::Subtree
                    }
                    _ => Change::Entry,
                };
                let paths = match (self.directories.get(&event.wd), event.name) {
                    (Some(directory), Some(name)) => vec![join(directory, name.as_bytes())],
                    (Some(directory), None) => vec![directory.clone()],
                    (None, _) => self.files.get(&event.wd).map_or_default(|it| it.paths.clone()),
                };
                for path in paths {
                    if event.mask.contains(Mask::IN_OPEN) {
                        history.logs.note_open(&path);
                    } else {
                        note(history, event.mask, event.cookie, &path);
                        changes.push((path, change));
                    }
                }
            }
        }
        Ok(is_complete.then_some(changes))
    }
}

fn note(history: &mut History, mask: Mask, cookie: u32, path: &Path) {
    let is_directory = mask.contains(Mask::IN_ISDIR);
    if mask == Mask::IN_MODIFY {
        history.logs.note_write(path);
    } else {
        history.note_close(path);
    }
    if mask.intersects(Mask::IN_MODIFY | Mask::IN_CLOSE_WRITE) {
        history.note_write(path);
    } else if mask.contains(Mask::IN_CREATE) {
        history.note_creation(path);
    } else if mask == Mask::IN_DELETE {
        history.note_unlink(path);
    } else if mask.contains(Mask::IN_MOVED_FROM) {
        history.note_move_from(path, cookie, is_directory);
    } else if mask.contains(Mask::IN_MOVED_TO) {
        history.note_move_to(path, cookie);
    } else if mask.contains(Mask::IN_ATTRIB) && !is_directory {
        history.note_metadata(path);
    }
}

/// Waits until the renames that are visible in `directory` have been queued. They hold its lock
/// until then, and reading it needs that lock.
pub(crate) fn await_notifications(directory: &File) {
    if let Ok(directory) = File::open(path_of(directory)) {
        let _ = rustix::fs::RawDir::new(directory, &mut [MaybeUninit::uninit(); 64]).next();
    }
}
