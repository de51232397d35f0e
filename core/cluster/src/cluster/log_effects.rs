//! Passes the consensus log's effects to the cluster's host.

use alloc::collections::VecDeque;

use quorate_machine::sorted::{SortedMap, SortedSet};
use quorate_machine::{Effects, NodeId};

use super::Cluster;
use super::message::{Body, ClusterId, Message, Record};
use crate::log::{self, Log};
use crate::registry::Level;

/// Tags messages with the cluster id, withholds those that a peer cannot decode, and queues events
/// on the bus.
pub(super) struct LogEffects<'a> {
    pub(super) cluster: ClusterId,
    pub(super) me: NodeId,
    pub(super) level: u8,
    pub(super) peer_levels: &'a SortedMap<NodeId, u8>,
    /// The peers that can decode extensions.
    pub(super) extended: &'a SortedSet<NodeId>,
    pub(super) fx: &'a mut dyn Effects<Cluster>,
    pub(super) bus: &'a mut VecDeque<log::Event>,
}

impl LogEffects<'_> {
    /// A peer below the cluster's feature level could not decode the log, and would close the link at every attempt.
    fn can_decode(&self, to: &NodeId) -> bool {
        bug!(downgraded_members_are_sent_the_log => return true);
        self.level == Level::V1.number()
            || self.peer_levels.get(to).is_none_or(|level| *level >= self.level)
    }

    fn wrap(&self, to: &NodeId, message: log::Message) -> Option<Message> {
        let is_extension = matches!(message, log::Message::Extension(_));
        let is_unknown = is_extension && *to != self.me && !self.extended.contains(to);
        let message = if is_unknown { message.without_extensions()? } else { message };
        self.can_decode(to).then_some(Message { cluster: self.cluster, body: Body::Log(message) })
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
