//! The mounts inside the replicated directories, which inotify does not report.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io;
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};

const TABLE: &str = "/proc/self/mountinfo";

#[derive(Debug)]
pub(crate) struct Mounts {
    table: File,
    roots: Vec<PathBuf>,
    /// Each mount's ID, device and source.
    known: BTreeSet<String>,
}

impl Mounts {
    pub(crate) fn watch(roots: Vec<PathBuf>) -> io::Result<Mounts> {
        let mounts = Mounts { table: File::open(TABLE)?, roots, known: BTreeSet::new() };
        Ok(Mounts { known: mounts.read()?, ..mounts })
    }

    fn read(&self) -> io::Result<BTreeSet<String>> {
        let inside = |line: &str| {
            let fields: Vec<_> = line.split(' ').collect();
            let escapes = [("\\040", " "), ("\\011", "\t"), ("\\012", "\n"), ("\\134", "\\")];
            let point = escapes
                .iter()
                .fold((*fields.get(4)?).to_owned(), |it, (from, to)| it.replace(from, to));
            self.roots
                .iter()
                .any(|root| Path::new(&point).starts_with(root))
                .then(|| fields[..4].join(" "))
        };
        Ok(String::from_utf8_lossy(&fs::read(TABLE)?).lines().filter_map(inside).collect())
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
