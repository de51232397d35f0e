//! Sigchains: each author's entries form one signed, hash-linked chain. This module also handles
//! forks.
//!
//! An author writes entries 1, 2, 3 …, each with the hash of the previous one. The hash at height
//! *h* therefore commits to all entries up to *h*, and (author, height, hash) fully describes a
//! node's copy of a chain.
//!
//! **Authenticity follows one rule** on every node: *an entry is authentic if its own signature
//! verifies, or if a later authentic entry of its chain links to it*. A run of a thousand entries
//! costs a thousand hashes and one signature check. In addition, every [`SIGNED_EVERY`]th entry
//! must have a valid signature of its own, which bounds the size of a fork proof.
//!
//! **A fork** is two different authentic entries with the same author and sequence number. It is
//! usually an accident, such as a disk restored from a backup, but can also be deliberate
//! equivocation. The outcome must not depend on which branch arrived first, so both are rejected.
//! Every node *cuts* (truncates) the chain below the lowest proven fork, and later entries have no
//! effect. The two headers are the proof, which is gossiped and stored. A fork blocks nothing else:
//! a citation of an entry above a cut is ignored.
//!
//! The removal of a member ([`crate::membership`]) uses the same cut. If both apply, the lower one
//! wins.
//!
//! **A pruned chain** starts at its *mark*, the height of the base checkpoint
//! ([`crate::checkpoint`]). Above the mark the chain is complete. At and below it, only the
//! retained entries are stored.

mod image;
#[cfg(test)]
mod tests;

use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;

use bytes::Bytes;
use quorate_machine::cow::{CowMap, CowVec};
use quorate_machine::sorted::SortedMap;
use quorate_machine::{NodeId, WallTime};
use serde::{Deserialize, Serialize};

use crate::entry::{Draft, Entry, Op, SIGNED_EVERY, SignedHeader};
use crate::frontier::Tip;
use crate::hash::Hash;
use crate::hlc::Hlc;
use crate::identity::{Identity, Verify};
use crate::seal::EpochNo;

/// Maximum number of headers on one side of a fork proof: from the fork to the next entry that must
/// be signed.
pub const MAX_PROOF_RUN: usize = SIGNED_EVERY as usize;

/// An author's local number on this node. Numbers are dense and are never sent to peers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct AuthorNo(pub u32);

/// A position in a chain: an author's local number and a sequence number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ChainPosition {
    /// The author's local number.
    pub author: AuthorNo,
    /// The sequence number, starting at 1.
    pub seq: u64,
}

/// The in-memory metadata of an entry. The entry itself is in the log at `position`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Meta {
    /// The entry's hash.
    pub hash: Hash,
    /// The log position of the entry's record.
    pub position: u64,
    /// The entry's timestamp.
    pub hlc: Hlc,
    /// The entry's encoded length in bytes.
    pub bytes: u32,
    /// The key epoch of the entry's encrypted operations, if this node has not decrypted them.
    pub sealed: Option<EpochNo>,
    // Most entries have no parents. This takes one word, whereas a boxed slice would take two.
    #[allow(clippy::box_collection, reason = "a node may store a million of these")]
    parents: Option<Box<Vec<ChainPosition>>>,
}

// There is one `Meta` per entry, so it must stay small.
const _: () = assert!(size_of::<Meta>() <= 64);

impl Meta {
    /// Creates the metadata of `entry`, whose parents are at the positions `parents`.
    #[must_use]
    pub fn new(entry: &Entry, position: u64, parents: Vec<ChainPosition>) -> Meta {
        Meta {
            hash: entry.hash(),
            position,
            hlc: entry.header().hlc,
            bytes: entry.bytes().len() as u32,
            sealed: None,
            parents: (!parents.is_empty()).then(|| Box::new(parents)),
        }
    }

    /// Returns the positions of the other authors' entries that this entry replaces.
    #[must_use]
    pub fn parents(&self) -> &[ChainPosition] {
        self.parents.as_deref().map_or(&[], Vec::as_slice)
    }

    /// Returns the metadata for use below a checkpoint. It has no parents, because the replaced
    /// writes have been pruned.
    #[must_use]
    pub fn settled(&self) -> Meta {
        Meta { parents: None, ..self.clone() }
    }
}

/// The checkpointed prefix of a chain.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Settled {
    /// The sequence number of the last checkpointed entry.
    pub height: u64,
    /// The hash of the last checkpointed entry.
    pub hash: Hash,
    /// The timestamp of the last checkpointed entry.
    pub hlc: Hlc,
    /// The retained entries by sequence number, each with the indexes of its retained operations.
    pub retained: CowMap<u64, (Meta, Box<[u16]>)>,
}

/// This node's copy of one author's chain.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Chain {
    author: NodeId,
    settled: Option<Arc<Settled>>,
    /// The entries above the checkpointed prefix.
    metas: CowVec<Meta>,
    cut: Option<u64>,
    overtaken: bool,
}

impl Chain {
    /// Returns the chain's author.
    #[must_use]
    pub fn author(&self) -> NodeId {
        self.author
    }

    /// Returns the highest stored sequence number, even if it is above the cut.
    #[must_use]
    pub fn held(&self) -> u64 {
        self.mark() + self.metas.len() as u64
    }

    /// Returns the height of the checkpointed prefix, or 0 if there is none.
    #[must_use]
    pub fn mark(&self) -> u64 {
        self.settled.as_ref().map_or(0, |prefix| prefix.height)
    }

    /// Returns the checkpointed prefix, if any.
    #[must_use]
    pub fn settled(&self) -> Option<&Settled> {
        self.settled.as_deref()
    }

    /// Replaces the chain's prefix with a checkpointed one. Later entries remain if they link to
    /// it. Returns the log positions of all dropped entries.
    pub fn rest_on(&mut self, prefix: Settled) -> Vec<u64> {
        let goes_on = self.hash_at(prefix.height) == Some(prefix.hash);
        bug!(snapshot_takes_the_place_of_all => let goes_on = false);
        let (first, height) = (self.mark() + 1, self.held());
        let above = goes_on.then_some(prefix.height + 1..=height).into_iter().flatten();
        let metas: CowVec<Meta> = above.filter_map(|seq| self.get(seq).cloned()).collect();
        let retained = |seq: u64, meta: &Meta| {
            prefix.retained.get(&seq).is_some_and(|(other, _)| other.position == meta.position)
        };
        let before = self.settled.iter().flat_map(|prefix| prefix.retained.iter());
        let before = before.map(|(seq, (meta, _))| (*seq, meta));
        let all = before.chain((first..).zip(self.metas.iter()));
        let stays = |seq: u64| goes_on && seq > prefix.height;
        let dropped = all.filter(|(seq, meta)| !retained(*seq, meta) && !stays(*seq));
        let dropped = dropped.map(|(_, meta)| meta.position).collect();
        self.metas = metas;
        self.settled = Some(Arc::new(prefix));
        dropped
    }

    /// Returns the highest sequence number that is stored and valid.
    #[must_use]
    pub fn height(&self) -> u64 {
        self.held().min(self.cut.unwrap_or(u64::MAX))
    }

    /// Returns the sequence number of the last valid entry written at or before `until`, but at
    /// least the checkpointed height.
    #[must_use]
    pub fn height_at(&self, until: WallTime) -> u64 {
        let (mut low, mut high) = (self.mark(), self.height());
        // Timestamps increase along a chain, so binary search works.
        while low < high {
            let middle = high - (high - low) / 2;
            let is_old = self.hlc_at(middle).is_some_and(|hlc| hlc.wall() <= until);
            (low, high) = if is_old { (middle, high) } else { (low, middle - 1) };
        }
        low
    }

    /// Returns the chain's cut, the last valid sequence number, if the chain is truncated.
    #[must_use]
    pub fn cut(&self) -> Option<u64> {
        self.cut
    }

    /// Returns whether an entry may have been applied before an entry of this chain that it cites.
    /// That happens while the chain is cut, because citations above the cut are not waited for.
    #[must_use]
    pub fn was_overtaken(&self) -> bool {
        self.overtaken
    }

    /// Returns whether an entry at `seq` would be valid, that is, not above the cut.
    #[must_use]
    pub fn counts(&self, seq: u64) -> bool {
        self.cut.is_none_or(|cut| seq <= cut)
    }

    /// Returns the metadata of the entry at `seq`, even if it is above the cut.
    #[must_use]
    pub fn get(&self, seq: u64) -> Option<&Meta> {
        match (&self.settled, seq.checked_sub(self.mark() + 1)) {
            (_, Some(above)) => self.metas.get(usize::try_from(above).ok()?),
            (Some(prefix), None) => prefix.retained.get(&seq).map(|(meta, _)| meta),
            (None, None) => None,
        }
    }

    /// Iterates over the entries from `seq` onwards, including those above the cut. `seq` must be
    /// above the checkpointed prefix.
    pub fn from(&self, seq: u64) -> impl Iterator<Item = &Meta> {
        let above = seq.saturating_sub(self.mark() + 1);
        self.metas.iter_from(usize::try_from(above).unwrap_or(usize::MAX))
    }

    /// Iterates over all stored entries from `seq` onwards, with their sequence numbers. Includes
    /// retained entries and entries above the cut.
    pub fn held_from(&self, seq: u64) -> impl Iterator<Item = (u64, &Meta)> {
        let prefix = self.settled.iter().flat_map(move |prefix| prefix.retained.range(seq..));
        let above = seq.max(self.mark() + 1);
        prefix.map(|(seq, (meta, _))| (*seq, meta)).chain((above..).zip(self.from(above)))
    }

    /// Returns the indexes of the retained operations of the entry at `seq`. Returns `None` if the
    /// entry is above the checkpoint, where all operations apply.
    #[must_use]
    pub fn lasting(&self, seq: u64) -> Option<&[u16]> {
        let prefix = self.settled.as_ref().filter(|prefix| seq <= prefix.height)?;
        Some(prefix.retained.get(&seq).map_or(&[], |(_, ops)| ops))
    }

    /// Records that the entry at `seq` has been decrypted.
    pub fn opened(&mut self, seq: u64) {
        let meta = match (seq.checked_sub(self.mark() + 1), &mut self.settled) {
            (Some(above), _) => {
                usize::try_from(above).ok().and_then(|above| self.metas.get_mut(above))
            }
            (None, Some(prefix)) => {
                Arc::make_mut(prefix).retained.get_mut(&seq).map(|(meta, _)| meta)
            }
            (None, None) => None,
        };
        meta.into_iter().for_each(|meta| meta.sealed = None);
    }

    /// Returns the hash of the entry at `seq`. The hash at 0, before the first entry, is zero.
    #[must_use]
    pub fn hash_at(&self, seq: u64) -> Option<Hash> {
        match &self.settled {
            _ if seq == 0 => Some(Hash::ZERO),
            Some(prefix) if seq == prefix.height => Some(prefix.hash),
            _ => self.get(seq).map(|meta| meta.hash),
        }
    }

    /// Returns the timestamp of the entry at `seq`.
    #[must_use]
    pub fn hlc_at(&self, seq: u64) -> Option<Hlc> {
        let prefix = self.settled.as_ref().filter(|prefix| prefix.height == seq);
        prefix.map(|prefix| prefix.hlc).or_else(|| self.get(seq).map(|meta| meta.hlc))
    }

    /// Returns the chain's tip, as it is reported to peers.
    #[must_use]
    pub fn tip(&self) -> Tip {
        let height = self.height();
        let hash = self.hash_at(height).expect("a chain has the hash of the entry at its height");
        Tip { author: self.author, height, hash, closed: self.cut.is_some() }
    }

    /// Appends the next entry.
    ///
    /// # Panics
    ///
    /// If the entry does not directly follow the last one. Callers must check this first.
    pub fn push(&mut self, entry: &Entry, meta: Meta) {
        let header = entry.header();
        assert_eq!(header.author, self.author, "an entry goes to its author's chain");
        assert_eq!(header.seq, self.held() + 1, "a chain has no gaps");
        assert_eq!(Some(header.prev), self.hash_at(self.held()), "a chain is hash-linked");
        self.metas.push(meta);
    }
}

/// All chains of a store, by author and by the author's number.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Chains {
    numbers: CowMap<NodeId, u32>,
    chains: CowVec<Chain>,
}

impl Chains {
    /// Returns the local number of `author`, assigning one if needed.
    pub fn number(&mut self, author: NodeId) -> AuthorNo {
        if let Some(number) = self.numbers.get(&author) {
            return AuthorNo(*number);
        }
        let number = u32::try_from(self.chains.len()).expect("fewer than 2^32 authors");
        self.numbers.insert(author, number);
        self.chains.push(Chain {
            author,
            settled: None,
            metas: CowVec::new(),
            cut: None,
            overtaken: false,
        });
        AuthorNo(number)
    }

    /// Returns the local number of `author`, if it has one.
    #[must_use]
    pub fn find(&self, author: &NodeId) -> Option<AuthorNo> {
        self.numbers.get(author).copied().map(AuthorNo)
    }

    /// Returns the chain of `author`.
    #[must_use]
    pub fn of(&self, author: &NodeId) -> Option<&Chain> {
        self.find(author).map(|number| self.chain(number))
    }

    /// Returns the chain with this author number.
    #[must_use]
    pub fn chain(&self, number: AuthorNo) -> &Chain {
        self.chains.get(number.0 as usize).expect("every author number has a chain")
    }

    /// Returns a mutable reference to the chain with this author number.
    pub fn chain_mut(&mut self, number: AuthorNo) -> &mut Chain {
        self.chains.get_mut(number.0 as usize).expect("every author number has a chain")
    }

    /// Returns the metadata of the entry at `position`.
    #[must_use]
    pub fn meta(&self, position: ChainPosition) -> Option<&Meta> {
        self.chain(position.author).get(position.seq)
    }

    /// Returns whether the entry at `position` is valid, that is, not above its chain's cut.
    #[must_use]
    pub fn counts(&self, position: ChainPosition) -> bool {
        self.chain(position.author).counts(position.seq)
    }

    /// Records that an applied entry cites `position`. Marks the chain as overtaken if the cited entry
    /// has not arrived.
    pub fn cite(&mut self, position: ChainPosition) {
        if self.chain(position.author).held() < position.seq {
            self.chain_mut(position.author).overtaken = true;
        }
    }

    /// Sets a chain's cut. Returns whether it changed.
    pub fn set_cut(&mut self, number: AuthorNo, cut: Option<u64>) -> bool {
        let before = self.chain(number).cut;
        if before != cut {
            let chain = self.chain_mut(number);
            chain.cut = cut;
        }
        before != cut
    }

    /// Iterates over all chains in order of the authors' IDs.
    pub fn by_author(&self) -> impl Iterator<Item = &Chain> {
        self.numbers.values().map(|number| self.chain(AuthorNo(*number)))
    }

    /// Iterates over all chains in the order in which this node learned of their authors.
    pub fn iter(&self) -> impl Iterator<Item = &Chain> {
        self.chains.iter()
    }

    /// Iterates over the chains from author number `first` onwards.
    pub fn iter_from(&self, first: AuthorNo) -> impl Iterator<Item = (AuthorNo, &Chain)> {
        (first.0..).map(AuthorNo).zip(self.chains.iter_from(first.0 as usize))
    }
}

/// Returns whether each entry in `batch` is authentic, by its own signature or by a link from an
/// authentic successor. The successor may be in the batch or be known to `successor`. Given an
/// author and a sequence number, that function returns the `prev` hash and the timestamp of the
/// authentic entry after it.
///
/// "One verified tip authenticates the whole hash-linked run behind it": the batch is processed
/// backwards, so each author's last entry needs a signature check, and earlier ones only a hash
/// comparison. The first pass assumes that all signatures are valid and then verifies them as a
/// batch, at half the cost. If that fails, a second pass verifies each signature separately.
#[must_use]
pub fn authenticate(
    batch: &[Entry],
    verify: Verify,
    successor: impl Fn(&NodeId, u64) -> Option<(Hash, Hlc)>,
) -> Vec<bool> {
    let mut claims = Vec::new();
    let authentic = walk(batch, &successor, |entry| {
        claims.push(entry.claim());
        true
    });
    if verify(&claims) {
        return authentic;
    }
    walk(batch, &successor, |entry| entry.is_signed(verify))
}

/// Runs one pass of [`authenticate`], with `is_signed` as the signature check.
fn walk<'a>(
    batch: &'a [Entry],
    successor: &impl Fn(&NodeId, u64) -> Option<(Hash, Hlc)>,
    mut is_signed: impl FnMut(&'a Entry) -> bool,
) -> Vec<bool> {
    let mut linked: SortedMap<NodeId, (u64, (Hash, Hlc))> = SortedMap::new();
    let mut authentic = alloc::vec![false; batch.len()];
    for (entry, authentic) in batch.iter().zip(&mut authentic).rev() {
        let header = entry.header();
        let next = linked.get(&header.author).filter(|(seq, _)| *seq == header.seq);
        let next = next.map(|(_, link)| *link).or_else(|| successor(&header.author, header.seq));
        // A successor whose timestamp is not later will be rejected, so it cannot authenticate this
        // entry.
        let by_link = next.is_some_and(|(prev, hlc)| prev == entry.hash() && hlc > header.hlc);
        let must_sign = header.seq.is_multiple_of(SIGNED_EVERY);
        *authentic = if by_link && !must_sign { true } else { is_signed(entry) };
        if *authentic {
            linked.insert(header.author, (header.seq - 1, (header.prev, header.hlc)));
        }
    }
    authentic
}

/// Proof that an author created two branches of its chain. Each side is a run of headers from the
/// fork to the first header with a valid signature.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ForkProof {
    /// One branch, starting at the fork.
    pub left: Vec<Bytes>,
    /// The other branch, which starts with a different entry at the same sequence number.
    pub right: Vec<Bytes>,
}

/// A fork, as established by a verified proof.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Fork {
    /// The author of the two entries.
    pub author: NodeId,
    /// The sequence number of the two entries.
    pub seq: u64,
    /// The hashes of the two entries, the lower one first.
    pub hashes: (Hash, Hash),
}

impl ForkProof {
    /// Builds a proof from two runs of headers, trimming each after its first valid signature.
    /// Returns `None` if a run has no valid signature within [`MAX_PROOF_RUN`] headers.
    #[must_use]
    pub fn assemble(left: &[Bytes], right: &[Bytes], verify: Verify) -> Option<ForkProof> {
        let side = |run| Some(signed_run(run, verify)?.to_vec());
        Some(ForkProof { left: side(left)?, right: side(right)? })
    }

    /// Forks the chain of `key` on purpose, which ends it at `height` on every node. This is how the
    /// holder of a key revokes it.
    ///
    /// # Panics
    ///
    /// Never: both entries are within the limits.
    #[must_use]
    pub fn revoking(key: &Identity, store: Hash, height: u64) -> ForkProof {
        let side = |n: u64| {
            let (prev, parents, hlc) = (Hash([u8::from(height > 0); 32]), Vec::new(), Hlc(n));
            let ops = &[Op::Revoke { key: key.id(), height }];
            let entry = Entry::sign(key, Draft { store, seq: height + 1, prev, parents, hlc, ops });
            alloc::vec![entry.expect("the entry is within the limits").head()]
        };
        ForkProof { left: side(1), right: side(2) }
    }

    /// Verifies a single branch, which may be longer than needed, and returns its first header.
    ///
    /// # Errors
    ///
    /// If the branch cannot be one side of a valid proof.
    pub fn side(run: &[Bytes], store: Hash, verify: Verify) -> Result<SignedHeader, ProofError> {
        check_side(signed_run(run, verify).ok_or(ProofError::NotSigned)?, store, verify)
    }

    /// Verifies the proof for the store `store`.
    ///
    /// # Errors
    ///
    /// If it does not prove a fork in that store.
    pub fn check(&self, store: Hash, verify: Verify) -> Result<Fork, ProofError> {
        let left = check_side(&self.left, store, verify)?;
        let right = check_side(&self.right, store, verify)?;
        if left.header.author != right.header.author || left.header.seq != right.header.seq {
            return Err(ProofError::DifferentPlaces);
        }
        if left.hash == right.hash {
            return Err(ProofError::OneEntry);
        }
        let hashes = (left.hash.min(right.hash), left.hash.max(right.hash));
        Ok(Fork { author: left.header.author, seq: left.header.seq, hashes })
    }
}

/// The reason why a fork proof is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, thiserror::Error)]
pub enum ProofError {
    /// A side is empty, too long, not well-formed, or belongs to another store.
    #[error("a malformed fork proof")]
    Malformed,
    /// A side's headers do not link to one another.
    #[error("a fork proof whose headers are not linked")]
    NotLinked,
    /// A side does not end in a valid signature.
    #[error("a fork proof that does not end with a valid signature")]
    NotSigned,
    /// The sides have different authors, or start at different sequence numbers.
    #[error("a fork proof whose sides have different authors or sequence numbers")]
    DifferentPlaces,
    /// Both sides show the same entry.
    #[error("a fork proof that shows the same entry twice")]
    OneEntry,
}

/// Returns the prefix of `run` up to the first header with a valid signature.
fn signed_run(run: &[Bytes], verify: Verify) -> Option<&[Bytes]> {
    let signed = run.iter().take(MAX_PROOF_RUN).position(|bytes| {
        SignedHeader::decode(bytes.clone()).is_ok_and(|header| header.is_signed(verify))
    })?;
    Some(&run[..=signed])
}

/// Checks one side and returns its first header.
fn check_side(run: &[Bytes], store: Hash, verify: Verify) -> Result<SignedHeader, ProofError> {
    if run.is_empty() || run.len() > MAX_PROOF_RUN {
        return Err(ProofError::Malformed);
    }
    let headers: Vec<SignedHeader> = run
        .iter()
        .map(|bytes| SignedHeader::decode(bytes.clone()).map_err(|_| ProofError::Malformed))
        .collect::<Result<_, _>>()?;
    if headers.iter().any(|signed| signed.header.store != store) {
        return Err(ProofError::Malformed);
    }
    let linked = headers.windows(2).all(|pair| {
        let (before, after) = (&pair[0], &pair[1].header);
        after.author == before.header.author
            && Some(after.seq) == before.header.seq.checked_add(1)
            && after.prev == before.hash
    });
    if !linked {
        return Err(ProofError::NotLinked);
    }
    if !headers.last().is_some_and(|last| last.is_signed(verify)) {
        return Err(ProofError::NotSigned);
    }
    headers.into_iter().next().ok_or(ProofError::Malformed)
}
