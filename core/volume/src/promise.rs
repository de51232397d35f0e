//! How the replicas of a volume pass on the offers of their [accounts](crate::account).
//!
//! Each replica regularly sends the others a [`Note`]. The one whose file system is mounted withholds
//! whatever a member of the in-sync set does not offer. An offer with a new serial asks for a confirmation,
//! which takes a *round*: the host withholds the space, and then measures what was allocated until then.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use quorate_machine::NodeId;
use serde::{Deserialize, Serialize};

/// What a disk offers to a volume.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Offer {
    /// How much its file system may have allocated, in bytes.
    pub bytes: u64,
    /// It changes when the earlier offers are to be given up.
    pub serial: u64,
}

/// The figures of a mounted file system, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Mounted {
    /// What it has allocated, written or not.
    pub allocated: u64,
    /// The definition's limit.
    pub size: Option<u64>,
}

/// A replica's message to another.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Note {
    offer: Offer,
    /// The sender acts on none of the receiver's offers from before this serial.
    confirmed: u64,
    /// Invariant: it was measured after those offers were given up.
    mounted: Option<Mounted>,
}

/// What a host knows of its own replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Local {
    /// The offer of its disk.
    pub offer: Offer,
    /// The last round that it has [completed](Rounds::last_completed).
    pub round: u64,
    /// Its file system, as measured after that round.
    pub mounted: Option<Mounted>,
}

/// The result of an exchange.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Terms {
    /// How much a file system on this node may have allocated, in bytes.
    pub allowed: u64,
    /// The round that is complete once the rest is withheld, and the file system has been measured again.
    pub round: u64,
    /// The serial of this node's offer, if all replicas have confirmed it.
    pub(crate) confirmed: Option<u64>,
    /// The file system, wherever it is mounted.
    pub(crate) mounted: Option<Mounted>,
}

/// Decides which [round](Terms::round) a host has completed.
#[derive(Clone, Copy, Debug, Default)]
pub struct Rounds {
    /// The round of the terms that the file system obeys. Invariant: `None` only while no program can use it.
    obeyed: Option<u64>,
    completed: u64,
}

impl Rounds {
    /// Records that a file system is about to be limited. Call it before reading the terms for that, or a
    /// later round could count as complete meanwhile.
    pub fn on_limiting(&mut self) {
        self.obeyed.get_or_insert(0);
    }

    /// Records that the file system can allocate no more than `terms` allow.
    pub fn on_limited(&mut self, terms: &Terms) {
        self.obeyed = Some(terms.round);
    }

    /// Records that no program can use the file system any more.
    pub fn on_unmounted(&mut self) {
        self.obeyed = None;
    }

    /// Returns the round that only lacks a measurement of the file system, which must begin after this call.
    #[must_use]
    pub fn awaiting_measurement(&self) -> Option<u64> {
        self.obeyed.filter(|round| *round > self.completed)
    }

    /// Records the end of the measurement for `round`.
    pub fn on_measured(&mut self, round: u64) {
        self.completed = self.completed.max(round);
    }

    /// Returns the value of [`Local::round`]. While nothing is mounted, the round of the `latest` terms
    /// is complete.
    pub fn last_completed(&mut self, latest: &Terms) -> u64 {
        if self.obeyed.is_none() {
            self.completed = latest.round;
        }
        self.completed
    }
}

#[derive(Clone, Copy, Debug, Default)]
struct Party {
    /// Its last note.
    note: Option<Note>,
    /// The serial of its offer when the current round began.
    in_round: u64,
    /// That of the last completed round.
    confirmed: u64,
}

/// One replica's side of the exchange.
#[derive(Clone, Debug, Default)]
pub struct Promises {
    /// This replica, and each connected one that understands notes.
    parties: BTreeMap<NodeId, Party>,
    /// A replica that was disconnected while mounted. Nobody knows yet what it has allocated.
    away: Option<NodeId>,
    round: u64,
}

/// Returns the value of a [`Message::Room`](crate::Message::Room) that also asks for notes. A node of
/// 0.3.0 sends even values, and would close the connection on a note.
#[must_use]
pub fn inviting_notes(room: u64) -> u64 {
    room | 1
}

impl Promises {
    /// Handles a [`Message::Room`](crate::Message::Room).
    pub fn on_room(&mut self, from: NodeId, room: u64) {
        if room == inviting_notes(room) {
            self.parties.entry(from).or_default();
        }
    }

    /// Handles a note. Those of one connection arrive in order, and any may be lost.
    pub fn on_note(&mut self, from: NodeId, note: Note) {
        self.parties.entry(from).or_default().note = Some(note);
        self.away.take_if(|away| *away == from || note.mounted.is_some());
    }

    /// Handles the end of a connection.
    pub fn on_closed(&mut self, peer: NodeId) {
        if self
            .parties
            .remove(&peer)
            .is_some_and(|it| it.note.is_some_and(|it| it.mounted.is_some()))
        {
            self.away = Some(peer);
        }
    }

    /// Returns the current terms, and the messages to send. `binds` selects the replicas whose offers limit the volume.
    pub fn exchange(
        &mut self,
        me: NodeId,
        local: Local,
        binds: impl Fn(NodeId) -> bool,
    ) -> (Terms, Vec<(NodeId, Note)>) {
        let note = |confirmed| Note { offer: local.offer, confirmed, mounted: local.mounted };
        self.on_note(me, note(0));
        self.away.take_if(|away| !binds(*away));
        if local.round == self.round {
            self.complete_round();
        }
        self.on_note(me, note(self.parties[&me].confirmed));

        let notes = || self.parties.iter().filter_map(|(node, it)| Some((*node, it.note?)));
        let offers = notes().filter(|(node, _)| binds(*node)).map(|(_, it)| it.offer.bytes);
        let serial = local.offer.serial;
        let is_confirmed = |party: &Party| party.note.is_some_and(|it| it.confirmed == serial);
        let terms = Terms {
            allowed: offers.fold(local.offer.bytes, u64::min),
            round: self.round,
            confirmed: (self.away.is_none() && self.parties.values().all(is_confirmed))
                .then_some(serial),
            mounted: notes().filter_map(|(_, it)| it.mounted).max_by_key(|it| it.allocated),
        };

        let peers = self.parties.iter().filter(|(node, _)| **node != me);
        (terms, peers.map(|(node, party)| (*node, note(party.confirmed))).collect())
    }

    /// Also begins the next, if an offer asks for one.
    fn complete_round(&mut self) {
        let mut is_asked = false;
        for party in self.parties.values_mut() {
            party.confirmed = party.in_round;
            party.in_round = party.note.map_or(0, |it| it.offer.serial);
            is_asked |= party.in_round != party.confirmed;
        }
        self.round += u64::from(is_asked);
    }
}
