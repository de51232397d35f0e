//! What a node distrusts when its data directory is a copy, and in which order.
//!
//! The host compares the record log with the fingerprints in the file `instance`. A mismatch is the
//! only evidence of a copy, and writing `instance` again destroys it. So everything else that came
//! with the copy gets a durable mark of its own first, and a crash at any point only repeats steps.

/// The result of comparing the log file with the fingerprints in `instance`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Instance {
    /// The log is the file that this node has been writing to.
    Trusted,
    /// The log is the expected file, but it was missing records when last checked.
    Distrusted,
    /// The log is a different or unknown file.
    Other,
}

/// Which store a directory holds. Only the main one has a cluster and secondary stores.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    Main,
    Secondary,
}

/// A durable change to a directory that is being opened. Each may be repeated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// Suspends the voter, whose journal may lack votes.
    DistrustJournal,
    /// Marks each database replica as a possibly old copy.
    DistrustReplicas,
    /// Notes that secondary stores may be missing altogether.
    NoteRestored,
    /// Removes the `instance` file of each secondary store.
    DistrustSecondaryStores,
    /// Writes `instance` for this log, as [`Instance::Distrusted`].
    DistrustLog,
    /// Writes `instance` again, so that earlier copies of the directory no longer match.
    OutdateCopies,
}

impl Instance {
    /// Returns the steps to perform, in order, before the directory is used.
    #[must_use]
    pub fn opening_steps(self, role: Role) -> &'static [Step] {
        match (self, role) {
            (Instance::Other, Role::Main) => &[
                Step::DistrustJournal,
                Step::DistrustReplicas,
                Step::NoteRestored,
                Step::DistrustSecondaryStores,
                // This is last: until it is written, the next startup repeats the steps above.
                Step::DistrustLog,
            ],
            (Instance::Other, Role::Secondary) => &[Step::DistrustLog],
            (Instance::Trusted, _) => &[Step::OutdateCopies],
            (Instance::Distrusted, _) => &[],
        }
    }

    /// Returns whether the store starts under the write fence.
    #[must_use]
    pub fn is_suspect(self) -> bool {
        self != Instance::Trusted
    }

    /// Returns what `instance` must say once the log has lost records. Damage to the log says
    /// nothing about the journal, and a directory that is a copy stays one.
    #[must_use]
    pub fn after_loss(self) -> Instance {
        match self {
            Instance::Trusted | Instance::Distrusted => Instance::Distrusted,
            Instance::Other => Instance::Other,
        }
    }
}

/// What is known about an `instance` file that does not match the log.
#[derive(Clone, Copy, Debug)]
pub struct Mismatch {
    pub exists: bool,
    /// Whether it contains no fingerprint at all.
    pub is_garbled: bool,
    /// Whether the file `sources` is intact, which shows how long the log must be.
    pub has_sources: bool,
}

impl Mismatch {
    /// Returns whether a spare `instance` file that matches the log proves that this one is only
    /// damaged, and that the directory is no copy.
    #[must_use]
    pub fn defers_to_spare(self) -> bool {
        // A missing file is the operator's sign of a rollback. And a backup without the spare could
        // have been written over the files. Only `sources` would then show that the log is old. But a
        // backup would have brought a fingerprint along.
        self.exists && (self.is_garbled || self.has_sources)
    }
}

/// The result of opening a node's copied directory on behalf of one of its secondary stores.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HomeOpening {
    Opened,
    /// Another process has it open, and `instance` now says this.
    Locked(Instance),
    Failed,
}

/// What a command does that opens only a secondary store of a copied directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Inheritance {
    /// It opens the store, which has been marked as suspect if that is necessary.
    Proceed,
    /// It removes the store's `instance` file first.
    DistrustStore,
    /// It fails, because the other process is about to mark the stores.
    Refuse,
}

impl HomeOpening {
    /// Returns what to do with the secondary store.
    #[must_use]
    pub fn inheritance(self) -> Inheritance {
        match self {
            HomeOpening::Locked(Instance::Other) => Inheritance::Refuse,
            // The other process has finished marking, or was only rewriting `instance`.
            HomeOpening::Opened | HomeOpening::Locked(_) => Inheritance::Proceed,
            HomeOpening::Failed => Inheritance::DistrustStore,
        }
    }
}
