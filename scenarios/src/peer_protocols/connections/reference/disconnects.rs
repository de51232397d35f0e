//! The causes of a disconnect: silence, invalid data from a peer, and membership changes.

use quorate_core::detector::{
    DEATH_TIMEOUTS, INITIAL_TIMEOUT_MS, INTERVAL_MS, MIN_DEATH_MS, MIN_TIMEOUT_MS,
    SUSPECT_INTERVALS,
};
use quorate_core::entry::Entry;
use quorate_core::handshake::Reason;
use quorate_core::machine::{Input, NodeId, Recorded, Time};
use quorate_core::membership::State;
use quorate_core::node::{
    Command, Disconnect, Event, MAX_FORGERIES, MAX_STRIKES, Message, Node, Notice, STRIKES_MS,
};
use quorate_core::store::Refusal;
use quorate_core::sync::OFFER_GAP_MS;
use quorate_sim::{joined, marks};

use super::{ConnectionEvent, ConnectionModel, VolatileState, writes};
use crate::peer_protocols::environment::BenchEnv;

/// Number of recent disconnects whose reasons the status lists.
const RECENT_DISCONNECTS: usize = 32;
/// Minimum silence before a peer is declared dead, which applies to a peer with zero RTT.
const DEAD_LEAST_MS: u64 = SUSPECT_INTERVALS * INTERVAL_MS + MIN_TIMEOUT_MS + MIN_DEATH_MS;
/// Maximum silence before a peer is declared dead, which applies to a peer that has never answered.
pub(super) const DEAD_MOST_MS: u64 =
    SUSPECT_INTERVALS * INTERVAL_MS + (1 + DEATH_TIMEOUTS) * INITIAL_TIMEOUT_MS;

marks! {
    door(Disconnect) in DOORS {
        Disconnect::Refused(Reason::Removed) => "refuses a removed member",
        Disconnect::Refused(Reason::Misbehaved) => "refuses a forger",
        Disconnect::Refused(_) => "refuses a stranger",
        Disconnect::RefusedBy(_) => "is refused",
        Disconnect::Silent => "disconnects a peer that never answered",
        Disconnect::Dead => "disconnects a dead peer",
        Disconnect::Malformed => "disconnects for a malformed message",
        Disconnect::Refusals(Refusal::NotAuthentic) => "disconnects for bad signatures",
        Disconnect::Refusals(Refusal::NotAMember) => "disconnects for entries of non-members",
        Disconnect::Refusals(_) => "disconnects for entries of other stores",
        ;
        Disconnect::Full => "the handshake has the same peer limit as the detector, and refuses first",
    }
}

pub(crate) const MARKS: &[&str] = joined![DOORS, &["refuses writes when the last peer goes"]];

/// A count of offences, and the start of its window.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Strikes(u32, Time);

impl Strikes {
    pub(super) fn count(self, now: Time) -> u32 {
        if now < self.1.after_ms(STRIKES_MS) { self.0 } else { 0 }
    }

    fn add(&mut self, now: Time) -> u32 {
        let is_over = self.1.after_ms(STRIKES_MS) <= now;
        *self = Strikes(self.count(now) + 1, if is_over { now } else { self.1 });
        self.0
    }
}

impl ConnectionModel {
    pub(super) fn tick(&mut self, env: &mut BenchEnv, did: &Recorded<Node>) {
        for (peer, at) in self.life.greeted.clone() {
            if at <= env.now {
                self.expect_disconnect(env, peer, Disconnect::Silent);
            }
        }
        for event in &did.events {
            if let Event::Disconnect { peer, reason: Disconnect::Dead } = *event {
                let it = &self.life.open[&peer];
                assert!(
                    it.is_suspect && it.heard.after_ms(DEAD_LEAST_MS) <= env.now,
                    "a peer may be declared dead only after suspicion and the minimum silence: {it:?}"
                );
                self.expect_disconnect(env, peer, Disconnect::Dead);
            }
        }
    }

    /// Updates the model from the notices that the store and sync emitted in this step.
    pub(super) fn notices(
        &mut self,
        env: &mut BenchEnv,
        input: &Input<Node>,
        did: &Recorded<Node>,
        node: &Node,
    ) {
        for event in &did.events {
            let Event::Notice(notice) = event else { continue };
            match *notice {
                Notice::Refused { from, reason, .. } => self.strike(env, from, reason),
                Notice::Suspect(peer) => {
                    self.life
                        .open
                        .get_mut(&peer)
                        .expect("only an open peer may be suspected")
                        .is_suspect = true;
                }
                Notice::Stalled(peer) => assert!(
                    self.life.open.contains_key(&peer),
                    "only a transfer to an open peer may be reported as stalled"
                ),
                Notice::InSync(peer) => {
                    self.life
                        .open
                        .entry(peer)
                        .and_modify(|it| (it.is_abreast, it.has_synced) = (true, true));
                    if self.life.say_removed.contains(&peer) {
                        self.life.say_removed.clear();
                    }
                }
                _ => {}
            }
        }
        let Some(store) = node.store() else { return };
        let new =
            store.applied().saturating_sub(std::mem::replace(&mut self.applied, store.applied()));
        if let Input::Message { from, .. } = input {
            self.life
                .forgeries
                .entry(*from)
                .and_modify(|it| it.0 = it.0.saturating_sub(new as u32));
        }
        if new > 0 && matches!(input, Input::Message { message: Message::Transfer(_), .. }) {
            // Entries received in pages are not pushed, so peers must be offered a sync.
            for it in self.life.open.values_mut().filter(|it| it.has_synced) {
                it.offer_by.get_or_insert(env.now.after_ms(OFFER_GAP_MS));
            }
        }
        for entry in self.shown.drain(..) {
            let is_held = Entry::decode(entry).is_ok_and(|it| store.has(&it));
            assert!(is_held, "the invitation that admitted a peer must be stored");
        }
        let members =
            store.membership().iter().map(|(node, member)| (*node, member.state)).collect();
        let has_changed = std::mem::replace(&mut self.members, members) != self.members;
        if did.events.contains(&Event::Notice(Notice::Members)) {
            self.part(env);
        } else {
            let begins = matches!(input, Input::Command(Command::Found | Command::Join { .. }));
            assert!(
                !has_changed || begins,
                "a membership change must be reported with a Members notice"
            );
        }
    }

    fn strike(&mut self, env: &mut BenchEnv, peer: NodeId, reason: Refusal) {
        let Some(open) = self.life.open.get_mut(&peer) else { return };
        let too_many = match reason {
            Refusal::NotAMember if !open.is_abreast => false,
            Refusal::WrongStore | Refusal::NotAMember => open.strikes.add(env.now) >= MAX_STRIKES,
            Refusal::NotAuthentic => {
                self.life.forgeries.entry(peer).or_default().add(env.now) >= MAX_FORGERIES
            }
            Refusal::Closed | Refusal::ClockOrder | Refusal::NoRoom => false,
        };
        if too_many {
            self.expect_disconnect(env, peer, Disconnect::Refusals(reason));
        }
    }

    /// Disconnects and forgets the peers that a membership change has excluded.
    fn part(&mut self, env: &mut BenchEnv) {
        let open = self.life.open.iter();
        let rejected: Vec<_> = open
            .filter_map(|(peer, it)| Some((*peer, self.objection(*peer, it.is_guest)?)))
            .collect();
        let removed =
            self.members.iter().filter(|(_, state)| **state == State::Removed).map(|it| *it.0);
        let removed: Vec<NodeId> =
            removed.filter(|it| self.addresses.known.contains_key(it)).collect();
        for peer in rejected.iter().map(|(peer, _)| *peer).chain(removed) {
            self.addresses.forget(peer, false);
            self.should.insert(ConnectionEvent::Undial(peer));
        }
        if self.may_hold(self.me) {
            self.addresses.dial_the_rest(self.wanted());
        }
        rejected.into_iter().for_each(|(peer, reason)| {
            self.expect_disconnect(env, peer, Disconnect::Refused(reason));
        });
    }

    pub(super) fn close(&mut self, env: &mut BenchEnv, peer: NodeId) {
        let VolatileState { open, writes, .. } = &mut self.life;
        if open.remove(&peer).is_some() {
            self.should.insert(ConnectionEvent::Closed(peer));
            if open.is_empty() && writes.state == writes::State::Joined && writes.turn_away() {
                env.mark("refuses writes when the last peer goes");
            }
        }
    }

    pub(super) fn expect_disconnect(
        &mut self,
        env: &mut BenchEnv,
        peer: NodeId,
        reason: Disconnect,
    ) {
        env.mark(door(&reason));
        self.close(env, peer);
        self.should.insert(ConnectionEvent::Door(peer, reason));
        if let Disconnect::Refused(reason) = reason {
            self.should.insert(ConnectionEvent::Refusal(peer, reason));
        }
        let VolatileState {
            greeted, disconnect_counts: counts, recent_disconnects: recent, ..
        } = &mut self.life;
        greeted.remove(&peer);
        *counts.entry(reason).or_default() += 1;
        recent.retain(|(other, ..)| *other != peer);
        recent.push((peer, reason, env.wall()));
        recent.drain(..recent.len().saturating_sub(RECENT_DISCONNECTS));
    }
}
