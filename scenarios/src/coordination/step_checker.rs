//! Checks a cluster node's events and status against `docs/protocols/cluster.md`: the leader, the
//! cluster's health, and which journal records may be dropped. Applications are activated by these
//! events, and operators act on them.
//!
//! Each event must be emitted in the step in which the state changes, and only then. An error must
//! be true of the node that returns it. The submodules check the rest of each step: requests,
//! membership, the leader's duties, snapshots and watches.

mod compaction;
mod leader_duties;
mod membership;
mod requests;
mod step;

use quorate_core::cluster::{
    Body, CAUGHT_UP, ClientRequest, Cluster, ClusterId, Command, Config, Error, Event, Health,
    Message, Read, Record, Request, Role, Seat,
};
use quorate_core::log::{self, Ballot, Members};
use quorate_core::machine::sorted::SortedMap;
use quorate_core::machine::{Cx, Input, NodeId, Time};

use super::committed_log::role_of;
use compaction::{CompactionTracker, Watches};
use leader_duties::{LeaderTracker, MEMBERS_MAX, errors_returned, errors_sent};
use membership::MembershipTracker;
pub(super) use membership::to_be_named;
use requests::RequestTracker;
use step::{Before, Step, keeps_data};

/// Maximum timeout of a request.
const TIMEOUT_MAX_MS: u64 = 3_600_000;
/// Interval at which a node without a leader checks that it is still a member.
const HELLO_MS: u64 = 5_000;
/// Number of election timeouts without a reply after which a member counts as unreachable.
const SILENT_TIMEOUTS: u64 = 3;
/// Time by which a leadership transfer may outlast its request's timeout.
const HANDS_OVER_MS: u64 = 500;
/// Interval, in steps, between checks of the node's status.
const STATUS_EVERY: u64 = 16;

/// The step checker of one incarnation of a node.
#[derive(Clone, Debug, Default)]
pub(super) struct ClusterChecker {
    election_us: u64,
    now: Time,
    steps: u64,
    /// The connected peers, each with the time of its last message.
    links: SortedMap<NodeId, Time>,
    cluster: Option<ClusterId>,
    is_suspended: bool,
    is_halted: bool,
    leads: Option<Ballot>,
    /// The reported leader, and the time of that report.
    leader: (Option<Ballot>, Time),
    health: Option<Health>,
    /// Whether a record supersedes all earlier ones and the host has not been notified yet.
    uncovered: bool,
    /// Whether the node has campaigned in this step.
    campaigns: bool,
    /// The time since which the node has had no leader and sent no `Hello`.
    leaderless_since: Time,
    /// The expected counts of client requests, terms as leader, and leader changes.
    counted: (u64, u64, u64),
    /// The deadline of each client request that waits for a leader. Operator requests are excluded.
    request_deadlines: SortedMap<u64, Time>,
    /// The ids of requests that must be answered in this step.
    at_once: Vec<u64>,
    /// The step in progress.
    step: Option<Step>,
    asking: RequestTracker,
    belonging: MembershipTracker,
    governing: LeaderTracker,
    compaction: CompactionTracker,
    watches: Watches,
    /// The membership before this step, and the index at which it took effect.
    members: (u64, Members),
    /// The targets of requested leadership transfers, each with its expiry.
    named: Vec<(Option<NodeId>, Time)>,
    /// The first node that was sent `TakeOver` without a request naming it.
    pub(super) unnamed: Option<NodeId>,
    /// The first violation found.
    wrong: Option<String>,
    /// The first task that the node delayed as leader. A hung disk excuses this.
    pub(super) slow: Option<String>,
}

impl ClusterChecker {
    pub(super) fn new(config: Config) -> ClusterChecker {
        let (election_us, compaction) = (config.timing.election_us, CompactionTracker::new(config));
        ClusterChecker { election_us, compaction, ..ClusterChecker::default() }
    }

    pub(super) fn verdict(&self, node: usize) -> Result<(), String> {
        self.wrong.as_ref().map_or(Ok(()), |why| Err(format!("node {node}: {why}")))
    }

    fn holds(&mut self, fine: bool, why: impl FnOnce() -> String) {
        if !fine {
            self.wrong.get_or_insert_with(why);
        }
    }

    /// Records an input before the node handles it.
    pub(super) fn on_input(&mut self, cx: Cx, input: &Input<Cluster>, cluster: &Cluster) {
        self.now = cx.now;
        self.named.retain(|(_, until)| *until > cx.now);
        if !self.is_leaderless(cluster) {
            self.leaderless_since = cx.now;
        }
        match input {
            Input::Start => {
                (self.cluster, self.is_suspended) =
                    (cluster.id(), cluster.stands_aside().is_some());
                (self.leaderless_since, self.leader.1) = (cx.now, cx.now);
            }
            Input::Link { peer, up: true } => drop(self.links.insert(*peer, cx.now)),
            Input::Link { peer, up: false } => drop(self.links.remove(peer)),
            Input::Message { from, message } => {
                self.links.entry(*from).and_modify(|heard_at| *heard_at = cx.now);
                if let Body::Requests { requests, .. } = &message.body {
                    requests.iter().for_each(|it| self.names(&it.request, it.timeout_ms));
                }
            }
            Input::Command(Command::Ask(request)) => {
                request.iter().for_each(|request| self.is_asked(request));
            }
            Input::Command(command) => self.may_found(cx.me, command, cluster),
            Input::Tick => {}
        }
        let before = Before {
            cluster: self.cluster,
            aside: cluster.stands_aside(),
            halted: self.is_halted,
            leads: self.leads,
            keeps_data: keeps_data(cluster),
            revision: cluster.registry().revision(),
            base: cluster.log().base().index,
            last: cluster.log().last().index,
            accepted: cluster.log().last().ballot,
            promised: cluster.log().promised(),
            since: self.belonging.joined.map_or(0, |(_, since)| since),
        };
        self.step = Some(Step::new(cx.me, input.clone(), before));
    }

    fn is_asked(&mut self, ClientRequest { ticket, timeout_ms, request }: &ClientRequest) {
        self.counted.0 += 1;
        self.names(request, *timeout_ms);
        let local = matches!(request, Request::Query { read: Read::Local, .. });
        if local || self.is_suspended || self.cluster.is_none() {
            self.at_once.push(*ticket);
        } else if matches!(
            request,
            Request::Change(_) | Request::Query { .. } | Request::KeepAlive { .. }
        ) {
            self.request_deadlines.insert(*ticket, self.now.after_ms(*timeout_ms));
        }
    }

    fn names(&mut self, request: &Request, timeout_ms: u64) {
        if let Request::HandOver { to } = request {
            self.named.push((*to, self.now.after_ms(timeout_ms + HANDS_OVER_MS)));
        }
    }

    fn is_leaderless(&self, cluster: &Cluster) -> bool {
        self.cluster.is_some()
            && !self.is_suspended
            && !self.links.is_empty()
            && cluster.log().leader().is_none()
    }

    /// Records that `record` is in the node's journal.
    pub(super) fn has(&mut self, record: &Record) {
        self.belonging.has(record);
        match record {
            Record::Log(log::Record::Entries { entries, .. }) => self.compaction.has(entries),
            Record::Log(log::Record::Snapshot(checkpoint)) => {
                checkpoint.tail.iter().for_each(|entries| self.compaction.has(entries));
            }
            _ => {}
        }
    }

    pub(super) fn writes(&mut self, record: &Record) {
        self.has(record);
        let Some(step) = &mut self.step else { return };
        step.wrote = true;
        self.uncovered |= match record {
            Record::Log(log::Record::Snapshot(checkpoint)) => {
                step.snapshot = Some((checkpoint.snapshot.at, checkpoint.snapshot.data.len()));
                checkpoint.snapshot.at.index >= self.belonging.left_at().max(1)
            }
            Record::Left { .. } => true,
            // The node rolls back a half-written recovery that it never reported.
            Record::Joined { cluster, .. }
                if self.cluster.is_some_and(|it| it.succeeds(cluster)) =>
            {
                self.cluster = Some(*cluster);
                false
            }
            Record::Log(_) | Record::Joined { .. } | Record::Former(_) | Record::Level(_) => false,
        };
    }

    /// Checks and records a sent message. `waits` is whether it is delayed until earlier writes are
    /// durable.
    pub(super) fn sends(&mut self, to: NodeId, message: &Message, waits: bool) {
        use log::Message::{Append, Appended, Durable, Prepare, Promise};
        let so = match &message.body {
            Body::Log(Prepare { .. } | Promise { .. } | Appended { .. } | Durable { .. }) => waits,
            Body::Log(Append { .. }) | Body::Requests { .. } | Body::Answers { .. } => !waits,
            _ => true,
        };
        self.holds(so, || format!("a message must wait for fsync exactly when it depends on persisted state: wrong for {message:?}"));
        match (&mut self.step, &message.body) {
            (Some(step), Body::Log(message)) => {
                step.takes_part = true;
                step.promises |= matches!(message, log::Message::Promise { .. });
            }
            (Some(step), _) => step.sent.push((to, message.clone())),
            (None, _) => {}
        }
        match &message.body {
            Body::Hello => self.leaderless_since = self.now,
            Body::Log(log::Message::Ask { .. } | log::Message::Prepare { .. }) => {
                self.campaigns = true;
            }
            Body::Log(log::Message::TakeOver { .. }) => {
                let is_named = self.named.iter().any(|(named, _)| named.is_none_or(|it| it == to));
                self.unnamed = self.unnamed.or((!is_named).then_some(to));
            }
            _ => {}
        }
    }

    pub(super) fn on_event(&mut self, event: &Event, waits: bool) {
        let rests_on_records = matches!(
            event,
            Event::Joined(_)
                | Event::Left(_)
                | Event::Halted(_)
                | Event::Unsupported(_)
                | Event::TakesPart
                | Event::Encode { .. }
                | Event::Covered
        );
        let so = waits == rests_on_records && waits != event.at_once();
        self.holds(so, || format!("an event must wait for fsync exactly when it depends on persisted state: wrong for {event:?}"));
        self.step.iter_mut().for_each(|step| step.said.push(event.clone()));
        let news = match event {
            Event::Leading(ballot) => {
                self.counted.1 += 1;
                self.leads.replace(*ballot).is_none()
            }
            Event::Stopped(ballot) => self.leads.take() == Some(*ballot),
            Event::LeaderChanged(leader) => {
                self.counted.2 += u64::from(leader.is_some());
                std::mem::replace(&mut self.leader, (*leader, self.now)).0 != *leader
            }
            Event::HealthChanged(health) => self.health.replace(*health) != Some(*health),
            Event::Joined(cluster) => {
                self.cluster.replace(*cluster).is_none_or(|lost| cluster.succeeds(&lost))
            }
            Event::Left(cluster) => self.cluster.take() == Some(*cluster),
            Event::StandsAside => !std::mem::replace(&mut self.is_suspended, true),
            Event::TakesPart => std::mem::take(&mut self.is_suspended),
            Event::Covered => std::mem::take(&mut self.uncovered),
            Event::Answer { ticket, result } => {
                self.at_once.retain(|it| it != ticket);
                let early =
                    self.request_deadlines.remove(ticket).is_some_and(|until| self.now < until);
                !(early && matches!(result, Err(Error::Unavailable(_))))
            }
            Event::Halted(_) | Event::Unsupported(_) => {
                !std::mem::replace(&mut self.is_halted, true)
            }
            Event::Watched { .. }
            | Event::Encode { .. }
            | Event::FileJob(_)
            | Event::Applied(_)
            | Event::LinkNeeded(_)
            | Event::Executed { .. } => true,
        };
        self.holds(news, || format!("an event must report a change, and a request must not time out early: found {event:?}"));
    }

    /// Checks the node after a step. `woken` is whether the input was a tick, and `waiting` is the
    /// number of pending requests.
    #[expect(clippy::too_many_lines, reason = "long names and messages wrap")]
    pub(super) fn after_step(
        &mut self,
        me: NodeId,
        woken: bool,
        cluster: &Cluster,
        waiting: usize,
    ) {
        let log = cluster.log();
        let other = log.leader().filter(|ballot| ballot.node != me && self.cluster.is_some());
        let linked = |node| node == me || self.links.contains_key(&node);
        let health = match self.leader.0 {
            _ if self.cluster.is_none() => Health::Outside,
            None => Health::Leaderless,
            Some(_) if log.members().all().all(linked) => Health::Whole,
            Some(_) => Health::Degraded,
        };
        let is = (cluster.id(), cluster.stands_aside().is_some(), self.leads.or(other), health);
        let implied = (
            self.cluster,
            self.is_suspended,
            self.leader.0,
            self.health.unwrap_or(Health::Outside),
        );
        self.holds(is == implied, || {
            format!(
                "emitted events must reflect the node's (cluster, suspended, leader, health): its \
             state is {is:?}, but its events imply {implied:?}"
            )
        });
        let leads = cluster.leads(self.now).is_none_or(|ballot| self.leads == Some(ballot));
        let leads = leads && self.leads.is_some() == (cluster.role() == Role::Leader);
        self.holds(leads, || "Leading and Stopped events must reflect whether the node leads, but they disagree with its role".to_owned());
        self.holds(!self.uncovered, || {
            "a node must emit Covered after a record that supersedes the journal, but did not"
                .to_owned()
        });
        self.holds(self.at_once.is_empty(), || {
            "a request that needs no leader must be answered in the same step, but was left pending"
                .to_owned()
        });
        let outdated =
            std::mem::take(&mut self.campaigns) && self.belonging.is_outdated(log.last(), log);
        self.holds(!outdated, || {
            "a node must not campaign under a membership that has ended, but it did".to_owned()
        });
        let silent = woken
            && self.is_leaderless(cluster)
            && self.leaderless_since.after_ms(HELLO_MS) < self.now;
        self.holds(!silent, || {
            "a node without a leader must check its membership every 5 s, but sent no Hello"
                .to_owned()
        });
        if let Some(step) = self.step.take()
            && let Err(why) = self.judge(&step, cluster)
        {
            let input = format!("{:?}", step.input);
            self.holds(false, || format!("{why}; input: {input:.200}"));
        }
        if self.members.0 != log.members_since() || self.members.1 != *log.members() {
            self.promotes(cluster);
        }
        self.steps += 1;
        if self.steps.is_multiple_of(STATUS_EVERY) {
            let so = self.status_matches(me, cluster, waiting);
            self.holds(so, || {
                format!(
                    "a node's status must match its state and events: found {:?}",
                    cluster.status()
                )
            });
            let others = to_be_named(me, log);
            let (due, is) =
                (self.recovery_refusal(me, &others, cluster), cluster.is_lost(&others).err());
            let so = membership::is_same(due.as_ref(), is.as_ref());
            self.holds(so, || format!("forced recovery must be refused for the documented reason: expected {due:?}, found {is:?}"));
            if let Err(why) = self.check_membership_work(me, cluster) {
                self.holds(false, || why);
            }
        }
    }

    fn judge(&mut self, step: &Step, cluster: &Cluster) -> Result<(), String> {
        let log = cluster.log();
        // Most steps are plain replication, which needs few checks.
        if step.is_routine(cluster) {
            self.check_requests(step, cluster)?;
            return if self.leads.is_some() { self.check_leader(step, cluster) } else { Ok(()) };
        }
        for error in errors_returned(step).chain(errors_sent(step)) {
            let so = [&self.members.1, log.members(), log.settled_members()];
            if !so.into_iter().any(|members| self.error_applies(step, error, members, cluster)) {
                return Err(format!(
                    "an error must describe the node's real state: {error:?} does not apply"
                ));
            }
        }
        self.check_membership(step, cluster)?;
        self.check_requests(step, cluster)?;
        self.check_leader(step, cluster)?;
        self.compaction.judge(step, cluster)?;
        self.watches(step, cluster)
    }

    /// Returns whether an error is true under the given membership.
    fn error_applies(
        &self,
        step: &Step,
        error: &Error,
        members: &Members,
        cluster: &Cluster,
    ) -> bool {
        let (me, log) = (step.me, cluster.log());
        match error {
            Error::Removed => step.ceases(),
            Error::Halted => self.is_halted,
            Error::Elsewhere(node) => step.heard() == Some((*node, &Body::Elsewhere)),
            Error::TooManyMembers => members.all().count() == MEMBERS_MAX,
            Error::Behind { entries } => members.learners.iter().any(|node| {
                let matched = log.matched(node).filter(|_| self.links.contains_key(node));
                let lacks = log.last().index - matched.unwrap_or(0);
                // The node may have proposed more entries later in the step.
                *entries <= lacks && (lacks > CAUGHT_UP::get() || matched.unwrap_or(0) == 0)
            }),
            Error::NoCluster => self.cluster.is_none(),
            Error::OldCopy => self.is_suspended,
            Error::NotAMember(node) => !members.has(node),
            Error::OtherSeat(node) => members.has(node),
            Error::WrongSeat(node) => !members.leads(node) || cluster.log().is_blank(),
            Error::Unreachable(node) => !self.links.contains_key(node),
            Error::LastVoter => members.voters.len() - members.witnesses.len() == 1,
            Error::OthersTakePart => members.all().count() > 1,
            Error::Unavailable(reach) | Error::Unknown(reach) => {
                let linked =
                    reach.reachable.iter().all(|it| *it == me || self.links.contains_key(it));
                let named = reach.reachable.iter().chain(&reach.unreachable);
                linked && (named.count() == members.voters.len() || self.cluster.is_none())
            }
            _ => true,
        }
    }

    /// Checks, after a membership change, that the leader promoted no learner that is far behind.
    fn promotes(&mut self, cluster: &Cluster) {
        let (log, leads) = (cluster.log(), self.leads.is_some());
        let (since, now) = (log.members_since(), log.members());
        let (_, before) = std::mem::replace(&mut self.members, (since, now.clone()));
        for node in now.voters.iter().filter(|node| leads && before.learners.contains(*node)) {
            let near =
                log.matched(node).is_none_or(|at| at > 0 && at + CAUGHT_UP::get() + 1 >= since);
            self.holds(near, || format!("a learner must catch up before it is promoted: {node:?} becomes a voter at index \
                 {since} while too far behind"));
        }
    }

    /// Returns whether a member counts as reachable.
    fn reaches(&self, me: NodeId, node: &NodeId, members: &Members) -> bool {
        let Some(heard_at) = self.links.get(node) else { return *node == me };
        let asks = match self.leader.0 {
            Some(leader) => leader.node == me,
            None => members.leads(&me) && members.voters.contains(node),
        };
        let silent_us = self.now.since_us(self.leader.1.max(*heard_at));
        !asks || silent_us < SILENT_TIMEOUTS * self.election_us
    }

    fn status_matches(&self, me: NodeId, cluster: &Cluster, waiting: usize) -> bool {
        let (status, log, registry) = (cluster.status(), cluster.log(), cluster.registry());
        let members = log.members();
        let listed = status.members.iter().all(|it| {
            let own = self.leads.filter(|_| it.node == me).map(|_| log.last().index);
            let is_accurate = it.reachable == self.reaches(me, &it.node, members)
                && it.matched == own.or(log.matched(&it.node))
                && it.aspires == registry.aspirants().contains(&it.node)
                && (self.cluster.is_none() || cluster.counts(&it.node));
            is_accurate && Some(it.seat) == role_of(members, &it.node)
        });
        let counters = status.counters;
        let role = match role_of(members, &me) {
            _ if self.cluster.is_none() => Role::Outside,
            _ if self.leads.is_some() => Role::Leader,
            Some(Seat::Voter) => Role::Follower,
            Some(Seat::Witness) => Role::Witness,
            Some(Seat::Learner) | None => Role::Learner,
        };
        listed
            && (status.role, status.ballot, status.entries) == (role, log.promised(), log.len())
            && (status.health, status.stands_aside)
                == (self.health.unwrap_or(Health::Outside), cluster.stands_aside())
            && (status.oldest_revision, status.clock_ms) == (registry.oldest(), registry.clock_ms())
            && counters.compactions == self.compaction.made
            && (status.keys, status.bytes) == registry.size()
            && (status.leases, status.names) == (registry.leases(), registry.names())
            && (status.watches, counters.forwarded) == (self.watches.len(), self.asking.forwarded)
            && status.members.len() == members.all().count()
            && (status.cluster, status.leader) == (self.cluster, self.leader.0.map(|it| it.node))
            && (status.last, status.commit) == (log.last().index, log.commit())
            && (status.applied, status.pending) == (cluster.registry().revision(), waiting)
            && (counters.asked, counters.led, counters.leader_changes) == self.counted
    }
}

pub(super) fn unless(fine: bool, why: &str) -> Result<(), String> {
    if fine { Ok(()) } else { Err(why.to_owned()) }
}
