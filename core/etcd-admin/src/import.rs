//! How far an import has followed etcd, and when it has caught up.
//!
//! An import copies the keys at one revision, and then applies the events of a watch. It may report
//! its end only if it has seen every revision up to the one that etcd had when it was told to stop.

/// Minimum distance between etcd's revision and the registry's. etcd's keeps rising during the import.
const REVISION_MARGIN: u64 = 1 << 32;

/// Why an import cannot continue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Error {
    /// The registry's revisions are too low to continue above etcd's.
    RevisionsTooLow,
    /// etcd's revisions have reached the registry's.
    Overtaken,
    /// The watch has left out this revision.
    Gap(i64),
}

/// The position of an import among etcd's revisions.
#[derive(Clone, Copy, Debug)]
pub struct Progress {
    revision: i64,
    /// The registry's revision when the import began. etcd's must stay below it.
    ceiling: u64,
    /// The revision to reach, once the import has been told to stop.
    last: Option<i64>,
}

impl Progress {
    /// Begins with a copy at etcd's `revision`, into a registry at the revision `ceiling`.
    pub fn begin(revision: i64, ceiling: u64) -> Result<Progress, Error> {
        if ceiling < revision.cast_unsigned().saturating_add(REVISION_MARGIN) {
            return Err(Error::RevisionsTooLow);
        }
        Ok(Progress { revision, ceiling, last: None })
    }

    /// Returns the revision up to which everything has been read.
    #[must_use]
    pub fn revision(&self) -> i64 {
        self.revision
    }

    /// Returns the revision at which a new watch must start.
    #[must_use]
    pub fn watch_from(&self) -> i64 {
        self.revision + 1
    }

    /// Ends the import at `revision`, which is etcd's current one.
    pub fn stop_at(&mut self, revision: i64) {
        self.last = Some(revision);
    }

    /// Returns whether the import is complete. etcd sends the events of a revision in one response, so
    /// the answer counts only between responses.
    #[must_use]
    pub fn has_caught_up(&self) -> bool {
        self.last.is_some_and(|last| self.revision >= last)
    }

    /// Takes the revision of the watch's next event, which may be applied if this succeeds.
    pub fn on_event(&mut self, revision: i64) -> Result<(), Error> {
        // Each of etcd's revisions has an event, but some versions drop a compacted deletion.
        if revision > self.watch_from() {
            return Err(Error::Gap(self.watch_from()));
        }
        if revision.cast_unsigned() >= self.ceiling {
            return Err(Error::Overtaken);
        }
        self.revision = revision;
        Ok(())
    }
}
