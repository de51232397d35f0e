//! The store, which ties together the chains, the merged state, the membership and the orphans.
//!
//! The store is a node's data layer. It takes local and received entries, classifies each (applied,
//! waiting, duplicate, rejected, or one side of a fork), and reports the results as a list of
//! [`Outcome`]s. It performs no I/O: the node turns outcomes into records, pushes, requests and
//! events. A restart rebuilds the store by replay. The same log yields the same decisions, because
//! each record holds the wall-clock time that the original decisions used.
//!
//! An entry passes these checks in order: *authentic?* ([`crate::sigchain::authenticate`]) → *for
//! this store, by a member, and not above its cut?* → *new?* (otherwise it is a duplicate or a
//! fork) → *predecessor present?* → *cited entries present?* → *timestamp not in the future?* It is
//! then applied, and the orphans that waited for it are retried, iteratively and never recursively.
//!
//! **The store's ID commits to its founder**, so the ID alone, as found in a ticket, is enough to
//! verify every entry, invitation and removal from an untrusted peer.

mod base_checkpoint;
mod change;
mod image;
mod keys;
mod outcome;
mod sealing;
#[cfg(test)]
mod tests;
mod validation;
mod write;

use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::sync::Arc;
use alloc::vec::Vec;

use quorate_machine::sorted::SortedSet;
use quorate_machine::{NodeId, Time, WallTime};
use serde::{Deserialize, Serialize};

use crate::dag::{Dag, Write};
use crate::entry::{Entry, Link};
use crate::frontier::Tip;
use crate::hash::Hash;
use crate::hlc::Clock;
use crate::identity::{Identity, Verify};
use crate::membership::{Membership, State};
use crate::orphans::Orphans;
use crate::seal::{CurrentEpoch, Keyring};
use crate::sigchain::{Chains, Fork, ForkProof, MAX_PROOF_RUN, Meta, ProofError, authenticate};

use sealing::Undecrypted;
use validation::Incoming;

pub use base_checkpoint::{BaseCheckpoint, Readers};
pub use change::{Change, TooMuch, WriteError};
pub use outcome::{Outcome, Refusal};
pub use sealing::Sealing;

/// Target size in bytes of a page: a batch of entries that is read from the log, or sent over a
/// fast link.
pub const PAGE_BYTES: usize = 128 * 1024;
quorate_machine::limit!(pub PAGE_BYTES: usize, 512..=4_096);
/// Maximum number of entries in a page.
pub const PAGE_ENTRIES: usize = 1024;
quorate_machine::limit!(pub PAGE_ENTRIES: usize, 2..=16);

/// A store's genesis record: its founder, and a nonce that distinguishes that founder's stores.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Founding {
    /// The node that created the store.
    pub founder: NodeId,
    /// A random value chosen at creation.
    pub nonce: [u8; 16],
}

impl Founding {
    /// Returns the store's ID.
    #[must_use]
    pub fn store(&self) -> Hash {
        let mut hasher = blake3::Hasher::new_derive_key("quorate 2026 store id");
        hasher.update(&self.founder.0);
        hasher.update(&self.nonce);
        Hash(*hasher.finalize().as_bytes())
    }
}

/// This node's replica of a store.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Store {
    me: NodeId,
    founding: Founding,
    id: Hash,
    #[serde(skip, default = "crate::identity::default_verify")]
    verify: Verify,
    chains: Chains,
    dag: Dag,
    membership: Arc<Membership>,
    orphans: Orphans,
    forks: BTreeMap<NodeId, Proven>,
    rest: Arc<BaseCheckpoint>,
    clock: Clock,
    next_position: u64,
    applied: u64,
    moved_tips: BTreeSet<NodeId>,
    /// Replayed entries that are not valid, possibly only because the log records with the relevant
    /// membership changes are or were damaged.
    strays: Vec<Incoming>,
    /// The keys of an encrypted store. A node that only holds the store has none.
    keyring: Arc<Keyring>,
    unread: Undecrypted,
    /// A cache of the current key epoch. The outer `None` means that it has not been computed.
    current_epoch_cache: Option<Option<CurrentEpoch>>,
    keys_moved: bool,
}

/// A proven fork and its proof.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Proven {
    /// The fork.
    pub fork: Fork,
    /// The proof.
    pub proof: ForkProof,
    /// The log position of the proof's record.
    pub position: u64,
}

/// The source and time of a batch of entries: the external inputs to the store's decisions.
#[derive(Clone, Copy, Debug)]
pub struct Arrival {
    /// The peer that sent the batch.
    pub from: NodeId,
    /// The monotonic clock.
    pub now: Time,
    /// The wall clock.
    pub wall: WallTime,
}

impl Store {
    /// Creates an empty replica for the node `me`. `first_position` is the log position of its
    /// first record.
    #[must_use]
    pub fn new(me: NodeId, founding: Founding, verify: Verify, first_position: u64) -> Store {
        let mut store = Store {
            me,
            founding,
            id: founding.store(),
            verify,
            chains: Chains::default(),
            dag: Dag::default(),
            membership: Arc::new(Membership::new(founding.founder)),
            orphans: Orphans::default(),
            forks: BTreeMap::new(),
            rest: Arc::default(),
            clock: Clock::default(),
            next_position: first_position,
            applied: 0,
            moved_tips: BTreeSet::new(),
            strays: Vec::new(),
            keyring: Arc::default(),
            unread: Undecrypted::default(),
            current_epoch_cache: None,
            keys_moved: false,
        };
        store.number(founding.founder);
        store
    }

    /// Gives a new store the identity with which it unwraps keys, so that it can read encrypted
    /// entries.
    #[must_use]
    pub fn read_by(self, identity: Identity) -> Store {
        quorate_machine::invariant!(identity.id() == self.me, "a node reads with its own key");
        Store { keyring: Arc::new(Keyring::new(identity)), ..self }
    }

    /// Returns the identity that was given to [`Store::read_by`].
    pub fn identity_mut(&mut self) -> Option<&mut Identity> {
        Arc::make_mut(&mut self.keyring).identity_mut()
    }

    /// Returns the store's ID.
    #[must_use]
    pub fn id(&self) -> Hash {
        self.id
    }

    /// Returns the store's genesis record.
    #[must_use]
    pub fn founding(&self) -> Founding {
        self.founding
    }

    /// Returns the store's membership.
    #[must_use]
    pub fn membership(&self) -> &Membership {
        &self.membership
    }

    /// Returns the store's chains.
    #[must_use]
    pub fn chains(&self) -> &Chains {
        &self.chains
    }

    /// Returns the merged state of all writes.
    #[must_use]
    pub fn dag(&self) -> &Dag {
        &self.dag
    }

    /// Returns the orphan buffer.
    #[must_use]
    pub fn orphans(&self) -> &Orphans {
        &self.orphans
    }

    /// Returns the lowest proven fork of each author that has one.
    #[must_use]
    pub fn forks(&self) -> &BTreeMap<NodeId, Proven> {
        &self.forks
    }

    /// Returns the hybrid logical clock.
    #[must_use]
    pub fn clock(&self) -> &Clock {
        &self.clock
    }

    /// Returns the log position of the next record.
    #[must_use]
    pub fn next_position(&self) -> u64 {
        self.next_position
    }

    /// Returns the number of stored entries: those retained by the base checkpoint, and all above
    /// it. Replicas with the same entries and base report the same number, however they got them.
    #[must_use]
    pub fn held(&self) -> u64 {
        let lasting = |chain: &crate::sigchain::Chain| {
            chain.settled().map_or(0, |prefix| prefix.retained.len() as u64)
        };
        self.chains.iter().map(|chain| chain.held() - chain.mark() + lasting(chain)).sum()
    }

    /// Returns the approximate memory use of the index of keys and entries, in bytes.
    #[must_use]
    pub fn index_bytes(&self) -> u64 {
        self.dag.bytes() + self.held() * size_of::<Meta>() as u64
    }

    /// Returns the total number of entries applied.
    #[must_use]
    pub fn applied(&self) -> u64 {
        self.applied
    }

    /// Returns whether the entry of `write` is still stored. The entry of a replaced write may have
    /// been pruned.
    #[must_use]
    pub fn is_held(&self, write: &Write) -> bool {
        self.chains.meta(write.place).is_some()
    }

    /// Returns the metadata of the entry of `write`.
    #[must_use]
    pub fn meta(&self, write: &Write) -> &Meta {
        self.chains.meta(write.place).expect("the entry of a write is stored")
    }

    /// Returns a reference to the entry of `write`.
    #[must_use]
    pub fn link(&self, write: &Write) -> Link {
        let author = self.chains.chain(write.place.author).author();
        Link { author, seq: write.place.seq, hash: self.meta(write).hash }
    }

    /// Returns the tip of `author`'s chain, as it is reported to peers. A non-member's tip is
    /// always absent, even if some of its entries are stored.
    #[must_use]
    pub fn tip(&self, author: &NodeId) -> Tip {
        let Some(member) = self.membership.author(author) else { return Tip::absent(*author) };
        let empty = Tip { closed: member.limit.is_some(), ..Tip::absent(*author) };
        self.chains.of(author).map_or(empty, |chain| chain.tip())
    }

    /// Returns a digest of the readable state: the live heads of every slot, and the membership. It
    /// ignores entries above cuts and pruned history, so replicas that read the same have equal
    /// digests. Scans every slot.
    #[must_use]
    pub fn digest(&self) -> Hash {
        let mut hasher = blake3::Hasher::new_derive_key("quorate 2026 store state");
        hasher.update(&self.id.0);
        for (name, heads) in self.dag.slots_from(&[]) {
            let live = heads.iter().filter(|head| head.is_live());
            let count = live.clone().count() as u64;
            if count == 0 {
                continue;
            }
            hasher.update(&(name.len() as u64).to_le_bytes());
            hasher.update(&name);
            hasher.update(&count.to_le_bytes());
            for head in live {
                hasher.update(&self.meta(head).hash.0);
            }
        }
        for (node, member) in self.membership.authors() {
            hasher.update(&node.0);
            hasher.update(&member.limit.unwrap_or(u64::MAX).to_le_bytes());
            if member.state == State::Mirror {
                hasher.update(b"mirror");
            }
        }
        Hash(*hasher.finalize().as_bytes())
    }

    /// Returns the tips that have changed since the last call.
    pub fn take_moved_tips(&mut self) -> Vec<Tip> {
        if self.moved_tips.is_empty() {
            return Vec::new();
        }
        let moved = core::mem::take(&mut self.moved_tips);
        moved.iter().map(|author| self.tip(author)).collect()
    }

    /// Allocates a log position for one of the node's other records.
    pub fn take_position(&mut self) -> u64 {
        self.next_position += 1;
        self.next_position - 1
    }

    /// Processes a batch of entries from a peer.
    pub fn ingest(&mut self, mut batch: Vec<Entry>, arrival: Arrival, out: &mut Vec<Outcome>) {
        let Arrival { from, now, wall } = arrival;
        batch.retain(|entry| {
            bug!(duplicate_applied_twice => return true);
            !self.has(entry)
        });
        let named_prev = |author: &NodeId, seq| {
            let next = self.orphans.get(author, seq + 1)?;
            Some((next.entry.header().prev, next.entry.header().hlc))
        };
        let mut authentic = authenticate(&batch, self.verify, named_prev).into_iter();
        let mut conflicts = SortedSet::new();
        let mut batch = batch.into_iter();
        while let (Some(entry), Some(authentic)) = (batch.next(), authentic.next()) {
            let link = entry.link();
            if entry.header().store != self.id {
                out.push(Outcome::Refused { link, from, reason: Refusal::WrongStore });
                continue;
            }
            if !authentic {
                out.push(Outcome::Refused { link, from, reason: Refusal::NotAuthentic });
                continue;
            }
            if self.contradicts(&entry) {
                // Report only an author's first conflict, which is the lowest.
                if !conflicts.insert(link.author) {
                    continue;
                }
                let theirs = self.branch_headers(&entry, batch.as_slice());
                out.push(Outcome::Conflict { author: link.author, seq: link.seq, theirs });
                continue;
            }
            let incoming = Incoming::new(entry, from, now);
            self.process_queue(VecDeque::from([incoming]), wall, out);
        }
    }

    /// Replays the entry at log position `position`. `wall` is the wall-clock time stored with it.
    /// A `sheltered` entry with a missing dependency is retained until the dependency arrives or
    /// [the exemption ends](Store::end_shelter). This is needed because an entry refetched after
    /// damage is appended to the end of the log.
    pub fn restore(
        &mut self,
        entry: Entry,
        position: u64,
        wall: WallTime,
        sheltered: bool,
    ) -> Vec<Outcome> {
        let mut out = Vec::new();
        self.next_position = position + 1;
        if self.is_settled(&entry.header().author, entry.header().seq) {
            // The entry was pruned, but a crash prevented the deletion of its record.
            return alloc::vec![Outcome::Forgotten(position)];
        }
        if !self.has(&entry) && !self.contradicts(&entry) {
            let from = entry.header().author;
            let position = Some(position);
            let incoming =
                Incoming { position, sheltered, ..Incoming::new(entry, from, Time::ZERO) };
            self.process_queue(VecDeque::from([incoming]), wall, &mut out);
        }
        out
    }

    /// Replays a fork proof from the log. A proof that fails verification is a damaged record, and
    /// is skipped.
    pub fn restore_proof(
        &mut self,
        proof: ForkProof,
        position: u64,
        wall: WallTime,
    ) -> Vec<Outcome> {
        let mut out = Vec::new();
        self.next_position = position;
        // A superseded proof precedes its replacement in the log, so replaying in order is correct.
        // Apply the proof even if its author is not a member now: it was one then, and may become
        // one again.
        if let Ok(fork) = proof.check(self.id, self.verify) {
            bug!(proofs_against_strangers_lapse => if self.membership.author(&fork.author).is_none() {
                self.next_position = position + 1;
                return out;
            });
            self.take_proof(fork, proof, wall, &mut out);
        }
        self.next_position = position + 1;
        out
    }

    /// Advances the log position past a replayed record that is not an entry.
    pub fn restore_position(&mut self, position: u64) {
        self.next_position = position + 1;
    }

    /// Finishes replay. The orphans' original arrival times are unknown, so their timeouts start
    /// now.
    pub fn restored(&mut self, now: Time) {
        self.orphans.restart_clock(now);
        self.strays.iter_mut().for_each(|stray| stray.since = now);
    }

    /// Ends the replayed orphans' exemption from quotas and expiry, once the log is known to be
    /// complete. Returns the log positions of the entries dropped as a result.
    pub fn end_shelter(&mut self) -> Vec<u64> {
        let height = |author: &NodeId| self.chains.of(author).map_or(0, |chain| chain.height());
        let mut dropped = self.orphans.end_shelter(height);
        dropped.extend(self.strays.drain(..).filter_map(|stray| stray.position));
        dropped
    }

    /// Returns whether some of this node's own entries are retained only by the exemption for
    /// replayed entries.
    #[must_use]
    pub fn shelters_own(&self) -> bool {
        self.orphans.of(self.own_key(), 0).any(|orphan| orphan.sheltered)
            || self.strays.iter().any(|stray| self.is_own(&stray.entry.header().author))
    }

    /// Releases the parked entries whose timestamps are no longer in the future.
    pub fn unpark(&mut self, wall: WallTime, out: &mut Vec<Outcome>) {
        let due = |entry: &Entry| !entry.header().hlc.is_future(wall);
        let queue: VecDeque<Incoming> =
            self.orphans.unparked(due).into_iter().map(Incoming::again).collect();
        if !queue.is_empty() {
            out.push(Outcome::Released(wall));
            self.process_queue(queue, wall, out);
        }
    }

    /// Applies the orphans that have waited too long for entries that they cite, and drops the
    /// other expired orphans.
    ///
    /// A citation declares which writes an entry replaces. Waiting for the cited entry only ensures
    /// that readers see causes before effects, and cannot be mandatory. Whether a citation can be
    /// satisfied depends on the membership and the cuts, which change. One node may thus have had
    /// nothing to wait for, while another would wait forever.
    pub fn expire(&mut self, now: Time, wall: WallTime, out: &mut Vec<Outcome>) {
        // A waiver may release entries that have other overdue citations, so repeat. Each round
        // makes progress.
        let mut overdue = self.orphans.overdue(now);
        while !overdue.is_empty() {
            for (author, seq) in overdue {
                self.waive(&author, seq, wall, out);
            }
            overdue = self.orphans.overdue(now);
        }
        out.extend(self.orphans.expire(now).into_iter().map(Outcome::Forgotten));
    }

    /// Applies the orphan of `author` at `seq`, if it is still buffered, without waiting for the
    /// entries that it cites. Then retries the orphans that were waiting for it.
    pub fn waive(&mut self, author: &NodeId, seq: u64, wall: WallTime, out: &mut Vec<Outcome>) {
        if let Some(orphan) = self.orphans.remove(*author, seq) {
            out.push(Outcome::Waived(orphan.entry.link()));
            let incoming = Incoming { waived: true, ..Incoming::again(orphan) };
            self.process_queue(VecDeque::from([incoming]), wall, out);
        }
    }

    /// Verifies and applies a fork proof, which was received from a peer or built locally.
    ///
    /// # Errors
    ///
    /// If the proof is invalid.
    pub fn prove(
        &mut self,
        proof: ForkProof,
        wall: WallTime,
        out: &mut Vec<Outcome>,
    ) -> Result<(), ProofError> {
        let fork = proof.check(self.id, self.verify)?;
        if self.membership.author(&fork.author).is_some() {
            self.take_proof(fork, proof, wall, out);
        }
        Ok(())
    }

    /// Applies a verified proof, unless the author already has a fork at the same or a lower
    /// sequence number.
    fn take_proof(&mut self, fork: Fork, proof: ForkProof, wall: WallTime, out: &mut Vec<Outcome>) {
        let existing = self.forks.get(&fork.author);
        if existing.is_some_and(|of| of.fork.seq <= fork.seq) {
            return;
        }
        let position = self.take_position();
        let proven = Proven { fork, proof: proof.clone(), position };
        let superseded = self.forks.insert(fork.author, proven);
        Arc::make_mut(&mut self.membership).forked(fork.author, fork.seq);
        out.push(Outcome::Forked { fork, position, proof });
        out.extend(superseded.map(|of| Outcome::Forgotten(of.position)));
        let mut queue = VecDeque::new();
        self.recount_members(&mut queue, out);
        self.process_queue(queue, wall, out);
    }

    /// Cuts the chain of `node` at `height`, because it was removed from the store that governs
    /// this one's membership.
    pub fn expel(&mut self, node: NodeId, height: u64, wall: WallTime, out: &mut Vec<Outcome>) {
        Arc::make_mut(&mut self.membership).expel(node, height);
        let mut queue = VecDeque::new();
        self.recount_members(&mut queue, out);
        self.process_queue(queue, wall, out);
    }

    /// Returns the hash of `author`'s entry at `seq`, whether it is applied or an orphan.
    #[must_use]
    pub fn hash_at(&self, author: &NodeId, seq: u64) -> Option<Hash> {
        let applied = self.chains.of(author).and_then(|chain| chain.get(seq)).map(|meta| meta.hash);
        applied.or_else(|| self.orphans.get(author, seq).map(|orphan| orphan.entry.hash()))
    }

    /// Returns the log positions of `author`'s entries from `seq` onwards, including orphans. They
    /// form one side of a fork proof, and may be more than it needs.
    #[must_use]
    pub fn story_positions(&self, author: &NodeId, seq: u64) -> Vec<u64> {
        let chain = self.chains.of(author);
        let height = chain.map_or(0, |chain| chain.held());
        let applied = (seq..=height).filter_map(|seq| chain.and_then(|chain| chain.get(seq)));
        let waiting = self.orphans.of(*author, seq.max(height + 1));
        applied
            .map(|meta| meta.position)
            .chain(waiting.map(|orphan| orphan.position))
            .take(MAX_PROOF_RUN)
            .collect()
    }

    /// Returns the log positions of the entries in the [invitation](crate::invitation) of `guest`:
    /// the path of admissions from the founder to `guest`, with the entries that introduce the
    /// inviters' later keys.
    #[must_use]
    pub fn invitation_positions(&self, guest: &NodeId) -> Vec<u64> {
        let (members, mut positions) = (&self.membership, Vec::new());
        // A voter that approves the founder's key may have been invited by that key.
        let (mut next, mut seen) = (members.invitation(guest), SortedSet::new());
        while let Some((by, seq)) = next.filter(|(by, _)| seen.insert(*by)) {
            let chain = self.chains.of(&by);
            positions.extend(chain.and_then(|chain| chain.get(seq)).map(|meta| meta.position));
            let is_first_key = members.node_of(&by) == by;
            next = if is_first_key { members.invitation(&by) } else { members.introduction(&by) };
        }
        positions.reverse();
        positions
    }

    /// Returns whether the author's signature on `entry` is valid.
    #[must_use]
    pub fn is_signed(&self, entry: &Entry) -> bool {
        entry.is_signed(self.verify)
    }

    /// Asserts the invariants between the store's components.
    pub fn check(&self) {
        self.orphans.check();
        // Both are sorted by ID, so one pass is enough. That matters because this check runs after
        // every step.
        let mut members = self.membership.authors().peekable();
        for chain in self.chains.by_author() {
            let author = chain.author();
            while members.next_if(|(node, _)| **node < author).is_some() {}
            let member = members.peek().filter(|(node, _)| **node == author);
            let cut = member.map_or(Some(0), |(_, member)| member.limit);
            assert_eq!(chain.cut(), cut, "a chain's cut matches its author's membership limit");
            let is_whole = cut.is_none_or(|cut| cut >= chain.mark());
            assert!(is_whole || member.is_none(), "a chain is never cut below its checkpoint");
        }
    }

    /// Returns whether every author that the base checkpoint covers is a known member. This is
    /// false only if a retained entry was damaged.
    #[must_use]
    pub fn knows_settled_authors(&self) -> bool {
        self.rest
            .marks
            .iter()
            .all(|mark| mark.height == 0 || self.membership.author(&mark.author).is_some())
    }
}
