//! Checkpoints: what everybody holds is settled, so what led there may go.
//!
//! A chain of entries grows with every write, and so does what a newcomer must fetch. What is *read* does
//! not: of a thousand writes to one key, one stands. A checkpoint names a place in every chain (its
//! [`Mark`]s) and commits to all that lasts of the entries up to there. Once the members have signed it,
//! everybody forgets the rest, and a newcomer begins with what lasts: the snapshot.
//!
//! It is PBFT's *stable checkpoint* (Castro and Liskov, *Practical Byzantine Fault Tolerance*, 1999,
//! section 4.3): "a checkpoint with a proof is a stable checkpoint", and what came before is discarded.
//! There all replicas execute one sequence; here everybody writes at once, and entries come in any order.
//! What takes the place of the sequence number is the causal context of replicated sets without tombstones
//! (Bieniusa and others, *An optimized conflict-free replicated set*, 2012): *an entry at or below its
//! author's mark that is not among what lasts was replaced, and is so for good.* That sentence needs no
//! order, and no tombstone.
//!
//! **What lasts** ([`Retained`]) is said for each operation, not for each entry: an entry that wrote two keys
//! may stand at one and be replaced at the other by a write that is itself gone. Without the number of the
//! operation it would come back there. Statements about members and about keys last always.
//!
//! **Who signs** is a function of the checkpoint itself: those who are members by the statements up to
//! its marks, so there is no circle with membership as it changes. All of them must sign, each after it
//! holds all of it and has found the same [`root`], except those named as absent, who must be fewer than
//! half.
//!
//! Formats, limits and decisions are in `docs/protocols/checkpoint.md`.

mod exchange;
#[cfg(test)]
mod tests;

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use core::fmt;

use quorate_machine::{NodeId, WallTime};
use serde::{Deserialize, Serialize};

use crate::dag::{SlotName, Write, write_of};
use crate::entry::{Entry, MAX_OPS, MAX_SEQ, Op};
use crate::hash::Hash;
use crate::hlc::Hlc;
use crate::identity::{Claim, Identity, Signature, Verify};
use crate::membership::{Act, Membership, State};
use crate::seal::{Stated, Statement};
use crate::sigchain::{AuthorNo, Meta, Place};

pub(crate) use exchange::renumbered;
pub use exchange::{
    LoadError, Message, Page, Part, Pending, RETRY_MS, SNAPSHOT_ROUNDS, Snapshot, SnapshotError,
};

/// The most chains that a checkpoint can settle, and the most that can sign it: it travels in one message, of some 110
/// bytes for each chain and 96 for each signature.
pub const MAX_MARKS: usize = 16_384;
/// The same for nodes that have not said that they know of more (`feature::LARGE_CHECKPOINTS` of the handshake): they
/// would take one for malformed.
pub const MAX_MARKS_AT_FIRST: usize = 4_096;
/// What a signature under a checkpoint begins with; keeps it from meaning anything else.
const FORMAT: [u8; 4] = *b"QC01";

/// The place up to which a chain is settled.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Mark {
    /// Whose chain.
    pub author: NodeId,
    /// The last place that is settled, from 1.
    pub height: u64,
    /// The hash of the entry there.
    pub hash: Hash,
    /// When it was written.
    pub hlc: Hlc,
}

/// What members sign.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Checkpoint {
    /// The store.
    pub store: Hash,
    /// When it was proposed, by the proposer's clock: of two that wait for signatures the later one is
    /// taken up.
    pub at: WallTime,
    /// Up to where it settles each chain, ascending by author.
    pub marks: Vec<Mark>,
    /// The members that need not sign, ascending.
    pub absent: Vec<NodeId>,
    /// How many entries last.
    pub entries: u64,
    /// Their encoded bytes.
    pub bytes: u64,
    /// Commits to what lasts: see [`root`].
    pub root: Hash,
}

impl Checkpoint {
    /// What is signed, and what names it.
    #[must_use]
    pub fn digest(&self) -> Hash {
        let mut hasher = blake3::Hasher::new_derive_key("quorate 2026 checkpoint");
        hasher.update(&postcard::to_allocvec(self).unwrap_or_default());
        Hash(*hasher.finalize().as_bytes())
    }

    /// Whether its form is right: what comes from a peer has to be looked at.
    #[must_use]
    pub fn is_well_formed(&self) -> bool {
        (1..=MAX_MARKS).contains(&self.marks.len())
            && self.marks.is_sorted_by(|a, b| a.author < b.author)
            && self.marks.iter().all(|mark| (1..=MAX_SEQ).contains(&mark.height))
            && self.absent.is_sorted_by(|a, b| a < b)
    }
}

/// Up to where `marks` settle `author`'s chain.
#[must_use]
pub fn height(marks: &[Mark], author: &NodeId) -> u64 {
    let at = marks.binary_search_by(|mark| mark.author.cmp(author));
    at.map_or(0, |at| marks[at].height)
}

/// Whether `marks` settle all that `others` do.
#[must_use]
pub fn covers(marks: &[Mark], others: &[Mark]) -> bool {
    others.iter().all(|mark| height(marks, &mark.author) >= mark.height)
}

/// Names a set of marks; zero if there are none.
#[must_use]
pub fn name(marks: &[Mark]) -> Hash {
    let bytes = postcard::to_allocvec(marks).unwrap_or_default();
    if marks.is_empty() { Hash::ZERO } else { Hash::of(&bytes) }
}

/// What two sets of marks settle together: of each chain the higher.
#[must_use]
pub fn together(marks: &[Mark], others: &[Mark]) -> Vec<Mark> {
    let mut all: BTreeMap<NodeId, Mark> = BTreeMap::new();
    for mark in marks.iter().chain(others) {
        let known = all.entry(mark.author).or_insert(*mark);
        if (mark.height, mark.hash) > (known.height, known.hash) {
            *known = *mark;
        }
    }
    all.into_values().collect()
}

/// A checkpoint and the signatures under it.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Certificate {
    /// What is signed.
    pub checkpoint: Checkpoint,
    /// By whom, ascending.
    pub signatures: Vec<(NodeId, Signature)>,
}

impl Certificate {
    /// Adds a signature; `false` if it was there.
    pub fn add(&mut self, by: NodeId, signature: Signature) -> bool {
        let at = self.signatures.binary_search_by(|(signer, _)| signer.cmp(&by));
        at.map_err(|at| self.signatures.insert(at, (by, signature))).is_err()
    }

    /// Whether every signature is valid, and each signer is there once.
    #[must_use]
    pub fn is_signed(&self, verify: Verify) -> bool {
        self.is_signed_beside(&[], verify)
    }

    /// The same where the signatures in `known`, ascending, were found valid before: the certificate is told
    /// again and again while thousands sign.
    #[must_use]
    pub fn is_signed_beside(&self, known: &[(NodeId, Signature)], verify: Verify) -> bool {
        let message = message(&self.checkpoint.digest());
        let is_known = |(author, signature): &&(NodeId, Signature)| {
            let at = known.binary_search_by(|(signer, _)| signer.cmp(author));
            at.is_ok_and(|at| known[at].1 == *signature)
        };
        let new = self.signatures.iter().filter(|one| !is_known(one));
        let claims = new.map(|(author, signature)| Claim {
            author,
            message: &message,
            signature: *signature,
        });
        self.signatures.is_sorted_by(|a, b| a.0 < b.0) && verify(&claims.collect::<Vec<_>>())
    }

    /// Whether `node` has signed.
    #[must_use]
    pub fn has_signed(&self, node: &NodeId) -> bool {
        self.signatures.binary_search_by(|(signer, _)| signer.cmp(node)).is_ok()
    }

    /// Who of `electorate` has still to sign.
    #[must_use]
    pub fn missing(&self, electorate: &Electorate) -> Vec<NodeId> {
        let excused = |node: &NodeId| self.checkpoint.absent.binary_search(node).is_ok();
        electorate.iter().copied().filter(|node| !self.has_signed(node) && !excused(node)).collect()
    }

    /// Whether as many have signed as must: who they are is looked at then, not at each of thousands of signatures.
    #[must_use]
    pub fn has_enough_signatures(&self, electorate: &Electorate) -> bool {
        self.signatures.len() + self.checkpoint.absent.len() >= electorate.members.len()
    }

    /// Whether all of `electorate` have signed, but for the absent, who are fewer than half.
    #[must_use]
    pub fn is_stable(&self, electorate: &Electorate) -> bool {
        self.has_enough_signatures(electorate)
            && electorate.can_spare(&self.checkpoint.absent)
            && self.missing(electorate).is_empty()
    }
}

/// Whether `by` has signed the checkpoint with this digest.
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

/// What an operation does that lasts.
#[derive(Clone, Debug, PartialEq)]
pub enum Effect {
    /// It stands in a slot.
    Stands(SlotName, Write),
    /// It says who is a member.
    States(Act),
    /// It hands out the key of a sealed store; `None` where what it says is known already.
    Keys(Option<Box<Stated>>),
    /// It is sealed under the key of this epoch, and has not been read.
    Hidden(Hash),
}

/// An entry of which something lasts.
#[derive(Clone, Debug)]
pub struct Retained {
    /// Whose it is: the number of its mark.
    pub author: u32,
    /// Its place.
    pub seq: u64,
    /// What is kept of it.
    pub meta: Meta,
    /// What lasts of it, by the number of the operation. The writes name their author by `author`.
    pub effects: Vec<(u16, Effect)>,
}

impl Retained {
    /// Whether it says who is a member.
    #[must_use]
    pub fn states(&self) -> bool {
        self.effects.iter().any(|(_, effect)| matches!(effect, Effect::States(_)))
    }

    /// What lasts of `entry`, given by which of its operations it does. `None` if it has no such operations.
    #[must_use]
    pub fn of(entry: &Entry, author: u32, position: u64, lasting: &[u16]) -> Option<Retained> {
        let seq = entry.header().seq;
        let (place, ops) = (Place { author: AuthorNo(author), seq }, entry.ops());
        let sealed = ops.iter().find_map(|op| match op {
            Op::Sealed { epoch, .. } => Some(Effect::Hidden(*epoch)),
            _ => None,
        });
        let effect = |at: &u16| {
            let effect = match ops.get(usize::from(*at)) {
                // What is hidden is numbered after what everybody sees.
                None if usize::from(*at) < ops.len() + MAX_OPS => sealed.clone()?,
                None => return None,
                Some(Op::Invite { node }) => Effect::States(Act::Invite(*node)),
                Some(Op::Mirror { node }) => Effect::States(Act::Mirror(*node)),
                Some(Op::Remove { node, height, .. }) => {
                    Effect::States(Act::Remove { node: *node, height: *height })
                }
                Some(Op::Keys { epoch, begins, members, earlier }) => {
                    let (epoch, begins) = (*epoch, *begins);
                    let statement = Statement { epoch, begins, members, earlier };
                    Effect::Keys(Some(Box::new(statement.into())))
                }
                Some(op) => {
                    let (name, write) = write_of(place, *at, op)?;
                    Effect::Stands(name, write)
                }
            };
            Some((*at, effect))
        };
        let effects = lasting.iter().map(effect).collect::<Option<Vec<_>>>()?;
        let whole = !effects.is_empty() && lasting.is_sorted_by(|a, b| a < b);
        let meta = Meta::new(entry, position, Vec::new());
        whole.then_some(Retained { author, seq, meta, effects })
    }
}

/// Commits to what lasts: which entries, and of each which operations. That is the state, for what an
/// operation does is in the entry; and whoever cannot read an entry can hold it all the same.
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

/// What lasts of two checkpoints together: what is among what lasts of both, or lies above the marks of the
/// other. This is how sets with causal contexts are merged (Bieniusa and others 2012, figure 3: "elements
/// in both, or in one and not covered by the other's version vector"). Where they list different entries at one
/// place of a forked chain, that of the higher mark stays.
#[must_use]
pub fn merge(
    (marks, retained): (&[Mark], Vec<Retained>),
    (others, more): (&[Mark], Vec<Retained>),
) -> Vec<Retained> {
    let all = together(marks, others);
    let place = |marks: &[Mark], one: &Retained| (marks[one.author as usize].author, one.seq);
    let more: BTreeMap<(NodeId, u64), Retained> =
        more.into_iter().map(|one| (place(others, &one), one)).collect();
    let mut merged: BTreeMap<(NodeId, u64), Retained> =
        retained.into_iter().map(|one| (place(marks, &one), one)).collect();
    let is_higher = |author: &NodeId| {
        let of = |marks: &[Mark]| {
            let at = marks.binary_search_by(|mark| mark.author.cmp(author));
            at.ok().map(|at| (marks[at].height, marks[at].hash))
        };
        of(others) > of(marks)
    };
    for (at, one) in &mut merged {
        if let Some(there) = more.get(at).filter(|there| there.meta.hash != one.meta.hash) {
            if is_higher(&at.0) {
                *one = there.clone();
            }
        } else if at.1 <= height(others, &at.0) && !bug!(merged_checkpoints_bring_back) {
            let lasts = |op: &u16| {
                let there = more.get(at).map_or(&[][..], |one| &one.effects);
                there.iter().any(|(other, _)| other == op)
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
        Retained { author: at.expect("what lasts is settled") as u32, ..one }
    });
    renumbered.collect()
}

/// Who has to sign a checkpoint: the members by what was stated up to its marks, forked or not, for a fork
/// is proven outside of the entries.
#[derive(Clone, Debug)]
pub struct Electorate {
    members: BTreeMap<NodeId, Life>,
}

/// What the entries tell of a member's presence.
#[derive(Clone, Copy, Debug)]
struct Life {
    invited: Hlc,
    last: Hlc,
}

impl Electorate {
    /// Those of a checkpoint with these marks, of which this lasts.
    #[must_use]
    pub fn of(founder: NodeId, marks: &[Mark], retained: &[Retained]) -> Electorate {
        let mut membership = Membership::new(founder);
        membership.rest_on(settled(marks), acts(marks, retained), |_, _| false);
        membership.evaluate();
        let active = membership.iter().filter(|(_, member)| member.state == State::Active);
        let life = Life { invited: Hlc::ZERO, last: Hlc::ZERO };
        let mut members: BTreeMap<NodeId, Life> = active.map(|(node, _)| (*node, life)).collect();
        for one in retained {
            for (_, effect) in &one.effects {
                if let Effect::States(Act::Invite(guest)) = effect
                    && let Some(life) = members.get_mut(guest)
                {
                    let first = life.invited == Hlc::ZERO || one.meta.hlc < life.invited;
                    life.invited = if first { one.meta.hlc } else { life.invited };
                    life.last = life.last.max(life.invited);
                }
            }
        }
        for mark in marks {
            members.entry(mark.author).and_modify(|life| life.last = mark.hlc.max(life.last));
        }
        Electorate { members }
    }

    /// Whether `node` is one of them.
    #[must_use]
    pub fn contains(&self, node: &NodeId) -> bool {
        self.members.contains_key(node)
    }

    /// Who they are, by id.
    pub fn iter(&self) -> impl Iterator<Item = &NodeId> {
        self.members.keys()
    }

    /// Whether `absent` are few enough to be passed over: fewer than half of those who were members when the
    /// last of them was heard. Who was invited since does not count, or a part of the mesh that is cut off
    /// could invite itself a majority, and both parts prune without the other.
    #[must_use]
    pub fn can_spare(&self, absent: &[NodeId]) -> bool {
        let lives: Vec<&Life> = absent.iter().filter_map(|node| self.members.get(node)).collect();
        let Some(last) = lives.iter().map(|life| life.last).max() else { return true };
        let last = if bug!(latecomers_count_for_a_majority) { Hlc(u64::MAX) } else { last };
        let elders = self.members.values().filter(|life| life.invited <= last).count();
        2 * lives.len() < elders + usize::from(bug!(half_may_be_passed_over))
    }
}

/// Up to where chains are settled.
pub(crate) fn settled(marks: &[Mark]) -> BTreeMap<NodeId, u64> {
    marks.iter().map(|mark| (mark.author, mark.height)).collect()
}

/// What was stated.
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

/// Where something was said of keys.
pub(crate) fn keys(marks: &[Mark], retained: &[Retained]) -> BTreeSet<(NodeId, u64, u16)> {
    let said = retained.iter().flat_map(|one| {
        let keys = one.effects.iter().filter(|(_, effect)| matches!(effect, Effect::Keys(_)));
        keys.map(|(op, _)| (marks[one.author as usize].author, one.seq, *op))
    });
    said.collect()
}

/// Why there is no checkpoint to be had.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub enum PruneError {
    /// The node may not write, so its word does not count either.
    NotAMember,
    /// It does not know yet whether its own chain is whole.
    CatchingUp,
    /// There are more chains than a checkpoint can settle.
    TooManyChains,
    /// Half of the members or more have been silent for too long.
    TooManyAbsent,
    /// Nothing was written since the last one.
    NothingNew,
    /// The store is sealed, and this node has not read all of it: what lasts only those can tell who have.
    Sealed,
    /// The store is sealed, and this node is reading what it could not read before.
    Opening,
}

impl fmt::Display for PruneError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            PruneError::NotAMember => "this node is no member that may write: prune at another",
            PruneError::CatchingUp => {
                "the node is learning its own latest entries from its peers: try again"
            }
            PruneError::TooManyChains => {
                "more members have written than one checkpoint can settle: remove those who left"
            }
            PruneError::TooManyAbsent => {
                "half of the members or more have been silent for too long: remove those who are gone"
            }
            PruneError::Sealed => {
                "this node cannot read all of the sealed store: prune at a member that can"
            }
            PruneError::Opening => {
                "the node is still reading sealed entries whose keys came late: try again"
            }
            PruneError::NothingNew => "nothing was written since the last checkpoint, or nothing that is old enough",
        })
    }
}

impl core::error::Error for PruneError {}
