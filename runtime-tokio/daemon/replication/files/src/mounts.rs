//! The mounts inside the replicated directories, which inotify does not report.

use std::collections::BTreeSet;
use std::fs::File;
use std::io;
use std::os::fd::AsFd;
use std::path::PathBuf;

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use quorate_platform::mounts::{self, Mount, TABLE};

/// A mount's ID, parent, device and root. They stay the same when a directory above it is renamed.
type Identity = (u64, u64, String, PathBuf);

#[derive(Debug)]
pub(crate) struct Mounts {
    table: File,
    roots: Vec<PathBuf>,
    known: BTreeSet<Identity>,
}

impl Mounts {
    pub(crate) fn watch(roots: Vec<PathBuf>) -> io::Result<Mounts> {
        let mounts = Mounts { table: File::open(TABLE)?, roots, known: BTreeSet::new() };
        Ok(Mounts { known: mounts.read()?, ..mounts })
    }

    fn read(&self) -> io::Result<BTreeSet<Identity>> {
        let is_inside =
            |mount: &Mount| self.roots.iter().any(|root| mount.target.starts_with(root));
        let inside = mounts::read()?.into_iter().filter(is_inside);
        Ok(inside.map(|it| (it.id, it.parent, it.device, it.root)).collect())
    }

    /// Returns whether something was mounted since the last call. An unmount is an error, because
    /// its files must not pass for deleted.
    pub(crate) fn has_new(&mut self) -> io::Result<bool> {
        if poll(&mut [PollFd::new(self.table.as_fd(), PollFlags::POLLPRI)], PollTimeout::ZERO)? == 0
        {
            return Ok(false);
        }
        let current = self.read()?;
        if !self.known.is_subset(&current) {
            return Err(io::Error::other("a file system was unmounted"));
        }
        Ok(std::mem::replace(&mut self.known, current) != self.known)
    }
}
