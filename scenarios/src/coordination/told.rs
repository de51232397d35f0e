//! What a cluster's node tells its host besides answers, by `docs/protocols/cluster.md`: who leads, how the cluster is,
//! what its journal may drop, and what `status` says. Applications become active by that, and operators act on it.
//!
//! Each is told in the step in which it changes, and only then. An error says what is so at the node that gives it.

use std::collections::BTreeMap;

use quorate_core::cluster::{
    Asked, Body, Cluster, ClusterId, Command, Error, Event, Health, Message, Read, Record, Request,
    Role,
};
use quorate_core::log::{self, Ballot, Members};
use quorate_core::machine::{Cx, Input, NodeId, Time};

use super::agreed::sits;

/// Who has no leader asks this often whether it still is a member.
const HELLO_MS: u64 = 5_000;
/// Who is silent for so many election timeouts, though it is asked, is not reached.
const SILENT_TIMEOUTS: u64 = 3;
/// A learner that lacks more entries does not vote.
const CAUGHT_UP: u64 = 64;
/// A hand-over is over so long after the time of its request.
const HANDS_OVER_MS: u64 = 500;
/// After every so manieth step the status is looked at.
const STATUS_EVERY: u64 = 16;

/// What one node has told since its start.
#[derive(Clone, Debug, Default)]
pub(super) struct Reference {
    election_us: u64,
    now: Time,
    steps: u64,
    /// To whom there are links, and when each was heard last.
    links: BTreeMap<NodeId, Time>,
    cluster: Option<ClusterId>,
    is_aside: bool,
    leads: Option<Ballot>,
    /// Who leads, and since when.
    leader: (Option<Ballot>, Time),
    health: Option<Health>,
    /// Whether a record was written that stands for all before it, and the host does not know yet.
    uncovered: bool,
    /// As of where it left last, and whether it has campaigned in this step.
    left: u64,
    campaigns: bool,
    /// Since when it knows no leader, and has asked nobody.
    lonely: Time,
    /// Requests of clients, offices, and changes of the leader.
    counted: (u64, u64, u64),
    /// Until when each request waits for a leader, if it is no operator's.
    patience: BTreeMap<u64, Time>,
    /// What must be answered in this step.
    at_once: Vec<u64>,
    /// The errors of this step, unless they are another node's word.
    errors: Option<Vec<Error>>,
    /// From where on the members are what they were before this step.
    members: (u64, Members),
    /// To whom it was asked to hand over, and until when that may count.
    named: Vec<(Option<NodeId>, Time)>,
    /// Whom it has told to take over though nobody had named it.
    pub(super) unnamed: Option<NodeId>,
    /// The first thing that it has done wrong.
    pub(super) wrong: Option<String>,
}

impl Reference {
    pub(super) fn new(election_us: u64) -> Reference {
        Reference { election_us, ..Reference::default() }
    }

    fn holds(&mut self, fine: bool, why: impl FnOnce() -> String) {
        if !fine {
            self.wrong.get_or_insert_with(why);
        }
    }

    /// The node is about to be told this.
    pub(super) fn hears(&mut self, cx: Cx, input: &Input<Cluster>, cluster: &Cluster) {
        (self.now, self.errors) = (cx.now, Some(Vec::new()));
        self.named.retain(|(_, until)| *until > cx.now);
        if !self.is_lonely(cluster) {
            self.lonely = cx.now;
        }
        match input {
            Input::Start => {
                (self.cluster, self.is_aside) = (cluster.id(), cluster.stands_aside().is_some());
                (self.lonely, self.leader.1) = (cx.now, cx.now);
            }
            Input::Link { peer, up: true } => drop(self.links.insert(*peer, cx.now)),
            Input::Link { peer, up: false } => drop(self.links.remove(peer)),
            Input::Message { from, message } => {
                self.links.entry(*from).and_modify(|heard| *heard = cx.now);
                match &message.body {
                    Body::Answers { .. } => self.errors = None,
                    Body::Requests { requests, .. } => {
                        requests.iter().for_each(|it| self.names(&it.request, it.timeout_ms));
                    }
                    _ => {}
                }
            }
            Input::Command(Command::Ask(asked)) => {
                asked.iter().for_each(|asked| self.is_asked(asked));
            }
            Input::Command(_) | Input::Tick => {}
        }
    }

    fn is_asked(&mut self, Asked { ticket, timeout_ms, request }: &Asked) {
        self.counted.0 += 1;
        self.names(request, *timeout_ms);
        let local = matches!(request, Request::Query { read: Read::Local, .. });
        if local || self.is_aside || self.cluster.is_none() {
            self.at_once.push(*ticket);
        } else if matches!(
            request,
            Request::Change(_) | Request::Query { .. } | Request::KeepAlive { .. }
        ) {
            self.patience.insert(*ticket, self.now.after_ms(*timeout_ms));
        }
    }

    fn names(&mut self, request: &Request, timeout_ms: u64) {
        if let Request::HandOver { to } = request {
            self.named.push((*to, self.now.after_ms(timeout_ms + HANDS_OVER_MS)));
        }
    }

    fn is_lonely(&self, cluster: &Cluster) -> bool {
        self.cluster.is_some()
            && !self.is_aside
            && !self.links.is_empty()
            && cluster.log().leader().is_none()
    }

    /// A record is in its journal.
    pub(super) fn has(&mut self, record: &Record) {
        if let Record::Left { at, .. } = record {
            self.left = *at;
        }
    }

    pub(super) fn writes(&mut self, record: &Record) {
        self.has(record);
        self.uncovered |= match record {
            Record::Log(log::Record::Snapshot(checkpoint)) => {
                checkpoint.snapshot.at.index >= self.left.max(1)
            }
            Record::Left { .. } => true,
            Record::Log(_) | Record::Joined { .. } => false,
        };
    }

    pub(super) fn sends(&mut self, to: NodeId, message: &Message) {
        match &message.body {
            Body::Hello => self.lonely = self.now,
            Body::Log(log::Message::Ask { .. } | log::Message::Prepare { .. }) => {
                self.campaigns = true;
            }
            Body::Log(log::Message::TakeOver { .. }) => {
                let asked = self.named.iter().any(|(named, _)| named.is_none_or(|it| it == to));
                self.unnamed = self.unnamed.or((!asked).then_some(to));
            }
            _ => {}
        }
    }

    pub(super) fn says(&mut self, event: &Event) {
        let news = match event {
            Event::Leading(ballot) => {
                self.counted.1 += 1;
                self.leads.replace(*ballot).is_none()
            }
            Event::Stopped(ballot) => self.leads.take() == Some(*ballot),
            Event::LeaderChanged(leader) => {
                self.counted.2 += 1;
                std::mem::replace(&mut self.leader, (*leader, self.now)).0 != *leader
            }
            Event::HealthChanged(health) => self.health.replace(*health) != Some(*health),
            Event::Joined(cluster) => self.cluster.replace(*cluster).is_none(),
            Event::Left(cluster) => self.cluster.take() == Some(*cluster),
            Event::StandsAside => !std::mem::replace(&mut self.is_aside, true),
            Event::TakesPart => std::mem::take(&mut self.is_aside),
            Event::Covered => std::mem::take(&mut self.uncovered),
            Event::Answer { ticket, result } => {
                self.at_once.retain(|it| it != ticket);
                let early = self.patience.remove(ticket).is_some_and(|until| self.now < until);
                self.errors.iter_mut().for_each(|errors| errors.extend(result.clone().err()));
                !(early && matches!(result, Err(Error::Unavailable(_))))
            }
            Event::Watched { .. } | Event::Encode { .. } | Event::Halted(_) => true,
        };
        self.holds(news, || format!("it says {event:?}, which is no news, or too early"));
    }

    /// The node has made a step, in which it was woken or not, and so many requests wait.
    pub(super) fn looks(&mut self, me: NodeId, woken: bool, cluster: &Cluster, waiting: usize) {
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
        let told =
            (self.cluster, self.is_aside, self.leader.0, self.health.unwrap_or(Health::Outside));
        self.holds(is == told, || format!("its host takes it for {told:?}, and it is {is:?}"));
        let leads = cluster.leads(self.now).is_none_or(|ballot| self.leads == Some(ballot));
        let leads = leads && self.leads.is_some() == (cluster.role() == Role::Leader);
        self.holds(leads, || "its host is wrong about whether it leads".to_owned());
        self.holds(!self.uncovered, || {
            "its host does not hear what the journal may drop".to_owned()
        });
        self.holds(self.at_once.is_empty(), || "it lets wait what it knows at once".to_owned());
        let outdated = std::mem::take(&mut self.campaigns) && log.last().index < self.left;
        self.holds(!outdated, || "it campaigns in a seat that it has lost since".to_owned());
        let silent = woken && self.is_lonely(cluster) && self.lonely.after_ms(HELLO_MS) < self.now;
        self.holds(!silent, || {
            "it has no leader, and does not ask whether it is a member".to_owned()
        });
        for error in self.errors.take().unwrap_or_default() {
            let so = [&self.members.1, log.members(), log.settled_members()];
            let so = so.into_iter().any(|members| self.is_so(me, &error, members, cluster));
            self.holds(so, || format!("it answers {error:?}, which is not so"));
        }
        if self.members.0 != log.members_since() || self.members.1 != *log.members() {
            self.promotes(cluster);
        }
        self.steps += 1;
        if self.steps.is_multiple_of(STATUS_EVERY) {
            let so = self.is_its_status(me, cluster, waiting);
            self.holds(so, || format!("its status is not {:?}", cluster.status()));
        }
    }

    /// Whether an error is true where these are the members.
    fn is_so(&self, me: NodeId, error: &Error, members: &Members, cluster: &Cluster) -> bool {
        match error {
            Error::NoCluster => self.cluster.is_none(),
            Error::OldCopy => self.is_aside,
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

    /// The members have changed: a leader lets nobody vote who lacks much.
    fn promotes(&mut self, cluster: &Cluster) {
        let (log, leads) = (cluster.log(), self.leads.is_some());
        let (since, now) = (log.members_since(), log.members());
        let (_, before) = std::mem::replace(&mut self.members, (since, now.clone()));
        for node in now.voters.iter().filter(|node| leads && before.learners.contains(*node)) {
            let near = log.matched(node).is_none_or(|at| at > 0 && at + CAUGHT_UP + 1 >= since);
            self.holds(near, || format!("{node:?} is to vote from {since} on, and is far behind"));
        }
    }

    fn is_its_status(&self, me: NodeId, cluster: &Cluster, waiting: usize) -> bool {
        let (status, log) = (cluster.status(), cluster.log());
        let members = log.members();
        let reached = |node: &NodeId| {
            let Some(heard) = self.links.get(node) else { return *node == me };
            let asks = match self.leader.0 {
                Some(leader) => leader.node == me,
                None => members.leads(&me) && members.voters.contains(node),
            };
            let silent_us = self.now.since_us(self.leader.1.max(*heard));
            !asks || silent_us < SILENT_TIMEOUTS * self.election_us
        };
        let listed = status.members.iter().all(|it| {
            let known = self.is_aside || it.reachable == reached(&it.node);
            known && Some(it.seat) == sits(members, &it.node)
        });
        let counters = status.counters;
        listed
            && status.members.len() == members.all().count()
            && (status.cluster, status.leader) == (self.cluster, self.leader.0.map(|it| it.node))
            && (status.last, status.commit) == (log.last().index, log.commit())
            && (status.applied, status.pending) == (cluster.registry().revision(), waiting)
            && (counters.asked, counters.led, counters.leader_changes) == self.counted
    }
}
