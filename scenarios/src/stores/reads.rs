//! After each step all that a store can be asked is what the reference says, and whatever has changed was told.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorate_core::bookmark::{Told, changes_since};
use quorate_core::dag::{Kind, SlotName};
use quorate_core::frontier::Tip;
use quorate_core::hash::Hash;
use quorate_core::machine::NodeId;
use quorate_core::membership::{Member, State};
use quorate_core::store::Sealing;
use quorate_core::value::{self, Found, Reading};
use quorate_core::watch::Pattern;

use super::draw::{Dice, KEYS};
use super::keeper::{Keeper, Record};
use super::reference::{Act, Head, Heads};

/// What a reference to a long value begins with.
const REFERS: &[u8] = b"quorate-content-1:";

impl Keeper {
    pub(super) fn judge(&mut self) {
        self.store.check();
        self.judge_waiting();
        assert_eq!(self.store.clock().last(), self.reference.clock, "the clock");
        assert_eq!(self.store.applied(), self.reference.applied, "how many took effect");
        if !self.seen.is_stale && self.seen.before.is_some() {
            return;
        }
        self.judge_members();
        self.judge_chains();
        self.judge_keys();
        let heads = self.reference.heads(|author| self.reference.end(author));
        self.judge_heads(&heads);
        self.judge_values(&heads);
        self.judge_news(heads);
    }

    fn judge_members(&mut self) {
        let (reference, members) = (&self.reference, self.store.membership());
        let listed: BTreeMap<NodeId, Member> =
            members.iter().map(|(node, it)| (*node, *it)).collect();
        assert_eq!(listed, reference.members, "the members");
        for (node, member) in &listed {
            assert_eq!(
                members.may_hold(node),
                matches!(member.state, State::Active | State::Mirror)
            );
            let proven = self.store.forks().get(node).map(|it| it.fork.seq);
            assert_eq!(proven, reference.forks.get(node).copied(), "the proof against {node:?}");
            assert_eq!(members.expelled_at(node), reference.expelled.get(node).copied());
        }
        for (node, before) in &self.seen.members {
            let is_same = before.limit.unwrap_or(u64::MAX) == reference.end(*node);
            assert!(
                is_same || self.seen.cuts.contains_key(node),
                "it is not told where {node:?} ends"
            );
        }
        for (author, cut) in std::mem::take(&mut self.seen.cuts) {
            assert_eq!(
                cut.unwrap_or(u64::MAX),
                reference.end(author),
                "where {author:?} is said to end"
            );
        }
        let knows_all = reference.marks.keys().all(|author| listed.contains_key(author));
        assert_eq!(self.store.knows_settled_authors(), knows_all);
    }

    /// The chains, what peers are told of them, and that the log has them and no other entries.
    fn judge_chains(&mut self) {
        let (reference, store) = (&mut self.reference, &mut self.store);
        for (&(author, seq), held) in &mut reference.held {
            let chain = store.chains().of(&author).expect("a chain");
            let meta = chain.get(seq).unwrap_or_else(|| panic!("{:?} is not held", held.known));
            let (entry, bytes) = (&held.known.entry, held.known.entry.bytes().len() as u32);
            assert_eq!(
                (meta.hash, meta.position, meta.hlc, meta.bytes),
                (entry.hash(), held.position, entry.header().hlc, bytes)
            );
            assert_eq!(chain.lasting(seq), held.lasting.as_deref(), "what lasts of {entry:?}");
            assert!(self.log.contains_key(&held.position), "{entry:?} is forgotten");
            held.is_read = meta.sealed.is_none();
        }
        assert_eq!(store.held(), reference.held.len() as u64, "how many are held");
        let logged =
            self.log.values().filter(|(_, record)| matches!(record, Record::Entry(_))).count();
        assert_eq!(
            logged,
            reference.held.len() + reference.waiting.len(),
            "how many entries the log has"
        );
        store.take_moved_tips().into_iter().for_each(|tip| self.seen.frontier.set(tip));
        let last_seen = store.last_seen();
        let stated = reference.stated();
        for &author in &self.habits.ids {
            let height = reference.height(author);
            let (hash, clock) = reference.stamp((author, height)).expect("a chain's end is known");
            let closed = reference.members.get(&author).is_some_and(|it| it.limit.is_some());
            let tip = Tip { author, height, hash, closed };
            assert_eq!(store.tip(&author), tip);
            assert_eq!(
                self.seen.frontier.get(author).unwrap_or(Tip::absent(author)),
                tip,
                "the tip that was told"
            );
            let invitations =
                stated.iter().filter(|it| it.act == quorate_core::membership::Act::Invite(author));
            let invited =
                invitations.filter_map(|it| reference.stamp((it.by, it.seq))).map(|(_, at)| at);
            let heard = invited.fold(clock, Ord::max).wall();
            assert_eq!(
                last_seen.get(&author).copied().unwrap_or_default(),
                heard,
                "when {author:?} was heard of"
            );
        }
        if self.rng.one_in(4) {
            self.seen.frontier.digest();
            self.seen.frontier.check();
            let (frontier, first) = (&self.seen.frontier, self.rng.among(&self.habits.ids));
            assert!(
                frontier.after(Some(first)).eq(frontier.iter().filter(|tip| tip.author > first))
            );
        }
    }

    fn judge_keys(&mut self) {
        let (reference, keyring) = (&self.reference, self.store.keyring());
        let keys = reference.keys();
        let has = |epoch: &Hash| keyring.find(epoch).is_some_and(|no| keyring.key(no).is_some());
        assert_eq!(
            keyring.epochs().map(|(epoch, _)| epoch).filter(has).collect::<BTreeSet<_>>(),
            keys,
            "the keys"
        );
        let (mut sealed, mut opening) = (0, 0);
        for ((author, seq), held) in reference.held.iter().filter(|(_, held)| !held.is_read) {
            let has_key = keys.contains(&held.known.epoch().expect("what is unread is sealed"));
            assert!(
                !has_key || self.store.is_opening(),
                "{:?} could be read, and is not",
                held.known
            );
            *(if has_key { &mut opening } else { &mut sealed }) +=
                u64::from(*seq <= reference.end(*author));
        }
        assert_eq!(self.store.is_all_read(), sealed + opening == 0, "whether all is read");
        let sealing = reference.newest().map(|(epoch, newcomers)| {
            assert_eq!(keyring.newest_readers(self.store.membership()), reference.may_have(epoch));
            let (epochs, has_newest) = (keyring.epochs().count(), keys.contains(&epoch));
            Sealing { newcomers, epochs, keys: keys.len(), has_newest, sealed, opening }
        });
        assert_eq!(self.store.sealing(), sealing);
        let has_moved = self.seen.gifts < reference.gifts.len()
            || (self.seen.gifts > 0 && self.seen.members != reference.members);
        assert!(
            self.store.take_keys_moved() || !has_moved,
            "nobody looks whether a member lacks a key"
        );
        self.seen.gifts = reference.gifts.len();
    }

    fn judge_heads(&self, heads: &Heads) {
        let dag = self.store.dag();
        let mut slots = dag.slots_from(&[]).filter(|(_, heads)| !heads.is_empty());
        let (mut undecided, referring) = (Vec::new(), dag.referring().collect::<BTreeSet<_>>());
        for ((key, member), heads) in &heads.0 {
            let name = member
                .as_ref()
                .map_or_else(|| SlotName::value(key), |it| SlotName::member(key, it));
            let (at, found) = slots.next().unwrap_or_else(|| panic!("nothing stands at {name:?}"));
            assert_eq!(SlotName::parts(&at), (key.to_vec(), member.as_deref()), "the next slot");
            let found: Vec<_> =
                found.iter().map(|it| (self.store.link(it), it.op, (it.kind, it.total))).collect();
            let wanted: Vec<_> = heads.iter().map(|it| (it.link, it.op, kind(&it.act))).collect();
            assert_eq!(found, wanted, "the heads of {name:?}");
            let refers = wanted.iter().any(|(.., (kind, _))| *kind == Kind::Refer);
            assert!(
                !refers || (referring.contains(&name) && dag.has_references()),
                "the reference at {name:?} is not known"
            );
            let there: Vec<&Head> = heads.iter().filter(|it| it.is_there()).collect();
            undecided.extend((member.is_none() && is_undecided(&there)).then_some((key, name)));
        }
        assert_eq!(
            slots.next().map(|(name, _)| Bytes::from(name)),
            None,
            "something stands where nothing should"
        );
        assert!(
            dag.undecided().eq(undecided.iter().map(|(_, name)| name)),
            "undecided are {undecided:?}"
        );
        assert_eq!(dag.undecided_count(), undecided.len());
        assert_eq!(
            dag.undecided_under(b"a"),
            undecided.iter().filter(|(key, _)| key.starts_with(b"a")).count()
        );
        assert_eq!(dag.len(), dag.slots_from(&[]).count(), "how many slots there are");
    }

    /// Every way to read gives the same.
    fn judge_values(&mut self, heads: &Heads) {
        let (dag, mut keys) = (self.store.dag(), heads.keys());
        keys.extend(KEYS.map(Bytes::from_static));
        let keys: Vec<Bytes> = keys.into_iter().collect();
        let readings: Vec<Reading> = keys.iter().map(|key| self.reading(heads, key)).collect();
        assert_eq!(value::read_all(dag, &keys), readings, "what is read of {keys:?}");
        for _ in 0..3 {
            let at = self.rng.below(keys.len() as u64) as usize;
            let key = &keys[at];
            assert_eq!(value::read(dag, key), readings[at], "what is read at {key:?}");
            assert_eq!(value::kind(dag, key), heads.kind(key), "the type at {key:?}");
            let mut standing = value::standing(dag, self.store.chains(), key);
            standing.sort_unstable();
            assert_eq!(standing, heads.standing(key), "what stands at {key:?}");
        }
        let (from, key) = (self.rng.among(&keys), self.rng.among(&keys));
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
            "from {from:?}, below {prefix:?}"
        );
    }

    /// What is read at a key whose heads were found to be right.
    pub(super) fn reading(&self, heads: &Heads, key: &Bytes) -> Reading {
        let (value, members) = (heads.value(key), heads.members(key));
        let sum = value.iter().filter_map(|it| it.total()).sum::<i128>();
        let found = match value.first().map(|winner| &winner.act) {
            Some(Act::Put(_)) => Found::Register(self.store.dag().heads(&SlotName::value(key))[0]),
            Some(_) => Found::Counter(sum.clamp(i64::MIN.into(), i64::MAX.into()) as i64),
            None if members.is_empty() => Found::Nothing,
            None => Found::Set(members.iter().map(|it| it.to_vec()).collect()),
        };
        Reading {
            found,
            conflict: is_undecided(&value) || !(value.is_empty() || members.is_empty()),
        }
    }

    /// What has changed since the last look is told to watchers, to readers and by the digest.
    fn judge_news(&mut self, heads: Heads) {
        let (dag, chains, digest) = (self.store.dag(), self.store.chains(), self.store.digest());
        let (changed, members) = (std::mem::take(&mut self.seen.changed), &self.reference.members);
        if let Some((before, told, digest_before)) = &self.seen.before {
            let moved = heads.differences(&self.seen.heads);
            assert!(moved.is_subset(&changed), "{moved:?} have changed, and {changed:?} are told");
            let since = changes_since(before, (dag, chains), told, &Pattern::Prefix(Bytes::new()));
            let since: BTreeSet<Bytes> =
                since.expect("few changes").into_iter().map(|it| it.key.into()).collect();
            assert!(
                moved.is_subset(&since),
                "{moved:?} have changed, and a reader hears of {since:?}"
            );
            assert!(
                since.is_subset(&changed) || self.seen.members_moved,
                "a reader hears of {since:?}"
            );
            assert!(
                self.seen.members_moved || self.seen.members == *members,
                "it is not told that the members changed"
            );
            let ends = |of: &BTreeMap<NodeId, Member>| -> Vec<_> {
                of.iter().map(|(node, it)| (*node, it.limit, it.state == State::Mirror)).collect()
            };
            let is_same = moved.is_empty() && ends(&self.seen.members) == ends(members);
            assert_eq!(digest == *digest_before, is_same, "whether the digest stays");
        }
        self.seen.before = Some((dag.clone(), Told::all(chains), digest));
        (self.seen.heads, self.seen.members) = (heads, members.clone());
        (self.seen.is_stale, self.seen.members_moved) = (false, false);
        changed.iter().for_each(|key| self.tell_change(key, 1));
    }
}

fn is_undecided(there: &[&Head]) -> bool {
    there.len() > 1 && there.iter().any(|it| it.total().is_none())
}

fn kind(act: &Act) -> (Kind, i64) {
    match act {
        Act::Put(value) if value.starts_with(REFERS) => (Kind::Refer, 0),
        Act::Put(_) => (Kind::Put, 0),
        Act::Delete => (Kind::Delete, 0),
        Act::Total(total) => (Kind::Add, *total),
        Act::Join => (Kind::SetAdd, 0),
        Act::Leave => (Kind::SetRemove, 0),
    }
}
