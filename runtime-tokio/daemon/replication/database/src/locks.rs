//! The file locks with which processes coordinate access to a database, as taken by SQLite's `unix`
//! VFS.
//!
//! Our locks belong to an open file description rather than to the process (`F_OFD_SETLK`). They
//! conflict with SQLite's locks as usual, and closing another descriptor does not release them.

use std::fs::File;
use std::io;
use std::ops::Range;

/// The write lock. This and the following locks, up to `SLOTS`, are byte ranges of the WAL index
/// file.
pub(crate) const WRITE: Range<i64> = 120..121;
pub(crate) const CHECKPOINT: Range<i64> = 121..122;
/// The lock of readers that ignore the WAL. It lets the WAL restart, and keeps checkpoints from writing to the database.
pub(crate) const FILE_READER: Range<i64> = 123..124;
/// Held shared by every process that has the database open.
pub(crate) const IN_USE: Range<i64> = 128..129;
/// The reader locks that can keep the WAL from restarting, least used first. The first reader slot
/// is left to SQLite.
pub(crate) const SLOTS: [i64; 3] = [127, 126, 125];

/// The bytes of the database file that each connection locks shared. Leaving WAL mode or removing
/// the WAL requires an exclusive lock on them.
pub(crate) const SHARED: Range<i64> = 0x4000_0002..0x4000_0200;
/// All lock bytes of a database file. While they are locked exclusively, no connection can open it.
pub(crate) const ALL: Range<i64> = 0x4000_0000..0x4000_0200;

/// A lock operation on a byte range.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LockOp {
    /// Take a shared lock.
    Share,
    /// Take an exclusive lock.
    Own,
    /// Release the lock.
    Free,
}

pub(crate) use system::{is_a_copy, is_held, lock};

/// Releases all locks that were taken through this open file. Closing it is not enough, because a
/// child process that is being spawned shares it until `exec`.
pub(crate) fn free(file: &File) {
    // If this fails, closing the file releases the locks shortly afterwards.
    let _ = lock(file, LockOp::Free, &(0..i64::MAX));
}

#[cfg(target_os = "linux")]
mod system {
    use super::{File, LockOp, Range, io};

    use nix::errno::Errno;
    use nix::fcntl::{FcntlArg, fcntl};
    use nix::libc;

    fn range(op: LockOp, bytes: &Range<i64>) -> libc::flock {
        let kind = match op {
            LockOp::Share => libc::F_RDLCK,
            LockOp::Own => libc::F_WRLCK,
            LockOp::Free => libc::F_UNLCK,
        };
        libc::flock {
            l_type: kind as libc::c_short,
            l_whence: libc::SEEK_SET as libc::c_short,
            l_start: bytes.start,
            l_len: bytes.end - bytes.start,
            l_pid: 0,
        }
    }

    /// Takes or releases a lock without blocking. Returns `false` if another lock conflicts.
    pub(crate) fn lock(file: &File, op: LockOp, bytes: &Range<i64>) -> io::Result<bool> {
        match fcntl(file, FcntlArg::F_OFD_SETLK(&range(op, bytes))) {
            Ok(_) => Ok(true),
            Err(Errno::EAGAIN | Errno::EACCES) => Ok(false),
            Err(error) => Err(error.into()),
        }
    }

    /// Returns whether another holder has a shared or exclusive lock on any of `bytes`.
    pub(crate) fn is_held(file: &File, bytes: &Range<i64>) -> io::Result<bool> {
        let mut found = range(LockOp::Own, bytes);
        fcntl(file, FcntlArg::F_OFD_GETLK(&mut found))?;
        Ok(libc::c_int::from(found.l_type) != libc::F_UNLCK)
    }

    /// Returns whether a lock on `bytes` is held by a replica or a capture. Their locks belong to
    /// no process, unlike SQLite's.
    pub(crate) fn is_a_copy(file: &File, bytes: &Range<i64>) -> io::Result<bool> {
        let mut found = range(LockOp::Own, bytes);
        fcntl(file, FcntlArg::F_OFD_GETLK(&mut found))?;
        Ok(libc::c_int::from(found.l_type) != libc::F_UNLCK && found.l_pid == -1)
    }
}

/// Stubs for other systems: open file description locks are specific to Linux.
#[cfg(not(target_os = "linux"))]
mod system {
    use super::{File, LockOp, Range, io};

    fn refused<T>() -> io::Result<T> {
        Err(io::Error::new(io::ErrorKind::Unsupported, "databases can be replicated only on Linux"))
    }

    pub(crate) fn lock(_: &File, _: LockOp, _: &Range<i64>) -> io::Result<bool> {
        refused()
    }

    pub(crate) fn is_held(_: &File, _: &Range<i64>) -> io::Result<bool> {
        refused()
    }

    pub(crate) fn is_a_copy(_: &File, _: &Range<i64>) -> io::Result<bool> {
        refused()
    }
}
