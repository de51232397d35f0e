//! An optional observer of a host's steps, through which a request is traced across nodes although
//! the state machine knows nothing about traces.

use std::time::Duration;

use quorate_machine::{Cx, Input, Machine, NodeId};

use crate::net::frame::Lane;

/// Watches the inputs, records and messages of a state machine, and exchanges annotations with the
/// observers of its peers. Every method runs in the host's task and must not block.
pub trait Observer<M: Machine> {
    /// Called before each step. `annotation` is what a peer's observer appended to the message, or
    /// empty.
    fn before_step(&mut self, cx: Cx, input: &Input<M>, annotation: &[u8]);

    /// Called for each record that the step persists, before it is durable.
    fn persisted(&mut self, lane: Lane, position: u64, record: &M::Record);

    /// Returns whether an immediate message must wait for the end of its step, because annotating
    /// it requires the state after the step.
    fn defers(&self, message: &M::Message) -> bool;

    /// Called after each step, before the deferred messages are sent.
    fn after_step(&mut self, machine: &M);

    /// May append an annotation to the encoded `message` in `out`, provided that `to` accepts one.
    /// See [`Codec::decode_annotated`](crate::net::frame::Codec::decode_annotated).
    fn annotate(&mut self, to: NodeId, message: &M::Message, out: &mut Vec<u8>);

    /// Called when the records of `lane` below `position` have become durable. Their write began
    /// `ago`, and `took` that long including the fsync.
    fn synced(&mut self, lane: Lane, position: u64, ago: Duration, took: Duration);
}
