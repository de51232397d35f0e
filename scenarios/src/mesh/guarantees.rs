//! Guarantees that users take for granted and that comparing stores cannot check:
//!
//! - A node applies writes in request order and answers every write.
//! - A node that refuses writes does not write entries of its own either.
//! - A removed member cannot decrypt entries written by members that knew of the removal.
//! - A silent peer is declared dead within the documented time window, and is reconnected soon
//!   after it returns.

use quorate_core::entry::{Entry, Op};
use quorate_core::hash::Hash;
use quorate_core::identity::Identity;
use quorate_core::machine::NodeId;
use quorate_core::machine::sorted::SortedMap;
use quorate_core::membership::State;
use quorate_core::seal::{EntryPosition, Key, wraps};
use quorate_core::store::Store;
use quorate_sim::{SimTime, System, View, ms, secs};

use super::Mesh;
use super::ledger::WriteOutcome;
use super::model::Model;
use super::model::members::{Outside, Stands};
use crate::actor::Actor;

/// The window in which a silent peer is declared dead. Its last message may be a second old, and it
/// is then suspected for five seconds.
const DEAD_US: (u64, u64) = (ms(6_000), secs(11));
/// Time within which a returning peer must be reconnected.
const MET_US: u64 = secs(6);

impl Mesh {
    /// Checks that writes are applied in request order.
    pub(super) fn check_order(node: usize, actor: &Actor) -> Result<(), String> {
        match actor.overtook {
            Some(ticket) => Err(format!(
                "writes must be applied in request order: node {node} applied write {ticket} before an earlier one"
            )),
            None => Ok(()),
        }
    }

    /// Checks that a node's chain does not grow while it refuses writes, unless peers return its
    /// lost entries.
    pub(super) fn check_own_chain(
        &mut self,
        node: usize,
        view: &View<'_, Self>,
    ) -> Result<(), String> {
        let Some(actor) = view.machine(node) else { return Ok(()) };
        let chain = actor.node.store().and_then(|store| store.chains().of(&view.id(node)));
        let stored = chain.map_or(0, |chain| chain.held());
        let grew = self.own_heights[node].replace(stored).is_some_and(|before| before < stored);
        let is_given =
            self.lossy.contains(&node) || self.liars.contains(&node) || self.torn_is_damage;
        if grew && !is_given && !actor.node.status().writable {
            return Err(format!(
                "a node that refuses writes must not extend its chain: node {node} wrote entry {stored}"
            ));
        }
        Ok(())
    }

    /// Checks at the end that nothing is pending and that no removed member is dialled.
    pub(super) fn check_promises(
        &self,
        node: usize,
        store: &Store,
        actor: &Actor,
    ) -> Result<(), String> {
        let waits = !self.liars.is_empty() || !self.absent.is_empty();
        if let Some(ticket) = actor.unanswered.front().filter(|_| !waits) {
            return Err(format!(
                "every write must be answered: node {node} has not answered write {ticket}"
            ));
        }
        let is_removed = |peer: &NodeId| {
            store.membership().get(peer).is_some_and(|member| member.state == State::Removed)
        };
        let is_whole = actor.node.status().damaged == 0;
        if let Some(contact) = actor.node.contacts().find(|it| is_whole && is_removed(&it.node)) {
            return Err(format!(
                "a removed member's contact must be dropped: node {node} retains {contact:?}"
            ));
        }
        if actor.node.awaits_snapshot() {
            return Err(format!(
                "every snapshot transfer must end: node {node} is still waiting for one"
            ));
        }
        if actor.node.is_said_to_be_removed() && !self.dials && self.few.is_none() {
            return Err(format!("a member must not report being removed: node {node} does"));
        }
        Ok(())
    }

    /// Checks that a partitioned node is declared dead in time, and is reconnected after it
    /// returns.
    pub(super) fn check_silence(&self, node: usize, view: &View<'_, Self>) -> Result<(), String> {
        let Some((away, from, until)) = self.expect.falls_silent else { return Ok(()) };
        let now = view.now();
        let Some(actor) = view.machine(node) else { return Ok(()) };
        let late = now >= from.after_us(DEAD_US.1) && now < until;
        let back = now >= until.after_us(MET_US);
        if !late && !back {
            return Ok(());
        }
        let open: SortedMap<_, _> =
            actor.node.peers().into_iter().map(|peer| (peer.node, peer.open)).collect();
        for other in (0..self.nodes).filter(|other| (*other == away) != (node == away)) {
            let open = open.get(&self.id(other)).copied().unwrap_or(false);
            if late && open {
                return Err(format!(
                    "a silent peer must be declared dead within 11 s: node {node} still considers \
                     node {other} alive, silent since {from:?}"
                ));
            }
            if back && !open {
                return Err(format!(
                    "a returning peer must be reconnected within 6 s: node {node} has not \
                     reconnected to node {other}, reachable since {until:?}"
                ));
            }
        }
        Ok(())
    }

    /// Returns whether a peer may be declared dead at `now`.
    pub(super) fn may_be_dead(&self, now: SimTime) -> bool {
        let silent = self.expect.falls_silent;
        silent.is_none_or(|(_, from, until)| {
            now >= from.after_us(DEAD_US.0) && now < until.after_us(MET_US)
        })
    }

    /// Checks forward and backward secrecy, assuming that the attacker has all entries in `store`,
    /// the store of `node`. A removed member cannot decrypt entries whose author knew of the
    /// removal. A member without access to history cannot decrypt entries whose author did not know
    /// of it yet.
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
            // A removed mirror may have been invited as a member since.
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
                        keys.get(epoch)?.open(&EntryPosition::of(entry), nonce, text)
                    }
                    _ => None,
                }) else {
                    continue;
                };
                if self.is_secret(model, entry, other) {
                    let (by, at) = (self.name(&entry.header().author), entry.header().seq);
                    let by = by.unwrap_or_default();
                    return Err(format!(
                        "an excluded node must not be able to decrypt an entry: node {other} can \
                         read entry {at} of {by}: {plain:?}"
                    ));
                }
            }
        }
        Ok(())
    }

    /// Returns whether the author of `entry` knew that `reader` must not read it.
    fn is_secret(&self, model: &Model, entry: &Entry, reader: usize) -> bool {
        let written = self.ledger.happened.iter().find_map(|happened| match &**happened {
            WriteOutcome::Written(written) => Some(written).filter(|it| it.hash == entry.hash()),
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

/// Returns the keys that `reader` can derive from `entries`, by epoch.
fn overheard(reader: &Identity, entries: &[Entry]) -> SortedMap<Hash, Key> {
    let mut keys: SortedMap<Hash, Key> = SortedMap::new();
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
