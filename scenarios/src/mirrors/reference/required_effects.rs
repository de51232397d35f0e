//! Checks that a mirror acts on each input in the same step, and writes no redundant record.

use quorate_core::hash::Hash;
use quorate_core::machine::{Input, NodeId};
use quorate_core::mirror::accounting::Lease;
use quorate_core::mirror::{Body, Command, Entitled, Eviction, Message, Mirror};

use super::{MirrorCause, MirrorChecker, MirroredStore, RequiredResponse};

/// Time after which an unauthorized peer is disconnected.
const STRANGER_MS: u64 = 10_000;
/// Interval at which the mirror's clock is recorded while any lease or removal depends on it.
const CLOCK_MS: u64 = 60_000;

impl MirrorChecker {
    pub(super) fn knows(&self, peer: &NodeId) -> bool {
        self.members.contains(peer)
            || self.trusted.contains_key(peer)
            || self.promised.contains_key(peer)
    }

    pub(super) fn comes(&mut self, peer: NodeId) {
        self.strangers.remove(&peer);
        if self.terms.is_some() && !self.knows(&peer) {
            self.strangers.insert(peer, self.now.after_ms(STRANGER_MS));
        }
    }

    /// Notes the effects that an input must have by the end of the step.
    pub(super) fn note_required(&mut self, input: &Input<Mirror>) {
        let Some(terms) = self.terms else { return };
        self.to_write = match input {
            &Input::Command(Command::Trust { node, trust: Some(trust) }) => {
                Some(Body::Trusted { node, trust })
            }
            &Input::Command(Command::Trust { node, trust: None }) => {
                self.trusted.contains_key(&node).then_some(Body::Distrusted(node))
            }
            Input::Message { from, message: Message::Noted(serial) } => {
                let untold =
                    self.evictions.get(serial).filter(|it| it.owner == Some(*from) && !it.told);
                untold.map(|it| Body::Evicted(Eviction { told: true, ..*it }))
            }
            _ => None,
        };
        self.to_collect = match input {
            Input::Command(Command::Collect { low_bytes }) => Some(*low_bytes),
            Input::Command(Command::Measured { .. } | Command::Surveyed) => {
                (self.staying_bytes() > terms.high_bytes()).then(|| terms.low_bytes())
            }
            _ => None,
        };
    }

    /// Returns whether a record changes the logged state.
    pub(super) fn changes_state(&mut self, body: &Body) -> bool {
        self.written.0 = self.now;
        match body {
            Body::Store { founding, .. } => !self.held.contains_key(&founding.store()),
            Body::Lease { store, owner, lease, granted } => {
                // An owner's quota is recorded again before another of its leases ends.
                let outlasts =
                    !lease.ended && self.stores_of(owner).len() > 1 && !self.is_leasing();
                self.cause == MirrorCause::Distrusts(*owner)
                    || outlasts
                    || self.changes(store, owner, lease, *granted)
            }
            Body::Leaving { store, .. } => {
                self.held.get(store).is_some_and(|mirrored| mirrored.leaving.is_none())
            }
            Body::Spared(store) => {
                self.held.get(store).is_some_and(|mirrored| mirrored.leaving.is_some())
            }
            Body::Trusted { .. } | Body::Distrusted(_) => {
                self.to_write.take().as_ref() == Some(body)
            }
            Body::Evicted(eviction) if self.evictions.contains_key(&eviction.serial) => {
                self.to_write.take().as_ref() == Some(body)
            }
            Body::Clock => {
                let before = std::mem::replace(&mut self.written.1, self.now);
                self.needs_its_time() && before.after_ms(CLOCK_MS) <= self.now
            }
            _ => true,
        }
    }

    /// Returns whether a lease record is needed. An extension by less than 1 % is not recorded.
    fn changes(&self, store: &Hash, owner: &NodeId, lease: &Lease, granted: Option<u64>) -> bool {
        let Some(existing) = self.held.get(store).and_then(|mirrored| mirrored.leases.get(owner))
        else {
            return true;
        };
        if existing.ended || lease.ended {
            return existing.ended != lease.ended;
        }
        let longer =
            existing.until_ms + self.terms.map_or(0, |terms| terms.lease_ms) / 100 < lease.until_ms;
        longer
            || existing.priority != lease.priority
            || granted != self.promised.get(owner).copied()
    }

    fn is_leasing(&self) -> bool {
        self.owed.iter().any(|owed| matches!(owed, RequiredResponse::Lease(..)))
    }

    fn needs_its_time(&self) -> bool {
        self.held.values().any(|mirrored| mirrored.is_leased() || mirrored.leaving.is_some())
    }

    /// Returns whether a restart would extend every lease by more than a minute.
    pub(super) fn loses_time(&self) -> bool {
        self.needs_its_time() && self.written.0.after_ms(CLOCK_MS) < self.now
    }

    /// Returns whether an unauthorized peer is still connected after its deadline.
    pub(super) fn bears_strangers(&mut self) -> bool {
        let over = self.strangers.iter().filter(|(_, until)| **until <= self.now);
        let (known, left): (Vec<NodeId>, _) =
            over.map(|(peer, _)| *peer).partition(|peer| self.knows(peer));
        self.strangers.retain(|peer, _| !known.contains(peer));
        !left.is_empty()
    }

    /// Returns whether an unleased store exists that is not scheduled for removal.
    pub(super) fn has_idle(&self) -> bool {
        self.held.values().any(|mirrored| mirrored.leaving.is_none() && !mirrored.is_leased())
    }

    /// Checks that the step's input has taken effect.
    pub(super) fn check_required(&mut self) -> Result<(), String> {
        if let Some(body) = self.to_write.take() {
            return Err(format!(
                "a change must be recorded in the same step: {body:?} was not written"
            ));
        }
        let stays = |mirrored: &MirroredStore| mirrored.leaving.is_none();
        let left = match self.cause {
            MirrorCause::Evicts(store) => self
                .held
                .get(&store)
                .is_some_and(|mirrored| stays(mirrored) || mirrored.is_leased()),
            MirrorCause::Deletes(owner, store) => self.held.get(&store).is_some_and(|mirrored| {
                let last = mirrored.leases.contains_key(&owner) && !mirrored.is_leased();
                mirrored.leases(&owner) || last && stays(mirrored)
            }),
            MirrorCause::Time | MirrorCause::Collects(_) | MirrorCause::Distrusts(_) => false,
        };
        let crowded =
            self.to_collect.take().is_some_and(|low| self.surveyed && self.staying_bytes() > low);
        if left
            || crowded
                && (self.has_idle() || self.promised.keys().any(|owner| self.has_too_much(owner)))
        {
            return Err(format!(
                "a deletion, eviction or collection must take effect in the same step: a store remains after {:?}",
                self.cause
            ));
        }
        Ok(())
    }

    /// Checks the reported reason for admitting each connected peer, and that the watermarks are 90
    /// % and 80 % of the quota.
    pub(super) fn explains(&self, mirror: &Mirror) -> Result<(), String> {
        for peer in &self.linked {
            let why = match () {
                () if self.members.contains(peer) => Some(Entitled::Member),
                () if self.trusted.contains_key(peer) => Some(Entitled::Trusted),
                () => self.tokens.may_have(peer).then_some(Entitled::Token),
            };
            if mirror.lets_in(peer) != why {
                return Err(format!(
                    "a mirror must report why a peer is admitted: expected {why:?} for {peer:?}, found a different reason"
                ));
            }
        }
        let near = |bytes: u64, tenths: u64, of: u64| bytes.abs_diff(of / 10 * tenths) < 100;
        match self.terms {
            Some(it)
                if !near(it.high_bytes(), 9, it.quota_bytes)
                    || !near(it.low_bytes(), 8, it.quota_bytes) =>
            {
                Err("collection must start at 90 % of the quota and stop at 80 %, but the watermarks differ".to_owned())
            }
            _ => Ok(()),
        }
    }
}
