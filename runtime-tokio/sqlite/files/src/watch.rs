//! Change notifications from inotify. The kernel queues each one before the call that caused it
//! returns, so a poll has every file that was closed before it.

use std::collections::BTreeMap;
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
use crate::root::path_of;

/// The events that add or remove a name.
const NAMES: Mask = Mask::IN_CREATE.union(Mask::IN_DELETE).union(Mask::IN_MOVE);
/// The size of an event without its name, which is padded to a multiple of it.
const EVENT_BYTES: usize = 16;

#[derive(Debug)]
pub(crate) struct Watcher {
    inotify: Inotify,
    mounts: Mounts,
    directories: BTreeMap<WatchDescriptor, Path>,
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
        Ok(Watcher { inotify, mounts: Mounts::watch(roots)?, directories: BTreeMap::new() })
    }

    /// Watches a directory, or records the new path of one that is watched.
    pub(crate) fn add(&mut self, directory: &File, path: &[u8]) -> io::Result<()> {
        let mask =
            NAMES | Mask::IN_MODIFY | Mask::IN_CLOSE_WRITE | Mask::IN_ATTRIB | Mask::IN_ONLYDIR;
        let watch = self.inotify.add_watch(&path_of(directory), mask).map_err(explain)?;
        self.directories.insert(watch, path.to_vec());
        Ok(())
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
                }
                let Some(directory) = self.directories.get(&event.wd) else { continue };
                let change = match event.mask {
                    Mask::IN_MODIFY => Change::Written,
                    mask if mask.contains(Mask::IN_ISDIR) && mask.intersects(NAMES) => {
                        Change::Subtree
                    }
                    _ => Change::Entry,
                };
                let path = event
                    .name
                    .map_or_else(|| directory.clone(), |it| join(directory, it.as_bytes()));
                note(history, event.mask, event.cookie, &path);
                changes.push((path, change));
            }
        }
        Ok(is_complete.then_some(changes))
    }
}

fn note(history: &mut History, mask: Mask, cookie: u32, path: &Path) {
    let is_directory = mask.contains(Mask::IN_ISDIR);
    if mask.intersects(Mask::IN_MODIFY | Mask::IN_CLOSE_WRITE | Mask::IN_CREATE) {
        history.note_write(path);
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
