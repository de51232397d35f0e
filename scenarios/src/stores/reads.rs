//! Checks after each step that every query of a store matches the reference model, and that every
//! change was reported.

use bytes::Bytes;
use quorate_core::bookmark::{ReadPosition, changes_since};
use quorate_core::dag::{Kind, SlotName};
use quorate_core::frontier::Tip;
use quorate_core::hash::Hash;
use quorate_core::machine::NodeId;
use quorate_core::machine::sorted::{SortedMap, SortedSet};
use quorate_core::membership::{Member, State};
use quorate_core::store::Sealing;
use quorate_core::value::{self, Found, Reading};
use quorate_core::watch::Pattern;

use super::draw::KEYS;
use super::reference::{Head, Heads, ReferenceAction};
use super::store_machine::{Record, StoreMachine};

/// Prefix of a blob reference.
const REFERS: &[u8] = b"quorate-content-1:";

impl StoreMachine {
    pub(super) fn judge(&mut self) {
        self.store.check();
        self.judge_waiting();
        assert_eq!(
            self.store.clock().last(),
            self.reference.clock,
            "the store's clock (left) must match the model (right)"
        );
        assert_eq!(
            self.store.applied(),
            self.reference.applied,
            "the number of applied entries (left) must match the model (right)"
        );
        if !self.seen.is_stale && self.seen.before.is_some() {
            return;
        }
        self.judge_members();
        self.judge_chains();
        self.judge_keys();
        let heads = self.reference.heads(|author| self.reference.end(author));
        self.judge_heads(&heads);
        self.judge_values(&heads);
        self.judge_change_reports(heads);
    }

    fn judge_members(&mut self) {
        let (reference, members) = (&self.reference, self.store.membership());
        let listed: SortedMap<NodeId, Member> =
            members.iter().map(|(node, it)| (*node, *it)).collect();
        assert!(
            listed == reference.members,
            "{}",
            quorate_sim::mismatch("membership must match the model", &reference.members, &listed)
        );
        for (node, member) in &listed {
            assert_eq!(
                members.may_hold(node),
                matches!(member.state, State::Active | State::Mirror),
                "exactly the members and the mirrors may hold the store"
            );
            let proven = self.store.forks().get(node).map(|it| it.fork.seq);
            assert_eq!(
                proven,
                reference.forks.get(node).copied(),
                "the sequence number of the fork proof against {node:?} (left) must match the model (right)"
            );
            assert_eq!(
                members.expelled_at(node),
                reference.expelled.get(node).copied(),
                "the expulsion point of {node:?} (left) must match the model (right)"
            );
        }
        for (node, before) in &self.seen.members {
            let is_same = before.limit.unwrap_or(u64::MAX) == reference.end(*node);
            assert!(
                is_same || self.seen.cuts.contains_key(node),
                "a changed truncation point must be reported: that of {node:?} was not"
            );
        }
        for (author, cut) in std::mem::take(&mut self.seen.cuts) {
            assert_eq!(
                cut.unwrap_or(u64::MAX),
                reference.end(author),
                "the reported truncation point of {author:?} (left) must match the model (right)"
            );
        }
        let knows_all = reference.marks.keys().all(|author| listed.contains_key(author));
        assert_eq!(
            self.store.knows_settled_authors(),
            knows_all,
            "`knows_settled_authors` (left) must match the model (right)"
        );
    }

    /// Checks the chains, the tips reported to peers, and that the log has exactly the expected
    /// entries.
    #[expect(clippy::too_many_lines, reason = "long names and messages wrap")]
    fn judge_chains(&mut self) {
        let (reference, store) = (&mut self.reference, &mut self.store);
        for (&(author, seq), applied) in &mut reference.held {
            let chain = store.chains().of(&author).expect("a chain");
            let meta = chain.get(seq).unwrap_or_else(|| {
                panic!("every applied entry must be in its chain: {:?} is missing", applied.known)
            });
            let (entry, bytes) = (&applied.known.entry, applied.known.entry.bytes().len() as u32);
            assert_eq!(
                (meta.hash, meta.position, meta.hlc, meta.bytes),
                (entry.hash(), applied.position, entry.header().hlc, bytes),
                "the indexed (hash, position, timestamp, bytes) (left) must match the entry (right)"
            );
            assert_eq!(
                chain.lasting(seq),
                applied.lasting.as_deref(),
                "the retained operations of {entry:?} (left) must match the model (right)"
            );
            assert!(
                self.log.contains_key(&applied.position),
                "every applied entry must remain in the log: {entry:?} was deleted"
            );
            applied.is_read = meta.sealed.is_none();
        }
        assert_eq!(
            store.held(),
            reference.held.len() as u64,
            "the number of stored entries (left) must match the model (right)"
        );
        let logged =
            self.log.values().filter(|(_, record)| matches!(record, Record::Entry(_))).count();
        assert_eq!(
            logged,
            reference.held.len() + reference.waiting.len(),
            "the number of logged entries (left) must equal the applied entries plus orphans (right)"
        );
        store.take_moved_tips().into_iter().for_each(|tip| self.seen.frontier.set(tip));
        let last_seen = store.last_seen();
        let stated = reference.stated();
        for &author in &self.habits.ids {
            let height = reference.height(author);
            let (hash, clock) =
                reference.stamp((author, height)).expect("the model knows each chain's tip");
            let closed = reference.members.get(&author).is_some_and(|it| it.limit.is_some());
            let tip = Tip { author, height, hash, closed };
            assert_eq!(
                store.tip(&author),
                tip,
                "a chain's tip (left) must match the model (right)"
            );
            assert_eq!(
                self.seen.frontier.get(author).unwrap_or(Tip::absent(author)),
                tip,
                "the last reported tip of a chain (left) must be its current tip (right)"
            );
            let invitations =
                stated.iter().filter(|it| it.act == quorate_core::membership::Act::Invite(author));
            let invited =
                invitations.filter_map(|it| reference.stamp((it.by, it.seq))).map(|(_, at)| at);
            let latest = invited.fold(clock, Ord::max).wall();
            assert_eq!(
                last_seen.get(&author).copied().unwrap_or_default(),
                latest,
                "the last-seen time of {author:?} (left) must match the model (right)"
            );
        }
        if self.rng.one_in(4) {
            self.seen.frontier.digest();
            self.seen.frontier.check();
            let (frontier, first) = (&self.seen.frontier, self.rng.any(&self.habits.ids));
            assert!(
                frontier.after(Some(first)).eq(frontier.iter().filter(|tip| tip.author > first)),
                "a frontier must continue after the given author"
            );
        }
    }

    fn judge_keys(&mut self) {
        let (reference, keyring) = (&self.reference, self.store.keyring());
        let keys = reference.keys();
        let has = |epoch: &Hash| keyring.find(epoch).is_some_and(|no| keyring.key(no).is_some());
        assert_eq!(
            keyring.epochs().map(|(epoch, _)| epoch).filter(has).collect::<SortedSet<_>>(),
            keys,
            "the epochs whose keys the store has (left) must match the model (right)"
        );
        let (mut sealed, mut opening) = (0, 0);
        for ((author, seq), applied) in
            reference.held.iter().filter(|(_, applied)| !applied.is_read)
        {
            let has_key = keys
                .contains(&applied.known.epoch().expect("only encrypted entries may be unread"));
            assert!(
                !has_key || self.store.is_opening(),
                "an entry whose key is known must be decrypted: {:?} is not",
                applied.known
            );
            *(if has_key { &mut opening } else { &mut sealed }) +=
                u64::from(*seq <= reference.end(*author));
        }
        assert_eq!(
            self.store.is_all_read(),
            sealed + opening == 0,
            "`is_all_read` (left) must match the model (right)"
        );
        let sealing = reference.newest().map(|(epoch, newcomers)| {
            assert_eq!(
                keyring.newest_readers(self.store.membership()),
                reference.may_have(epoch),
                "the holders of the newest key (left) must match the model (right)"
            );
            let (epochs, has_newest) = (keyring.epochs().count(), keys.contains(&epoch));
            Sealing { newcomers, epochs, keys: keys.len(), has_newest, sealed, opening }
        });
        assert_eq!(
            self.store.sealing(),
            sealing,
            "the encryption state (left) must match the model (right)"
        );
        let has_moved = self.seen.gifts < reference.gifts.len()
            || (self.seen.gifts > 0 && self.seen.members != reference.members);
        assert!(
            self.store.take_keys_moved() || !has_moved,
            "a change of keys or members must trigger key distribution: `take_keys_moved` returned false"
        );
        self.seen.gifts = reference.gifts.len();
    }

    fn judge_heads(&self, heads: &Heads) {
        let dag = self.store.dag();
        let mut slots = dag.slots_from(&[]).filter(|(_, heads)| !heads.is_empty());
        let (mut undecided, referring) = (Vec::new(), dag.referring().collect::<SortedSet<_>>());
        for ((key, member), heads) in &heads.0 {
            let name = member
                .as_ref()
                .map_or_else(|| SlotName::value(key), |it| SlotName::member(key, it));
            let (at, found) = slots.next().unwrap_or_else(|| {
                panic!("every slot of the model must exist in the store: {name:?} has no heads")
            });
            assert_eq!(
                SlotName::parts(&at),
                (key.to_vec(), member.as_deref()),
                "the store's next slot (left) must match the model (right)"
            );
            let found: Vec<_> =
                found.iter().map(|it| (self.store.link(it), it.op, (it.kind, it.total))).collect();
            let wanted: Vec<_> = heads.iter().map(|it| (it.link, it.op, kind(&it.act))).collect();
            assert!(
                found == wanted,
                "{}",
                quorate_sim::mismatch(
                    format!("the heads of {name:?} must match the model"),
                    &wanted,
                    &found
                )
            );
            let refers = wanted.iter().any(|(.., (kind, _))| *kind == Kind::Refer);
            assert!(
                !refers || (referring.contains(&name) && dag.has_references()),
                "every blob reference must be indexed: the one in slot {name:?} is not"
            );
            let live: Vec<&Head> = heads.iter().filter(|it| it.is_there()).collect();
            undecided.extend((member.is_none() && is_undecided(&live)).then_some((key, name)));
        }
        assert_eq!(
            slots.next().map(|(name, _)| Bytes::from(name)),
            None,
            "the store must have no slots that the model does not have: the one on the left is extra"
        );
        assert!(
            dag.undecided().eq(undecided.iter().map(|(_, name)| name)),
            "the conflict index must match the model: expected {undecided:?}"
        );
        assert_eq!(
            dag.undecided_count(),
            undecided.len(),
            "the number of conflicts (left) must match the model (right)"
        );
        assert_eq!(
            dag.undecided_under(b"a"),
            undecided.iter().filter(|(key, _)| key.starts_with(b"a")).count(),
            "the number of conflicts below a prefix must match the model"
        );
        assert_eq!(
            dag.len(),
            dag.slots_from(&[]).count(),
            "the slot count (left) must equal the number of slots listed (right)"
        );
    }

    /// Checks that all ways of reading return the model's values.
    fn judge_values(&mut self, heads: &Heads) {
        let (dag, mut keys) = (self.store.dag(), heads.keys());
        keys.extend(KEYS.map(Bytes::from_static));
        let keys: Vec<Bytes> = keys.into_iter().collect();
        let readings: Vec<Reading> = keys.iter().map(|key| self.reading(heads, key)).collect();
        let found = value::read_all(dag, &keys);
        assert!(
            found == readings,
            "{}",
            quorate_sim::mismatch(
                format!("reads of {keys:?} must match the model"),
                &readings,
                &found
            )
        );
        for _ in 0..3 {
            let at = self.rng.below(keys.len() as u64) as usize;
            let key = &keys[at];
            assert_eq!(
                value::read(dag, key),
                readings[at],
                "a read of key {key:?} (left) must match the model (right)"
            );
            assert_eq!(
                [value::kind(dag, key), found[at].found.kind()],
                [heads.kind(key); 2],
                "the type of key {key:?} (left) must match the model (right)"
            );
            let mut actual = value::standing(dag, self.store.chains(), key);
            actual.sort_unstable();
            assert_eq!(
                actual,
                heads.head_hashes(key),
                "the heads of key {key:?} (left) must match the model (right)"
            );
        }
        let (from, key) = (self.rng.any(&keys), self.rng.any(&keys));
        let (from, prefix) = (
            &from[..self.rng.below(3).min(from.len() as u64) as usize],
            &key[..self.rng.below(3).min(key.len() as u64) as usize],
        );
        let listed = keys.iter().zip(readings).filter(|(key, it)| {
            key[..] >= *from && key.starts_with(prefix) && it.found != Found::Nothing
        });
        let listed: Vec<_> = listed.map(|(key, reading)| (key.to_vec(), reading)).collect();
        assert_eq!(
            value::scan(dag, &SlotName::prefix(from), prefix).collect::<Vec<_>>(),
            listed,
            "a scan from {from:?} with prefix {prefix:?} (left) must match the model (right)"
        );
    }

    /// Returns the expected value of a key whose heads have been verified.
    pub(super) fn reading(&self, heads: &Heads, key: &Bytes) -> Reading {
        let (value, members) = (heads.value(key), heads.members(key));
        let sum = value.iter().filter_map(|it| it.total()).sum::<i128>();
        let found = match value.first().map(|winner| &winner.act) {
            Some(ReferenceAction::Put(_)) => {
                Found::Register(self.store.dag().heads(&SlotName::value(key))[0])
            }
            Some(_) => Found::Counter(sum.clamp(i64::MIN.into(), i64::MAX.into()) as i64),
            None if members.is_empty() => Found::Nothing,
            None => Found::Set(members.iter().map(|it| it.to_vec()).collect()),
        };
        Reading {
            found,
            conflict: is_undecided(&value) || !(value.is_empty() || members.is_empty()),
        }
    }

    /// Checks that changes since the last check reach watchers, bookmark readers and the digest.
    fn judge_change_reports(&mut self, heads: Heads) {
        let (dag, chains, digest) = (self.store.dag(), self.store.chains(), self.store.digest());
        let (changed, members) = (std::mem::take(&mut self.seen.changed), &self.reference.members);
        if let Some((before, position, digest_before)) = &self.seen.before {
            let moved = heads.differences(&self.seen.heads);
            assert!(
                moved.is_subset(&changed),
                "every changed key must be reported: expected {moved:?}, found {changed:?}"
            );
            let since =
                changes_since(before, (dag, chains), position, &Pattern::Prefix(Bytes::new()));
            let since: SortedSet<Bytes> = since
                .expect("the number of changes is below the limit")
                .into_iter()
                .map(|it| it.key.into())
                .collect();
            assert!(
                moved.is_subset(&since),
                "a bookmark reader must get every changed key: expected {moved:?}, found {since:?}"
            );
            assert!(
                since.is_subset(&changed) || self.seen.members_moved,
                "a bookmark reader must get only changed keys: it got {since:?}"
            );
            assert!(
                self.seen.members_moved || self.seen.members == *members,
                "a membership change must be reported: it was not"
            );
            let ends = |of: &SortedMap<NodeId, Member>| -> Vec<_> {
                of.iter().map(|(node, it)| (*node, it.limit, it.state == State::Mirror)).collect()
            };
            let is_same = moved.is_empty() && ends(&self.seen.members) == ends(members);
            assert_eq!(
                digest == *digest_before,
                is_same,
                "the digest must be unchanged (left) exactly when the state is (right)"
            );
        }
        self.seen.before = Some((dag.clone(), ReadPosition::all(chains), digest));
        (self.seen.heads, self.seen.members) = (heads, members.clone());
        (self.seen.is_stale, self.seen.members_moved) = (false, false);
        changed.iter().for_each(|key| self.tell_change(key, 1));
    }
}

fn is_undecided(live: &[&Head]) -> bool {
    live.len() > 1 && live.iter().any(|it| it.total().is_none())
}

fn kind(act: &ReferenceAction) -> (Kind, i64) {
    match act {
        ReferenceAction::Put(value) if value.starts_with(REFERS) => (Kind::Refer, 0),
        ReferenceAction::Put(_) => (Kind::Put, 0),
        ReferenceAction::Delete => (Kind::Delete, 0),
        ReferenceAction::Total(total) => (Kind::Add, *total),
        ReferenceAction::Join => (Kind::SetAdd, 0),
        ReferenceAction::Leave => (Kind::SetRemove, 0),
    }
}
