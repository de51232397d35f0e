//! Coverage marks for every operation, outcome and refusal of a store.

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
    "starts from an index snapshot",
    "starts from a pruned log",
    "an orphan expires",
    "an entry is decrypted late",
    "a key is handed out",
    "a checkpoint is stable",
    "too many are absent",
    "applies a checkpoint from its own entries",
    "applies a checkpoint from a snapshot",
    "has two base checkpoints",
    "a watch is refused",
    "a reader resumes from its bookmark",
    "an invitation admits",
    "an invitation does not admit",
];

marks! {
    /// Returns the coverage mark for an operation.
    done(Kind) in DONE {
        Kind::Invite => "invites",
        Kind::Write => "writes",
        Kind::Bulk => "writes much",
        Kind::State => "changes membership",
        Kind::Seal => "seals",
        Kind::HandOut => "distributes missing keys",
        Kind::Fetch => "fetches something",
        Kind::Gather => "fetches everything",
        Kind::Forge => "ingests hand-made entries",
        Kind::Clock => "has its clock set",
        Kind::Expel => "expels",
        Kind::Draw => "takes an index snapshot",
        Kind::Restart => "restarts",
        Kind::Damage => "loses a record",
        Kind::Wipe => "loses everything",
        Kind::Prune => "proposes a checkpoint",
        Kind::Rest => "receives a checkpoint",
        Kind::Watch => "is watched",
        Kind::Flood => "floods a watcher",
        Kind::Follow => "is shown a bookmark",
        Kind::Show => "gives out an invitation",
        ;
        Kind::Limit => "tries a limit, in a store of its own",
    }
    /// Returns the coverage mark for a requested change.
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
        ;
        Change::NewKey { .. } => "NewKey",
        Change::Revoke { .. } => "Revoke",
    }
    /// Returns the coverage mark for a refused write.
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
        WriteError::Busy => "only a node queues writes",
    }
    /// Returns the coverage mark for an outcome of ingestion.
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
    /// Returns the coverage mark for an invalid entry. "forms of an entry" in `store_limits` fails
    /// unless it reaches each.
    unformed(EntryError) in UNFORMED {
        EntryError::Malformed => "form: Malformed",
        EntryError::UnknownFormat => "form: UnknownFormat",
        EntryError::TooLong => "form: TooLong",
        EntryError::WrongBody => "form: WrongBody",
        EntryError::BodyTooLong => "form: BodyTooLong",
        EntryError::OpCount => "form: OpCount",
        EntryError::KeyLength => "form: KeyLength",
    }
    /// Returns the coverage mark for an invalid fork proof.
    unproven(ProofError) in UNPROVEN {
        ProofError::Malformed => "proof: Malformed",
        ProofError::NotLinked => "proof: NotLinked",
        ProofError::NotSigned => "proof: NotSigned",
        ProofError::DifferentPlaces => "proof: DifferentPlaces",
        ProofError::OneEntry => "proof: OneEntry",
    }
    /// Returns the coverage mark for a refused snapshot.
    unfit(SnapshotError) in UNFIT {
        SnapshotError::Malformed => "snapshot: Malformed",
        SnapshotError::TooMuch => "snapshot: TooMuch",
        SnapshotError::WrongRoot => "snapshot: WrongRoot",
        SnapshotError::NotStable => "snapshot: NotStable",
        ;
        // `store_limits` reaches the first two, and `long_snapshots` the last.
        SnapshotError::CutShort | SnapshotError::OmitsMembers | SnapshotError::Silent => "only a node reports this error",
    }
    /// Returns the coverage mark for a watch update.
    told(Update) in TOLD {
        Update::Now { .. } => "watch: Now",
        Update::Live => "watch: Live",
        Update::Changed { .. } => "watch: Changed",
        Update::Lagged => "watch: Lagged",
    }
    /// Returns the coverage mark for an unusable bookmark.
    lost(Lost) in LOST {
        Lost::Behind => "bookmark: Behind",
        Lost::Forgotten => "bookmark: Forgotten",
    }
}
