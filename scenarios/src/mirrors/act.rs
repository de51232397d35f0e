//! What owners, operators and liars do to mirrors.

use serde::{Deserialize, Serialize};

/// What is done.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Act {
    /// An owner writes so many entries.
    Write(u16),
    /// An owner begins to use a mirror.
    Use(usize),
    /// An owner has its store deleted at a mirror.
    Leave(usize),
    /// A mirror's operator gives an owner another quota, in entries.
    Quota(usize, u64),
    /// A mirror's operator trusts an owner, or no more.
    Trust(usize, bool),
    /// An owner belongs to the mirror's own mesh, or not any more.
    Member(usize, bool),
    /// A mirror's operator gives an owner a token, for so many entries and seconds.
    Token(usize, u64, u32),
    /// A mirror's operator takes an owner's tokens back.
    Revoke(usize),
    /// A mirror's operator lets an owner's store go.
    Evict(usize),
    /// A mirror's operator wants no more than so many in a hundred bytes of its quota to stay.
    Collect(u8),
    /// A mirror becomes a member of an owner's store.
    Join(usize),
    /// A mirror sends receipts that it has not signed, or not any more.
    Forge(bool),
    /// An owner asks its mirrors again.
    Renew,
    /// An owner has its mirrors show what they hold.
    Audit,
    /// A mirror loses the bodies of so many in a hundred entries.
    Lose(u8),
    /// Somebody lies to a mirror.
    Lie(usize, Lie),
    /// A mirror says this first, when it is asked next.
    Tell(Tale),
}

impl Act {
    /// The nodes that it names, besides the one where it is done.
    pub(super) fn mentions(self) -> Vec<usize> {
        match self {
            Act::Lie(mirror, Lie::DeleteOf(owner) | Lie::ChallengeOf(owner)) => vec![mirror, owner],
            Act::Use(node)
            | Act::Leave(node)
            | Act::Quota(node, _)
            | Act::Trust(node, _)
            | Act::Member(node, _)
            | Act::Token(node, ..)
            | Act::Revoke(node)
            | Act::Evict(node)
            | Act::Join(node)
            | Act::Lie(node, _) => vec![node],
            Act::Write(_)
            | Act::Lose(_)
            | Act::Collect(_)
            | Act::Forge(_)
            | Act::Tell(_)
            | Act::Renew
            | Act::Audit => Vec::new(),
        }
    }
}

/// What somebody says that is not so, or not meant.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Lie {
    /// It has so many stores, all of the highest priority, and data without end for each.
    Stores(u8),
    /// It wants another's store deleted.
    DeleteOf(usize),
    /// It has a token that it signed itself.
    ForgedToken,
    /// It has a token of long ago.
    OldToken,
    /// It has a token that the mirror has taken back.
    TokenTakenBack,
    /// It has a good token that was given to another node.
    TokenOfAnother,
    /// It has a good token of another mirror.
    TokenOfElsewhere,
    /// It wants to be shown another's store.
    ChallengeOf(usize),
    /// It wants to be shown one place more than an audit has.
    LongChallenge,
    /// It has noted the first notices, whoever they were for.
    Noted,
}

/// What a mirror says to an owner that is not about it, or not about now.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Tale {
    /// A receipt for another owner.
    ReceiptOfAnother,
    /// A receipt of another mirror.
    ReceiptOfElsewhere,
    /// A receipt for another store.
    ReceiptOfOtherStore,
    /// A receipt in answer to another question.
    OldReceipt,
    /// A refusal of another question.
    OldRefusal,
    /// A notice that it has not signed.
    ForgedNotice,
    /// A notice for another owner.
    NoticeOfAnother,
    /// A notice of another mirror.
    NoticeOfElsewhere,
    /// A notice about another store.
    NoticeOfOtherStore,
    /// That another store is deleted.
    OtherStoreDeleted,
}
