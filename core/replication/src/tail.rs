//! Tails a write-ahead log (WAL) that another process writes and periodically restarts.
//!
//! SQLite appends each commit to the WAL. A *WAL checkpoint* copies the WAL into the database. Once
//! everything is copied and there are no readers, the next commit restarts the WAL by overwriting
//! it from the beginning. A process that tails the WAL must have read everything by then. Holding a
//! read lock on the WAL index prevents a restart, so the questions are when to release that lock,
//! and how to verify afterwards that nothing was missed.
//!
//! *When to release:* while the tailer holds the checkpoint lock, so that no WAL checkpoint can
//! run, and after everything has been both copied and read. A later commit is then in the WAL but
//! not in the database, so the WAL cannot restart a second time before the tailer's next poll.
//!
//! *How to verify:* without relying on locks. A program may wait for a WAL restart while it holds
//! the checkpoint lock itself, and the tailer then lets it proceed without having that lock. But
//! the WAL index counts commits, and the count continues across restarts. If the new WAL has as
//! many commits as were added since the last poll, none was missed. Otherwise all pages must be
//! compared, which is always correct but slow.

/// A snapshot of the WAL index.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct WalIndexState {
    /// The WAL's generation, which changes at every restart of the WAL.
    pub log: u64,
    /// The number of committed frames in the WAL.
    pub frames: u32,
    /// The number of frames that have been checkpointed into the database.
    pub copied: u32,
    /// The index's commit counter. The first program to open a database starts it at zero, so it
    /// counts as zero while no program has the database open.
    pub commits: u32,
}

impl WalIndexState {
    /// Returns whether the entire WAL has been checkpointed into the database.
    #[must_use]
    pub const fn is_copied(&self) -> bool {
        self.copied == self.frames
    }
}

/// The position up to which a WAL has been read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Tail {
    log: u64,
    frames: u32,
    commits: u32,
}

impl Tail {
    /// Returns the position at `index`, for a caller that has obtained everything up to there by any
    /// means.
    #[must_use]
    pub const fn at(index: &WalIndexState) -> Tail {
        Tail { log: index.log, frames: index.frames, commits: index.commits }
    }

    /// Returns whether `log` is the WAL generation being read, so that reading continues at this
    /// position. Any other is read from its beginning.
    #[must_use]
    pub const fn is_of(&self, log: u64) -> bool {
        self.log == log
    }

    /// Returns the WAL generation and the number of its frames that have been read.
    #[must_use]
    pub const fn end(&self) -> (u64, u32) {
        (self.log, self.frames)
    }

    /// Records that the WAL has been read up to the frames of `index`, and that `commits` commits
    /// were found. Returns `false` if commits were missed, in which case all pages must be
    /// compared.
    #[must_use]
    pub fn read(&mut self, index: &WalIndexState, commits: u32) -> bool {
        let all = self.is_of(index.log) || self.commits.wrapping_add(commits) == index.commits;
        bug!(missed_commits_are_not_counted => let all = true);
        if all {
            *self = Tail::at(index);
        }
        all
    }

    /// Returns whether the WAL may be allowed to restart. `index` must have been taken under the
    /// checkpoint lock.
    #[must_use]
    pub fn may_begin_anew(&self, index: &WalIndexState) -> bool {
        // If only the commit counter differs, another program has reset it, and the next poll will
        // account for that.
        *self == Tail::at(index) && index.is_copied()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LOOK: WalIndexState = WalIndexState { log: 1, frames: 4, copied: 4, commits: 2 };

    #[test]
    fn a_single_wal_restart_misses_nothing() {
        let mut tail = Tail::at(&LOOK);
        assert!(tail.may_begin_anew(&LOOK));
        let restarted = WalIndexState { log: 2, frames: 3, copied: 0, commits: 5 };
        assert!(tail.is_of(1) && tail.read(&restarted, 3) && tail.is_of(2));
        assert!(!tail.may_begin_anew(&restarted), "the WAL has not been checkpointed yet");
    }

    #[test]
    fn commits_overwritten_before_being_read_are_detected() {
        let mut tail = Tail::at(&LOOK);
        let twice = WalIndexState { log: 3, frames: 3, copied: 0, commits: 6 };
        assert!(!tail.read(&twice, 3));
        assert!(tail.is_of(1), "the position did not advance");
        // The same WAL continues even if the counter was reset: a program that crashed left it
        // unchanged.
        assert!(tail.read(&WalIndexState { frames: 9, commits: 0, ..LOOK }, 5));
    }
}
