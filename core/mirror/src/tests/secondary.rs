//! Property tests of a real owner and a real mirror: leases on secondary stores, the accounting of
//! blobs, and tokens after the mirror has rotated its key.

use alloc::collections::BTreeMap;

use quorate_machine::sorted::SortedMap;

use super::*;
use crate::Selection;
use crate::statement::Token;
use crate::tokens::Tokens;

const LEASE_MS: u64 = 60_000;
/// The secondary stores. Store 0 is the main one.
const STORES: core::ops::Range<u8> = 1..4;

fn identity(n: u8) -> Identity {
    Identity::from_seed([n; 32])
}

fn store(n: u8) -> Hash {
    founding(n).store()
}

/// An owner (machine 0) and its mirror (machine 1), whose hosts answer at once.
struct Pair {
    machines: [crate::Mirror; 2],
    ids: [NodeId; 2],
    now: Time,
    steps: u64,
    is_linked: bool,
    /// The audits that wait for the owner's host.
    audits: Vec<u64>,
    /// The size limit of each store's log.
    limits: SortedMap<Hash, u64>,
}

impl Pair {
    fn new() -> Pair {
        let terms = Terms { lease_ms: LEASE_MS, ..TERMS };
        let machines = [(1, None), (2, Some(terms))].map(|(n, terms)| {
            let identity = identity(n);
            crate::Mirror::new(Config { identity, verify, terms, audit_every_ms: 1 << 40 })
        });
        let ids = [1, 2].map(|n| identity(n).id());
        let (audits, limits) = Default::default();
        let mut pair =
            Pair { machines, ids, now: Time::ZERO, steps: 0, is_linked: false, audits, limits };
        (0..2).for_each(|at| pair.step(at, Input::Start));
        pair.command(1, Command::Surveyed);
        pair.command(0, Command::Own { founding: founding(0), contacts: Vec::new(), entries: 1 });
        pair.link(true);
        pair
    }

    fn trusted() -> Pair {
        let mut pair = Pair::new();
        let trust = Some(Trust { quota_bytes: None });
        pair.command(1, Command::Trust { node: pair.ids[0], trust });
        pair.use_mirror(None);
        pair
    }

    fn use_mirror(&mut self, token: Option<Signed>) {
        let (mirror, address) = (self.ids[1], "mirror:4470".into());
        let using = Using { mirror, address, token, priority: 0, leaving: false };
        self.command(0, Command::Use(Box::new(using)));
    }

    fn step(&mut self, at: usize, input: Input<crate::Mirror>) {
        self.steps += 1;
        let wall = WallTime(1_000 + self.now.0 / 1_000);
        let cx = Cx { me: self.ids[at], now: self.now, wall, entropy: self.steps };
        let Recorded { events, sent, .. } = Recorded::step(&mut self.machines[at], cx, input);
        self.machines[at].check();
        for event in events {
            match event {
                Event::Describe { ticket, owner, .. } => {
                    let tips = vec![Link { author: owner, seq: 1, hash: Hash::ZERO }];
                    self.command(1, Command::Described { ticket, tips, entries: 1 });
                }
                Event::Keep { founding, limit_bytes, .. } => {
                    self.limits.insert(founding.store(), limit_bytes);
                }
                Event::Limit { store, limit_bytes } => drop(self.limits.insert(store, limit_bytes)),
                Event::Compare { ticket, .. } => self.audits.push(ticket),
                _ => {}
            }
        }
        if self.is_linked {
            let from = self.ids[at];
            sent.into_iter()
                .for_each(|(_, message)| self.step(1 - at, Input::Message { from, message }));
        }
    }

    fn command(&mut self, at: usize, command: Command) {
        self.step(at, Input::Command(command));
    }

    fn link(&mut self, up: bool) {
        self.is_linked = up;
        [1, 0].into_iter().for_each(|at| self.step(at, Input::Link { peer: self.ids[1 - at], up }));
    }

    fn advance(&mut self, ms: u64) {
        let end = self.now.after_ms(ms);
        let due =
            |pair: &Pair| (0..2).filter_map(|at| Some((pair.machines[at].deadline()?, at))).min();
        while let Some((when, at)) = due(self).filter(|(when, _)| *when <= end) {
            self.now = when.max(self.now);
            self.step(at, Input::Tick);
        }
        self.now = end;
    }

    /// Selects the secondary stores with their priorities, and reports all as the host does.
    fn select(&mut self, chosen: &BTreeMap<u8, Option<u8>>) {
        let named = chosen.iter().map(|(n, priority)| (store(*n), *priority)).collect();
        let mirror = self.ids[1];
        self.command(0, Command::Select { mirror, stores: Selection { all: false, named } });
        for n in STORES {
            let is_selected = self.machines[0].selection(&mirror).contains(&store(n));
            let mirrors = is_selected.then_some(mirror).into_iter().collect();
            let (founding, contacts) = (founding(n), Vec::new());
            self.command(0, Command::Secondary { founding, contacts, entries: 1, mirrors });
        }
    }

    fn books(&self) -> &Books {
        self.machines[1].books().unwrap()
    }

    /// Returns the priority of each leased store.
    fn leased(&self) -> SortedMap<u8, u8> {
        let priority = |n| Some((n, self.books().get(&store(n))?.owners().next()?.1.priority));
        (0..STORES.end).filter_map(priority).collect()
    }
}

fn selections() -> impl Strategy<Value = BTreeMap<u8, Option<u8>>> {
    prop::collection::btree_map(STORES, prop::option::of(1u8..4), 0..=3)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn the_mirror_ends_up_with_exactly_the_selected_stores(
        rounds in prop::collection::vec((selections(), any::<bool>(), 0..2 * LEASE_MS), 1..6),
    ) {
        let mut pair = Pair::trusted();
        for (chosen, is_linked, ms) in &rounds {
            pair.link(*is_linked);
            pair.select(chosen);
            pair.advance(*ms);
        }
        pair.link(true);
        let chosen = rounds.last().unwrap().0.iter().map(|(n, it)| (*n, it.unwrap_or(0)));
        let expected: SortedMap<u8, u8> = chosen.chain([(0, 0)]).collect();
        for _ in 0..3 {
            prop_assert_eq!(&pair.leased(), &expected);
            prop_assert_eq!(pair.machines[0].secondary_sides().count(), expected.len() - 1);
            pair.advance(LEASE_MS / 2);
        }
        pair.command(0, Command::Leave(pair.ids[1]));
        prop_assert_eq!(pair.leased(), SortedMap::new());
        prop_assert_eq!(pair.machines[0].secondary_sides().count(), 0);
    }

    #[test]
    fn missing_blobs_fail_only_the_audit_of_their_store(chosen in selections(), lost in 0..STORES.end) {
        let mut pair = Pair::trusted();
        pair.select(&chosen);
        pair.command(0, Command::Audit(None));
        prop_assert_eq!(pair.audits.len(), chosen.len() + 1);
        for ticket in pair.audits.clone() {
            if pair.machines[0].audited(ticket) == Some((pair.ids[1], store(lost))) {
                pair.command(0, Command::BlobsMissing(ticket));
            }
        }
        let owner = &pair.machines[0];
        for (of, side) in owner.sides().map(|side| (store(0), side)).chain(owner.secondary_sides()) {
            prop_assert_eq!(side.verdict, (of == store(lost)).then_some(Verdict::Failed));
        }
    }

    #[test]
    fn requests_for_blobs_never_exceed_the_quota(
        changes in prop::collection::vec((0..STORES.end, any::<bool>(), 0..15 * UNIT), 1..40),
    ) {
        let mut pair = Pair::trusted();
        pair.select(&STORES.map(|n| (n, None)).collect());
        let (mut logs, mut blobs) = ([UNIT; 4], [0; 4]);
        for n in 0..STORES.end {
            pair.command(1, Command::Measured { store: store(n), bytes: UNIT, active: false });
        }
        for (n, is_blob, bytes) in changes {
            let (store, at) = (store(n), usize::from(n));
            let before: u64 = logs.iter().chain(&blobs).sum();
            if is_blob {
                pair.command(1, Command::Blobs { store, bytes, is_request: true });
                let granted = pair.machines[1].blob_bytes(&store);
                let after = before - blobs[at] + bytes;
                let must_fit = bytes <= blobs[at] || after <= TERMS.owner_quota_bytes / 2;
                let is_refused = granted == blobs[at] && !must_fit;
                prop_assert!(granted == bytes || is_refused);
                prop_assert!(granted <= blobs[at] || after < TERMS.owner_quota_bytes);
                blobs[at] = granted;
            } else {
                // The host measures a store before it lets the log grow to the limit.
                pair.command(1, Command::Measured { store, bytes: logs[at], active: true });
                logs[at] = bytes.min(pair.limits[&store]);
                pair.command(1, Command::Measured { store, bytes: logs[at], active: true });
            }
            let used: u64 = logs.iter().chain(&blobs).sum();
            prop_assert_eq!(pair.books().account(&pair.ids[0]).unwrap().charged_bytes, used);
            prop_assert!(used <= TERMS.owner_quota_bytes);
        }
    }

    #[test]
    fn a_token_of_an_old_key_counts_only_in_the_window_or_if_the_mirror_issued_it(
        rotations in 1usize..3,
        signer in 0usize..4,
        is_listed: bool,
        is_in_window: bool,
    ) {
        let (mut pair, keys) = (Pair::new(), [2, 3, 4, 5].map(identity));
        let until = WallTime(if is_in_window { 5_000 } else { 0 });
        let rotate = |so_far: Identity, key: &Identity| so_far.rotate(key.clone(), until).unwrap();
        pair.command(1, Command::Keys(keys[1..=rotations].iter().fold(identity(2), rotate)));
        let ([owner, mirror], address) = (pair.ids, "mirror:4470".into());
        let token = Token { mirror, address, owner, quota_bytes: None, until: WallTime(1 << 40) };
        let signed = Signed::sign(&keys[signer], Statement::Token(token));
        let is_listed = is_listed && signer <= rotations;
        if is_listed {
            let mut tokens = Tokens::default();
            tokens.give(signed.clone(), WallTime(0));
            pair.command(1, Command::Tokens(tokens));
        }
        pair.use_mirror(Some(signed));
        let counts = is_listed || signer == rotations || (signer + 1 == rotations && is_in_window);
        let side = pair.machines[0].sides().next().unwrap();
        prop_assert_eq!(side.refusal, (!counts).then_some(Refusal::TokenInvalid));
        prop_assert_eq!(side.receipt.is_some(), counts);
    }
}
