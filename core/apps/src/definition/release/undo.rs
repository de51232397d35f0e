//! The record with which the changes of a release command are undone. [`restore::undo`](crate::restore::undo) has the rules.
//!
//! An [`Attempt`] is *open* from the restore points before the command until the next start of a program. Only
//! the command has had the data in that time, so a return to those points discards nothing that a client was told.
//! Every start ends an open attempt first, with or without undoing it.
//!
//! ```text
//! Preparing ──▶ Running ──▶ Undone
//!     └────────────┴──────▶ Kept
//! ```
//!
//! Standbys record their points before the command too, so a failover can finish the undo. A slow
//! one delays the command by up to three seconds. Counting the program's replies could not tell
//! whether an undo is safe: it would miss direct ports and workers.

use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;

use quorate_machine::NodeId;
use serde::{Deserialize, Serialize};

use crate::values::{Id, Name};

/// The feature of a node that ends an open attempt before it starts a program.
pub const FEATURE: &str = "release-undo";

/// One run of the release command of an application with replicated data.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Attempt {
    /// When it began. This identifies it.
    pub began_ms: u64,
    /// The databases, with those of `files` and volumes, that the command can change.
    pub(crate) parts: Vec<Name>,
    /// The epoch of the primary zone, if the application has zones.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) epoch: Option<u64>,
    /// The nodes that have the exact state from before the command, each with its time by their own clock.
    points: Vec<(Id, u64)>,
    /// How far it has come.
    pub stage: Stage,
}

/// The state of an [`Attempt`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Stage {
    /// The standbys record their restore points, so that they can undo it after a failover.
    Preparing,
    /// The command may have changed the data.
    Running,
    /// The data is as it was before.
    Undone,
    /// The command's changes remain.
    Kept(Obstacle),
}

/// Why an attempt is not undone.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Obstacle {
    /// A program has started on the data.
    Started,
    /// The application was stopped, which lets an operator change the data.
    Stopped,
    /// These services of a stack ran beside the command, and may have had clients.
    Services(Vec<String>),
    /// This database has no history.
    NoHistory(Name),
    /// A node of an earlier version would start a program without ending the attempt.
    OlderNode,
    /// The application has run in another zone.
    OtherZone,
    /// The new primary has no restore point for the state before the release.
    NoPoint,
    /// The restore point cannot be read, for this reason.
    Unreadable(String),
}

impl fmt::Display for Obstacle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Obstacle::Started => {
                f.write_str("a version has started since, and may have had clients")
            }
            Obstacle::Stopped => f.write_str("the application was stopped"),
            Obstacle::Services(all) => {
                write!(f, "`{}` kept running, and may have had clients", all.join("`, `"))
            }
            Obstacle::NoHistory(name) => write!(f, "`{name}` keeps no history"),
            Obstacle::OlderNode => f.write_str("a node runs an earlier version of Quorate"),
            Obstacle::OtherZone => f.write_str("the application has been in another zone since"),
            Obstacle::NoPoint => f.write_str("the new primary has no restore point from before it"),
            Obstacle::Unreadable(why) => write!(f, "the state from before cannot be read: {why}"),
        }
    }
}

/// A service of a stack that runs beside the release command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Companion {
    /// Its name.
    pub name: String,
    /// Whether the command's service depends on it. Any other has work of its own, such as a queue.
    pub is_needed: bool,
    /// Whether it is only on the stack's own networks, and no client is connected through the node.
    pub is_private: bool,
    /// The published ports on which the node holds back new clients, as in `5432/tcp`.
    pub held_ports: Vec<String>,
}

impl Attempt {
    /// Returns an attempt on `parts`, whose restore points `node` has just recorded.
    pub(crate) fn new(
        parts: Vec<Name>,
        epoch: Option<u64>,
        node: NodeId,
        now_ms: u64,
        stage: Stage,
    ) -> Attempt {
        Attempt { began_ms: now_ms, parts, epoch, points: [(Id(node), now_ms)].into(), stage }
    }

    /// Returns whether no program may start before it has ended.
    #[must_use]
    pub fn is_open(&self) -> bool {
        matches!(self.stage, Stage::Preparing | Stage::Running)
    }

    /// Returns the time at which `node` has the exact state from before the command.
    #[must_use]
    pub fn point_ms(&self, node: NodeId) -> Option<u64> {
        self.points.iter().find(|(of, _)| of.0 == node).map(|(_, at_ms)| *at_ms)
    }

    /// Returns whether a restore point of `node` would count now.
    #[must_use]
    pub fn awaits(&self, node: NodeId) -> bool {
        self.stage == Stage::Preparing && self.point_ms(node).is_none()
    }

    /// Notes that `node` has recorded a restore point of each of its `parts` since the attempt began.
    pub fn add_point(&mut self, node: NodeId, parts: &[Name], at_ms: u64) {
        if self.awaits(node) && self.parts.iter().all(|it| parts.contains(it)) {
            self.points.push((Id(node), at_ms));
        }
    }
}
