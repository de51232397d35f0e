//! A mark for all that a store is asked, tells and refuses.

use quorate_core::bookmark::Lost;
use quorate_core::checkpoint::SnapshotError;
use quorate_core::entry::EntryError;
use quorate_core::sigchain::ProofError;
use quorate_core::store::{Change, Outcome, Refusal, TooMuch, WriteError};
use quorate_core::watch::Update;
use quorate_sim::{joined, marks};

use super::Kind;

pub(super) const ALL: &[&str] =
    joined![DONE, ASKED, REFUSED, CAME, UNPROVEN, UNFIT, TOLD, LOST, STATES];

const STATES: &[&str] = &[
    "starts from an image",
    "starts from a pruned log",
    "an orphan's time is up",
    "an entry is read late",
    "a key is handed out",
    "a checkpoint is stable",
    "too many are absent",
    "rests on what it holds",
    "rests on a snapshot",
    "rests on two checkpoints",
    "a watch is refused",
    "a reader goes on from its bookmark",
    "an invitation admits",
    "an invitation does not admit",
];

marks! {
    /// What is done at a node.
    done(Kind) in DONE {
        Kind::Invite => "invites",
        Kind::Write => "writes",
        Kind::Bulk => "writes much",
        Kind::State => "says who belongs",
        Kind::Seal => "seals",
        Kind::HandOut => "looks who lacks a key",
        Kind::Fetch => "fetches something",
        Kind::Gather => "fetches everything",
        Kind::Forge => "takes what was made by hand",
        Kind::Clock => "has its clock set",
        Kind::Expel => "expels",
        Kind::Draw => "draws an image",
        Kind::Restart => "restarts",
        Kind::Damage => "loses a record",
        Kind::Wipe => "loses everything",
        Kind::Prune => "proposes a checkpoint",
        Kind::Rest => "hears of a checkpoint",
        Kind::Watch => "is watched",
        Kind::Flood => "floods a watcher",
        Kind::Follow => "is shown a bookmark",
        Kind::Show => "gives out an invitation",
        ;
        Kind::Limit => "tries a limit, in a store of its own",
    }
    /// What is to be changed.
    asked(Change) in ASKED {
        Change::Put { .. } => "Put",
        Change::Delete { .. } => "Delete",
        Change::Add { .. } => "Add",
        Change::SetAdd { .. } => "SetAdd",
        Change::SetRemove { .. } => "SetRemove",
        Change::Invite { .. } => "Invite",
        Change::Remove { .. } => "Remove",
        Change::Mirror { .. } => "Mirror",
        Change::Seal { .. } => "Seal",
        Change::RotateKey => "RotateKey",
        Change::Expect { .. } => "Expect",
    }
    /// Why it is not.
    refused(WriteError) in REFUSED {
        WriteError::NotAMember => "write: NotAMember",
        WriteError::Removed => "write: Removed",
        WriteError::Forked => "write: Forked",
        WriteError::WrongType { .. } => "write: WrongType",
        WriteError::NotFound { .. } => "write: NotFound",
        WriteError::TooMuch(TooMuch::Bytes) => "write: too many bytes",
        WriteError::TooMuch(TooMuch::Ops) => "write: too many operations, or none",
        WriteError::TooMuch(TooMuch::Key) => "write: too long a key, or none",
        WriteError::Overflow { .. } => "write: Overflow",
        WriteError::AlreadyInvited(_) => "write: AlreadyInvited",
        WriteError::MayNotRemove(_) => "write: MayNotRemove",
        WriteError::CatchingUp => "write: CatchingUp",
        WriteError::ClockAhead { .. } => "write: ClockAhead",
        WriteError::Mirror => "write: Mirror",
        WriteError::RemovedForGood(_) => "write: RemovedForGood",
        WriteError::NotSealed => "write: NotSealed",
        WriteError::Unread { .. } => "write: Unread",
        WriteError::NotInSet { .. } => "write: NotInSet",
        WriteError::Lost { .. } => "write: Lost",
        ;
        WriteError::Busy => "only a node has writes wait",
    }
    /// What comes of entries.
    came(Outcome) in CAME {
        Outcome::Stored { .. } => "Stored",
        Outcome::Applied { .. } => "Applied",
        Outcome::Changed(_) => "Changed",
        Outcome::Missing { .. } => "Missing",
        Outcome::Parked(_) => "Parked",
        Outcome::Released(_) => "Released",
        Outcome::Waived(_) => "Waived",
        Outcome::Refused { reason: Refusal::WrongStore, .. } => "entry: WrongStore",
        Outcome::Refused { reason: Refusal::NotAuthentic, .. } => "entry: NotAuthentic",
        Outcome::Refused { reason: Refusal::NotAMember, .. } => "entry: NotAMember",
        Outcome::Refused { reason: Refusal::Closed, .. } => "entry: Closed",
        Outcome::Refused { reason: Refusal::ClockOrder, .. } => "entry: ClockOrder",
        Outcome::Refused { reason: Refusal::NoRoom, .. } => "entry: NoRoom",
        Outcome::Conflict { .. } => "Conflict",
        Outcome::Diverged { .. } => "Diverged",
        Outcome::Forked { .. } => "Forked",
        Outcome::Cut { .. } => "Cut",
        Outcome::Members => "Members",
        Outcome::Forgotten(_) => "Forgotten",
    }
    /// Why an entry is none. "forms of an entry" in `store_limits` fails unless it has come by each.
    unformed(EntryError) in UNFORMED {
        EntryError::Malformed => "form: Malformed",
        EntryError::UnknownFormat => "form: UnknownFormat",
        EntryError::TooLong => "form: TooLong",
        EntryError::WrongBody => "form: WrongBody",
        EntryError::BodyTooLong => "form: BodyTooLong",
        EntryError::OpCount => "form: OpCount",
        EntryError::KeyLength => "form: KeyLength",
    }
    /// Why a proof is none.
    unproven(ProofError) in UNPROVEN {
        ProofError::Malformed => "proof: Malformed",
        ProofError::NotLinked => "proof: NotLinked",
        ProofError::NotSigned => "proof: NotSigned",
        ProofError::DifferentPlaces => "proof: DifferentPlaces",
        ProofError::OneEntry => "proof: OneEntry",
    }
    /// Why a snapshot is not taken up.
    unfit(SnapshotError) in UNFIT {
        SnapshotError::Malformed => "snapshot: Malformed",
        SnapshotError::TooMuch => "snapshot: TooMuch",
        SnapshotError::WrongRoot => "snapshot: WrongRoot",
        SnapshotError::NotStable => "snapshot: NotStable",
        ;
        // `store_limits` reaches the first two, and `long_snapshots` the last.
        SnapshotError::CutShort | SnapshotError::OmitsMembers | SnapshotError::Silent => "only a node says so",
    }
    /// What a watcher hears.
    told(Update) in TOLD {
        Update::Now { .. } => "watch: Now",
        Update::Live => "watch: Live",
        Update::Changed { .. } => "watch: Changed",
        Update::Lagged => "watch: Lagged",
    }
    /// Why a bookmark is of no use.
    lost(Lost) in LOST {
        Lost::Behind => "bookmark: Behind",
        Lost::Forgotten => "bookmark: Forgotten",
    }
}
