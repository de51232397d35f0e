//! Coverage marks of the cluster scenarios: every operation, command and event. Marks for requests
//! and errors are in `random_ops.rs`.

use quorate_core::cluster::{Command, Event, Health, Loss, MemberRole};
use quorate_core::registry::SnapshotError;
use quorate_sim::marks;

use super::ClusterOp;

marks! {
    /// Returns the coverage mark of a client or operator operation.
    done(ClusterOp) in DONE {
        ClusterOp::Get { .. } => "done: get",
        ClusterOp::Put { .. } => "done: put",
        ClusterOp::Delete { .. } => "done: delete",
        ClusterOp::Swap { .. } => "done: swap",
        ClusterOp::Fill { .. } => "done: fill",
        ClusterOp::Any(_) => "done: any request",
        ClusterOp::Watch { .. } => "done: watch",
        ClusterOp::Campaign(_) => "done: campaign",
        ClusterOp::Finish => "done: finish",
        ClusterOp::Hang(_) => "done: hang",
        ClusterOp::StepDown { .. } => "done: step down",
        ClusterOp::HandOver(None) => "done: hand over",
        ClusterOp::HandOver(Some(_)) => "done: hand over to one",
        ClusterOp::Add { seat: MemberRole::Voter, .. } => "done: add a voter",
        ClusterOp::Add { seat: MemberRole::Witness, .. } => "done: add a witness",
        ClusterOp::Add { seat: MemberRole::Learner, .. } => "done: add a learner",
        ClusterOp::Promote(_) => "done: promote",
        ClusterOp::Remove(_) => "done: remove",
        ClusterOp::Reseat(_) => "done: reseat",
        ClusterOp::RemoveAll => "done: remove all",
        ClusterOp::Dissolve => "done: dissolve",
        ClusterOp::InitAgain => "done: init again",
        ClusterOp::RecoverBlindly => "done: recover blindly",
        ClusterOp::Expel(_) => "done: expel",
        ClusterOp::StandAside => "done: suspend",
        ClusterOp::Suspect => "done: suspect",
        ClusterOp::Readmit(_) => "done: readmit",
        ClusterOp::Trust => "done: trust",
        ;
        // This variant resolves to one of the operations above.
        ClusterOp::Operate(_) => "done: any operation",
    }
    /// Returns the coverage mark of a command.
    asked(Command) in ASKED {
        Command::Init { .. } => "asked: init",
        Command::Ask(_) => "asked: requests",
        Command::Watch { .. } => "asked: watch",
        Command::Taken { .. } => "asked: taken",
        Command::Unwatch(_) => "asked: unwatch",
        Command::Encoded { .. } => "asked: encoded",
        Command::StandAside => "asked: suspend",
        Command::TakePart => "asked: resume voting",
        Command::Expel(_) => "asked: expel",
        Command::Recover { .. } => "asked: recover",
        ;
        // `cluster_restore` and `cluster_upgrade` reach these.
        Command::Restore { .. } => "asked: restore",
        Command::PeerLevel { .. } => "asked: peer level",
        // `cluster_ranges` reaches these.
        Command::FileJobDone(_) => "asked: file job done",
        Command::Publish => "asked: publish",
        // `cluster_damage` reaches these.
        Command::BoundTiming(_) => "asked: bound timing",
        Command::RewriteJournal => "asked: rewrite journal",
        Command::RewriteSnapshot(_) => "asked: rewrite snapshot",
    }
    /// Returns the coverage mark of an event.
    said(Event) in SAID {
        Event::Answer { .. } => "said: answer",
        Event::Watched { .. } => "event: watch update",
        Event::Leading(_) => "leading",
        Event::Stopped(_) => "stopped",
        Event::LeaderChanged(Some(_)) => "said: a leader",
        Event::LeaderChanged(None) => "said: no leader",
        Event::HealthChanged(Health::Whole) => "said: healthy",
        Event::HealthChanged(Health::Degraded) => "said: degraded",
        Event::HealthChanged(Health::Leaderless) => "said: leaderless",
        Event::HealthChanged(Health::Outside) => "said: outside",
        Event::Joined(_) => "joined",
        Event::Left(_) => "left",
        Event::StandsAside => "said: suspended",
        Event::TakesPart => "voting again",
        Event::Encode { .. } => "said: encode",
        Event::Covered => "covered",
        Event::Halted(SnapshotError::Version(_)) => "halted by a later version",
        Event::Halted(SnapshotError::Malformed) => "halted by damage",
        Event::Unsupported(_) => "halted by an entry",
        ;
        // `cluster_ranges` reaches these.
        Event::FileJob(_) => "said: file job",
        Event::Applied(_) => "said: applied",
        Event::Executed { .. } => "said: executed",
        Event::LinkNeeded(_) => "said: link needed",
    }
    /// Returns the coverage mark of the reason for losing a lock.
    lost(Loss) in LOST {
        Loss::Expired => "lease expired",
        Loss::Released => "released",
        Loss::Taken => "taken",
        ;
        // `hung_holders` and `step_downs` reach these.
        Loss::Zombie => "zombie",
        Loss::SteppedDown => "stepped down",
    }
}
