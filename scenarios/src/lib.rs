//! Simulation scenarios for Quorate's state machines: workloads, faults and the properties that
//! must hold.
//!
//! A *system* is a set of nodes under test, with its clients and invariants:
//!
//! - [`Mesh`]: nodes that replicate a store, some of which may be malicious.
//! - [`Voters`]: a consensus group and its log.
//! - [`coordination`]: a cluster with its registry, leases and locks.
//! - [`Fleet`]: nodes that take part in rollouts.
//! - [`Mirrors`]: stores held by mirrors.
//! - [`Databases`]: the replicas of a database.
//! - [`Contents`]: blob transfer.
//! - [`Streams`]: streams multiplexed over one connection.
//! - [`Lans`]: peer discovery on a LAN.
//!
//! [`catalogue()`] lists all scenarios. Each is a function from a seed to a system and a plan, and
//! [`Trial`](quorate_sim::trial::Trial) is the interface for running any of them. The seed
//! determines everything that a scenario does, so a scenario name and a seed identify a failure.
#![warn(clippy::print_stdout, clippy::print_stderr, clippy::missing_assert_message)]

mod actor;
mod backups;
mod blobs;
mod bootstrap;
mod catalogue;
mod consensus_faults;
pub mod coordination;
mod crashing;
mod describe;
mod extreme_numbers;
mod fleet;
mod idle;
mod key_rotation;
mod lans;
mod large_mesh;
mod limits;
mod malicious;
mod memo;
mod mesh;
pub mod meshes;
mod mirrors;
mod overload;
mod peer_protocols;
mod planted;
mod random_input;
mod readable;
mod registry;
mod scenario;
mod secondary;
mod signer;
pub mod small;
mod stores;
mod streams;
mod unauthenticated;
mod voters;

pub use actor::{Actor, ActorCommand};
pub use blobs::{Act as ContentAct, Contents};
pub use catalogue::{catalogue, find, origin};
pub use fleet::{
    Expect as FleetExpect, Fleet, FleetCommand, FleetOp as FleetAct, FleetProcess, FleetRecord,
    Release, RunOutcome, Transport, TransportBehaviour, TransportMessage,
};
pub use lans::{LanNode, Lans};
pub use large_mesh::{Crowd, Figures, Member, Phase, thousands};
pub use malicious::Lie;
pub use mesh::{ClusterCall, Expect, Flaw, Keys, Mesh, Op, OperatorAction};
pub use mirrors::{
    MirrorOp as MirrorAct, MirrorProcess, Mirrors, OwnerLie as MirrorLie,
    ProcessCommand as PartyOrder, ProcessEvent,
};
pub use planted::{Planted, planted};
pub use quorate_app_scenarios::{DatabaseAct, Databases, EventAct, Events, LogMove, Logs};
pub use scenario::Named;
pub use streams::{StreamEvent, StreamMessage, Streams, TrafficKind, Wire};
pub use voters::{Act, Voters};
