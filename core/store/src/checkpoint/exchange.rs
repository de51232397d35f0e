//! The messages of the checkpoint protocol, and the state of an incoming snapshot.
//!
//! Proposals and signatures are messages because they are transient. As entries they would stay
//! until the next pruning.

use alloc::vec::Vec;
use core::fmt;

use bytes::Bytes;
use quorate_machine::{NodeId, Time};
use serde::{Deserialize, Serialize};

use super::{Certificate, Effect, Electorate, Retained, root};
use crate::entry::Entry;
use crate::hash::Hash;
use crate::identity::{Signature, Verify};
use crate::sigchain::ChainPosition;

/// Timeout for a snapshot page, after which another peer is asked, and the base interval for
/// rebroadcasting a pending proposal, in milliseconds.
pub const RETRY_MS: u64 = 20_000;

/// Number of times that each peer is asked for a snapshot without a reply before the download is
/// abandoned.
pub const SNAPSHOT_ROUNDS: usize = 2;

/// A message of the checkpoint protocol.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Message {
    /// A proposed checkpoint, with the signatures that the sender has.
    Proposed(Certificate),
    /// One additional signature of a proposed checkpoint.
    Signed {
        /// The checkpoint's digest.
        checkpoint: Hash,
        /// The signer.
        by: NodeId,
        /// The signature.
        signature: Signature,
    },
    /// A stable checkpoint that is part of the sender's base.
    Stable(Certificate),
    /// The hash of the marks of the sender's base checkpoint, or zero if it has none.
    Rests(Hash),
    /// Requests a page of a checkpoint's snapshot.
    Want {
        /// The checkpoint's root.
        root: Hash,
        /// The entry after which to resume, as the index of its author's mark and its sequence
        /// number. `None` starts at the beginning.
        after: Option<(u32, u64)>,
    },
    /// A page of a snapshot, in reply to [`Message::Want`].
    Page(Page),
}

/// A page of a snapshot.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Page {
    /// The root of the snapshot's checkpoint.
    pub root: Hash,
    /// The entries, ordered by author and sequence number, each with the indexes of its retained
    /// operations.
    pub entries: Vec<(Bytes, Vec<u16>)>,
}

/// A part of a snapshot that is imported from a file instead of downloaded from a peer.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Part {
    /// The certificate of the snapshot's checkpoint. Must come first.
    Of(Certificate),
    /// The next page of entries.
    Page(Page),
    /// The end of the import. An incomplete snapshot is discarded, and the node asks its peers
    /// again.
    End,
}

/// A proposed checkpoint that is collecting signatures.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Pending {
    /// The checkpoint and its signatures so far.
    pub certificate: Certificate,
    /// The checkpoint's digest.
    pub digest: Hash,
    /// The required signers. Known once this node has all covered entries.
    pub electorate: Option<Electorate>,
    /// Whether this node has computed the same retained entries as the proposer.
    pub found: bool,
    /// Whether this node has computed different retained entries.
    pub contradicted: bool,
    /// When to rebroadcast the proposal.
    pub again: Time,
}

/// A snapshot that is being received. None of it takes effect until it is complete and its root is
/// verified.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Snapshot {
    /// The certificate of the snapshot's checkpoint.
    pub certificate: Certificate,
    /// The node that is sending the snapshot.
    pub from: NodeId,
    /// When the current request times out and another peer is asked.
    pub until: Time,
    /// The number of consecutive unanswered requests.
    pub unanswered: usize,
    /// The log positions of the records staged for this snapshot.
    pub staged: Vec<u64>,
    retained: Vec<Retained>,
    /// The membership statements in entries that their authors signed. Only these determine the
    /// required signers. Unsigned entries are authenticated only by the root, which depends on
    /// those very signers.
    statements: Vec<Retained>,
    bytes: u64,
}

impl Snapshot {
    /// Starts receiving a snapshot.
    #[must_use]
    pub fn new(certificate: Certificate, from: NodeId, until: Time) -> Snapshot {
        let (staged, retained, statements) = (Vec::new(), Vec::new(), Vec::new());
        let (unanswered, bytes) = (0, 0);
        Snapshot { certificate, from, until, unanswered, staged, retained, statements, bytes }
    }

    /// Returns the last entry received, as the index of its author's mark and its sequence number.
    #[must_use]
    pub fn after(&self) -> Option<(u32, u64)> {
        self.retained.last().map(|last| (last.author, last.seq))
    }

    /// Returns the number of entries received and the total.
    #[must_use]
    pub fn progress(&self) -> (u64, u64) {
        (self.retained.len() as u64, self.certificate.checkpoint.entries)
    }

    /// Returns whether all entries have been received.
    #[must_use]
    pub fn is_whole(&self) -> bool {
        self.retained.len() as u64 >= self.certificate.checkpoint.entries
    }

    /// Adds the next entry. `lasting` holds the indexes of its retained operations, and `position`
    /// is the log position of its record.
    ///
    /// # Errors
    ///
    /// If the entry is out of order, is not covered by the checkpoint, or exceeds the signed size.
    pub fn take(
        &mut self,
        entry: &Entry,
        lasting: &[u16],
        position: u64,
        verify: Verify,
    ) -> Result<(), SnapshotError> {
        let checkpoint = &self.certificate.checkpoint;
        let (header, marks) = (entry.header(), &checkpoint.marks);
        let at = marks.binary_search_by(|mark| mark.author.cmp(&header.author));
        let at = at.map_err(|_| SnapshotError::Malformed)?;
        let chain_pos = Some((at as u32, header.seq));
        let is_covered = header.store == checkpoint.store && header.seq <= marks[at].height;
        if !is_covered || chain_pos <= self.after() {
            return Err(SnapshotError::Malformed);
        }
        self.bytes += entry.bytes().len() as u64;
        if self.is_whole() || self.bytes > checkpoint.bytes {
            return Err(SnapshotError::TooMuch);
        }
        let one = Retained::of(entry, at as u32, position, lasting);
        let one = one.ok_or(SnapshotError::Malformed)?;
        if one.states() && entry.is_signed(verify) {
            self.statements.push(one.clone());
        }
        self.retained.push(one);
        Ok(())
    }

    /// Verifies a complete snapshot against its checkpoint.
    ///
    /// # Errors
    ///
    /// If the root does not match, or a required signature is missing.
    pub fn check(&self, founder: NodeId) -> Result<(), SnapshotError> {
        let Snapshot { certificate, retained, statements, .. } = self;
        if root(retained) != certificate.checkpoint.root {
            return Err(SnapshotError::WrongRoot);
        }
        let electorate = Electorate::of(founder, &certificate.checkpoint.marks, statements);
        if !certificate.is_stable(&electorate) {
            return Err(SnapshotError::NotStable);
        }
        Ok(())
    }

    /// Returns the retained entries received so far.
    #[must_use]
    pub fn retained(&self) -> &[Retained] {
        &self.retained
    }

    /// Returns the certificate and the retained entries.
    #[must_use]
    pub fn into_parts(self) -> (Certificate, Vec<Retained>) {
        (self.certificate, self.retained)
    }
}

/// Iterates over the writes of `retained`, relabelled with this node's author number `author`.
pub(crate) fn renumbered(
    retained: &Retained,
    author: crate::sigchain::AuthorNo,
) -> impl Iterator<Item = (crate::dag::SlotName, crate::dag::Write)> {
    retained.effects.iter().filter_map(move |(_, effect)| match effect {
        Effect::Stands(name, write) => {
            let position = ChainPosition { author, seq: retained.seq };
            Some((name.clone(), crate::dag::Write { place: position, ..*write }))
        }
        _ => None,
    })
}

/// The reason why a snapshot was rejected. The store is unchanged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, thiserror::Error)]
pub enum SnapshotError {
    /// The snapshot contains an entry that is not valid for its checkpoint.
    #[error("it contains an entry that is not valid for its checkpoint")]
    Malformed,
    /// The snapshot is larger than its checkpoint declares.
    #[error("it is larger than its signed checkpoint declares")]
    TooMuch,
    /// The snapshot ended before all entries had arrived.
    #[error("it is cut short")]
    CutShort,
    /// The snapshot's entries do not match the signed root.
    #[error("its contents do not match what the members signed")]
    WrongRoot,
    /// A required signature of the checkpoint is missing.
    #[error("not all members have signed its checkpoint")]
    NotStable,
    /// The snapshot omits membership statements that this node knows.
    #[error("it omits membership changes that this node knows")]
    OmitsMembers,
    /// The peer stopped sending the snapshot.
    #[error("the peer stopped sending it")]
    Silent,
}

/// The reason why a snapshot imported from a file was rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum LoadError {
    /// The snapshot belongs to the store with this ID, which the node has not joined.
    OtherStore(Hash),
    /// The node's base checkpoint already covers the snapshot.
    NothingNew,
    /// A snapshot from a peer has replaced the import.
    Overtaken,
    /// Another snapshot is already being imported.
    Busy,
    /// The checkpoint's signatures are invalid, or a page belongs to a different checkpoint.
    Damaged,
    /// The snapshot does not match its checkpoint.
    Bad(SnapshotError),
}

impl fmt::Display for LoadError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            LoadError::OtherStore(store) => {
                write!(
                    f,
                    "it belongs to store {store}: join that store first, with an invitation ticket"
                )
            }
            LoadError::NothingNew => {
                f.write_str("this node already has this snapshot or a newer one")
            }
            LoadError::Overtaken => f.write_str("a peer has started sending a newer snapshot"),
            LoadError::Busy => {
                f.write_str("another snapshot is being loaded: try again when it has finished")
            }
            LoadError::Damaged => {
                f.write_str("it is damaged: it does not match what the members signed")
            }
            LoadError::Bad(error) => error.fmt(f),
        }
    }
}

impl core::error::Error for LoadError {}
