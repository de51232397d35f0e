//! Checks the rules of `docs/protocols/cluster.md` that concern a single node.
//!
//! - An effect waits for fsync exactly if it depends on persisted state.
//! - Events report each change of the node's cluster, leader and health, and nothing else.
//! - A suspended or halted node takes no part, and a promise is never taken back.
//! - Forced recovery is refused while there is a leader, and is written whole or not at all.
//! - Only a learner that has caught up is promoted.
//! - The log is compacted, and its clock follows the leader's.

use std::collections::BTreeSet;

use quorate_core::cluster::{
    Body, CAUGHT_UP, Cluster, ClusterId, Command, Config, Error, Event, Health, Message, Record,
    Request,
};
use quorate_core::log::{self, Ballot, Log};
use quorate_core::machine::sorted::SortedSet;
use quorate_core::machine::{Cx, Effect, Input, NodeId, Time};
use quorate_sim::{ensure, require, violated};

/// Interval at which the log's clock is advanced while leases exist.
const BEAT_MS: u64 = 500;
/// Time by which a leadership transfer may outlast its request's timeout.
const TRANSFER_MS: u64 = 500;
/// Interval, in steps, between checks of forced recovery.
const RECOVERY_EVERY: u64 = 16;

/// The step checker of one incarnation of a node.
#[derive(Clone, Debug, Default)]
pub(super) struct ClusterChecker {
    config: Config,
    steps: u64,
    links: SortedSet<NodeId>,
    /// What the node's events imply.
    reported: Reported,
    /// The cluster and the promised ballot after the previous step, unless the node was suspended.
    promised: Option<(ClusterId, Ballot)>,
    /// Whether the node was suspended or halted when this step began.
    is_passive: bool,
    /// The cluster that the journal names, and whether that succeeds another but has no snapshot yet.
    journal: Option<(ClusterId, bool)>,
    is_encoding: bool,
    /// The log's base, and the revision at which a snapshot of it became due.
    snapshot_due: Option<(u64, u64)>,
    /// The learners after the previous step.
    learners: BTreeSet<NodeId>,
    /// The log's clock in milliseconds, and the local time, when this node began to lead.
    term_began: Option<(u64, Time)>,
    /// A leader proposes nothing during a transfer, which may last until this time.
    transfer_ends: Time,
    /// The successors that requests have named, or `None` where any will do.
    named: BTreeSet<Option<NodeId>>,
    /// The first violation found.
    violation: Option<String>,
    /// The first time that the node, as leader, let the log's clock lag or gave way unasked. A hung
    /// disk excuses this.
    pub(super) slow: Option<String>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Reported {
    cluster: Option<ClusterId>,
    is_suspended: bool,
    is_halted: bool,
    leads: Option<Ballot>,
    leader: Option<Ballot>,
    health: Option<Health>,
}

impl ClusterChecker {
    pub(super) fn new(config: Config) -> ClusterChecker {
        ClusterChecker { config, ..ClusterChecker::default() }
    }

    pub(super) fn verdict(&self, node: usize) -> Result<(), String> {
        self.violation.as_ref().map_or(Ok(()), |why| Err(format!("node {node}: {why}")))
    }

    fn note(&mut self, checked: Result<(), String>) {
        self.violation = self.violation.take().or(checked.err());
    }

    /// Observes a record in the node's journal.
    pub(super) fn on_record(&mut self, record: &Record) {
        self.journal = match (record, self.journal) {
            (Record::Joined { cluster, .. }, before) => {
                Some((*cluster, before.is_some_and(|(lost, _)| cluster.succeeds(&lost))))
            }
            (Record::Log(log::Record::Snapshot(_)), Some((cluster, _))) => Some((cluster, false)),
            (Record::Left { .. }, _) => None,
            _ => return,
        };
    }

    /// Observes an input before the node handles it.
    pub(super) fn on_input(&mut self, now: Time, input: &Input<Cluster>, cluster: &Cluster) {
        let mut on_request = |request: &Request, timeout_ms: u64| {
            if let Request::HandOver { to } = request {
                self.named.insert(*to);
                self.transfer_ends = self.transfer_ends.max(now.after_ms(timeout_ms + TRANSFER_MS));
            }
        };
        match input {
            Input::Start => {
                self.reported.cluster = cluster.id();
                self.reported.is_suspended = cluster.stands_aside().is_some();
            }
            Input::Link { peer, up: true } => drop(self.links.insert(*peer)),
            Input::Link { peer, up: false } => drop(self.links.remove(peer)),
            Input::Command(Command::Encoded { .. }) => self.is_encoding = false,
            Input::Command(Command::Ask(requests)) => {
                requests.iter().for_each(|it| on_request(&it.request, it.timeout_ms));
            }
            Input::Message {
                message: Message { body: Body::Requests { requests, .. }, .. },
                ..
            } => {
                requests.iter().for_each(|it| on_request(&it.request, it.timeout_ms));
            }
            _ => {}
        }
        self.is_passive = self.reported.is_suspended || self.reported.is_halted;
    }

    pub(super) fn on_effect(&mut self, effect: &Effect<Cluster>) {
        use log::Message::{Append, Appended, Durable, Prepare, Promise};
        let is_timed_right = match effect {
            Effect::Send { message, waits, .. } => match message.body {
                Body::Log(Prepare { .. } | Promise { .. } | Appended { .. } | Durable { .. }) => {
                    *waits
                }
                Body::Log(Append { .. }) | Body::Requests { .. } | Body::Answers { .. } => !waits,
                _ => true,
            },
            Effect::Emit { event, waits } => *waits != event.at_once(),
            _ => true,
        };
        let promise = "an effect waits for fsync exactly if it depends on persisted state";
        self.note(ensure(is_timed_right, promise, "the opposite", format_args!("{effect:?}")));
        match effect {
            Effect::Persist(record) => {
                self.on_record(record);
                // At its start, a node rolls back a half-written recovery that it never reported.
                if let Record::Joined { cluster, .. } = record
                    && self.reported.cluster.is_some_and(|it| it.succeeds(cluster))
                {
                    self.reported.cluster = Some(*cluster);
                }
            }
            Effect::Emit { event, .. } => self.on_event(event),
            Effect::Send { to, message, .. } if matches!(message.body, Body::Log(_)) => {
                let is_named = self.named.contains(&None) || self.named.contains(&Some(*to));
                if matches!(message.body, Body::Log(log::Message::TakeOver { .. })) && !is_named {
                    let promise = "leadership is transferred to the member that was named";
                    self.slow.get_or_insert_with(|| violated(promise, "one that was named", to));
                }
                let is_passive =
                    self.is_passive && (self.reported.is_suspended || self.reported.is_halted);
                let promise = "a suspended or halted node neither votes nor replicates";
                self.note(ensure(!is_passive, promise, "no message", format_args!("{message:?}")));
            }
            _ => {}
        }
    }

    fn on_event(&mut self, event: &Event) {
        let before = self.reported;
        let reported = &mut self.reported;
        match *event {
            Event::Leading(ballot) => reported.leads = Some(ballot),
            Event::Stopped(_) => (reported.leads, self.term_began) = (None, None),
            Event::LeaderChanged(leader) => reported.leader = leader,
            Event::HealthChanged(health) => reported.health = Some(health),
            Event::Joined(cluster) => reported.cluster = Some(cluster),
            Event::Left(_) => reported.cluster = None,
            Event::StandsAside => reported.is_suspended = true,
            Event::TakesPart => reported.is_suspended = false,
            Event::Halted(_) | Event::Unsupported(_) => reported.is_halted = true,
            Event::Encode { .. } => return self.is_encoding = true,
            _ => return,
        }
        let is_news = before != self.reported;
        self.note(ensure(is_news, "an event reports a change", "none", format_args!("{event:?}")));
    }

    /// Checks the node after a step.
    pub(super) fn after_step(&mut self, cx: Cx, cluster: &Cluster) {
        self.steps += 1;
        let checked = self
            .check_reported(cx, cluster)
            .and_then(|()| self.check_membership(cx.me, cluster))
            .and_then(|()| self.check_compaction(cluster))
            .and_then(|()| self.check_clock(cx.now, cluster));
        self.note(checked);
    }

    fn check_reported(&self, cx: Cx, cluster: &Cluster) -> Result<(), String> {
        let (log, reported) = (cluster.log(), self.reported);
        let other = log.leader().filter(|it| it.node != cx.me && cluster.id().is_some());
        let is_linked = |node| node == cx.me || self.links.contains(&node);
        let health = match reported.leader {
            _ if cluster.id().is_none() => Health::Outside,
            None => Health::Leaderless,
            Some(_) if log.members().all().all(is_linked) => Health::Whole,
            Some(_) => Health::Degraded,
        };
        let reported = Reported { health: reported.health.or(Some(Health::Outside)), ..reported };
        let actual = Reported {
            cluster: cluster.id(),
            is_suspended: cluster.stands_aside().is_some(),
            leads: cluster.leads(cx.now).or(reported.leads),
            leader: reported.leads.or(other),
            health: Some(health),
            ..reported
        };
        require("events report a node's cluster, leader and health", &actual, &reported)
    }

    fn check_membership(&mut self, me: NodeId, cluster: &Cluster) -> Result<(), String> {
        let log = cluster.log();
        let active = cluster.id().filter(|_| !self.reported.is_suspended);
        let before = std::mem::replace(&mut self.promised, active.map(|id| (id, log.promised())));
        if let Some((_, before)) = before.filter(|(id, _)| Some(*id) == active) {
            require(
                "a promised ballot never decreases",
                &before.max(log.promised()),
                &log.promised(),
            )?;
        }
        if active.is_some() && self.journal.is_some_and(|(_, is_partial)| is_partial) {
            return Err("a recovery is written whole or not at all: its snapshot is missing".into());
        }
        if self.learners != log.members().learners {
            let is_behind = |at: u64| at == 0 || at + CAUGHT_UP::get() + 1 < log.members_since();
            let mut promoted = self.learners.intersection(&log.members().voters);
            let behind = promoted.find(|it| log.matched(it).is_some_and(is_behind));
            let behind = behind.filter(|_| self.reported.leads.is_some());
            require("a learner catches up before it is promoted", &None, &behind)?;
            self.learners.clone_from(&log.members().learners);
        }
        if !self.steps.is_multiple_of(RECOVERY_EVERY) {
            return Ok(());
        }
        match (cluster.is_lost(&to_be_named(me, log)), self.reported.leader) {
            (Ok(()), Some(leader)) => Err(format!(
                "forced recovery is refused beside a leader: it is not, beside {leader:?}"
            )),
            (Err(Error::GivesUp(named)), _) => {
                Err(format!("forced recovery names the other voters: the node asks for {named:?}"))
            }
            _ => Ok(()),
        }
    }

    /// Checks that a snapshot follows once the log is long, and large beside the registry.
    fn check_compaction(&mut self, cluster: &Cluster) -> Result<(), String> {
        let Config { compact_entries, keep_entries, .. } = self.config;
        let (revision, base) = (cluster.registry().revision(), cluster.log().base().index);
        let entries = revision.saturating_sub(base);
        let is_large = 64 * entries >= cluster.registry().size().1 / 2;
        let is_due = entries >= 16 * compact_entries || entries >= compact_entries && is_large;
        self.snapshot_due.take_if(|(of, _)| *of != base || self.is_encoding || !is_due);
        if !is_due || self.is_encoding {
            return Ok(());
        }
        let (_, since) = *self.snapshot_due.get_or_insert((base, revision));
        let is_timely = revision < since + compact_entries + keep_entries;
        ensure(
            is_timely,
            "a long log is compacted",
            "a snapshot",
            format_args!("{entries} entries"),
        )
    }

    fn check_clock(&mut self, now: Time, cluster: &Cluster) -> Result<(), String> {
        if self.reported.leads.is_none() {
            return Ok(());
        }
        let (registry, log) = (cluster.registry(), cluster.log());
        let (clock_ms, since) = *self.term_began.get_or_insert((registry.clock_ms(), now));
        let own_ms = clock_ms + now.since_us(since) / 1_000;
        let log_ms = registry.clock_ms();
        let is_lagging = |expiry_ms| expiry_ms <= own_ms || log_ms + BEAT_MS < own_ms;
        let is_idle = log.commit() == log.last().index && self.transfer_ends <= now;
        if is_idle && registry.next_deadline_ms().is_some_and(is_lagging) {
            let promise =
                "a leader advances the log's clock every 500 ms, and when a lease expires";
            self.slow.get_or_insert_with(|| violated(promise, own_ms, log_ms));
        }
        ensure(log_ms <= own_ms, "the log's clock runs no faster than the leader's", own_ms, log_ms)
    }
}

/// Returns the nodes that a forced recovery must name: the other voters, or the leader while the
/// log lists none.
pub(super) fn to_be_named(me: NodeId, log: &Log) -> BTreeSet<NodeId> {
    let mut voters = log.members().voters.clone();
    voters
        .extend((voters.is_empty() && log.promised() != Ballot::ZERO).then(|| log.promised().node));
    voters.remove(&me);
    voters
}
