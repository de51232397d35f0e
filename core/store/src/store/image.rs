//! Serialization of a store as an [index snapshot](crate::image).

use alloc::collections::{BTreeSet, VecDeque};
use alloc::sync::Arc;
use alloc::vec::Vec;

use bytes::Bytes;
use quorate_machine::sorted::SortedMap;
use quorate_machine::{NodeId, WallTime};

use super::{BaseCheckpoint, Founding, Store};
use crate::checkpoint::{self, Certificate};
use crate::dag::Dag;
use crate::entry::{Entry, Op};
use crate::hlc::Hlc;
use crate::identity::{Identity, Verify};
use crate::image::{Sink, Source};
use crate::membership::{Act, Membership};
use crate::seal::{self, Keyring};
use crate::sigchain::{AuthorNo, Chains};

impl Store {
    /// Returns whether an index snapshot can be taken. It cannot while replayed entries are waiting
    /// for a damaged part of the log.
    #[must_use]
    pub fn is_drawable(&self) -> bool {
        self.strays.is_empty()
    }

    /// Returns the log positions of the records that an index snapshot omits: orphans, fork proofs
    /// and key statements.
    #[must_use]
    pub fn undrawn(&self) -> BTreeSet<u64> {
        let waiting = self.orphans.positions();
        let proofs = self.forks.values().map(|proven| proven.position);
        let keys = self.keyring.statements().filter_map(|(author, seq, _)| {
            self.chains.of(&author).and_then(|chain| chain.get(seq)).map(|meta| meta.position)
        });
        waiting.chain(proofs).chain(keys).collect()
    }

    /// Serializes the store's state as an index snapshot.
    pub fn draw(&self, out: &mut Sink<'_>) {
        out.bytes(&self.founding.founder.0);
        out.bytes(&self.founding.nonce);
        out.number(self.applied);
        out.number(self.clock.last().0);
        let certificates = postcard::to_vec(&self.rest.certificates).unwrap_or_default();
        out.counted(&certificates);
        let epochs: Vec<_> = self.keyring.epochs().collect();
        out.number(epochs.len() as u64);
        for (name, is_used) in epochs {
            out.bytes(&name.0);
            out.number(is_used.into());
        }
        self.chains.write_image(out);
        let acts: Vec<_> = self.membership.acts().collect();
        out.number(acts.len() as u64);
        for ((author, seq, op), act) in acts {
            let (kind, node, height) = match act {
                Act::Invite(node) => (0, node, 0),
                Act::Mirror(node) => (1, node, 0),
                Act::Remove { node, height } => (2, node, height),
                Act::Revoke { key, height } => (3, key, height),
                Act::NewKey { node, until, .. } => (4, node, until.0),
            };
            out.bytes(&author.0);
            out.number(seq);
            out.number(op.into());
            out.number(kind);
            out.bytes(&node.0);
            out.number(height);
            if let Act::NewKey { key, replaces, generation, .. } = act {
                out.bytes(&key.0);
                out.bytes(&replaces.0);
                out.number(generation.into());
            }
        }
        let forks = self.forks.iter().map(|(author, proven)| (*author, proven.fork.seq));
        for ends in [forks.collect::<Vec<_>>(), self.membership.expelled().collect()] {
            out.number(ends.len() as u64);
            for (node, end_seq) in ends {
                out.bytes(&node.0);
                out.number(end_seq);
            }
        }
        self.dag.write_image(out);
    }

    /// Deserializes a store for `identity`. `from` is a reader over `image`. The caller must then
    /// replay the omitted records with [`restore`](Self::restore), the related methods, and
    /// [`restore_keys`](Self::restore_keys).
    pub fn drawn(
        (identity, verify): (Identity, Verify),
        image: &Bytes,
        from: &mut Source<'_>,
    ) -> Option<Store> {
        let (founder, nonce) = (from.id()?, from.bytes(16)?.try_into().ok()?);
        let (applied, clock) = (from.number()?, Hlc(from.number()?));
        let mut rest = BaseCheckpoint::default();
        let certificates: Vec<Certificate> = postcard::from_bytes(from.counted()?).ok()?;
        certificates.into_iter().for_each(|certificate| rest.add(certificate));
        let me = identity.id();
        let mut keyring = Keyring::new(identity);
        for _ in 0..from.count()? {
            let no = keyring.number(from.hash()?);
            if from.number()? != 0 {
                keyring.used(no);
            }
        }
        let chains = Chains::from_image(from)?;
        let mut store = Store::new(me, Founding { founder, nonce }, verify, 0);
        store.membership = Arc::new(members(founder, &rest, from)?);
        (store.chains, store.rest, store.applied) = (chains, Arc::new(rest), applied);
        (store.keys_moved, store.keyring) = (!keyring.is_empty(), Arc::new(keyring));
        store.clock.observe(clock);
        store.dag = Dag::from_image(image, from)?;
        store.restore_cuts();
        store.find_unread()?;
        Some(store)
    }

    /// Sets every chain's cut from the membership, and marks all tips as changed for sync.
    fn restore_cuts(&mut self) {
        let authors: Vec<NodeId> = self.chains.iter().map(|chain| chain.author()).collect();
        for (number, author) in (0..).map(AuthorNo).zip(authors) {
            self.chains.set_cut(number, self.cut_of(&author));
            self.moved_tips.insert(author);
        }
        self.moved_tips.extend(self.membership.authors().map(|(node, _)| *node));
    }

    /// Counts the entries that have not been decrypted. Returns `None` if one refers to an unknown
    /// epoch.
    fn find_unread(&mut self) -> Option<()> {
        if self.keyring.is_empty() {
            return Some(());
        }
        let epochs = self.keyring.counts().0 as u32;
        for chain in self.chains.iter() {
            for no in chain.held_from(0).filter_map(|(_, meta)| meta.sealed) {
                if no.get() > epochs {
                    return None;
                }
                *self.unread.sealed.entry(no).or_default() += 1;
                self.unread.own += u64::from(self.is_own(&chain.author()));
            }
        }
        Some(())
    }

    /// Replays the key statements of a stored entry.
    pub fn restore_keys(&mut self, entry: &Entry) {
        for (at, op) in entry.ops().iter().enumerate() {
            if matches!(op, Op::Keys { .. }) {
                self.record_key_statement(
                    entry.header().hlc,
                    &seal::EntryPosition::of(entry),
                    (at as u16, op),
                );
            }
        }
    }
}

/// Reads the membership statements, forks and expulsions, and recomputes the membership from them.
fn members(founder: NodeId, rest: &BaseCheckpoint, from: &mut Source<'_>) -> Option<Membership> {
    let mut acts = SortedMap::new();
    for _ in 0..from.count()? {
        let (author, seq, op) = (from.id()?, from.number()?, u16::try_from(from.number()?).ok()?);
        let (kind, node, height) = (from.number()?, from.id()?, from.number()?);
        bug!(images_make_mirrors_members => if kind == 1 {
            acts.insert((author, seq, op), Act::Invite(node));
            continue;
        });
        let act = match kind {
            0 => Act::Invite(node),
            1 => Act::Mirror(node),
            2 => Act::Remove { node, height },
            3 => Act::Revoke { key: node, height },
            4 => {
                let (key, replaces) = (from.id()?, from.id()?);
                let generation = u8::try_from(from.number()?).ok()?;
                Act::NewKey { node, key, generation, replaces, until: WallTime(height) }
            }
            _ => return None,
        };
        acts.insert((author, seq, op), act);
    }
    let mut members = Membership::new(founder);
    members.rest_on(checkpoint::covered_heights(&rest.marks), acts.into_iter(), |_, _| false);
    let mut ends = || -> Option<VecDeque<(NodeId, u64)>> {
        (0..from.count()?).map(|_| Some((from.id()?, from.number()?))).collect()
    };
    let (forks, expelled) = (ends()?, ends()?);
    forks.into_iter().for_each(|(author, seq)| members.forked(author, seq));
    expelled.into_iter().for_each(|(node, height)| members.expel(node, height));
    members.evaluate();
    Some(members)
}
