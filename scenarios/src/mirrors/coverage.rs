//! Coverage marks of the scenario `mirrors`: every command, message and event, and every reason for
//! a refusal or removal.

use quorate_core::mirror::accounting::{Reason, Refusal};
use quorate_core::mirror::audit::Verdict;
use quorate_core::mirror::{Command, Event, Message, MirrorNotification};
use quorate_sim::{joined, marks};

use super::{FalseReply, MirrorOp, OwnerLie};

marks! {
    /// Returns the coverage mark of an operation.
    done(MirrorOp) in DONE {
        MirrorOp::Write(_) => "done: write",
        MirrorOp::Use(_) => "done: use",
        MirrorOp::Leave(_) => "done: leave",
        MirrorOp::Quota(..) => "done: quota",
        MirrorOp::Trust(_, true) => "done: trust",
        MirrorOp::Trust(_, false) => "done: distrust",
        MirrorOp::Member(_, true) => "done: member",
        MirrorOp::Member(_, false) => "done: member removed",
        MirrorOp::Token(..) => "done: token",
        MirrorOp::Revoke(_) => "done: revoke",
        MirrorOp::Evict(_) => "done: evict",
        MirrorOp::Collect(_) => "done: collect",
        MirrorOp::Join(_) => "done: join",
        MirrorOp::Forge(_) => "done: forge",
        MirrorOp::Renew => "done: renew",
        MirrorOp::Audit => "done: audit",
        MirrorOp::Lose(_) => "done: lose",
        MirrorOp::Lie(_, OwnerLie::Stores(_)) => "lie: stores",
        MirrorOp::Lie(_, OwnerLie::DeleteOf(_)) => "lie: delete of another",
        MirrorOp::Lie(_, OwnerLie::ForgedToken) => "lie: forged token",
        MirrorOp::Lie(_, OwnerLie::OldToken) => "lie: old token",
        MirrorOp::Lie(_, OwnerLie::TokenTakenBack) => "lie: revoked token",
        MirrorOp::Lie(_, OwnerLie::TokenOfAnother) => "lie: token of another",
        MirrorOp::Lie(_, OwnerLie::TokenOfElsewhere) => "lie: token of elsewhere",
        MirrorOp::Lie(_, OwnerLie::ChallengeOf(_)) => "lie: challenge of another",
        MirrorOp::Lie(_, OwnerLie::LongChallenge) => "lie: long challenge",
        MirrorOp::Lie(_, OwnerLie::Noted) => "lie: noted",
        MirrorOp::Tell(FalseReply::ReceiptOfAnother) => "tale: receipt of another",
        MirrorOp::Tell(FalseReply::ReceiptOfElsewhere) => "tale: receipt of elsewhere",
        MirrorOp::Tell(FalseReply::ReceiptOfOtherStore) => "tale: receipt of other store",
        MirrorOp::Tell(FalseReply::OldReceipt) => "tale: old receipt",
        MirrorOp::Tell(FalseReply::OldRefusal) => "tale: old refusal",
        MirrorOp::Tell(FalseReply::ForgedNotice) => "tale: forged notice",
        MirrorOp::Tell(FalseReply::NoticeOfAnother) => "tale: notice of another",
        MirrorOp::Tell(FalseReply::NoticeOfElsewhere) => "tale: notice of elsewhere",
        MirrorOp::Tell(FalseReply::NoticeOfOtherStore) => "tale: notice of other store",
        MirrorOp::Tell(FalseReply::OtherStoreDeleted) => "tale: other store deleted",
    }
    /// Returns the coverage mark of a command.
    asked(Command) in ASKED {
        Command::Found { .. } => "asked: found",
        Command::Surveyed => "asked: surveyed",
        Command::Measured { .. } => "asked: measured",
        Command::Described { .. } => "asked: described",
        Command::Entries { .. } => "asked: entries",
        Command::Trust { trust: Some(_), .. } => "asked: trust",
        Command::Trust { trust: None, .. } => "asked: distrust",
        Command::Members(_) => "asked: members",
        Command::Tokens(_) => "asked: tokens",
        Command::Collect { .. } => "asked: collect",
        Command::Evict(_) => "asked: evict",
        Command::Use(_) => "asked: use",
        Command::Leave(_) => "asked: leave",
        Command::Own { .. } => "asked: own",
        Command::Renew(_) => "asked: renew",
        Command::Audit(_) => "asked: audit",
        Command::Hashes { .. } => "asked: hashes",
        ;
        Command::BlobsMissing(_) => "asked: blobs missing",
        Command::Select { .. } => "asked: select",
        Command::Secondary { .. } => "asked: secondary",
        Command::Blobs { .. } => "asked: blobs",
        Command::Keys(_) => "asked: keys",
        Command::TakeOver(_) => "asked: take over",
        Command::Shared(_) => "asked: shared",
        Command::Excluded { .. } => "asked: excluded",
        Command::Served(_) => "asked: served",
        Command::Inherit { .. } => "asked: inherit",
    }
    /// Returns the coverage mark of a received message.
    heard(Message) in HEARD {
        Message::Ask { .. } => "heard: ask",
        Message::Refused { .. } => "heard: refused",
        Message::Receipt(_) => "heard: receipt",
        Message::Delete(_) => "heard: delete",
        Message::Deleted(_) => "heard: deleted",
        Message::Notice(_) => "heard: notice",
        Message::Noted(_) => "heard: noted",
        Message::Challenge { .. } => "heard: challenge",
        Message::Shown { .. } => "heard: shown",
    }
    /// Returns the coverage mark of an event.
    said(Event) in SAID {
        Event::Keep { .. } => "said: keep",
        Event::Limit { .. } => "said: limit",
        Event::Shelve(_) => "said: shelve",
        Event::Remove(_) => "said: remove",
        Event::Describe { .. } => "said: describe",
        Event::Read { .. } => "event: read a part",
        Event::Compare { .. } => "said: compare",
        Event::Reach { .. } => "said: reach",
        Event::Release(_) => "event: release",
        Event::Disconnect(_) => "event: disconnect",
        Event::Forget(_) => "event: delete a record",
        Event::News(MirrorNotification::Leased { .. }) => "said: leased",
        Event::News(MirrorNotification::Refused { .. }) => "said: refused",
        Event::News(MirrorNotification::Ended { .. }) => "said: ended",
        Event::News(MirrorNotification::Evicted(_)) => "said: evicted",
        Event::News(MirrorNotification::Held(_)) => "said: held",
        Event::News(MirrorNotification::NotHeld { .. }) => "said: not held",
        Event::News(MirrorNotification::Noticed(_)) => "said: noticed",
        Event::News(MirrorNotification::Deleted(_)) => "said: deleted",
        Event::News(MirrorNotification::Audited { .. }) => "said: audited",
    }
    /// Returns the coverage mark of a refusal.
    refused(Refusal) in REFUSED {
        Refusal::NoMirror => "refused: no mirror",
        Refusal::NotTrusted => "refused: not trusted",
        Refusal::TokenExpired => "refused: token expired",
        Refusal::TokenInvalid => "refused: token invalid",
        Refusal::OverQuota => "refused: over quota",
        Refusal::Full => "refused: full",
        Refusal::TooMany => "refused: too many",
        Refusal::Starting => "refused: starting",
        Refusal::Member => "refused: member",
        Refusal::ReceiptForged => "refused: receipt forged",
    }
    /// Returns the coverage mark of the reason for a removal.
    goes(Reason) in GOES {
        Reason::Deleted => "goes: deleted",
        Reason::Unleased => "goes: unleased",
        Reason::OverQuota => "goes: over quota",
        Reason::Operator => "goes: operator",
    }
    /// Returns the coverage mark of an audit's verdict.
    judged(Verdict) in JUDGED {
        Verdict::Passed => "passed",
        Verdict::Failed => "caught",
        Verdict::Offline => "offline",
        Verdict::Contained => "contained",
        Verdict::Unknown => "unknown",
    }
}

/// The coverage marks that `mirrors` must reach.
pub(super) const EVERY: &[&str] = joined![ASKED, HEARD, SAID, REFUSED, GOES, JUDGED];
