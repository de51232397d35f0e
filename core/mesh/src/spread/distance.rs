//! Long links: what is done otherwise where some neighbours are much further away than others.
//!
//! **Intuition.** Word, question and entry are three ways. Between machines of one room nobody minds; between continents
//! they are most of the time that an entry takes. So an entry is to cross an ocean once, unasked, and be asked for at home.
//!
//! * *A far neighbour tells of an entry.* It is asked only after the way that it is further off than the nearest: by then a
//!   near one has mostly told of it too, and is asked instead. Where all are equally far, nobody waits.
//! * *A near neighbour brings an entry that it has written itself.* It is pushed to the far neighbours. With the author's
//!   own those are some twenty pushes, so that every region has it after one long way. Among [`MANY`] two of them seldom
//!   meet; among fewer they would, and it is left out.
//! * *Both ends of a long link get an entry at about the same time*, and their words would cross. So one end of each such
//!   link tells a round trip later, if it has not been told by then. Each node is that end of about half of its links.
//!
//! Distances are the round trips that [overlay](crate::overlay) and [detector](crate::detector) measure. A wrong one costs
//! time, and none counts as more than [`MAX_RTT_MS`].

use alloc::collections::{BTreeMap, BTreeSet};

use quorate_machine::{NodeId, Time};

/// A neighbour is far if its round trip takes so much longer than the nearest's.
pub const FAR_MS: u64 = 20;
/// No round trip is taken to be longer.
pub const MAX_RTT_MS: u64 = 400;
/// Among so many members an author's near neighbours push its entries to their far ones.
pub const MANY: usize = 256;

/// By how much `me` tells `peer` late, if their link is long and it is the end that does. The other end finds the opposite.
pub(super) fn lateness_us(me: &NodeId, peer: &NodeId, rtt_us: u64) -> Option<u64> {
    bug!(words_cross_on_long_links => return None);
    let is_late_end = || {
        let differing = me.0.iter().zip(&peer.0).fold(0, |bits, (a, b)| bits ^ a ^ b);
        differing.count_ones().is_multiple_of(2) == (me < peer)
    };
    (rtt_us >= 1_000 * FAR_MS && is_late_end()).then_some(rtt_us)
}

/// Authors whose entries only far neighbours have told of, and when those are asked.
#[derive(Clone, Debug, Default)]
pub(super) struct Deferred {
    until: BTreeMap<NodeId, Time>,
    order: BTreeSet<(Time, NodeId)>,
}

impl Deferred {
    /// Asks for `author`'s entries at `until`, or when that was to be if that is sooner.
    pub(super) fn defer(&mut self, author: NodeId, until: Time) {
        let until = self.remove(&author).map_or(until, |before| before.min(until));
        self.until.insert(author, until);
        self.order.insert((until, author));
    }

    pub(super) fn contains(&self, author: &NodeId) -> bool {
        self.until.contains_key(author)
    }

    pub(super) fn remove(&mut self, author: &NodeId) -> Option<Time> {
        let until = self.until.remove(author)?;
        self.order.remove(&(until, *author));
        Some(until)
    }

    /// An author whose time has come.
    pub(super) fn overdue(&mut self, now: Time) -> Option<NodeId> {
        let (_, author) = *self.order.first().filter(|(until, _)| *until <= now)?;
        self.remove(&author).map(|_| author)
    }

    pub(super) fn deadline(&self) -> Option<Time> {
        self.order.first().map(|(until, _)| *until)
    }
}
