//! The common interface of the three consensus implementations.

use std::fmt::Debug;
use std::hash::Hash;

use quorate_machine::{Machine, NodeId, Time};

/// Length of a tick, which is also the one-way delay, in microseconds.
pub const TICK_US: u64 = 10_000;
/// Minimum election timeout in ticks. Implementations that randomize it wait up to twice as long.
pub const ELECTION_TICKS: usize = 10;

/// A consensus implementation as a state machine.
pub trait Peer:
    Machine<
        Message: Debug + Hash,
        Record: Debug + Hash,
        Command: Clone + Debug + Hash,
        Event: Clone + Debug + Hash,
    >
{
    /// The name shown in tables.
    const NAME: &'static str;
    /// Creates node `me` of `nodes`.
    fn new(me: usize, nodes: usize) -> Self;
    /// Returns the command that bootstraps the cluster, if one is needed.
    fn found(nodes: usize) -> Option<Self::Command>;
    /// Returns a command that proposes one entry if the node is the leader.
    fn write() -> Self::Command;
    /// Returns whether the node considers itself the leader.
    fn leads(&self, now: Time) -> bool;
    /// Returns the node's current term or ballot number.
    fn epoch(&self) -> u64;
}

/// Returns the id for a node index.
pub fn id(node: usize) -> NodeId {
    let mut id = [0; 32];
    id[..8].copy_from_slice(&(node as u64).to_be_bytes());
    NodeId(id)
}

/// Returns the node index for an id.
pub fn number(id: NodeId) -> usize {
    let [a, b, c, d, e, f, g, h, ..] = id.0;
    u64::from_be_bytes([a, b, c, d, e, f, g, h]) as usize
}
