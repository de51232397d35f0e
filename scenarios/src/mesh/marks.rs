//! Coverage marks for mesh scenarios, which show what a run has exercised.
//!
//! Every command, response, event and refusal has a mark. A new variant does not compile without
//! one, and a test fails if no scenario claims to reach a mark, so every variant is exercised by
//! some seed.

use quorate_core::checkpoint::{PruneError, SnapshotError};
use quorate_core::hash::Hash;
use quorate_core::node::{Command, Disconnect, Event, JoinError, Notice, Plan, WatchUpdate};
use quorate_core::store::{Change, Refusal, TooMuch, WriteError};
use quorate_sim::joined;

use super::files::LOADED;
use super::{Mesh, Op, OperatorAction};
use crate::malicious::Lie;

impl Mesh {
    /// The coverage marks of all commands, events and refusals. Some mesh scenario must reach each.
    pub const MARKS: &[&str] =
        joined![CHANGED, REFUSED, ASKED, SAID, NOTICED, CLOSED, PRUNED, JOINED, LOADED, TOLD];
}

quorate_sim::marks! {
    /// Returns the coverage mark for a written change.
    changed(Change) in CHANGED {
        Change::Put { value, .. } if value.len() > 64 * 1024 => "large value written",
        Change::Put { .. } => "put",
        Change::Delete { .. } => "deleted",
        Change::Add { .. } => "added",
        Change::SetAdd { .. } => "put into a set",
        Change::SetRemove { .. } => "taken out of a set",
        Change::Invite { .. } => "invited",
        Change::Remove { .. } => "removed",
        Change::Mirror { .. } => "mirror admitted",
        Change::Seal { .. } => "encryption enabled",
        Change::RotateKey => "key changed",
        Change::Expect { heads, .. } if heads.is_empty() => "written first",
        Change::Expect { .. } => "written as expected",
        ;
        Change::NewKey { .. } => "node key replaced",
        Change::Revoke { .. } => "node key revoked",
    }

    /// Returns the coverage mark for a refused write.
    refused(WriteError) in REFUSED {
        WriteError::NotAMember => "write refused: no member",
        WriteError::Removed => "write refused: removed",
        WriteError::Forked => "write refused: forked",
        WriteError::WrongType { .. } => "write refused: wrong type",
        WriteError::NotFound { .. } => "write refused: not found",
        WriteError::NotInSet { .. } => "write refused: not in the set",
        WriteError::TooMuch(TooMuch::Bytes) => "write refused: too long",
        WriteError::TooMuch(TooMuch::Ops) => "write refused: too many",
        WriteError::TooMuch(TooMuch::Key) => "write refused: key",
        WriteError::Overflow { .. } => "write refused: overflow",
        WriteError::AlreadyInvited(_) => "write refused: invited already",
        WriteError::MayNotRemove(_) => "write refused: may not remove",
        WriteError::CatchingUp => "write refused: catching up",
        WriteError::ClockAhead { .. } => "write refused: clock ahead",
        WriteError::Mirror => "write refused: mirror",
        WriteError::RemovedForGood(_) => "write refused: removed for good",
        WriteError::NotSealed => "write refused: not sealed",
        WriteError::Lost { .. } => "write refused: lost",
        WriteError::Busy => "write refused: busy",
        ;
        // Needs a counter that its author cannot decrypt; `stores` reaches this.
        WriteError::Unread { .. } => "write refused: unread",
    }

    /// Returns the coverage mark for a command.
    asked(Command) in ASKED {
        Command::Found => "founds",
        Command::Join { .. } => "joins",
        Command::Write { .. } => "writes",
        Command::Bodies { .. } => "log read",
        Command::Sync(_) => "sync requested",
        Command::Watch { .. } => "watches",
        Command::Taken { .. } => "watch acknowledged",
        Command::Unwatch(_) => "watch ended",
        Command::SuspectDisk => "disk suspected",
        Command::TrustDisk => "disk trusted",
        Command::Cluster(_) => "cluster asked",
        Command::Content(_) => "content asked",
        Command::Providers(_) => "announces",
        Command::Prune { propose: false, .. } => "pruning planned",
        Command::Prune { .. } => "pruning asked",
        Command::KeepHistory(_) => "retention time set",
        Command::Load { .. } => "snapshot loaded",
        Command::Trust(_) => "peer trusted",
        Command::Hears(_) => "peer reported alive",
        Command::Near(_) => "peer near",
        Command::Address(_) => "address changed",
        Command::Unreachable(_) => "peer unreachable",
        Command::Meet(_) => "contact added",
        Command::Part(_) => "parted from a peer",
        Command::Expel { .. } => "expelled",
        Command::Full(_) => "free space changed",
        Command::Resync(_) => "watch resynchronized",
        ;
        Command::Keys(_) => "node key rotated",
        Command::Prove(_) => "fork proof given",
        Command::Owners(_) => "owners set",
    }

    /// Returns the coverage mark for an event.
    said(Event) in SAID {
        Event::Written { .. } => "event: written",
        Event::Joined { .. } => "event: joined",
        Event::Read { .. } => "event: read the log",
        Event::Forget(_) => "event: delete a record",
        Event::Replace(_) => "event: replace a record",
        Event::Pruning { .. } => "event: pruning",
        Event::Loaded { .. } => "event: loaded",
        Event::Disconnect { .. } => "event: disconnect",
        Event::Dial { .. } => "event: dial",
        Event::Undial(_) => "event: undial",
        Event::Release(_) => "event: release",
        Event::Watched { .. } => "event: watch update",
        Event::Notice(_) => "event: notice",
        Event::Cluster(_) => "event: cluster",
        Event::Content(_) => "event: blob transfer",
    }

    /// Returns the coverage mark for a notice.
    noticed(Notice) in NOTICED {
        Notice::Opened(_) => "peer opened",
        Notice::Closed(_) => "peer closed",
        Notice::Suspect(_) => "peer suspected",
        Notice::Refused { reason: Refusal::WrongStore, .. } => "entry refused: other store",
        Notice::Refused { reason: Refusal::NotAuthentic, .. } => "entry refused: not authentic",
        Notice::Refused { reason: Refusal::NotAMember, .. } => "entry refused: no member",
        Notice::Refused { reason: Refusal::Closed, .. } => "entry refused: closed",
        Notice::Refused { reason: Refusal::ClockOrder, .. } => "entry refused: clock",
        Notice::Refused { reason: Refusal::NoRoom, .. } => "entry refused: no room",
        Notice::Parked(_) => "entry parked",
        Notice::Released => "entry released",
        Notice::Waived(_) => "citation waived",
        Notice::Forked(_) => "fork proven",
        Notice::Cut { cut: None, .. } => "the author's chain is no longer truncated",
        Notice::Cut { .. } => "chain cut",
        Notice::Members => "members changed",
        Notice::Damaged(_) => "damage found",
        Notice::Unfilled { .. } => "gap unfilled",
        Notice::SyncFailed { .. } => "sync failed",
        Notice::Stalled(_) => "transfer given up",
        Notice::Unsealed => "late entries read",
        Notice::InSync(_) => "in sync",
        Notice::CatchingUp(true) => "reads wait",
        Notice::CatchingUp(false) => "reads have resumed",
        Notice::GivenBack(_) => "own entry given back",
        Notice::Pruned { absent: false, .. } => "pruned",
        Notice::Pruned { absent: true, .. } => "pruned while absent",
        Notice::SnapshotTaken { .. } => "snapshot taken",
        Notice::SnapshotRefused { error: SnapshotError::Silent, .. } => "snapshot transfer timed out",
        // The other reasons have marks in `stores`, or are exercised by `store_limits`.
        Notice::SnapshotRefused { .. } => "snapshot refused",
        ;
        // This notice fails the run.
        Notice::CheckpointDiffers(_) => "checkpoint differs",
    }

    /// Returns the coverage mark for the reason why a link was closed.
    closed(Disconnect) in CLOSED {
        Disconnect::Refused(_) => "peer refused",
        Disconnect::RefusedBy(_) => "refused by a peer",
        Disconnect::Silent => "peer silent",
        Disconnect::Dead => "peer declared dead",
        Disconnect::Malformed => "peer misbehaved",
        Disconnect::Refusals(_) => "peer disconnected for refused entries",
        ;
        // Unreachable: the handshake has no more slots than the failure detector, and refuses
        // first.
        Disconnect::Full => "too many peers",
    }

    /// Returns the coverage mark for the result of a pruning request.
    pruned(Result<Plan, PruneError>) in PRUNED {
        Ok(_) => "checkpoint proposed",
        Err(PruneError::NotAMember) => "pruning refused: no member",
        Err(PruneError::CatchingUp) => "pruning refused: catching up",
        Err(PruneError::TooManyAbsent) => "pruning refused: too many absent",
        Err(PruneError::NothingNew) => "pruning refused: nothing new",
        Err(PruneError::Sealed) => "pruning refused: sealed",
        Err(PruneError::Opening) => "pruning refused: opening",
        ;
        // Needs 16,384 authors; `store_limits` reaches this.
        Err(PruneError::TooManyChains) => "pruning refused: too many chains",
    }

    /// Returns the coverage mark for the result of a join.
    joined(Result<Hash, JoinError>) in JOINED {
        Ok(_) => "ticket taken",
        Err(JoinError::AlreadyJoined) => "ticket refused: joined already",
        Err(JoinError::HasEntries { .. }) => "ticket refused: has entries",
    }


    /// Returns the coverage mark for an operation. `mesh_pairs` has a move for each, or performs it
    /// throughout.
    done(Op) in DONE {
        Op::Write(_) => "op: write",
        Op::Import(_) => "op: import",
        Op::KeepLong(..) => "op: keep long",
        Op::ReadLong(_) => "op: read long",
        Op::Invite(_) => "op: invite",
        Op::Redeem(_) => "op: redeem",
        Op::Remove(_) => "op: remove",
        Op::Expel(_) => "op: expel",
        Op::Watch(_) => "op: watch",
        Op::Unwatch => "op: unwatch",
        Op::ReadOn { .. } => "op: read on",
        Op::Swap { .. } => "op: swap",
        Op::Deaf(_) => "op: deaf",
        Op::Prune(_) => "op: prune",
        Op::PruneOld(..) => "op: prune old",
        Op::Falsify => "op: falsify",
        Op::Exaggerate => "op: exaggerate",
        Op::Garble(_) => "op: garble",
        Op::Visitors(_) => "op: visitors",
        Op::Fill { .. } => "op: fill",
        Op::Operate(OperatorAction::Found) => "deed: found",
        Op::Operate(OperatorAction::Sync(_)) => "deed: sync",
        Op::Operate(OperatorAction::Trust(_)) => "deed: trust",
        Op::Operate(OperatorAction::Hears(_)) => "deed: hears",
        Op::Operate(OperatorAction::Near(_)) => "deed: near",
        Op::Operate(OperatorAction::Move(_)) => "deed: move",
        Op::Operate(OperatorAction::Unreachable(_)) => "deed: unreachable",
        Op::Operate(OperatorAction::Meet(_)) => "deed: meet",
        Op::Operate(OperatorAction::Part(_)) => "deed: part",
        Op::Operate(OperatorAction::Suspect) => "deed: suspect",
        Op::Operate(OperatorAction::Trusts) => "deed: trusts",
        Op::Operate(OperatorAction::Full { .. }) => "deed: full",
        Op::Operate(OperatorAction::Plan) => "deed: plan",
        Op::Operate(OperatorAction::Load(_)) => "deed: load",
        Op::Operate(OperatorAction::Mirror(_)) => "deed: mirror",
        Op::Operate(OperatorAction::Carry { .. }) => "deed: carry",
        Op::Operate(OperatorAction::Crawl(_)) => "deed: crawl",
        Op::Operate(OperatorAction::Keep(_)) => "deed: keep",
        Op::Operate(OperatorAction::Stray) => "deed: stray",
        Op::Operate(OperatorAction::Drop(_)) => "deed: drop",
        Op::Lie(Lie::Equivocate) => "lie: equivocate",
        Op::Lie(Lie::Orphans(_)) => "lie: orphans",
        Op::Lie(Lie::Future(_)) => "lie: future",
        Op::Lie(Lie::BrokenSignature) => "lie: broken signature",
        Op::Lie(Lie::Garbage) => "lie: garbage",
        Op::Lie(Lie::Strangers(_)) => "lie: strangers",
        Op::Lie(Lie::OtherStore) => "lie: other store",
        Op::Lie(Lie::CiteNothing) => "lie: cite nothing",
        Op::Lie(Lie::Substitute) => "lie: substitute",
        Op::Lie(Lie::Forge) => "lie: forge",
        Op::Lie(Lie::Forgeries(_)) => "lie: forgeries",
        Op::Lie(Lie::Slander) => "lie: slander",
        Op::Lie(Lie::Retell) => "lie: retell",
        Op::Lie(Lie::Stories(_)) => "lie: stories",
        Op::Lie(Lie::SayAgain) => "lie: say again",
        Op::Lie(Lie::Backwards) => "lie: backwards",
        ;
        // These need a cluster or members without nodes, or are only larger versions of other
        // operations.
        Op::Call(_) => "op: call",
        Op::Lie(Lie::Chorus { .. }) => "lie: chorus",
        Op::Crowd(_) => "op: crowd",
        Op::Spray => "op: spray",
        Op::Throng => "op: throng",
        Op::ExpelLower(_) => "op: expel lower",
    }

    /// Returns the coverage mark for a watch update.
    told(WatchUpdate) in TOLD {
        WatchUpdate::Now(_) => "watch begins",
        WatchUpdate::Live => "watch live",
        WatchUpdate::Changed(_) => "watch reports a change",
        WatchUpdate::Lagged => "watch lagged",
        WatchUpdate::Refused => "watch refused",
    }
}
