//! Mirrors and the owners of mirrored stores, as a [`System`] for the simulator.
//!
//! Each mirror has a disk of stores, which receives data up to the mirror's limits while an owner
//! is connected. Owners write, request leases, leave and return, and some lie. The system knows
//! every promised lease, the contents of every disk and every quota, and checks these properties at
//! every step:
//!
//! - No lease ends early, whatever any clock reads, unless its owner ended it or exceeded its
//!   quota.
//! - No leased store is removed from a disk.
//! - A connected owner within its quota gets its entries stored promptly, whatever other owners
//!   use.
//! - A mirror admits only owners that it trusts, and does not pass an audit of data that it has
//!   lost.
//! - A revoked token stays revoked, and a mirror cannot evade a challenge by disconnecting.
//!
//! At the end every honest owner's store is complete on every mirror that it uses, the accounts
//! match the disks, and a mirror that lost data has failed an audit.

mod coverage;
mod everything;
mod host;
mod operation;
mod owner;
pub(crate) mod pair;
mod pairs;
mod plans;
mod process;
mod properties;
mod reference;
mod state;

use std::collections::BTreeSet;

use quorate_core::entry::{Draft, Entry, Op};
use quorate_core::hash::Hash;
use quorate_core::hlc::Hlc;
use quorate_core::machine::sorted::{SortedMap, SortedSet};
use quorate_core::machine::{NodeId, WallTime};
use quorate_core::mirror::accounting::{LEASE_MS, NEW_STORE_BYTES, Reason, Terms, Trust};
use quorate_core::mirror::audit::EntryPosition;
use quorate_core::mirror::statement::{Signed, Statement, Token};
use quorate_core::mirror::tokens::Tokens;
use quorate_core::mirror::{Command, Config, Event, Eviction, Mirror, MirrorNotification, Using};
use quorate_core::store::Founding;
use quorate_sim::{HostCx, SimTime, System, View};

use crate::limits::ENTRIES_MAX;
use crate::memo::{check_what_was_signed, remembered, remembered_identity};
pub(crate) use everything::EVERYTHING;
use operation::FalseReply;
pub use operation::{MirrorOp, OwnerLie};
pub(crate) use plans::SCENARIOS;
pub use process::{MirrorProcess, ProcessCommand, ProcessEvent};
use reference::MirrorChecker;

/// Disk space of one entry, in bytes.
const ENTRY_BYTES: u64 = 1 << 20;
/// Interval at which a host measures its disk, in microseconds.
const LOOK_US: u64 = 500_000;
/// Maximum time for other members' writes to reach an owner, in microseconds.
const HEAR_US: u64 = 5_000_000;
/// Maximum time that an owner within its quota waits for other stores to be removed, in
/// microseconds.
const STARVES_US: u64 = 20_000_000;
/// Number of recent records searched for the one that justifies an event.
const LATEST: usize = 256;
/// Allowance by which clocks, disks and links may shorten a lease, in microseconds. A lease starts
/// when it is recorded, but is reported only after fsync.
const SLACK_US: u64 = 6_000_000;
/// Maximum time for a starting mirror to measure its stores, in microseconds.
const SURVEY_US: u64 = 1_500_000;
/// Average interval between an owner's audits, in milliseconds.
const AUDIT_EVERY_MS: u64 = 8_000;

/// How a mirror responds to audits after losing data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LossBehaviour {
    /// The mirror admits the loss.
    Honest,
    /// The mirror answers only the challenges that it can satisfy.
    Silent,
    /// The mirror returns other entries.
    Substitutes,
}

/// A store on a mirror's disk.
#[derive(Clone, Copy, Debug, Default)]
struct StoredCopy {
    entries: u64,
    bytes: u64,
    limit_bytes: u64,
    aside: bool,
}

/// The mirrors and store owners under test.
#[derive(Clone, Debug)]
pub struct Mirrors {
    /// The number of mirrors. Owners are numbered after them.
    pub mirrors: usize,
    /// The number of owners.
    pub owners: usize,
    /// The quotas and lease duration that each mirror offers.
    pub terms: Terms,
    /// How a mirror behaves once it has lost data.
    pub(crate) manner: LossBehaviour,
    /// The owners that every mirror trusts.
    pub(crate) trusted: BTreeSet<usize>,
    /// Maps each owner that is a member of another owner's store to that owner.
    pub(crate) shares: SortedMap<usize, usize>,
    /// Owners whose stores are not checked at the end.
    pub(crate) excused: BTreeSet<usize>,
    /// Mirrors that grant leases of the production duration.
    pub(crate) lasting: BTreeSet<usize>,
    /// Changes to whether an owner is a member of a mirror's mesh, by (owner, mirror).
    members: SortedMap<(usize, usize), bool>,
    tokens: SortedMap<usize, Tokens>,
    /// The mirror token that each owner presents, by (owner, mirror).
    carries: SortedMap<(usize, usize), Signed>,
    /// The tokens that operators have revoked, each with its owner and mirror.
    revoked: Vec<((usize, usize), Signed)>,
    /// The (owner, mirror) pairs for which the mirror has ever granted trust or a token.
    granted: SortedSet<(usize, usize)>,
    /// The mirrors to which each owner's host was asked to connect. The simulator links all nodes
    /// anyway.
    reached: SortedSet<(usize, NodeId)>,
    /// For each mirror that has joined a store, that store's owner.
    joined: SortedMap<usize, usize>,
    /// The entries of each owner's store.
    chains: SortedMap<usize, Vec<Entry>>,
    /// The mirrors that each owner uses.
    uses: SortedMap<usize, BTreeSet<usize>>,
    /// The priority of each owner's store at each mirror, which rises with every `MirrorOp::Use`.
    priorities: SortedMap<(usize, usize), u8>,
    disks: SortedMap<(usize, Hash), StoredCopy>,
    /// The percentage of entries that each mirror has lost.
    lost: SortedMap<usize, u8>,
    /// The earliest allowed end of each lease, by (mirror, store, owner).
    promises: SortedMap<(usize, Hash, NodeId), SimTime>,
    /// Since when a mirror has been missing entries of a store while connected to an owner.
    lacking: SortedMap<(usize, Hash), SimTime>,
    failed: SortedSet<(usize, usize)>,
}

impl Mirrors {
    /// Creates mirrors with space for `slots` owners of `entries` entries each.
    #[must_use]
    pub fn new(mirrors: usize, owners: usize, slots: u64, entries: u64) -> Mirrors {
        let owner_quota_bytes = NEW_STORE_BYTES + entries * ENTRY_BYTES;
        let quota_bytes = slots * owner_quota_bytes;
        Mirrors {
            mirrors,
            owners,
            terms: Terms { quota_bytes, owner_quota_bytes, lease_ms: 30_000, grace_ms: 3_000 },
            manner: LossBehaviour::Honest,
            trusted: (mirrors..mirrors + owners).collect(),
            shares: SortedMap::new(),
            excused: BTreeSet::new(),
            lasting: BTreeSet::new(),
            members: SortedMap::new(),
            tokens: SortedMap::new(),
            carries: SortedMap::new(),
            revoked: Vec::new(),
            granted: SortedSet::new(),
            reached: SortedSet::new(),
            joined: SortedMap::new(),
            chains: SortedMap::new(),
            uses: SortedMap::new(),
            priorities: SortedMap::new(),
            disks: SortedMap::new(),
            lost: SortedMap::new(),
            promises: SortedMap::new(),
            lacking: SortedMap::new(),
            failed: SortedSet::new(),
        }
    }

    /// Returns the indexes of the owners.
    pub(crate) fn owners(&self) -> impl Iterator<Item = usize> + use<> {
        self.mirrors..self.mirrors + self.owners
    }

    fn seed(node: usize) -> [u8; 32] {
        [node as u8 + 1; 32]
    }

    /// Returns the owner of the store that `owner` writes to.
    fn keeper(&self, owner: usize) -> usize {
        self.shares.get(&owner).copied().unwrap_or(owner)
    }

    /// Returns whether other owners write to the store of `owner`.
    fn is_shared(&self, owner: usize) -> bool {
        self.owners().any(|other| other != owner && self.keeper(other) == self.keeper(owner))
    }

    fn founding(&self, owner: usize) -> Founding {
        let founder = remembered_identity(Self::seed(self.keeper(owner))).id();
        Founding { founder, nonce: [0; 16] }
    }

    fn chain(&self, owner: usize) -> &[Entry] {
        self.chains.get(&self.keeper(owner)).map_or(&[], Vec::as_slice)
    }

    /// Returns the owner of a store.
    fn owner_of(&self, store: &Hash) -> Option<usize> {
        self.owners().find(|owner| self.founding(*owner).store() == *store)
    }

    fn write(&mut self, owner: usize, count: u16) {
        let (founder, store) = (self.keeper(owner), self.founding(owner).store());
        let identity = remembered_identity(Self::seed(founder));
        let chain = self.chains.entry(founder).or_default();
        for _ in 0..count {
            let seq = chain.len() as u64 + 1;
            let value = [seq as u8; 1500];
            let ops = [Op::Put { key: b"key", value: &value }];
            let prev = chain.last().map_or(Hash::ZERO, Entry::hash);
            let draft = Draft { store, seq, prev, parents: Vec::new(), hlc: Hlc(seq), ops: &ops };
            chain.push(
                Entry::sign(&identity, draft).expect("the entry should be within the size limit"),
            );
        }
    }

    /// Returns the command that describes an owner's store to its state machine.
    fn own(&self, owner: usize) -> Command {
        let entries = self.chain(owner).len() as u64;
        Command::Own { founding: self.founding(owner), contacts: Vec::new(), entries }
    }

    fn using(&self, owner: usize, mirror: usize) -> Using {
        let token = self.carries.get(&(owner, mirror)).cloned();
        let priority = self.priorities.get(&(owner, mirror)).copied().unwrap_or_default();
        let (mirror, address) = (self.id(mirror), format!("mirror{mirror}"));
        Using { mirror, address, token, priority, leaving: false }
    }

    fn is_member(&self, owner: usize, mirror: usize) -> bool {
        let recorded = self.members.get(&(owner, mirror)).copied();
        recorded.unwrap_or_else(|| self.trusted.contains(&owner))
    }

    fn members(&self, mirror: usize) -> Command {
        let members = self.owners().filter(|owner| self.is_member(*owner, mirror));
        Command::Members(members.map(|owner| self.id(owner)).collect())
    }

    /// Returns the tokens that a mirror has issued. Those of untrusted owners start out revoked.
    fn tokens(&mut self, mirror: usize) -> &mut Tokens {
        let strangers = self.owners().filter(|owner| !self.trusted.contains(owner));
        let strangers: Vec<NodeId> = strangers.map(|owner| self.id(owner)).collect();
        self.tokens.entry(mirror).or_insert_with(|| {
            let mut tokens = Tokens::default();
            strangers.into_iter().for_each(|owner| {
                assert!(tokens.take_back(owner), "the revocation list should not be full");
            });
            tokens
        })
    }

    fn terms(&self, mirror: usize) -> Terms {
        let lease_ms = if self.lasting.contains(&mirror) { LEASE_MS } else { self.terms.lease_ms };
        Terms { lease_ms, ..self.terms }
    }

    fn news(&mut self, node: usize, news: MirrorNotification, cx: &mut HostCx<'_, Self>) {
        match news {
            MirrorNotification::Leased { store, owner, lease_ms } => {
                let who = cx.view().index(owner);
                // The owner may have been a member when it sent the request.
                let may_come = |who| {
                    let is_member = self.members.contains_key(&(who, node));
                    is_member || self.trusted.contains(&who) || self.granted.contains(&(who, node))
                };
                if !who.is_some_and(may_come) {
                    cx.fail(format!("a mirror must admit only trusted owners: mirror {node} gave a lease to {owner:?}"));
                }
                let least = (lease_ms * 1_000 / 105 * 100).saturating_sub(SLACK_US);
                // The request may predate the owner's deletion, which then ends the lease
                // immediately.
                if !self.gave_up(node, store, owner, cx) {
                    self.promises.insert((node, store, owner), cx.now().after_us(least));
                }
            }
            MirrorNotification::Ended { store, owner } => {
                let until = self.promises.remove(&(node, store, owner));
                if until.is_some_and(|until| until > cx.now())
                    && !self.gave_up(node, store, owner, cx)
                {
                    let until = until.unwrap_or_default();
                    cx.fail(format!("a lease must not end early: mirror {node} ended that of {owner:?}, promised until {until}"));
                }
                cx.mark("ended");
            }
            MirrorNotification::Evicted(Eviction { store, owner, reason, .. }) => {
                // The step checker verifies the eviction when it is recorded.
                let owner = owner.filter(|_| reason != Reason::Unleased);
                owner.map(|owner| self.promises.remove(&(node, store, owner)));
                cx.mark("evicted");
            }
            MirrorNotification::Refused { reason, .. } => {
                cx.mark("refused");
                cx.mark(coverage::refused(&reason));
            }
            MirrorNotification::Noticed(_) => cx.mark("noticed"),
            MirrorNotification::Deleted(_) => cx.mark("deleted"),
            MirrorNotification::Audited { mirror, verdict } => {
                let mirror = cx.view().index(mirror).unwrap_or(usize::MAX);
                self.audited(node, mirror, verdict, cx);
            }
            MirrorNotification::NotHeld { reason, .. } => cx.mark(coverage::refused(&reason)),
            MirrorNotification::Held(_) => {}
        }
    }

    /// Returns whether an owner has asked a mirror to delete its store.
    fn gave_up(&self, mirror: usize, store: Hash, owner: NodeId, cx: &HostCx<'_, Self>) -> bool {
        let Some(owner) = cx.view().index(owner) else { return false };
        let uses = self.uses.get(&owner).is_some_and(|uses| uses.contains(&mirror));
        !uses && self.founding(owner).store() == store
    }
}

impl System for Mirrors {
    type Machine = MirrorProcess;
    type Op = MirrorOp;

    /// The step checker knows when an eviction may be forgotten.
    const FIXED_LIMITS: &[&str] = &["MAX_EVICTIONS"];

    fn nodes(&self) -> usize {
        self.mirrors + self.owners
    }

    fn id(&self, node: usize) -> NodeId {
        remembered_identity(Self::seed(node)).id()
    }

    fn boot(&self, node: usize) -> MirrorProcess {
        let config = Config {
            identity: remembered_identity(Self::seed(node)),
            verify: remembered,
            terms: (node < self.mirrors).then(|| self.terms(node)),
            audit_every_ms: AUDIT_EVERY_MS,
        };
        let seen = MirrorChecker::new(config.identity.clone(), config.terms);
        MirrorProcess::new(Mirror::new(config), seen, Self::seed(node))
    }

    fn restarted(&mut self, node: usize, cx: &mut HostCx<'_, Self>) {
        self.reached.retain(|(of, _)| *of != node);
        if node >= self.mirrors {
            cx.command(ProcessCommand::Reception(self.own(node)));
            if self.is_shared(node) {
                cx.command_after(HEAR_US, ProcessCommand::Look);
            }
            let existing: SortedMap<NodeId, Using> =
                cx.view().machine(node).map_or_else(SortedMap::new, |party| {
                    party.mirror.sides().map(|s| (s.using.mirror, s.using.clone())).collect()
                });
            for mirror in 0..self.mirrors {
                let wanted = self.uses.get(&node).is_some_and(|uses| uses.contains(&mirror));
                let (using, known) = (self.using(node, mirror), existing.get(&self.id(mirror)));
                let command = match known {
                    known if wanted && known != Some(&using) => Command::Use(Box::new(using)),
                    Some(known) if !wanted && !known.leaving => Command::Leave(self.id(mirror)),
                    _ => continue,
                };
                cx.command(ProcessCommand::Reception(command));
            }
            return;
        }
        self.lacking.retain(|(at, _), _| *at != node);
        // The mirror may have recorded the end of a lease and crashed before reporting it.
        let view = cx.view();
        let seen = view.machine(node).map(|party| &party.seen);
        self.promises.retain(|(at, store, owner), _| {
            *at != node || seen.is_some_and(|seen| seen.is_leased(owner, store))
        });
        cx.command(ProcessCommand::Reception(self.members(node)));
        let tokens = self.tokens(node).clone();
        cx.command(ProcessCommand::Reception(Command::Tokens(tokens)));
        let own = self.joined.get(&node).map(|owner| self.own(*owner));
        if let Some(own) = own {
            cx.command(ProcessCommand::Reception(own));
        }
        let known: SortedSet<Hash> = cx
            .view()
            .machine(node)
            .and_then(|party| party.mirror.accounting())
            .map_or_else(SortedSet::new, |accounting| {
                accounting.stores().map(|(store, _)| *store).collect()
            });
        // A shelved store that is no longer in the accounts was about to be removed.
        self.disks.retain(|(at, store), copy| *at != node || !copy.aside || known.contains(store));
        let existing = self.disks.iter().filter(|((at, _), _)| *at == node);
        let existing: Vec<(Hash, u64)> =
            existing.map(|((_, store), copy)| (*store, copy.bytes)).collect();
        for (store, bytes) in existing {
            let founding = self.foundings().find(|founding| founding.store() == store);
            let founding = founding.expect("a store on disk should have a known genesis record");
            cx.command(ProcessCommand::Reception(Command::Found { founding, bytes }));
        }
        let us = cx.rng().below(SURVEY_US);
        cx.command_after(us, ProcessCommand::Reception(Command::Surveyed));
        cx.command(ProcessCommand::Look);
    }

    fn op(&mut self, node: usize, act: MirrorOp, cx: &mut HostCx<'_, Self>) {
        cx.mark(coverage::done(&act));
        match act {
            MirrorOp::Write(count) => {
                self.write(node, count);
                cx.command(ProcessCommand::Reception(self.own(node)));
            }
            MirrorOp::Use(mirror) => {
                self.uses.entry(node).or_default().insert(mirror);
                *self.priorities.entry((node, mirror)).or_default() += 1;
                cx.command(ProcessCommand::Reception(Command::Use(Box::new(
                    self.using(node, mirror),
                ))));
            }
            MirrorOp::Leave(mirror) => {
                self.uses.entry(node).or_default().remove(&mirror);
                let store = self.founding(node).store();
                self.promises.remove(&(mirror, store, self.id(node)));
                cx.command(ProcessCommand::Reception(Command::Leave(self.id(mirror))));
            }
            MirrorOp::Quota(owner, entries) => {
                self.granted.insert((owner, node));
                let quota_bytes = Some(NEW_STORE_BYTES + entries.min(ENTRIES_MAX) * ENTRY_BYTES);
                let trust = Some(Trust { quota_bytes });
                cx.command(ProcessCommand::Reception(Command::Trust {
                    node: self.id(owner),
                    trust,
                }));
            }
            MirrorOp::Trust(owner, trusts) => {
                self.granted.insert((owner, node));
                let trust = trusts.then_some(Trust { quota_bytes: None });
                cx.command(ProcessCommand::Reception(Command::Trust {
                    node: self.id(owner),
                    trust,
                }));
            }
            MirrorOp::Member(owner, member) => {
                self.members.insert((owner, node), member);
                cx.command(ProcessCommand::Reception(self.members(node)));
            }
            MirrorOp::Token(owner, entries, lasts_s) => {
                self.give(node, owner, (entries, lasts_s), cx);
            }
            MirrorOp::Revoke(owner) => {
                let token = self.carries.get(&(owner, node)).cloned();
                self.revoked.extend(token.map(|token| ((owner, node), token)));
                let owner = self.id(owner);
                self.tokens(node).take_back(owner);
                let tokens = self.tokens(node).clone();
                cx.command(ProcessCommand::Reception(Command::Tokens(tokens)));
            }
            MirrorOp::Evict(owner) => {
                let store = self.founding(owner).store();
                cx.command(ProcessCommand::Reception(Command::Evict(store)));
            }
            MirrorOp::Collect(percent) => {
                let low_bytes = self.terms.quota_bytes / 100 * u64::from(percent.min(100));
                cx.command(ProcessCommand::Reception(Command::Collect { low_bytes }));
            }
            MirrorOp::Join(owner) => {
                self.joined.insert(node, owner);
                cx.command(ProcessCommand::Reception(self.own(owner)));
            }
            MirrorOp::Forge(forges) => drop(cx.command(ProcessCommand::Forge(forges))),
            MirrorOp::Tell(tale) => drop(cx.command(ProcessCommand::Tell(tale))),
            MirrorOp::Renew => drop(cx.command(ProcessCommand::Reception(Command::Renew(None)))),
            MirrorOp::Audit => drop(cx.command(ProcessCommand::Reception(Command::Audit(None)))),
            MirrorOp::Lose(percent) => drop(self.lost.insert(node, percent)),
            MirrorOp::Lie(mirror, lie) => self.lie(node, mirror, lie, cx),
        }
    }

    fn event(&mut self, node: usize, event: ProcessEvent, cx: &mut HostCx<'_, Self>) {
        let event = match event {
            ProcessEvent::Look if node < self.mirrors => return self.look(node, cx),
            // Other members' writes have arrived in the meantime.
            ProcessEvent::Look => {
                cx.command(ProcessCommand::Reception(self.own(node)));
                cx.command_after(HEAR_US, ProcessCommand::Look);
                return;
            }
            ProcessEvent::Reception(event) => event,
        };
        match event {
            Event::Keep { founding, limit_bytes, .. } => {
                // The accounts may lag behind the disk, which accepts only what fits.
                let room = self.terms.quota_bytes.saturating_sub(self.disk_bytes(node));
                let new = StoredCopy { bytes: NEW_STORE_BYTES.min(room), ..StoredCopy::default() };
                let copy = self.disks.entry((node, founding.store())).or_insert(new);
                if copy.aside {
                    cx.mark("spared");
                }
                (copy.aside, copy.limit_bytes) = (false, limit_bytes);
            }
            Event::Limit { store, limit_bytes } => {
                if let Some(copy) = self.disks.get_mut(&(node, store)) {
                    copy.limit_bytes = limit_bytes;
                }
            }
            Event::Shelve(store) => {
                // The store may be missing if the mirror crashed just after creating it.
                let copy = self.disks.get_mut(&(node, store));
                copy.into_iter().for_each(|copy| copy.aside = true);
            }
            Event::Remove(store) => self.remove(node, store, cx),
            Event::Describe { ticket, store, .. } => self.survey(node, ticket, &store, cx),
            Event::Read { ticket, store, places, .. } => {
                self.read(node, ticket, &store, &places, cx);
            }
            Event::Compare { ticket, places } => {
                let chain = self.chain(node);
                let hash = |at: &EntryPosition| chain.get(at.seq as usize - 1).map(Entry::hash);
                let hashes = places.iter().map(hash).collect();
                cx.command(ProcessCommand::Reception(Command::Hashes { ticket, hashes }));
            }
            Event::Disconnect(peer) => cx.disconnect(peer),
            Event::Forget(position) => cx.forget(position),
            Event::News(news) => self.news(node, news, cx),
            Event::Reach { mirror, .. } => drop(self.reached.insert((node, mirror))),
            Event::Release(mirror) => drop(self.reached.remove(&(node, mirror))),
        }
    }

    fn mentions(&self, act: &MirrorOp) -> Vec<usize> {
        act.mentions()
    }

    fn describe(&self, node: usize, view: &View<'_, Self>) -> Vec<(&'static str, String)> {
        state::state(self, node, view)
    }

    fn invariant(&mut self, node: usize, view: &View<'_, Self>) -> Result<(), String> {
        if let Some(MirrorProcess { seen, .. }) = view.machine(node) {
            seen.marks().iter().for_each(|mark| view.mark(mark));
            seen.verdict().map_err(|why| format!("node {node}: {why}"))?;
        }
        let (bytes, quota) = (self.disk_bytes(node), self.terms.quota_bytes);
        if bytes > quota {
            return Err(format!(
                "a mirror must stay within its quota: mirror {node} stores {bytes} bytes, and its quota is {quota} bytes"
            ));
        }
        Ok(())
    }

    fn converged(&mut self, view: &View<'_, Self>) -> Result<(), String> {
        for node in 0..self.nodes() {
            let party = view.machine(node).ok_or_else(|| {
                format!("every node must be running at the end: node {node} is down")
            })?;
            if node < self.mirrors {
                self.books_equal_disk(node, &party.mirror)?;
            } else if !self.excused.contains(&node) {
                self.has_all(node, view)?;
            }
        }
        Ok(())
    }

    fn finished(&mut self, view: &View<'_, Self>) -> Result<(), String> {
        check_what_was_signed();
        (0..self.nodes()).try_for_each(|node| self.restarts_as_it_is(node, view))
    }
}

impl Mirrors {
    /// Issues a mirror token to an owner, which presents it from its next `MirrorOp::Use` on.
    fn give(
        &mut self,
        mirror: usize,
        owner: usize,
        (entries, lasts_s): (u64, u32),
        cx: &mut HostCx<'_, Self>,
    ) {
        let now = cx.view().wall(mirror);
        let quota_bytes = Some(NEW_STORE_BYTES + entries.min(ENTRIES_MAX) * ENTRY_BYTES);
        let until = WallTime(now.0.saturating_add(1_000 * u64::from(lasts_s)));
        let (address, owner_id) = (String::new(), self.id(owner));
        let token = Token { mirror: self.id(mirror), address, owner: owner_id, quota_bytes, until };
        let identity = remembered_identity(Self::seed(mirror));
        let signed = Signed::sign(&identity, Statement::Token(token));
        self.tokens(mirror).give(signed.clone(), now);
        let tokens = self.tokens(mirror).clone();
        let mut revoked =
            self.revoked.iter().filter(|(of, old)| *of == (owner, mirror) && *old != signed);
        if revoked.any(|(_, old)| tokens.count(&owner_id, old)) {
            cx.fail(format!("a revoked token must stay revoked: owner {owner}'s is valid again"));
        }
        self.carries.insert((owner, mirror), signed);
        self.granted.insert((owner, mirror));
        cx.command(ProcessCommand::Reception(Command::Tokens(tokens)));
    }

    /// Returns the genesis record of every possible store, including those that liars invent.
    fn foundings(&self) -> impl Iterator<Item = Founding> {
        let founding = |owner: usize| {
            let founder = self.id(owner);
            (0..=u8::MAX).map(move |nonce| Founding { founder, nonce: [nonce; 16] })
        };
        self.owners().flat_map(founding)
    }
}
