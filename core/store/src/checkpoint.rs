//! Checkpoints: once all members have a prefix of the history, it can be pruned.
//!
//! Chains grow with every write, and so does the data that a new node must fetch. The readable
//! state does not: of a thousand writes to one key, only the last is live. A checkpoint names a
//! position in every chain (its [`Mark`]s) and commits to the entries up to there that must be
//! retained. Once the members have signed it, every node deletes the other entries, and a new node
//! starts from the retained ones: the snapshot.
//!
//! This is PBFT's *stable checkpoint* (Castro and Liskov, *Practical Byzantine Fault Tolerance*,
//! 1999, section 4.3): "a checkpoint with a proof is a stable checkpoint", and earlier history is
//! discarded. In PBFT all replicas execute one sequence. Here all members write concurrently, and
//! entries arrive in any order. The sequence number is therefore replaced by the causal context of
//! tombstone-free replicated sets (Bieniusa and others, *An optimized conflict-free replicated
//! set*, 2012): *an entry at or below its author's mark that is not retained has been permanently
//! superseded.* This rule needs neither a total order nor tombstones.
//!
//! **Retention** ([`Retained`]) is decided per operation, not per entry. An entry that wrote two
//! keys may be live at one key and superseded at the other, by a write that has itself been pruned.
//! Without the operation's index, the superseded write would reappear. Membership and key
//! statements are always retained.
//!
//! **The signers** are a function of the checkpoint itself: they are the members according to the
//! statements up to its marks. This avoids a circular dependency on the changing membership. Each
//! must sign, after it has all covered entries and has computed the same [`root`]. The only
//! exceptions are the members listed as absent, which must be fewer than half.
//!
//! Formats, limits and design decisions are in `docs/protocols/checkpoint.md`.

mod exchange;
#[cfg(test)]
mod tests;

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use quorate_machine::sorted::{SortedMap, SortedSet};
use quorate_machine::{NodeId, WallTime};
use serde::{Deserialize, Serialize};

use crate::dag::{SlotName, Write, write_of};
use crate::entry::{Entry, MAX_OPS, MAX_SEQ, Op};
use crate::hash::Hash;
use crate::hlc::Hlc;
use crate::identity::{Claim, Identity, Signature, Verify};
use crate::membership::{Act, Membership, State};
use crate::seal::{Stated, Statement};
use crate::sigchain::{AuthorNo, ChainPosition, Meta};

pub(crate) use exchange::renumbered;
pub use exchange::{
    LoadError, Message, Page, Part, Pending, RETRY_MS, SNAPSHOT_ROUNDS, Snapshot, SnapshotError,
};

/// Maximum number of chains that a checkpoint covers, and of its signatures. A checkpoint is sent
/// as one message, with about 110 bytes per chain and 96 per signature.
pub const MAX_MARKS: usize = 16_384;
/// The domain-separation prefix of the message that a checkpoint signature signs.
const FORMAT: [u8; 4] = *b"QC01";

/// The position up to which a checkpoint covers one chain.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Mark {
    /// The chain's author.
    pub author: NodeId,
    /// The sequence number of the last covered entry, at least 1.
    pub height: u64,
    /// The hash of the last covered entry.
    pub hash: Hash,
    /// The timestamp of the last covered entry.
    pub hlc: Hlc,
}

/// A checkpoint: the version vector and retained-entry commitment that the members sign.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Checkpoint {
    /// The store's ID.
    pub store: Hash,
    /// The time of the proposal, by the proposer's clock. Of two pending proposals, the later one
    /// wins.
    pub at: WallTime,
    /// The covered prefix of each chain, in ascending order of authors.
    pub marks: Vec<Mark>,
    /// The absent members, which need not sign, in ascending order.
    pub absent: Vec<NodeId>,
    /// The number of retained entries.
    pub entries: u64,
    /// The encoded size of the retained entries, in bytes.
    pub bytes: u64,
    /// The commitment to the retained entries: see [`root`].
    pub root: Hash,
}

impl Checkpoint {
    /// Returns the digest that identifies the checkpoint and that members sign.
    #[must_use]
    pub fn digest(&self) -> Hash {
        let mut hasher = blake3::Hasher::new_derive_key("quorate 2026 checkpoint");
        hasher.update(&postcard::to_vec(self).unwrap_or_default());
        Hash(*hasher.finalize().as_bytes())
    }

    /// Returns whether the checkpoint is structurally valid. A checkpoint from a peer must be
    /// checked with this.
    #[must_use]
    pub fn is_well_formed(&self) -> bool {
        (1..=MAX_MARKS).contains(&self.marks.len())
            && self.marks.is_sorted_by(|a, b| a.author < b.author)
            && self.marks.iter().all(|mark| (1..=MAX_SEQ).contains(&mark.height))
            && self.absent.is_sorted_by(|a, b| a < b)
    }
}

/// Returns the height up to which `marks` cover `author`'s chain, or zero.
#[must_use]
pub fn height(marks: &[Mark], author: &NodeId) -> u64 {
    let at = marks.binary_search_by(|mark| mark.author.cmp(author));
    at.map_or(0, |at| marks[at].height)
}

/// Returns whether `marks` cover every entry that `others` cover.
#[must_use]
pub fn covers(marks: &[Mark], others: &[Mark]) -> bool {
    others.iter().all(|mark| height(marks, &mark.author) >= mark.height)
}

/// Returns the hash that identifies a set of marks, or zero for an empty set.
#[must_use]
pub fn name(marks: &[Mark]) -> Hash {
    let bytes = postcard::to_vec(marks).unwrap_or_default();
    if marks.is_empty() { Hash::ZERO } else { Hash::of(&bytes) }
}

/// Merges two sets of marks, taking the higher mark of each chain.
#[must_use]
pub fn together(marks: &[Mark], others: &[Mark]) -> Vec<Mark> {
    let mut all: SortedMap<NodeId, Mark> = SortedMap::new();
    for mark in marks.iter().chain(others) {
        let highest = all.entry(mark.author).or_insert(*mark);
        if (mark.height, mark.hash) > (highest.height, highest.hash) {
            *highest = *mark;
        }
    }
    all.into_values().collect()
}

/// A checkpoint with its signatures.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Certificate {
    /// The signed checkpoint.
    pub checkpoint: Checkpoint,
    /// The signatures, in ascending order of signers.
    pub signatures: Vec<(NodeId, Signature)>,
}

impl Certificate {
    /// Adds a signature. Returns `false` if that node had already signed.
    pub fn add(&mut self, by: NodeId, signature: Signature) -> bool {
        let at = self.signatures.binary_search_by(|(signer, _)| signer.cmp(&by));
        at.map_err(|at| self.signatures.insert(at, (by, signature))).is_err()
    }

    /// Returns whether all signatures are valid and no signer appears twice.
    #[must_use]
    pub fn is_signed(&self, verify: Verify) -> bool {
        self.is_signed_beside(&[], verify)
    }

    /// Like [`Certificate::is_signed`], but skips the signatures in `verified`, which are sorted and
    /// already verified. This matters because a certificate is rebroadcast repeatedly while
    /// thousands of members sign it.
    #[must_use]
    pub fn is_signed_beside(&self, verified: &[(NodeId, Signature)], verify: Verify) -> bool {
        let message = message(&self.checkpoint.digest());
        let is_known = |(author, signature): &&(NodeId, Signature)| {
            let at = verified.binary_search_by(|(signer, _)| signer.cmp(author));
            at.is_ok_and(|at| verified[at].1 == *signature)
        };
        let new = self.signatures.iter().filter(|one| !is_known(one));
        let claims = new.map(|(author, signature)| Claim {
            author,
            message: &message,
            signature: *signature,
        });
        self.signatures.is_sorted_by(|a, b| a.0 < b.0) && verify(&claims.collect::<Vec<_>>())
    }

    /// Returns whether `node` has signed.
    #[must_use]
    pub fn has_signed(&self, node: &NodeId) -> bool {
        self.signatures.binary_search_by(|(signer, _)| signer.cmp(node)).is_ok()
    }

    /// Returns the members of `electorate` that still have to sign.
    #[must_use]
    pub fn missing(&self, electorate: &Electorate) -> Vec<NodeId> {
        let excused = |node: &NodeId| self.checkpoint.absent.binary_search(node).is_ok();
        electorate.iter().copied().filter(|node| !self.has_signed(node) && !excused(node)).collect()
    }

    /// Returns whether there are enough signatures, without checking the signers. This cheap test
    /// avoids a full check after each of thousands of signatures.
    #[must_use]
    pub fn has_enough_signatures(&self, electorate: &Electorate) -> bool {
        self.signatures.len() + self.checkpoint.absent.len() >= electorate.members.len()
    }

    /// Returns whether all of `electorate` have signed except the absent members, and those are
    /// fewer than half.
    #[must_use]
    pub fn is_stable(&self, electorate: &Electorate) -> bool {
        self.has_enough_signatures(electorate)
            && electorate.can_spare(&self.checkpoint.absent)
            && self.missing(electorate).is_empty()
    }
}

/// Returns whether `signature` is a valid signature by `by` of the checkpoint with this digest.
#[must_use]
pub fn is_signed_by(digest: &Hash, (by, signature): &(NodeId, Signature), verify: Verify) -> bool {
    verify(&[Claim { author: by, message: &message(digest), signature: *signature }])
}

/// Signs the checkpoint with this digest.
#[must_use]
pub fn sign(identity: &Identity, digest: &Hash) -> Signature {
    identity.sign(&message(digest))
}

fn message(digest: &Hash) -> [u8; 36] {
    let mut message = [0; 36];
    message[..4].copy_from_slice(&FORMAT);
    message[4..].copy_from_slice(&digest.0);
    message
}

/// The effect of a retained operation.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Effect {
    /// The operation is a write that is a head of this slot.
    Stands(SlotName, Write),
    /// The operation is a membership statement.
    States(Act),
    /// The operation distributes the key of an encrypted store. `None` if the statement is already
    /// known.
    Keys(Option<Box<Stated>>),
    /// The operation is encrypted with this epoch's key, and has not been decrypted.
    Hidden(Hash),
}

/// An entry that a checkpoint retains, because at least one of its operations is still needed.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Retained {
    /// The index of the author's mark in the checkpoint.
    pub author: u32,
    /// The entry's sequence number.
    pub seq: u64,
    /// The entry's metadata.
    pub meta: Meta,
    /// The retained operations, by index within the entry. The writes identify their author by
    /// `author`.
    pub effects: Vec<(u16, Effect)>,
}

impl Retained {
    /// Returns whether the entry has a retained membership statement.
    #[must_use]
    pub fn states(&self) -> bool {
        self.effects.iter().any(|(_, effect)| matches!(effect, Effect::States(_)))
    }

    /// Builds the retained form of `entry` from the operation indexes in `lasting`. Returns `None`
    /// if the indexes are invalid.
    #[must_use]
    pub fn of(entry: &Entry, author: u32, position: u64, lasting: &[u16]) -> Option<Retained> {
        let seq = entry.header().seq;
        let (chain_pos, ops) = (ChainPosition { author: AuthorNo(author), seq }, entry.ops());
        let sealed = ops.iter().find_map(|op| match op {
            Op::Sealed { epoch, .. } => Some(Effect::Hidden(*epoch)),
            _ => None,
        });
        let effect = |at: &u16| {
            let effect = match ops.get(usize::from(*at)) {
                // Encrypted operations are numbered after the plaintext ones.
                None if usize::from(*at) < ops.len() + MAX_OPS => sealed.clone()?,
                None => return None,
                Some(Op::Keys { epoch, begins, members, earlier }) => {
                    let (epoch, begins) = (*epoch, *begins);
                    let statement = Statement { epoch, begins, members, earlier };
                    Effect::Keys(Some(Box::new(statement.into())))
                }
                Some(op) => match Act::of(op) {
                    Some(act) => Effect::States(act),
                    None => {
                        let (name, write) = write_of(chain_pos, *at, op)?;
                        Effect::Stands(name, write)
                    }
                },
            };
            Some((*at, effect))
        };
        let effects = lasting.iter().map(effect).collect::<Option<Vec<_>>>()?;
        let whole = !effects.is_empty() && lasting.is_sorted_by(|a, b| a < b);
        let meta = Meta::new(entry, position, Vec::new());
        whole.then_some(Retained { author, seq, meta, effects })
    }
}

/// Computes the commitment to the retained entries and their retained operation indexes. These
/// determine the state, since an entry contains its operations. A node that cannot decrypt an entry
/// can still verify it against the root.
#[must_use]
pub fn root(retained: &[Retained]) -> Hash {
    let mut hasher = blake3::Hasher::new_derive_key("quorate 2026 checkpoint root");
    for one in retained {
        hasher.update(&one.author.to_le_bytes());
        hasher.update(&one.seq.to_le_bytes());
        hasher.update(&one.meta.hash.0);
        hasher.update(&(one.effects.len() as u32).to_le_bytes());
        for (op, _) in &one.effects {
            hasher.update(&op.to_le_bytes());
        }
    }
    Hash(*hasher.finalize().as_bytes())
}

/// Merges the retained entries of two checkpoints. An operation is retained if both retain it, or
/// if one does and it lies above the other's marks. This is the merge of sets with causal contexts
/// (Bieniusa and others 2012, figure 3: "elements in both, or in one and not covered by the other's
/// version vector"). If they list different entries at the same position of a forked chain, the
/// checkpoint with the higher mark wins.
#[must_use]
pub fn merge(
    (marks, retained): (&[Mark], Vec<Retained>),
    (others, more): (&[Mark], Vec<Retained>),
) -> Vec<Retained> {
    let all = together(marks, others);
    let position_of = |marks: &[Mark], one: &Retained| (marks[one.author as usize].author, one.seq);
    let more: SortedMap<(NodeId, u64), Retained> =
        more.into_iter().map(|one| (position_of(others, &one), one)).collect();
    let mut merged: SortedMap<(NodeId, u64), Retained> =
        retained.into_iter().map(|one| (position_of(marks, &one), one)).collect();
    let is_higher = |author: &NodeId| {
        let of = |marks: &[Mark]| {
            let at = marks.binary_search_by(|mark| mark.author.cmp(author));
            at.ok().map(|at| (marks[at].height, marks[at].hash))
        };
        of(others) > of(marks)
    };
    for (at, one) in &mut merged {
        if let Some(theirs) = more.get(at).filter(|theirs| theirs.meta.hash != one.meta.hash) {
            if is_higher(&at.0) {
                *one = theirs.clone();
            }
        } else if at.1 <= height(others, &at.0) {
            let lasts = |op: &u16| {
                let theirs = more.get(at).map_or(&[][..], |one| &one.effects);
                theirs.iter().any(|(other, _)| other == op)
            };
            one.effects.retain(|(op, _)| lasts(op));
        }
    }
    for (at, one) in more {
        if at.1 > height(marks, &at.0) {
            merged.insert(at, one);
        }
    }
    merged.retain(|_, one| !one.effects.is_empty());
    let renumbered = merged.into_iter().map(|((author, _), one)| {
        let at = all.binary_search_by(|mark| mark.author.cmp(&author));
        Retained { author: at.expect("every retained entry's author has a mark") as u32, ..one }
    });
    renumbered.collect()
}

/// The required signers of a checkpoint: the members' current keys according to the statements up
/// to its marks.
/// Forked members are included, because fork proofs are not part of the entries.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Electorate {
    members: SortedMap<NodeId, MemberActivity>,
}

/// The times of a member's first invitation and latest activity, according to the entries.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct MemberActivity {
    invited: Hlc,
    last: Hlc,
}

impl Electorate {
    /// Computes the required signers of the checkpoint with these marks and retained entries.
    #[must_use]
    pub fn of(founder: NodeId, marks: &[Mark], retained: &[Retained]) -> Electorate {
        let mut membership = Membership::new(founder);
        membership.rest_on(covered_heights(marks), acts(marks, retained), |_, _| false);
        membership.evaluate();
        let active = membership.iter().filter(|(_, member)| member.state == State::Active);
        let life = MemberActivity { invited: Hlc::ZERO, last: Hlc::ZERO };
        let mut members: SortedMap<NodeId, MemberActivity> =
            active.map(|(node, _)| (membership.current_key(node), life)).collect();
        for one in retained {
            for (_, effect) in &one.effects {
                if let Effect::States(Act::Invite(guest)) = effect
                    && let Some(life) = members.get_mut(&membership.current_key(guest))
                {
                    let first = life.invited == Hlc::ZERO || one.meta.hlc < life.invited;
                    life.invited = if first { one.meta.hlc } else { life.invited };
                    life.last = life.last.max(life.invited);
                }
            }
        }
        for mark in marks {
            let key = membership.current_key(&membership.node_of(&mark.author));
            members.entry(key).and_modify(|life| life.last = mark.hlc.max(life.last));
        }
        Electorate { members }
    }

    /// Returns whether `node` is a required signer.
    #[must_use]
    pub fn contains(&self, node: &NodeId) -> bool {
        self.members.contains_key(node)
    }

    /// Iterates over the required signers, in order of ID.
    pub fn iter(&self) -> impl Iterator<Item = &NodeId> {
        self.members.keys()
    }

    /// Returns whether the `absent` members are few enough to be excluded. They must be fewer than
    /// half of the nodes that were members when the last of them was active. Members invited later
    /// do not count. Otherwise one side of a partition could invite itself a majority, and both
    /// sides could prune independently.
    #[must_use]
    pub fn can_spare(&self, absent: &[NodeId]) -> bool {
        let lives: Vec<&MemberActivity> =
            absent.iter().filter_map(|node| self.members.get(node)).collect();
        let Some(last) = lives.iter().map(|life| life.last).max() else { return true };
        bug!(latecomers_count_for_a_majority => let last = Hlc(u64::MAX));
        let elders = self.members.values().filter(|life| life.invited <= last).count();
        2 * lives.len() < elders
    }
}

/// Returns the covered height of each chain.
pub(crate) fn covered_heights(marks: &[Mark]) -> BTreeMap<NodeId, u64> {
    marks.iter().map(|mark| (mark.author, mark.height)).collect()
}

/// Iterates over the retained membership statements.
pub(crate) fn acts<'a>(
    marks: &'a [Mark],
    retained: &'a [Retained],
) -> impl Iterator<Item = ((NodeId, u64, u16), Act)> + 'a {
    retained.iter().flat_map(|one| {
        let author = marks[one.author as usize].author;
        one.effects.iter().filter_map(move |(op, effect)| match effect {
            Effect::States(act) => Some(((author, one.seq, *op), *act)),
            _ => None,
        })
    })
}

/// Returns the positions of the retained key statements.
pub(crate) fn keys(marks: &[Mark], retained: &[Retained]) -> SortedSet<(NodeId, u64, u16)> {
    let statements = retained.iter().flat_map(|one| {
        let keys = one.effects.iter().filter(|(_, effect)| matches!(effect, Effect::Keys(_)));
        keys.map(|(op, _)| (marks[one.author as usize].author, one.seq, *op))
    });
    statements.collect()
}

/// The reason why a checkpoint cannot be proposed.
#[derive(
    Clone,
    Copy,
    Debug,
    PartialEq,
    Eq,
    Hash,
    PartialOrd,
    Ord,
    Serialize,
    Deserialize,
    thiserror::Error,
)]
pub enum PruneError {
    /// The node is not a member with write access, so it cannot propose.
    #[error("this node is not a member with write access: prune on another node")]
    NotAMember,
    /// The node does not know yet whether its own chain is complete.
    #[error(
        "the node is still checking with its peers that it has its own latest entries: try again"
    )]
    CatchingUp,
    /// There are more chains than a checkpoint can cover.
    #[error(
        "more members have written than one checkpoint can cover: remove the members that have left"
    )]
    TooManyChains,
    /// At least half of the members have been inactive for too long.
    #[error(
        "at least half of the members have been inactive for too long: remove the members that have left"
    )]
    TooManyAbsent,
    /// Nothing was written since the last checkpoint.
    #[error("nothing was written since the last checkpoint, or nothing is old enough to prune")]
    NothingNew,
    /// The store is encrypted, and this node cannot decrypt all entries, so it cannot compute which
    /// to retain.
    #[error("this node cannot decrypt all of the encrypted store: prune on a member that can")]
    Sealed,
    /// The store is encrypted, and this node is still decrypting entries whose keys arrived late.
    #[error("the node is still decrypting entries whose keys arrived late: try again")]
    Opening,
}
