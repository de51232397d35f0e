//! The locks by which processes that use a database know of each other, as SQLite's `unix` VFS takes them.
//!
//! Ours belong to an open file, not to the process (`F_OFD_SETLK`): they meet SQLite's as any others do, and closing another
//! descriptor leaves them alone.

use std::fs::File;
use std::io;
use std::ops::Range;

/// Bytes of a database's index file.
pub(crate) const WRITE: Range<i64> = 120..121;
pub(crate) const CHECKPOINT: Range<i64> = 121..122;
/// The lock of readers that ignore the WAL. It lets the WAL restart, and keeps checkpoints from writing to the database.
pub(crate) const FILE_READER: Range<i64> = 123..124;
/// Whoever has the database open holds this one, shared.
pub(crate) const IN_USE: Range<i64> = 128..129;
/// The locks of readers that may hold the log; the first is left to SQLite. The last is used least.
pub(crate) const SLOTS: [i64; 3] = [127, 126, 125];

/// Bytes of the database that each connection holds, shared. Only who has them alone can end WAL mode, or remove the log.
pub(crate) const SHARED: Range<i64> = 0x4000_0002..0x4000_0200;
/// All bytes by which connections lock a database: with them nobody can open it.
pub(crate) const ALL: Range<i64> = 0x4000_0000..0x4000_0200;

/// What is asked of bytes of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Ask {
    /// Others may share them.
    Share,
    /// Nobody else may have them.
    Own,
    /// They are given back.
    Free,
}

pub(crate) use system::{is_a_copy, is_held, lock};

/// Gives back all locks that were taken through this open file. Closing it would not do: a process that this one is just
/// starting has it open as well, until it has become another program.
pub(crate) fn free(file: &File) {
    // Where that fails, closing it does it a moment later.
    let _ = lock(file, Ask::Free, &(0..i64::MAX));
}

#[cfg(target_os = "linux")]
mod system {
    use super::{Ask, File, Range, io};

    use nix::errno::Errno;
    use nix::fcntl::{FcntlArg, fcntl};
    use nix::libc;

    fn range(ask: Ask, bytes: &Range<i64>) -> libc::flock {
        let kind = match ask {
            Ask::Share => libc::F_RDLCK,
            Ask::Own => libc::F_WRLCK,
            Ask::Free => libc::F_UNLCK,
        };
        libc::flock {
            l_type: kind as libc::c_short,
            l_whence: libc::SEEK_SET as libc::c_short,
            l_start: bytes.start,
            l_len: bytes.end - bytes.start,
            l_pid: 0,
        }
    }

    /// Takes or frees the lock, if nobody is in the way.
    pub(crate) fn lock(file: &File, ask: Ask, bytes: &Range<i64>) -> io::Result<bool> {
        match fcntl(file, FcntlArg::F_OFD_SETLK(&range(ask, bytes))) {
            Ok(_) => Ok(true),
            Err(Errno::EAGAIN | Errno::EACCES) => Ok(false),
            Err(error) => Err(error.into()),
        }
    }

    /// Whether somebody else has any of them, shared or alone.
    pub(crate) fn is_held(file: &File, bytes: &Range<i64>) -> io::Result<bool> {
        let mut found = range(Ask::Own, bytes);
        fcntl(file, FcntlArg::F_OFD_GETLK(&mut found))?;
        Ok(libc::c_int::from(found.l_type) != libc::F_UNLCK)
    }

    /// Whether whoever has any of them is a copy or reads along: such locks are no process's, and SQLite's are.
    pub(crate) fn is_a_copy(file: &File, bytes: &Range<i64>) -> io::Result<bool> {
        let mut found = range(Ask::Own, bytes);
        fcntl(file, FcntlArg::F_OFD_GETLK(&mut found))?;
        Ok(libc::c_int::from(found.l_type) != libc::F_UNLCK && found.l_pid == -1)
    }
}

/// Locks that belong to an open file are Linux's.
#[cfg(not(target_os = "linux"))]
mod system {
    use super::{Ask, File, Range, io};

    fn refused<T>() -> io::Result<T> {
        Err(io::Error::new(io::ErrorKind::Unsupported, "databases can be followed on Linux only"))
    }

    pub(crate) fn lock(_: &File, _: Ask, _: &Range<i64>) -> io::Result<bool> {
        refused()
    }

    pub(crate) fn is_held(_: &File, _: &Range<i64>) -> io::Result<bool> {
        refused()
    }

    pub(crate) fn is_a_copy(_: &File, _: &Range<i64>) -> io::Result<bool> {
        refused()
    }
}
