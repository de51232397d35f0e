//! A store with its log and reference model, as a state machine. It executes orders, and restarts
//! from the log or an index snapshot.
//!
//! The simulator's disk records the steps, from which a crashed machine rebuilds its log. The store
//! then starts from that log.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use quorate_core::checkpoint::{Certificate, Retained};
use quorate_core::entry::{Entry, Link};
use quorate_core::identity::Identity;
use quorate_core::image::{Sink, Source};
use quorate_core::machine::sorted::{SortedMap, SortedSet};
use quorate_core::machine::{Cx, Effects, Input, Machine, Never, NodeId, Time, WallTime};
use quorate_core::sigchain::ForkProof;
use quorate_core::store::{Change, Founding, Store};
use quorate_sim::Rng;

use super::draw::{KEYS, StoresConfig};
use super::observed::{ObservedStore, Stable, StoreWatchers};
use super::reference::{AppliedEntry, PlainEntry, StoreReference, Waiting};
use super::{Kind, Op};
use crate::memo::remembered;

/// A command to a `StoreMachine`.
#[derive(Clone, Debug, Hash)]
pub(super) enum StoreCommand {
    Do(Op),
    Take { from: NodeId, entries: Vec<Arc<PlainEntry>>, proofs: Vec<ForkProof> },
    Rest(Arc<Stable>),
    Expire,
}

/// An order, with the clocks and entropy of its step.
#[derive(Clone, Debug, Hash)]
pub(super) struct Step {
    order: StoreCommand,
    now: Time,
    wall: WallTime,
    entropy: u64,
}

/// A record in a store's log.
#[derive(Clone, Debug)]
pub(super) enum Record {
    Entry(Arc<PlainEntry>),
    Proof(ForkProof),
    Released,
    Waived(Link),
    Expelled(NodeId, u64),
}

#[derive(Clone, Debug)]
pub(super) struct StoreIndexSnapshot {
    bytes: Bytes,
    /// The log positions to replay after loading the snapshot: those in `again`, and all from
    /// `next` on.
    again: BTreeSet<u64>,
    next: u64,
    reference: StoreReference,
}

#[derive(Clone, Debug)]
pub(super) struct StoreMachine {
    pub(super) habits: Arc<StoresConfig>,
    pub(super) identity: Identity,
    pub(super) store: Store,
    pub(super) reference: StoreReference,
    /// The records by position, each with the wall-clock time at which it was written.
    pub(super) log: SortedMap<u64, (WallTime, Record)>,
    pub(super) image: Option<StoreIndexSnapshot>,
    /// Whether a record was ever lost.
    was_damaged: bool,
    pub(super) seen: ObservedStore,
    pub(super) watchers: StoreWatchers,
    /// A hand-made entry whose delivery is delayed.
    pub(super) withheld: Option<Arc<PlainEntry>>,
    off_ms: i64,
    pub(super) now: Time,
    pub(super) wall: WallTime,
    pub(super) rng: Rng,
    pub(super) reached: SortedSet<&'static str>,
}

impl Machine for StoreMachine {
    type Message = Never;
    type Record = Step;
    type Command = StoreCommand;
    /// The marks that a step has reached.
    type Event = SortedSet<&'static str>;

    fn restore(&mut self, step: Step) {
        self.step(step);
    }

    fn handle(&mut self, cx: Cx, input: Input<StoreMachine>, fx: &mut dyn Effects<StoreMachine>) {
        let order = match input {
            Input::Start => StoreCommand::Do(Op { kind: Kind::Restart, seed: cx.entropy }),
            Input::Command(order) => order,
            Input::Tick => StoreCommand::Expire,
            Input::Link { .. } | Input::Message { .. } => return,
        };
        let step = Step { order, now: cx.now, wall: cx.wall, entropy: cx.entropy };
        fx.persist(step.clone());
        self.step(step);
        fx.emit_now(std::mem::take(&mut self.reached));
    }

    fn deadline(&self) -> Option<Time> {
        self.store.orphans().expires_at()
    }
}

impl StoreMachine {
    pub(super) fn new(habits: Arc<StoresConfig>, node: usize) -> StoreMachine {
        let identity = habits.identities[node].clone();
        let (store, reference) = empty(&identity, habits.ids[0]);
        StoreMachine {
            habits,
            identity,
            store,
            reference,
            log: SortedMap::new(),
            image: None,
            was_damaged: false,
            seen: ObservedStore::default(),
            watchers: StoreWatchers::default(),
            withheld: None,
            off_ms: 0,
            now: Time::ZERO,
            wall: WallTime::ZERO,
            rng: Rng::new(0),
            reached: SortedSet::new(),
        }
    }

    fn step(&mut self, Step { order, now, wall, entropy }: Step) {
        self.rng = Rng::new(if let StoreCommand::Do(op) = order { op.seed } else { entropy });
        if matches!(order, StoreCommand::Do(Op { kind: Kind::Clock, .. })) {
            self.off_ms =
                self.rng.any(&[0, 0, 0, 1, -200, 200, 299, 301, -301, 700, -700, 3_600]) * 1_000;
        }
        (self.now, self.wall) = (now, WallTime(wall.0.saturating_add_signed(self.off_ms)));
        self.unpark();
        match order {
            StoreCommand::Do(op) => self.act(op),
            StoreCommand::Take { from, entries, proofs } => {
                self.take(from, &entries);
                proofs.into_iter().for_each(|proof| self.prove(proof));
            }
            StoreCommand::Rest(stable) => self.rest(&stable),
            StoreCommand::Expire => self.expire(),
        }
        self.judge();
        // The node's own additions to a counter may be among the entries that it has not decrypted.
        if self.reference.chain(self.reference.me).any(|(_, applied)| !applied.is_read)
            && self.rng.one_in(2)
        {
            self.write(&[Change::Add { key: Bytes::from_static(KEYS[0]), delta: 1 }]);
            self.judge();
        }
        // A real node decrypts in the background, interleaved with other operations.
        while self.store.is_opening() && !self.rng.one_in(3) {
            self.open();
            self.judge();
        }
        self.tell_watchers();
    }

    fn act(&mut self, Op { kind, seed }: Op) {
        match kind {
            Kind::Invite | Kind::Write | Kind::Bulk | Kind::State | Kind::Seal => {
                let changes = self.changes(kind, seed);
                self.write(&changes);
            }
            Kind::HandOut => self.hand_out(),
            Kind::Forge => self.forge(),
            Kind::Expel => self.expel(),
            Kind::Draw => self.draw(),
            Kind::Restart => self.restart(false),
            Kind::Damage => self.damage(),
            Kind::Wipe => {
                (self.store, self.reference) = empty(&self.identity, self.reference.founder);
                (self.log, self.image) = (SortedMap::new(), None);
                self.restart(false);
            }
            Kind::Watch => self.watch(),
            Kind::Flood => self.flood(),
            Kind::Clock
            | Kind::Fetch
            | Kind::Gather
            | Kind::Prune
            | Kind::Rest
            | Kind::Follow
            | Kind::Show
            | Kind::Limit => {}
        }
    }

    /// Appends a record that the host writes, rather than the store.
    pub(super) fn note(&mut self, record: Record) -> u64 {
        let position = self.store.take_position();
        self.place(position, record);
        position
    }

    pub(super) fn place(&mut self, position: u64, record: Record) {
        let before = self.log.insert(position, (self.wall, record));
        assert!(
            before.is_none(),
            "log positions must be unique: position {position} was assigned twice"
        );
    }

    pub(super) fn entry(&self, position: u64) -> &Arc<PlainEntry> {
        match self.log.get(&position) {
            Some((_, Record::Entry(plain))) => plain,
            other => panic!(
                "the store must refer only to logged entries: at position {position} the log has {other:?}"
            ),
        }
    }

    fn draw(&mut self) {
        let has_strays = self.reference.waiting.len() > self.store.orphans().len();
        assert_eq!(
            self.store.is_drawable(),
            !has_strays,
            "an index snapshot must be possible (left) exactly when all logged entries are applied or orphans (right)"
        );
        if has_strays {
            return;
        }
        let mut bytes = Vec::new();
        let mut write = |page: &[u8]| {
            bytes.extend_from_slice(page);
            true
        };
        let mut sink = Sink::new(&mut write);
        self.store.draw(&mut sink);
        assert!(sink.end(), "an index snapshot must be written completely if no write fails");
        let mut reference = self.reference.clone();
        reference.waiting.clear();
        reference.gifts.retain(|gift| self.reference.is_held(&gift.link));
        let (again, next) = (self.store.undrawn(), self.store.next_position());
        self.image = Some(StoreIndexSnapshot { bytes: bytes.into(), again, next, reference });
    }

    /// Deletes an entry above the base checkpoint, and restarts with that gap.
    fn damage(&mut self) {
        let applied = self.reference.held.values().filter(|applied| applied.lasting.is_none());
        let is_own = self.rng.one_in(2);
        let applied =
            applied.filter(|applied| !is_own || applied.known.header().author == self.reference.me);
        if let Some(position) =
            self.rng.pick(&applied.map(|applied| applied.position).collect::<Vec<_>>())
        {
            self.log.remove(position);
            (self.image, self.was_damaged) = (None, true);
            self.restart(true);
        }
    }

    fn restart(&mut self, has_hole: bool) {
        let (before, wall, next) = (self.reference.clone(), self.wall, self.store.next_position());
        // An index snapshot that is skipped once is discarded.
        self.image.take_if(|_| self.rng.one_in(4));
        let positions = match self.image.clone() {
            Some(image) => self.start_from_image(image),
            None => self.start_from_base_checkpoint(&before),
        };
        (self.seen, self.watchers) = (ObservedStore::default(), StoreWatchers::default());
        positions.into_iter().for_each(|position| self.read_again(position));
        self.wall = wall;
        self.store.restore_position(next - 1);
        self.store.restored(self.now);
        self.reference.waiting.values_mut().for_each(|waiting| waiting.since = self.now);
        if !has_hole {
            self.store.end_shelter().into_iter().for_each(|position| self.forget(position));
            self.reference.waiting.values_mut().for_each(|waiting| waiting.is_sheltered = false);
        }
        self.unpark();
        // If no record was deleted, replaying the log must apply the same entries.
        let is_whole = before.marks.is_empty() && before.forks.is_empty() && !self.was_damaged;
        let is_back = |at: &(NodeId, u64)| self.reference.held.contains_key(at);
        assert!(
            !is_whole || before.held.keys().all(is_back),
            "a restart must apply every entry that was applied before: one is missing"
        );
        for (at, applied) in before.held.iter().filter(|((by, seq), _)| *seq <= before.end(*by)) {
            let is_kept = self.reference.found(*at).is_some() || at.1 > self.reference.end(at.0);
            assert!(
                is_kept || self.was_damaged,
                "a restart must not lose entries: it lost {:?}",
                applied.known
            );
        }
    }

    /// Restores the store from an index snapshot. Returns the log positions still to be replayed.
    fn start_from_image(
        &mut self,
        StoreIndexSnapshot { bytes, again, next, reference }: StoreIndexSnapshot,
    ) -> Vec<u64> {
        self.reached.insert("starts from an index snapshot");
        let mut from = Source::new(&bytes);
        let store = Store::drawn((self.identity.clone(), remembered), &bytes, &mut from);
        (self.store, self.reference) =
            (store.expect("an index snapshot must be readable"), reference);
        assert!(from.is_at_end(), "loading an index snapshot must consume all of it: bytes remain");
        self.log.keys().copied().filter(|at| *at >= next || again.contains(at)).collect()
    }

    /// Restores the store's base checkpoint, if any. Returns the log positions still to be
    /// replayed.
    fn start_from_base_checkpoint(&mut self, before: &StoreReference) -> Vec<u64> {
        let certificates: Vec<Certificate> = self.store.rest().certificates.clone();
        let lasting: SortedMap<u64, Vec<u16>> =
            self.store.retained(None).map(|(at, _, ops)| (at, ops.to_vec())).collect();
        (self.store, self.reference) = empty(&self.identity, before.founder);
        if !certificates.is_empty() {
            self.reached.insert("starts from a pruned log");
            let mut retained = Vec::new();
            for applied in before.held.values().filter(|applied| applied.lasting.is_some()) {
                let author = before.marks.range(..applied.known.header().author).count() as u32;
                let entry = &self.entry(applied.position).entry;
                retained.extend(Retained::of(
                    entry,
                    author,
                    applied.position,
                    &lasting[&applied.position],
                ));
            }
            let surviving: Vec<AppliedEntry> =
                before.held.values().filter(|applied| applied.lasting.is_some()).cloned().collect();
            self.reference.applied = surviving.len() as u64;
            self.reference.rest(before.marks.clone(), surviving);
            self.store.restore_rest(certificates, retained, self.wall, &mut Vec::new());
        }
        self.log.keys().copied().filter(|at| !lasting.contains_key(at)).collect()
    }

    fn read_again(&mut self, position: u64) {
        let Some((wall, record)) = self.log.get(&position).cloned() else { return };
        self.wall = wall;
        let mut out = Vec::new();
        match record {
            Record::Entry(plain) if self.store.has(&plain.entry) => {
                self.store.restore_keys(&plain.entry);
            }
            Record::Entry(plain) => {
                let recalled = Entry::recalled(plain.entry.bytes().clone(), plain.entry.hash());
                assert_eq!(
                    recalled.as_ref(),
                    Some(&plain.entry),
                    "an entry from the log must equal the one that was stored"
                );
                out = self.store.restore(plain.entry.clone(), position, wall, true);
                assert_eq!(
                    self.store.next_position(),
                    position + 1,
                    "after restoring an entry, the next log position (left) must follow it (right)"
                );
                self.reference.waiting.insert(
                    position,
                    Waiting {
                        from: plain.at().0,
                        known: plain,
                        since: Time::ZERO,
                        is_sheltered: true,
                    },
                );
            }
            Record::Proof(proof) => {
                self.expect_fork(&proof, true);
                out = self.store.restore_proof(proof, position, wall);
                assert_eq!(
                    self.store.next_position(),
                    position + 1,
                    "after restoring a proof, the next log position (left) must follow it (right)"
                );
            }
            Record::Released => self.store.unpark(wall, &mut out),
            Record::Waived(link) => self.store.waive(&link.author, link.seq, wall, &mut out),
            Record::Expelled(node, height) => {
                self.reference.expelled.insert(node, height);
                self.reference.count_members();
                self.store.expel(node, height, wall, &mut out);
            }
        }
        self.absorb(&out, None, self.reference.me);
    }
}

fn empty(identity: &Identity, founder: NodeId) -> (Store, StoreReference) {
    let store = Store::new(identity.id(), Founding { founder, nonce: [7; 16] }, remembered, 1);
    (store.read_by(identity.clone()), StoreReference::new(identity.id(), founder))
}
