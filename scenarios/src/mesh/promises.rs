//! What people count on without thinking of it, and what no comparison of stores shows:
//!
//! - what is written at a node is done in the order in which it was asked for, and every write is answered;
//! - a node that may not write does not do so by itself either;
//! - nobody talks to whoever was removed, and that one reads nothing that was sealed by whoever knew of it;
//! - who falls silent is taken for dead as soon as the documentation says, and no sooner, and is met again soon.

use std::collections::BTreeMap;

use quorate_core::entry::{Entry, Op};
use quorate_core::hash::Hash;
use quorate_core::identity::Identity;
use quorate_core::machine::NodeId;
use quorate_core::membership::State;
use quorate_core::seal::{Key, Place, wraps};
use quorate_core::store::Store;
use quorate_sim::{SimTime, System, View, ms, secs};

use super::Mesh;
use super::ledger::Happened;
use super::model::Model;
use super::model::members::{Outside, Stands};
use crate::actor::Actor;

/// Whoever says nothing is taken for dead between these times: it may have said its last a second before, and is then
/// suspected for five seconds.
const DEAD_US: (u64, u64) = (ms(6_000), secs(11));
/// So soon it is met again.
const MET_US: u64 = secs(6);

impl Mesh {
    /// One write follows the other.
    pub(super) fn check_order(node: usize, actor: &Actor) -> Result<(), String> {
        match actor.overtook {
            Some(ticket) => Err(format!("node {node} did write {ticket} before an earlier one")),
            None => Ok(()),
        }
    }

    /// Its chain does not grow while it refuses to write, unless it is given back what it had lost.
    pub(super) fn check_own_chain(
        &mut self,
        node: usize,
        view: &View<'_, Self>,
    ) -> Result<(), String> {
        let Some(actor) = view.machine(node) else { return Ok(()) };
        let chain = actor.node.store().and_then(|store| store.chains().of(&view.id(node)));
        let held = chain.map_or(0, |chain| chain.held());
        let grew = self.own_heights[node].replace(held).is_some_and(|before| before < held);
        let is_given =
            self.lossy.contains(&node) || self.liars.contains(&node) || self.torn_is_damage;
        if grew && !is_given && !actor.node.status().writable {
            return Err(format!("node {node} has written entry {held}, and may not write"));
        }
        Ok(())
    }

    /// Nobody waits for an answer, and nobody who was removed is let in.
    pub(super) fn check_promises(
        &self,
        node: usize,
        store: &Store,
        actor: &Actor,
    ) -> Result<(), String> {
        let waits = !self.liars.is_empty() || !self.absent.is_empty();
        if let Some(ticket) = actor.unanswered.front().filter(|_| !waits) {
            return Err(format!("node {node} has not answered write {ticket}"));
        }
        let gone = |peer: &NodeId| {
            store.membership().get(peer).is_some_and(|member| member.state == State::Removed)
        };
        let is_whole = actor.node.status().damaged == 0;
        if let Some(contact) = actor.node.contacts().find(|it| is_whole && gone(&it.node)) {
            return Err(format!("node {node} keeps {contact:?}, who was removed"));
        }
        if actor.node.awaits_snapshot() {
            return Err(format!("node {node} still waits for a snapshot"));
        }
        if actor.node.is_said_to_be_removed() && !self.dials && self.few.is_none() {
            return Err(format!("node {node} belongs, and says that it was removed"));
        }
        match actor.node.peers().into_iter().find(|peer| peer.open && gone(&peer.node)) {
            Some(peer) => {
                let peer = self.name(&peer.node).unwrap_or_default();
                Err(format!("node {node} still talks to {peer}, which was removed"))
            }
            None => Ok(()),
        }
    }

    /// Whoever was cut off counts as dead in time, and is met again.
    pub(super) fn check_silence(&self, node: usize, view: &View<'_, Self>) -> Result<(), String> {
        let Some((away, from, until)) = self.expect.falls_silent else { return Ok(()) };
        let now = view.now();
        let Some(actor) = view.machine(node) else { return Ok(()) };
        let late = now >= from.after_us(DEAD_US.1) && now < until;
        let back = now >= until.after_us(MET_US);
        if !late && !back {
            return Ok(());
        }
        let open: BTreeMap<_, _> =
            actor.node.peers().into_iter().map(|peer| (peer.node, peer.open)).collect();
        for other in (0..self.nodes).filter(|other| (*other == away) != (node == away)) {
            let open = open.get(&self.id(other)).copied().unwrap_or(false);
            if late && open {
                return Err(format!("node {node} takes {other} for alive, silent since {from:?}"));
            }
            if back && !open {
                return Err(format!("node {node} has not met {other} again, back since {until:?}"));
            }
        }
        Ok(())
    }

    /// Whether somebody may be taken for dead now.
    pub(super) fn may_be_dead(&self, now: SimTime) -> bool {
        let silent = self.expect.falls_silent;
        silent.is_none_or(|(_, from, until)| {
            now >= from.after_us(DEAD_US.0) && now < until.after_us(MET_US)
        })
    }

    /// Who was removed has no key to what was sealed by who knew of that; nor has who reads from some time on to what was
    /// sealed by who had not heard of it: not if it got hold of all that `node` has, whose `store` this is.
    pub(super) fn check_secrets(
        &self,
        model: &Model,
        (node, store): (usize, &Store),
        view: &View<'_, Self>,
    ) -> Result<(), String> {
        if !self.expect.sealed || !self.liars.is_empty() || self.lied {
            return Ok(());
        }
        let is_kept_out = |other: &usize| {
            let member = store.membership().get(&self.id(*other));
            let removed = member.is_some_and(|member| member.state == State::Removed);
            // Who was removed as a mirror may have been invited since.
            removed && !self.mirrored.contains(other) || self.expect.reads_a_part == Some(*other)
        };
        let kept_out: Vec<usize> = (0..self.nodes).filter(is_kept_out).collect();
        if kept_out.is_empty() {
            return Ok(());
        }
        let records = view.log(node).iter().filter_map(|(_, record)| record.entry());
        let entries: Vec<Entry> = records.filter_map(|entry| Entry::decode(entry).ok()).collect();
        for other in kept_out {
            let keys = overheard(&self.identities[other], &entries);
            for entry in &entries {
                let Some(plain) = entry.ops().iter().find_map(|op| match op {
                    Op::Sealed { epoch, nonce, text } => {
                        keys.get(epoch)?.open(&Place::of(entry), nonce, text)
                    }
                    _ => None,
                }) else {
                    continue;
                };
                if self.is_secret(model, entry, other) {
                    let (by, at) = (self.name(&entry.header().author), entry.header().seq);
                    let by = by.unwrap_or_default();
                    return Err(format!("node {other} can read entry {at} of {by}: {plain:?}"));
                }
            }
        }
        Ok(())
    }

    /// Whether who wrote `entry` knew that `reader` is not to read it.
    fn is_secret(&self, model: &Model, entry: &Entry, reader: usize) -> bool {
        let written = self.ledger.happened.iter().find_map(|happened| match &**happened {
            Happened::Written(written) => Some(written).filter(|it| it.hash == entry.hash()),
            _ => None,
        });
        let Some(written) = written else { return false };
        let seen = |author: usize, seq: u64| seq <= written.seen[author];
        let outside = Outside { settled: written.seen.to_vec(), ..Outside::default() };
        match model.members(&seen, &outside).get(&reader).map(|member| member.stands) {
            Some(Stands::Removed) => true,
            None => self.expect.reads_a_part == Some(reader),
            Some(_) => false,
        }
    }
}

/// The keys that `reader` could have from `entries`, by epoch.
fn overheard(reader: &Identity, entries: &[Entry]) -> BTreeMap<Hash, Key> {
    let mut keys: BTreeMap<Hash, Key> = BTreeMap::new();
    loop {
        let before = keys.len();
        for entry in entries {
            for op in entry.ops() {
                let Op::Keys { epoch, members, earlier, .. } = op else { continue };
                let mine = wraps(members).filter(|wrap| wrap[..32] == reader.id().0);
                for wrap in mine {
                    let key = Key::from_wrap(reader, &entry.header().author, &epoch, wrap);
                    keys.extend(key.map(|key| (epoch, key)));
                }
                let key = keys.get(&epoch).cloned();
                let links =
                    key.iter().flat_map(|key| wraps(earlier).filter_map(|it| key.follow(it)));
                let links: Vec<Key> = links.collect();
                keys.extend(links.into_iter().map(|key| (key.epoch(), key)));
            }
        }
        if keys.len() == before {
            return keys;
        }
    }
}
