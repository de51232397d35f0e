//! Encryption in the store: encrypting writes, attaching the keys that they need, and decrypting
//! entries whose key arrives after them.
//!
//! **Late decryption.** An entry whose key is missing is appended to its chain and marked, but
//! changes no slot. When a key arrives, the marked entries are read back from the log, one page at
//! a time. They are applied by recomputing each affected slot's heads, so the result does not
//! depend on the order of decryption. After a restart, the same mechanism handles entries that
//! precede their key in the log.
//!
//! **Checkpointed entries** from a snapshot or from the log are also decrypted late, and only their
//! retained operations are applied. Because the heads are recomputed, a write that a later one has
//! replaced stays replaced.

use alloc::sync::Arc;
use alloc::vec::Vec;

use quorate_machine::sorted::SortedMap;
use quorate_machine::{NodeId, WallTime};

use super::{Change, Outcome, PAGE_BYTES, PAGE_ENTRIES, Store, WriteError};
use crate::dag::Late;
use crate::entry::{Entry, Link, MAX_BODY_BYTES, MAX_PARENTS, Newcomers, Op};
use crate::hash::Hash;
use crate::hlc::Hlc;
use crate::identity::Identity;
use crate::membership::Act;
use crate::seal::{
    self, CurrentEpoch, EpochNo, Handout, Key, Keyring, MAX_HANDOUTS, MAX_WRAPS, NONCE_BYTES,
    Plain, Statement, WRAP_BYTES,
};
use crate::sigchain::{AuthorNo, Chain, ChainPosition};

/// Space reserved in an entry for counts, lengths and epoch IDs, in bytes.
const FRAME_BYTES: usize = 1024;
/// Maximum number of entries about members' keys that a key distribution cites. The rest of its
/// citations are left to the writes that it replaces.
const MAX_CITED_KEY_CHANGES: usize = MAX_PARENTS / 2;

/// Tracks the stored entries that this node has not decrypted.
#[derive(Clone, Debug, Default, serde::Serialize, serde::Deserialize)]
pub(super) struct Undecrypted {
    /// The number of undecrypted entries, by epoch.
    pub(super) sealed: SortedMap<EpochNo, u64>,
    /// The number of undecrypted entries that this node wrote itself.
    pub(super) own: u64,
    /// Where to resume the scan for entries whose key is now available.
    next: Option<ChainPosition>,
}

/// A store's encryption status on this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Sealing {
    /// The read policy for new members.
    pub newcomers: Newcomers,
    /// The number of known key epochs.
    pub epochs: usize,
    /// The number of epochs whose key this node has.
    pub keys: usize,
    /// Whether this node has the current epoch's key.
    pub has_newest: bool,
    /// The number of stored entries whose key is missing. Excludes entries above a cut, which have
    /// no effect and whose key may be lost with its only holder.
    pub sealed: u64,
    /// The number of entries whose key is available but that have not been decrypted yet.
    pub opening: u64,
}

/// The key distributions and the ciphertext that an entry carries instead of its plaintext
/// operations.
pub(super) struct Envelope {
    keys: Vec<Keys>,
    text: Option<(Hash, [u8; NONCE_BYTES], Vec<u8>)>,
}

struct Keys {
    epoch: Hash,
    begins: Option<Newcomers>,
    members: Vec<u8>,
    earlier: Vec<u8>,
}

impl Envelope {
    /// Returns whether the entry distributes a key.
    pub(super) fn has_keys(&self) -> bool {
        !self.keys.is_empty()
    }

    /// Returns the entry's final operations: the public ones of `ops`, the key distributions, and
    /// the ciphertext.
    pub(super) fn wrap_ops<'a>(&'a self, ops: &[Op<'a>]) -> Vec<Op<'a>> {
        let public = ops.iter().filter(|op| op.is_public());
        let keys = self.keys.iter().map(|keys| {
            let Keys { epoch, begins, members, earlier } = keys;
            Op::Keys { epoch: *epoch, begins: *begins, members, earlier }
        });
        let text = self.text.iter();
        let text =
            text.map(|(epoch, nonce, text)| Op::Sealed { epoch: *epoch, nonce: *nonce, text });
        public.cloned().chain(keys).chain(text).collect()
    }
}

impl Store {
    /// Returns the store's keyring.
    #[must_use]
    pub fn keyring(&self) -> &Arc<Keyring> {
        &self.keyring
    }

    /// Returns the store's encryption status, or `None` if it is not encrypted.
    #[must_use]
    pub fn sealing(&self) -> Option<Sealing> {
        let current = self.keyring.standing(&self.membership)?;
        let has_key = |no: EpochNo| self.keyring.key(no).is_some();
        let missed = self.valid_undecrypted();
        let unread = |opening: bool| {
            let missed = missed.iter().filter(|(no, _)| has_key(**no) == opening);
            missed.map(|(_, count)| count).sum()
        };
        let (epochs, keys) = self.keyring.counts();
        Some(Sealing {
            newcomers: current.newcomers,
            epochs,
            keys,
            has_newest: has_key(current.epoch),
            sealed: unread(false),
            opening: unread(true),
        })
    }

    /// Returns the number of valid undecrypted entries, by epoch. Scans the entries above cuts if
    /// any entry is undecrypted.
    fn valid_undecrypted(&self) -> SortedMap<EpochNo, u64> {
        let mut missed = self.unread.sealed.clone();
        if missed.is_empty() {
            return missed;
        }
        let above = |chain: &Chain| chain.cut().map(|cut| cut.saturating_add(1));
        let chains = self.chains.by_author();
        let void = chains.filter_map(|chain| Some(chain.held_from(above(chain)?))).flatten();
        for no in void.filter_map(|(_, meta)| meta.sealed) {
            *missed.get_mut(&no).expect("every undecrypted entry is counted") -= 1;
        }
        missed
    }

    /// Returns whether all valid entries have been decrypted and applied.
    #[must_use]
    pub fn is_all_read(&self) -> bool {
        self.valid_undecrypted().values().all(|count| *count == 0)
    }

    /// Returns whether [`Store::next_to_open`] may find entries to decrypt.
    #[must_use]
    pub fn is_opening(&self) -> bool {
        self.unread.next.is_some()
    }

    /// Returns whether, since the last call, a change has occurred that could leave a member
    /// without a key.
    pub fn take_keys_moved(&mut self) -> bool {
        core::mem::take(&mut self.keys_moved)
    }

    /// Records the key statements of an entry that is being applied, and decrypts it. Returns the
    /// plaintext operations, or the epoch whose key is missing.
    pub(super) fn unseal(
        &mut self,
        entry: &Entry,
        ops: &[Op<'_>],
    ) -> (Option<Plain>, Option<EpochNo>) {
        let position = seal::EntryPosition::of(entry);
        let (mut plain, mut lacking) = (None, None);
        for (at, op) in ops.iter().enumerate() {
            match op {
                Op::Keys { .. } => {
                    self.record_key_statement(entry.header().hlc, &position, (at as u16, op));
                }
                Op::Sealed { epoch, nonce, text } => {
                    let no = self.epoch_in_use(epoch);
                    match self.keyring.key(no) {
                        Some(key) => plain = key.open(&position, nonce, text),
                        None => {
                            lacking = Some(no);
                            *self.unread.sealed.entry(no).or_default() += 1;
                            self.unread.own += u64::from(self.is_own(&position.author));
                        }
                    }
                }
                _ => {}
            }
        }
        (plain, lacking)
    }

    /// Records the key statement `op`, which has index `at` in the entry at `position`.
    pub(super) fn record_key_statement(
        &mut self,
        hlc: Hlc,
        position: &seal::EntryPosition,
        (at, op): (u16, &Op<'_>),
    ) {
        let Op::Keys { epoch, begins, members, earlier } = op else { return };
        let (epoch, begins) = (*epoch, *begins);
        let statement = Statement { epoch, begins, members, earlier };
        let keyring = Arc::make_mut(&mut self.keyring);
        let learnt = keyring.note((position, at), hlc, statement);
        self.on_keys_learned(&learnt);
        self.keys_may_have_moved();
    }

    pub(super) fn epoch_in_use(&mut self, epoch: &Hash) -> EpochNo {
        if let Some(no) = self.keyring.find(epoch).filter(|no| self.keyring.is_used(*no)) {
            return no;
        }
        let keyring = Arc::make_mut(&mut self.keyring);
        let no = keyring.number(*epoch);
        keyring.used(no);
        self.keys_may_have_moved();
        no
    }

    /// Restarts the scan for entries to decrypt, if any are waiting for these newly learned keys.
    fn on_keys_learned(&mut self, epochs: &[EpochNo]) {
        if epochs.iter().any(|no| self.unread.sealed.contains_key(no)) {
            self.open_anew();
        }
    }

    /// Restarts the scan for entries that can now be decrypted.
    pub fn open_anew(&mut self) {
        self.unread.next = Some(ChainPosition { author: AuthorNo(0), seq: 1 });
    }

    /// Records that keys were distributed or that the membership changed, and clears the cached
    /// epoch.
    pub(super) fn keys_may_have_moved(&mut self) {
        if !self.keyring.is_empty() {
            self.keys_moved = true;
            self.current_epoch_cache = None;
        }
    }

    /// Returns the log positions of the next page of entries that can now be decrypted, or none
    /// when the scan is complete. Each new key causes a scan of all entries' metadata.
    pub fn next_to_open(&mut self) -> Vec<u64> {
        let (mut positions, mut bytes) = (Vec::new(), 0);
        let Some(from) = self.unread.next.take() else { return positions };
        let readable = |no: EpochNo| self.keyring.key(no).is_some();
        for (author, chain) in self.chains.iter_from(from.author) {
            let first = if author == from.author { from.seq } else { 1 };
            for (seq, meta) in chain.held_from(first) {
                if !meta.sealed.is_some_and(readable) {
                    continue;
                }
                if bytes >= PAGE_BYTES::get() || positions.len() >= PAGE_ENTRIES::get() {
                    self.unread.next = Some(ChainPosition { author, seq });
                    return positions;
                }
                bytes += meta.bytes as usize;
                positions.push(meta.position);
            }
        }
        positions
    }

    /// Decrypts and applies entries that were read back from the log after their key arrived.
    pub fn open(&mut self, entries: &[Entry], out: &mut Vec<Outcome>) {
        let mut late = Late::default();
        for entry in entries {
            let Link { author, seq, hash } = entry.link();
            let Some(author) = self.chains.find(&author) else { continue };
            let position = ChainPosition { author, seq };
            let meta = self.chains.meta(position).filter(|meta| meta.hash == hash);
            let Some(no) = meta.and_then(|meta| meta.sealed) else { continue };
            if self.keyring.key(no).is_none() {
                continue;
            }
            let plain = self.keyring.open(entry);
            let lasting = self.chains.chain(author).lasting(seq);
            bug!(sealed_entries_last_whole => let lasting = None);
            let lasts = |at: usize| lasting.is_none_or(|ops| ops.contains(&(at as u16)));
            // Number the encrypted operations after the plaintext ones, as immediate decryption
            // does.
            let hidden = (entry.ops().len()..).zip(plain.iter().flat_map(Plain::ops));
            let hidden = hidden.filter(|(at, _)| lasts(*at));
            hidden.for_each(|(at, op)| late.add((position, at as u16), &op));
            self.chains.chain_mut(author).opened(seq);
            self.count_decrypted(no, entry.header().author);
        }
        let changed = self.dag.apply_late(late, &self.chains);
        out.extend((!changed.is_empty()).then_some(Outcome::Changed(changed)));
    }

    fn count_decrypted(&mut self, no: EpochNo, author: NodeId) {
        self.unread.own -= u64::from(self.is_own(&author));
        let sealed = self.unread.sealed.get_mut(&no).expect("every undecrypted entry is counted");
        *sealed -= 1;
        if *sealed == 0 {
            self.unread.sealed.remove(&no);
        }
    }

    /// Returns whether some entries by this node's current key have not been decrypted yet. Those of
    /// its earlier keys have their own counter totals, and may be a thief's.
    pub(super) fn has_unread_of_its_own(&self) -> bool {
        let has_unread = |chain: &Chain| chain.held_from(1).any(|(_, meta)| meta.sealed.is_some());
        let key = self.own_key();
        self.unread.own > 0 && (key == self.me || self.chains.of(&key).is_some_and(has_unread))
    }

    /// Returns the current key epoch, computing and caching it if needed.
    fn current_epoch(&mut self) -> Option<CurrentEpoch> {
        let (keyring, members) = (&self.keyring, &self.membership);
        *self.current_epoch_cache.get_or_insert_with(|| keyring.standing(members))
    }

    /// Encrypts `ops`, which implement `changes`, for the entry at `position`, and adds the necessary
    /// keys. Returns `None` if `ops` can be written unchanged. *A writer encrypts with the newest
    /// epoch if it has that key and no non-member has it, and otherwise starts a new epoch in the
    /// same entry.*
    pub(super) fn build_envelope(
        &mut self,
        identity: &Identity,
        changes: &[Change],
        ops: &[Op<'_>],
        (position, at): (seal::EntryPosition, Hlc),
    ) -> Result<Option<Envelope>, WriteError> {
        let current = self.current_epoch();
        let requested = changes.iter().rev().find_map(|change| match change {
            Change::Seal { newcomers } => Some(Some(*newcomers)),
            Change::RotateKey => Some(None),
            _ => None,
        });
        let newcomers = match (requested, current) {
            (Some(Some(newcomers)), _) => newcomers,
            (_, Some(current)) => current.newcomers,
            (Some(None), None) => return Err(WriteError::NotSealed),
            (None, None) => return Ok(None),
        };
        let (public, hidden): (Vec<Op<'_>>, Vec<Op<'_>>) =
            ops.iter().cloned().partition(Op::is_public);
        let (guests, removed) = self.admitted_and_removed(&public, &position.author);
        let begins = requested.is_some()
            || !removed.is_empty()
            || (newcomers == Newcomers::ReadFromNow && !guests.is_empty());
        if !begins && hidden.is_empty() && guests.is_empty() {
            return Ok(None);
        }
        if !identity.can_agree() {
            return Err(WriteError::NotSealed);
        }
        let usable = current.filter(|current| !begins && !current.is_spent);
        let current_key = usable.and_then(|current| self.keyring.key(current.epoch)).cloned();
        let key = current_key.clone().unwrap_or_else(|| Key::new(identity, &position, at));
        let text = if hidden.is_empty() {
            None
        } else {
            let (nonce, text) = key.seal(&position, &hidden)?;
            Some((key.epoch(), nonce, text))
        };
        let taken = postcard::to_vec(&public).map_or(MAX_BODY_BYTES, |public| public.len());
        let taken = taken + text.as_ref().map_or(0, |(.., text)| text.len()) + FRAME_BYTES;
        let room = (MAX_BODY_BYTES.saturating_sub(taken) / WRAP_BYTES).min(MAX_WRAPS);
        let keys = if current_key.is_some() {
            let lacking = self.keyring.lacking(&self.membership, &guests);
            self.wrap_missing_keys(identity, &lacking, room)
        } else {
            let staying =
                self.readers().filter(|node| !removed.contains(node) && *node != position.author);
            let opens_earlier = newcomers == Newcomers::ReadAll;
            bug!(later_keys_open_the_past =>
                let opens_earlier = opens_earlier || guests.is_empty());
            let readers = [position.author].into_iter().chain(guests).chain(staying);
            alloc::vec![self.begin_epoch(identity, &key, (newcomers, opens_earlier), readers, room)]
        };
        Ok(Some(Envelope { keys, text }))
    }

    /// Returns each other author's latest entry that removes a member, and the latest entries that
    /// replace or revoke a member's key. An entry that distributes a store key cites these. Other
    /// nodes then apply it only after them, and so never pass the key on to a member that was already
    /// removed, or to a key that was already replaced.
    pub(super) fn removals(&self, author: NodeId) -> Vec<Link> {
        let others = self.membership.removals().filter(|(by, _)| *by != author);
        let others = others.chain(self.latest_key_changes(author));
        let link = |(author, seq): (NodeId, u64)| {
            let chain = self.chains.of(&author).filter(|chain| seq > chain.mark())?;
            Some(Link { author, seq, hash: chain.hash_at(seq)? })
        };
        others.filter_map(link).collect()
    }

    /// Returns the latest valid entry about members' keys of each author but `except`, newest first.
    fn latest_key_changes(&self, except: NodeId) -> Vec<(NodeId, u64)> {
        if !self.membership.has_key_statements() {
            return Vec::new();
        }
        let changes = self.membership.acts().filter_map(|((by, seq, _), act)| {
            let is_about_keys = matches!(act, Act::NewKey { .. } | Act::Revoke { .. });
            let chain = self.chains.of(&by).filter(|_| is_about_keys && by != except)?;
            let at = chain.hlc_at(seq).filter(|_| seq > chain.mark() && chain.counts(seq))?;
            Some((by, (at, seq)))
        });
        let mut latest = Vec::from_iter(changes.collect::<SortedMap<_, _>>());
        latest.sort_by_key(|(_, (at, _))| core::cmp::Reverse(*at));
        latest.into_iter().take(MAX_CITED_KEY_CHANGES).map(|(by, (_, seq))| (by, seq)).collect()
    }

    /// Returns the nodes that these operations by `author` admit, and those that they remove.
    fn admitted_and_removed(
        &self,
        public: &[Op<'_>],
        author: &NodeId,
    ) -> (Vec<NodeId>, Vec<NodeId>) {
        // A node that has rotated its key is invited together with its current key.
        let key_of = |guest: NodeId| {
            let key = public.iter().filter_map(Act::of).find_map(|act| match act {
                Act::NewKey { node, key, .. } if node == guest => Some(key),
                _ => None,
            });
            key.unwrap_or(guest)
        };
        let guests = public.iter().filter_map(|op| match op {
            Op::Invite { node } if !self.membership.is_active(node) => Some(key_of(*node)),
            _ => None,
        });
        let removed = public.iter().filter_map(|op| match op {
            // A member that leaves would know any key that it creates, so the next writer rotates
            // the key instead.
            Op::Remove { node: key, .. } | Op::Revoke { key, .. }
                if key != author && self.membership.is_current(key) =>
            {
                Some(*key)
            }
            _ => None,
        });
        (guests.collect(), removed.collect())
    }

    /// Iterates over the members' current keys, for which the store's keys are wrapped.
    fn readers(&self) -> impl Iterator<Item = NodeId> {
        let keys = self.membership.authors().map(|(key, _)| *key);
        keys.filter(|key| self.membership.is_current(key))
    }

    /// Starts a new epoch with `key`, wrapped for as many of `readers` as fit in `room` wraps.
    fn begin_epoch(
        &self,
        identity: &Identity,
        key: &Key,
        (newcomers, opens_earlier): (Newcomers, bool),
        readers: impl Iterator<Item = NodeId>,
        room: usize,
    ) -> Keys {
        let mut earlier = Vec::new();
        if opens_earlier {
            let ends = self.keyring.ends(&self.membership);
            ends.into_iter().take(room / 2).for_each(|end| earlier.extend(key.link(end)));
        }
        let room = room - earlier.len() / WRAP_BYTES;
        let members = readers.filter_map(|node| key.wrap(identity, &node)).take(room);
        let members = members.flatten().collect();
        Keys { epoch: key.epoch(), begins: Some(newcomers), members, earlier }
    }

    /// Wraps as many of the missing keys in `lacking` as fit in `room` wraps.
    fn wrap_missing_keys(
        &self,
        identity: &Identity,
        lacking: &[Handout],
        mut room: usize,
    ) -> Vec<Keys> {
        let mut keys = Vec::new();
        for Handout { epoch, members } in lacking.iter().take(MAX_HANDOUTS) {
            let Some(key) = self.keyring.key(*epoch).filter(|_| room > 0) else { break };
            let wraps = members.iter().filter_map(|node| key.wrap(identity, node)).take(room);
            let members: Vec<u8> = wraps.flatten().collect();
            room -= members.len() / WRAP_BYTES;
            keys.push(Keys { epoch: key.epoch(), begins: None, members, earlier: Vec::new() });
        }
        keys
    }

    /// Writes an entry that distributes keys to the members that are missing them. It is limited to
    /// the keys that this node has and that fit in one entry.
    ///
    /// # Errors
    ///
    /// If this node may not write.
    pub fn hand_out(
        &mut self,
        identity: &Identity,
        wall: WallTime,
        out: &mut Vec<Outcome>,
    ) -> Result<(), WriteError> {
        let readers: Vec<NodeId> = self.readers().collect();
        let lacking = self.keyring.lacking(&self.membership, &readers);
        if lacking.is_empty() {
            return Ok(());
        }
        let identity = self.writer(identity, wall)?;
        let cover =
            Envelope { keys: self.wrap_missing_keys(identity, &lacking, MAX_WRAPS), text: None };
        let at = self.clock.tick(wall);
        let mut parents = self.removals(identity.id());
        bug!(handed_keys_cite_no_removal => parents.clear());
        self.append(identity, &cover.wrap_ops(&[]), (parents, at), wall, out)?;
        Ok(())
    }
}
