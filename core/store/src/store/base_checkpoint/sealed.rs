//! Checkpoints of an encrypted store: which nodes can compute the retained entries, and how
//! undecrypted entries are handled.

use alloc::collections::BTreeSet;
use alloc::sync::Arc;
use alloc::vec::Vec;

use quorate_machine::NodeId;
use quorate_machine::sorted::{SortedMap, SortedSet};

use crate::checkpoint::{self, Effect, Mark, Retained};
use crate::seal::{self, EpochNo};
use crate::sigchain::ChainPosition;
use crate::store::Store;
use crate::store::sealing::Undecrypted;

use super::above;

/// The nodes that can compute a checkpoint's retained entries, because they can decrypt all covered
/// entries.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Readers {
    /// This node has decrypted all covered entries.
    This,
    /// This node has not. These nodes were given the keys to all entries that it could not decrypt.
    Others(BTreeSet<NodeId>),
}

impl Store {
    /// Recounts the undecrypted entries after pruning or installing a snapshot, and starts
    /// decrypting those whose key is available.
    fn recount_unread(&mut self) {
        self.unread = Undecrypted::default();
        for chain in self.chains.iter() {
            for no in chain.held_from(1).filter_map(|(_, meta)| meta.sealed) {
                *self.unread.sealed.entry(no).or_default() += 1;
                self.unread.own += u64::from(self.is_own(&chain.author()));
            }
        }
        if self.unread.sealed.keys().any(|no| self.keyring.key(*no).is_some()) {
            self.open_anew();
        }
    }

    /// Returns the nodes that can compute the retained entries for `marks`. Scans all entries'
    /// metadata if any entry is undecrypted.
    #[must_use]
    pub fn readers_of(&self, marks: &[Mark]) -> Readers {
        if self.unread.sealed.is_empty() {
            return Readers::This;
        }
        let unread = marks.iter().filter_map(|mark| Some((mark, self.chains.of(&mark.author)?)));
        let unread = unread.flat_map(|(mark, chain)| {
            let covered = chain.held_from(1).take_while(|(seq, _)| *seq <= mark.height);
            covered.filter_map(|(_, meta)| meta.sealed)
        });
        let unread: BTreeSet<EpochNo> = unread.collect();
        if unread.is_empty() {
            Readers::This
        } else {
            Readers::Others(self.keyring.readers(&unread))
        }
    }

    /// Records the key statements in `retained`. Returns the epoch of each undecrypted entry, by
    /// its index in `retained`.
    pub(super) fn take_sealed(
        &mut self,
        marks: &[Mark],
        retained: &[Retained],
    ) -> SortedMap<usize, EpochNo> {
        let mut sealed = SortedMap::new();
        for (n, one) in retained.iter().enumerate() {
            let author = marks[one.author as usize].author;
            let position = seal::EntryPosition { store: self.id, author, seq: one.seq };
            for (op, effect) in &one.effects {
                match effect {
                    Effect::Keys(Some(stated)) => {
                        let keyring = Arc::make_mut(&mut self.keyring);
                        keyring.note((&position, *op), one.meta.hlc, stated.statement());
                    }
                    Effect::Hidden(epoch) => {
                        sealed.insert(n, self.epoch_in_use(epoch));
                    }
                    _ => {}
                }
            }
        }
        sealed
    }

    /// Updates the keyring after a checkpoint was applied. The key statements in `stated`, and
    /// those above the marks, remain valid.
    pub(super) fn apply_checkpoint_to_keyring(&mut self, stated: &SortedSet<(NodeId, u64, u16)>) {
        if self.keyring.is_empty() {
            return;
        }
        let chains = &self.chains;
        let stays = |author: &NodeId, seq| chains.of(author).is_some_and(|chain| above(chain, seq));
        let counts = |at: &(NodeId, u64, u16)| stated.contains(at) || stays(&at.0, at.1);
        Arc::make_mut(&mut self.keyring).rest_on(counts);
        self.recount_unread();
        self.keys_may_have_moved();
    }

    /// Fills in the effects of a snapshot's encrypted entries that this node has already decrypted,
    /// using their writes in the slots. This avoids decrypting them again.
    pub(super) fn reuse_decrypted(&self, marks: &[Mark], retained: &mut [Retained]) {
        let mut writes: SortedMap<(ChainPosition, u16), Option<Effect>> = SortedMap::new();
        let read = |one: &Retained| {
            let author = self.chains.find(&marks[one.author as usize].author)?;
            let position = ChainPosition { author, seq: one.seq };
            let meta = self.chains.meta(position)?;
            (meta.hash == one.meta.hash && meta.sealed.is_none()).then_some(position)
        };
        let is_hidden = |(_, effect): &&(u16, Effect)| matches!(effect, Effect::Hidden(_));
        for one in &*retained {
            let mut hidden = one.effects.iter().filter(is_hidden).peekable();
            if hidden.peek().is_some()
                && let Some(position) = read(one)
            {
                writes.extend(hidden.map(|(op, _)| ((position, *op), None)));
            }
        }
        if writes.is_empty() {
            return;
        }
        for (name, write) in self.dag.writes() {
            if let Some(decrypted) = writes.get_mut(&(write.place, write.op)) {
                *decrypted = Some(Effect::Stands(name, write));
            }
        }
        for one in retained {
            let Some(position) = read(one) else { continue };
            let decrypted = |op: u16| writes.get(&(position, op)).cloned().flatten();
            // Fill in all of an entry's operations or none, because late decryption applies whole
            // entries.
            if one.effects.iter().filter(is_hidden).all(|(op, _)| decrypted(*op).is_some()) {
                for (op, effect) in &mut one.effects {
                    *effect = decrypted(*op).unwrap_or_else(|| effect.clone());
                }
            }
        }
    }

    /// Returns the key statements up to `marks`, and the operations of undecrypted entries that the
    /// current base retains.
    pub(super) fn retained_sealed(&self, marks: &[Mark]) -> Vec<(NodeId, u64, u16, Effect)> {
        let statements = self
            .keyring
            .statements()
            .filter(|(author, seq, _)| *seq <= checkpoint::height(marks, author));
        let mut lasting: Vec<_> =
            statements.map(|(author, seq, op)| (author, seq, op, Effect::Keys(None))).collect();
        bug!(keys_do_not_last => lasting.clear());
        if self.unread.sealed.is_empty() {
            return lasting;
        }
        for chain in self.chains.iter() {
            let covered = chain.held_from(1).take_while(|(seq, _)| *seq <= chain.mark());
            for (seq, meta) in covered {
                let Some(no) = meta.sealed else { continue };
                let hidden = Effect::Hidden(self.keyring.name(no));
                let ops = chain.lasting(seq).unwrap_or_default().iter();
                lasting.extend(ops.map(|op| (chain.author(), seq, *op, hidden.clone())));
            }
        }
        lasting
    }
}
