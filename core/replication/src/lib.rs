//! Database replication: when a commit is durable, and which replica takes over when the primary
//! fails.
//!
//! **The problem.** A program writes to a database on one machine. Replicas on other machines must
//! have every commit that was acknowledged to the program, so that one of them can take over at
//! once. Replicas stop responding, links break, an old primary does not know that it has been
//! replaced, and clocks cannot be trusted to decide.
//!
//! **The design** is that of PacificA (Lin, Yang, Zhang, Zhou: "PacificA: Replication in Log-Based
//! Distributed Storage Systems", 2008). The set of up-to-date replicas, the *in-sync set*, is
//! stored in a small linearizable registry, here the cluster's. The data itself never passes
//! through the registry.
//!
//! - A commit is acknowledged once **every** member of the in-sync set has it on disk. Any single
//!   member therefore has all acknowledged commits and may take over. With majorities, two replicas
//!   would not survive the loss of one.
//! - To continue without an unresponsive member, the primary **first** removes it from the set in
//!   the registry. That member then cannot take over, whatever its own state.
//! - A new primary writes its fencing token to the registry, and makes its own replica reject lower
//!   tokens. Since it is a member, the old primary must either get its acknowledgement for each
//!   commit or remove it from the set, and can no longer do either. No clock is involved: the old
//!   primary may run for hours, but acknowledges nothing.
//! - A replica is added to the set once it has caught up. Commits wait for it from the moment when
//!   the primary asks the registry to add it, because the response may be lost and the replica may
//!   already be a member.
//!
//! **Takeover** has these steps: acquire the lock and its fencing token; write the token to the
//! registry; query the members' positions and fetch any changes that one of them has beyond the
//! local replica, since a commit that was never acknowledged may still have been read; then let the
//! program start.
//!
//! **Catching up.** The primary retains recent changes and sends a replica those that it is
//! missing. A replica that is further behind, or has diverged, compares pages instead. For example,
//! an old primary may return with commits that no other replica has. Its database is then
//! quarantined as a file, and it becomes an ordinary replica. [`History`] distinguishes the two
//! cases from one pair of numbers.
//!
//! **Lost replicas.** A user or a faulty disk may overwrite a database file while the registry
//! still lists that replica as in sync. The host reports this ([`Command::Lost`]), and the
//! replica's data no longer counts. It reports itself as empty, accepts no individual changes,
//! since it could not know whether they are complete, and fetches the entire state of another
//! replica. It may even become the primary, but only with another member's data. A replica that was
//! just instructed to compare pages with it receives none, and retains its own data.
//!
//! **Differences from PacificA.** PacificA's primary and secondaries monitor each other with
//! leases, and a secondary that loses contact takes over. Here the lock is held under a registry
//! lease, and this protocol is only notified of it, so its safety depends on the tokens alone.
//! PacificA reconciles logs of prepared requests, whereas here the state is pages, so any
//! difference can be copied. Finally, the set does not shrink below the configured number of
//! replicas unless the configuration allows it. Commits wait instead.
//!
//! - [`Replication`]: the state machine, one on each node that has a replica.
//! - [`local`]: the database file of one node: who may write to it, and whether it can be trusted.
//! - [`files`]: captures directories, so that they can be replicated in a database.
//! - `change_files`: which files of a history lead to a state, and which have expired.
//! - [`quarantine`]: which quarantined files are retained.
//! - [`tail`]: tracks how far a WAL that restarts periodically has been read, and whether any
//!   commit was missed.
//! - [`timeline`]: which recorded state a restore to a point in time uses.
#![no_std]
#![deny(missing_docs, clippy::missing_errors_doc)]
// All nodes must compute bit-identical results, so decisions use integer arithmetic only.
#![cfg_attr(not(test), deny(clippy::float_arithmetic))]

extern crate alloc;
#[macro_use]
extern crate quorate_machine;

#[doc(hidden)]
pub mod change_files;
pub mod files;
mod history;
pub mod local;
mod message;
pub mod planted;
mod position;
mod primary;
pub mod quarantine;
mod quiescence;
mod replica;
mod role;
pub mod tail;
mod takeover;
pub mod timeline;
mod window;

pub use history::{Change, ChangeId, History, MAX_TURNS};
pub use message::{Command, Event, InSync, Message, Record, Registered, ReplicaState, Why};
pub use position::Position;
pub use replica::{Config, MAX_PEERS, Replication};
pub use window::{CHANGE_BYTES, MESSAGE_BYTES, WINDOW_BYTES, WINDOW_CHANGES};
