//! One node's replica of a database: who may write to the file, and which file counts after a
//! crash.
//!
//! A host runs two activities for each open replica:
//!
//! - [`ReplicaMachine`] is the state machine. The host folds its events into a [`ReplicaProgress`],
//!   and passes its records to a [`ReplicaLog`].
//! - [`ReplicaFile`] owns the file. It processes one queue of records and [`FileJob`]s, in order,
//!   and blocks on a [`Disk`] and on its [`Host`]. Neither of these traits makes a decision.
//!
//! [`prepare`] opens a replica from its [`ReplicaRecord`]. Any error from [`ReplicaFile`] closes it, as does a
//! [`Recovery`], and the host opens it again.
//! The supervisor of the program requests [`Operation`]s and observes the [`Status`]. A
//! [`StandbyFile`] replaces all of this while another zone has the primary.

mod disk;
mod file;
mod lag;
mod log;
mod machine;
mod migration;
mod offline;
mod opening;
mod operation;
mod progress;
mod record;
mod standby;
mod status;

pub use disk::{Disk, DiskError, FileError, FileErrorKind, Probe, Reach, ReplicaError};
pub use file::{FileMode, Host, MAX_BLOCKING_VERIFY_BYTES, Notice, ReplicaFile};
pub use lag::Lag;
pub use log::ReplicaLog;
pub use machine::{MachineStatus, ReplicaCommand, ReplicaEvent, ReplicaMachine};
pub use migration::{Migration, Unfit, begin_migration, finish_migration, undo_migration};
pub use offline::{
    AtRest, at_rest, install, is_edited, note_still_in_use, note_stop_after_failure, record_closed,
    seal_migration,
};
pub use opening::{Circumstances, Loaded, LogCondition, Loss, Prepared, prepare};
pub use operation::{FileJob, Operation, Query, Step, Wait, may_restore};
pub use progress::{LeadOutcome, ReplicaProgress};
pub use record::{
    AppliedMark, Closed, Fingerprint, LogStart, OfflineChange, Phase, ReplicaRecord, Seal, Stored,
    Uncaptured,
};
pub use standby::{StandbyDisk, StandbyFile, replay_log};
pub use status::{FileStatus, Recovery, ReportFlags, Status};
