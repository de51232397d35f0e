//! A coverage mark for each kind of registry command, reply and change. A new kind without a mark
//! does not compile, and a mark that no seed reaches fails the tests: see [`MARKS`].

use quorate_core::registry::{
    Change, Command, Op, Outcome, Query, Refusal, Relation, Reply, Subject, Target,
};
use quorate_sim::{joined, marks};

marks! {
    command(Command) in COMMANDS {
        Command::Put { lease: None, .. } => "put",
        Command::Put { lease: Some(_), .. } => "put with a lease",
        Command::Delete { .. } => "delete",
        Command::Txn { .. } => "transaction",
        Command::Grant { .. } => "grant",
        Command::Revoke { .. } => "revoke",
        Command::Campaign { .. } => "campaign",
        Command::Withdraw { .. } => "withdraw",
        Command::Release { .. } => "release",
        Command::StepDown { .. } => "step down",
        ;
        // `cluster_ranges` reaches this.
        Command::Kv(_) => "level 3 command",
    }
    step(Op) in STEPS {
        Op::Put { .. } => "put in a transaction",
        Op::Delete { .. } => "delete in a transaction",
        Op::Get { .. } => "get in a transaction",
    }
    subject(Subject) in SUBJECTS {
        Subject::CreateRevision(_) => "compared by create revision",
        Subject::ModRevision(_) => "compared by its revision",
        Subject::Version(_) => "compared by its version",
        Subject::Value(_) => "compared by its value",
    }
    relation(Relation) in RELATIONS {
        Relation::Equal => "equal",
        Relation::NotEqual => "not equal",
        Relation::Less => "less",
        Relation::Greater => "greater",
    }
    outcome(Outcome) in OUTCOMES {
        Outcome::Put { .. } => "step put",
        Outcome::Deleted { .. } => "step deleted",
        Outcome::Got(None) => "step got nothing",
        Outcome::Got(Some(_)) => "step got",
    }
    query(Query) in QUERIES {
        Query::Get { .. } | Query::Index => "get",
        Query::List { keys_only: false, .. } => "list",
        Query::List { keys_only: true, .. } => "list of keys",
        Query::Lease { .. } => "get lease",
        Query::Leases { .. } => "list leases",
        Query::Name { .. } => "get lock",
        Query::Names { .. } => "list locks",
    }
    reply(Reply) in REPLIES {
        Reply::Done { .. } => "done",
        Reply::Written { .. } => "written",
        Reply::Deleted { existed: true, .. } => "deleted",
        Reply::Deleted { existed: false, .. } => "nothing to delete",
        Reply::Txn { held: true, .. } => "comparisons held",
        Reply::Txn { held: false, .. } => "comparisons did not hold",
        Reply::Granted { .. } => "granted",
        Reply::Renewed { .. } => "renewed",
        Reply::Held { .. } => "name held",
        Reply::Queued { .. } => "queued",
        Reply::SteppingDown { .. } => "stepping down",
        Reply::Value { item: Some(_), .. } => "value",
        Reply::Value { item: None, .. } => "no value",
        Reply::Items { more: false, .. } => "items",
        Reply::Items { more: true, .. } => "items and more",
        Reply::Lease { .. } => "lease",
        Reply::Leases { more: false, .. } => "leases",
        Reply::Leases { more: true, .. } => "leases and more",
        Reply::Name { .. } => "name",
        Reply::Names { more: false, .. } => "names",
        Reply::Names { more: true, .. } => "names and more",
    }
    refusal(Refusal) in REFUSALS {
        Refusal::StaleRevision { .. } => "stale revision",
        Refusal::StaleToken { current: Some(_) } => "stale token",
        Refusal::StaleToken { current: None } => "token for a lock without a holder",
        Refusal::UnknownName => "unknown name",
        Refusal::UnknownLease => "unknown lease",
        Refusal::NotACandidate => "not a candidate",
        Refusal::NoSuchCandidate => "no such candidate",
        Refusal::Holds { .. } => "holds it",
        Refusal::BadKey => "bad key",
        Refusal::BadName => "bad name",
        Refusal::BadValue => "bad value",
        Refusal::BadTtl => "bad time to live",
        Refusal::TooManyOps => "too many steps",
        Refusal::DuplicateKey => "duplicate key",
        Refusal::ReadsTooMuch => "reads too much",
        Refusal::Full => "full",
        Refusal::TooManyLeases => "too many leases",
        Refusal::TooManyNames => "too many names",
        Refusal::TooManyCandidates => "too many candidates",
        Refusal::TooManyPerLease => "too many per lease",
        ;
        // No client gets this refusal, because an undecodable entry names none.
        // `coordination/limits/follower.rs` tests such entries.
        Refusal::Undecodable => "undecodable",
    }
    change(Change) in CHANGES {
        Change::Put(_) => "change: put",
        Change::Deleted { .. } => "change: delete",
        Change::Name { holder: Some(_), .. } => "change: lock granted",
        Change::Name { holder: None, .. } => "change: lock free",
    }
    target(Target) in TARGETS {
        Target::Key(_) => "watch of a key",
        Target::Prefix(_) => "watch of keys",
        Target::Name(_) => "watch of a name",
        Target::Names(_) => "watch of names",
    }
}

/// The coverage marks that the standalone registry must reach.
pub(crate) const MARKS: &[&str] =
    joined![COMMANDS, STEPS, SUBJECTS, RELATIONS, OUTCOMES, QUERIES, REFUSALS, CHANGES, REPLIES];
