//! Passes the consensus log's effects to the cluster's host.

use alloc::collections::VecDeque;

use quorate_machine::sorted::SortedSet;
use quorate_machine::{Effects, NodeId};

use super::Cluster;
use super::message::{Body, ClusterId, Message, Record};
use crate::log::{self, Log};

/// Tags messages with the cluster id, withholds those that a peer cannot decode, and queues events
/// on the bus.
pub(super) struct LogEffects<'a> {
    pub(super) cluster: ClusterId,
    pub(super) me: NodeId,
    /// The peers that can decode extensions.
    pub(super) extended: &'a SortedSet<NodeId>,
    pub(super) fx: &'a mut dyn Effects<Cluster>,
    pub(super) bus: &'a mut VecDeque<log::Event>,
}

impl LogEffects<'_> {
    fn wrap(&self, to: &NodeId, message: log::Message) -> Option<Message> {
        let is_extension = matches!(message, log::Message::Extension(_));
        let is_unknown = is_extension && *to != self.me && !self.extended.contains(to);
        let message = if is_unknown { message.without_extensions()? } else { message };
        Some(Message { cluster: self.cluster, body: Body::Log(message) })
    }
}

impl Effects<Log> for LogEffects<'_> {
    fn persist(&mut self, record: log::Record) {
        self.fx.persist(Record::Log(record));
    }
    fn send(&mut self, to: NodeId, message: log::Message) {
        if let Some(message) = self.wrap(&to, message) {
            self.fx.send(to, message);
        }
    }
    fn send_now(&mut self, to: NodeId, message: log::Message) {
        if let Some(message) = self.wrap(&to, message) {
            self.fx.send_now(to, message);
        }
    }
    fn emit(&mut self, event: log::Event) {
        self.bus.push_back(event);
    }
    fn emit_now(&mut self, event: log::Event) {
        self.bus.push_back(event);
    }
}
