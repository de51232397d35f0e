//! A mark for each kind of thing that a registry is asked, answers and tells. A new kind without one does not compile,
//! and one that no seed reaches fails the tests: see [`MARKS`].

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
    }
    step(Op) in STEPS {
        Op::Put { .. } => "put in a transaction",
        Op::Delete { .. } => "delete in a transaction",
        Op::Get { .. } => "get in a transaction",
    }
    subject(Subject) in SUBJECTS {
        Subject::CreateRevision(_) => "compared by where it came to be",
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
        Query::Get { .. } => "get",
        Query::List { keys_only: false, .. } => "list",
        Query::List { keys_only: true, .. } => "list of keys",
        Query::Lease { .. } => "ask for a lease",
        Query::Leases { .. } => "ask for leases",
        Query::Name { .. } => "ask for a name",
        Query::Names { .. } => "ask for names",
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
        Refusal::StaleToken { current: None } => "token of what nobody holds",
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
        // Nobody is told: such an entry names no asker. That it is passed over: `coordination/limits/follower.rs`.
        Refusal::Undecodable => "undecodable",
    }
    change(Change) in CHANGES {
        Change::Put(_) => "told of a value",
        Change::Deleted { .. } => "told that a key went",
        Change::Name { holder: Some(_), .. } => "told of a holder",
        Change::Name { holder: None, .. } => "told that a name is free",
    }
    target(Target) in TARGETS {
        Target::Key(_) => "watch of a key",
        Target::Prefix(_) => "watch of keys",
        Target::Name(_) => "watch of a name",
        Target::Names(_) => "watch of names",
    }
}

/// What a registry by itself must come by.
pub(crate) const MARKS: &[&str] =
    joined![COMMANDS, STEPS, SUBJECTS, RELATIONS, OUTCOMES, QUERIES, REFUSALS, CHANGES, REPLIES];
