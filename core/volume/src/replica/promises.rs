//! Connects the exchange of [offers](crate::promise) to the replica's links and its in-sync set.

use super::{Io, Replica};
use crate::message::Message;
use crate::promise::{Local, Terms};

impl Replica {
    /// Sends this node's offer to the other replicas, and returns the terms that hold now. `room` is the
    /// result of [`share_room`](Self::share_room).
    pub fn exchange(&mut self, io: &mut Io<'_>, local: Local, room: u64) -> Terms {
        let set = self.machine.replication().registered().in_sync.as_ref();
        // Before the first start, any replica may become a member.
        let is_member = |node| set.is_none_or(|set| set.members.contains(&node));
        // Writes do not need a member with far less room. It is set aside before it is outgrown.
        let rooms = &self.rooms.of_peers;
        let is_spared = |node| rooms.get(&node).is_some_and(|its| *its < room - room / 8);

        let binds = |node| is_member(node) && !is_spared(node);
        let (terms, notes) = self.promises.exchange(io.cx.me, local, binds);
        notes.into_iter().for_each(|(to, note)| io.send(to, Message::Promise(note)));
        terms
    }
}
