//! Generates requests, watches and operator actions of every kind, in any order.

use quorate_core::cluster::{Command, Error, MemberRole, Read, Request, WatchEnd, WatchUpdate};

use quorate_core::registry::Target;
use quorate_sim::{HostCx, Ratio, Rng, System, joined};

use super::watcher::RegistryWatcher;
use super::{ClusterMemberCommand, ClusterOp, Coordination, RequestPurpose, coverage};
use crate::registry::generator::CommandGenerator;
use crate::registry::mark_command;
use crate::registry::marks;

quorate_sim::marks! {
    request(Request) in REQUESTS {
        Request::Change(_) => "asked for a change",
        Request::Query { read: Read::Linearizable, .. } => "read of a quorum",
        Request::Query { read: Read::ByLease, .. } => "read by lease",
        Request::Query { read: Read::Local, .. } => "read of this node",
        Request::KeepAlive { .. } => "kept alive",
        Request::Add { seat: MemberRole::Voter, .. } => "voter added",
        Request::Add { seat: MemberRole::Witness, .. } => "witness added",
        Request::Add { seat: MemberRole::Learner, .. } => "learner added",
        Request::Remove { .. } => "removed",
        Request::Promote { .. } => "promoted",
        Request::HandOver { .. } => "handed over",
        Request::Dissolve => "dissolved",
        ;
        // `cluster_upgrade` reaches this.
        Request::Upgrade { .. } => "upgraded",
    }
    error(Error) in ERRORS {
        Error::NoCluster => "in no cluster",
        Error::Removed => "removed meanwhile",
        Error::Unavailable(_) => "unavailable",
        Error::Unknown(_) => "unknown",
        Error::Refused(_) => "refused",
        Error::TooLarge => "too large",
        Error::NotAMember(_) => "not a member",
        Error::Unreachable(_) => "unreachable",
        Error::OtherSeat(_) => "another seat",
        Error::WrongSeat(_) => "the wrong seat",
        Error::LastVoter => "the last voter",
        Error::Behind { .. } => "behind",
        Error::OldCopy => "an old copy",
        Error::OthersTakePart => "others take part",
        Error::InCluster(_) => "in a cluster",
        Error::NotLost(_) => "not lost",
        Error::Elsewhere(_) => "elsewhere",
        Error::Halted => "halted",
        Error::Busy => "busy",
        Error::TooManyMembers => "too many members",
        Error::GivesUp(_) => "gives up others",
    }
    update(WatchUpdate) in UPDATES {
        WatchUpdate::Began { .. } => "watch began",
        WatchUpdate::Changed { .. } => "watched",
        WatchUpdate::Compacted { .. } => "compacted",
        WatchUpdate::Ended(WatchEnd::NoData) => "watch ended",
        WatchUpdate::Ended(WatchEnd::TooMany) => "too many watches",
    }
}

/// Coverage marks for client requests.
pub(super) const OF_CLIENTS: &[&str] = joined![
    marks::COMMANDS,
    marks::STEPS,
    marks::QUERIES,
    marks::REPLIES,
    marks::TARGETS,
    &["watch began", "watched", "compacted"]
];
/// Coverage marks for operator requests and errors.
pub(super) const OF_OPERATORS: &[&str] =
    joined![REQUESTS, ERRORS, UPDATES, coverage::ASKED, coverage::SAID];

impl Coordination {
    /// Sends a random client request, sampled from the seed `from` and the current state.
    pub(super) fn any(&mut self, node: usize, from: u64, cx: &mut HostCx<'_, Self>) {
        let (mut rng, registry) = (Rng::new(from), self.agreed.now().clone());
        let (leases, id) = (std::mem::take(&mut self.leases), self.id(node));
        let mut draw =
            CommandGenerator { rng: &mut rng, known: &registry, leases: &leases, node: id };
        let request = match draw.rng.below(14) {
            0..8 => Some(Request::Change(draw.command())),
            8..12 => {
                let reads = [Read::Linearizable, Read::ByLease, Read::Local];
                let read = *draw.rng.pick(&reads).unwrap_or(&Read::Local);
                Some(Request::Query { query: draw.query(), read })
            }
            12 => Some(Request::KeepAlive { lease: draw.lease() }),
            _ => None,
        };
        let target = target(&mut draw);
        self.leases = leases;
        let Some(request) = request else { return self.watch_any(node, &mut rng, target, cx) };
        match &request {
            Request::Change(command) => mark_command(command, &cx.view()),
            Request::Query { query, .. } => cx.mark(marks::query(query)),
            _ => {}
        }
        // Some requests get a timeout of almost zero.
        let timeout_ms = if rng.below(30) == 0 { rng.below(3) } else { 300 + rng.below(2_800) };
        self.ask(cx, 0, timeout_ms, RequestPurpose::Other, request);
    }

    /// Starts a watch from a random revision, possibly a future one, or cancels a watch.
    fn watch_any(&mut self, node: usize, rng: &mut Rng, target: Target, cx: &mut HostCx<'_, Self>) {
        let mut here = self.watchers.iter_mut().filter(|one| one.node == node);
        if rng.below(4) == 0
            && let Some(watch) = here.find_map(|one| one.watch.take())
        {
            cx.command(ClusterMemberCommand::Cluster(Command::Unwatch(watch)));
            return;
        }
        cx.mark(marks::target(&target));
        let from = rng.chance(Ratio::new(2, 3)).then(|| rng.below(self.truth.upto + 5));
        let slow = rng.chance(Ratio::new(1, 3));
        self.watchers.push(RegistryWatcher::of(node, target, slow, from));
        self.watch(self.watchers.len() - 1, cx);
    }
}

/// Returns a random operator action, which may be senseless but never ends the cluster.
pub(super) fn operation(rng: &mut Rng, nodes: usize) -> ClusterOp {
    let node = rng.below(nodes as u64) as usize;
    match rng.below(21) {
        0..4 => ClusterOp::Add { node, seat: MemberRole::Voter },
        4..6 => ClusterOp::Add { node, seat: MemberRole::Witness },
        6 => ClusterOp::Add { node, seat: MemberRole::Learner },
        7 => ClusterOp::Reseat(node),
        8 | 9 => ClusterOp::Promote(node),
        10..14 => ClusterOp::Remove(node),
        14 if rng.below(3) == 0 => ClusterOp::RemoveAll,
        14 => ClusterOp::HandOver(None),
        15 => ClusterOp::HandOver(Some(node)),
        16 => ClusterOp::Dissolve,
        17 => ClusterOp::Suspect,
        18 => ClusterOp::StandAside,
        19 => ClusterOp::Readmit(node),
        _ if rng.below(2) == 0 => ClusterOp::InitAgain,
        _ => ClusterOp::RecoverBlindly,
    }
}

fn target(draw: &mut CommandGenerator<'_>) -> Target {
    match draw.rng.below(4) {
        0 => Target::Key(draw.key()),
        1 => Target::Prefix(draw.prefix()),
        2 => Target::Name(draw.name()),
        _ => Target::Names(draw.prefix()),
    }
}
