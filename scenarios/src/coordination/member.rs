//! A cluster node and the contenders in its process, as one state machine with one clock. They
//! pause and crash together.
//!
//! As in production, the node's events reach the host once they are durable, and the host passes
//! the contenders' events back ([`ClusterMemberCommand::Heard`]). So no contender acts on state that a crash could
//! undo.

use std::collections::BTreeSet;

use quorate_core::client::{Call, Response};
use quorate_core::cluster::{self, ClientRequest, Cluster, Command, Event, Message, Record};
use quorate_core::machine::sorted::SortedMap;
use quorate_core::machine::{Cx, Effect, Effects, Input, Machine, Time, earliest, on_effect};

use super::contender::{CampaignSpec, Contender, ContenderEvent};
use super::step_checker::ClusterChecker;

/// First request and watch id of the range reserved for contenders.
pub(super) const FIRST_CONTENDER_ID: u64 = 1 << 48;
/// Number of ids reserved for each contender.
const IDS_PER_CONTENDER: u64 = 1 << 32;
/// Request id for founding the initial cluster.
pub(super) const INIT: u64 = 0;
/// First request id of the range for later foundings and forced recoveries.
pub(super) const FOUNDERS: u64 = FIRST_CONTENDER_ID / 2;
/// Request id for a founding or forced recovery that must be refused.
pub(super) const REFUSED: u64 = FIRST_CONTENDER_ID - 1;

/// A node of the cluster under test, with its contenders.
#[derive(Clone, Debug)]
pub struct ClusterNode {
    /// The state machine under test.
    pub cluster: Cluster,
    /// The checker of each step.
    pub(super) seen: ClusterChecker,
    /// The contenders in this process.
    pub(super) contenders: Vec<Contender>,
    /// The deadline of each pending request.
    waiting: SortedMap<u64, Time>,
    /// The contenders' watches.
    watches: BTreeSet<u64>,
    /// Number of records restored. `known` is the number that the host knows were durable.
    restored: u64,
    known: u64,
}

/// A command from the host to a member.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum ClusterMemberCommand {
    /// A client or operator command for the cluster node.
    Cluster(Command),
    /// Starts a contender.
    Campaign(CampaignSpec),
    /// Makes holders release their locks, and gives waiting contenders one last round.
    Finish,
    /// Hangs the applications of this process for this many milliseconds. Networking continues.
    Hang(u64),
    /// An event of the cluster node that is addressed to a contender.
    Heard(Event),
}

/// An event emitted by a member.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum ClusterMemberEvent {
    /// An event of the cluster node.
    Cluster(Event),
    /// An event of a contender.
    Contender(ContenderEvent),
}

impl ClusterNode {
    /// Creates an empty node. If it restores fewer than `min_records` records, its disk was rolled back
    /// and it is suspended.
    #[must_use]
    pub fn new(config: cluster::Config, min_records: u64) -> ClusterNode {
        ClusterNode {
            cluster: Cluster::new(config).rising_on_request(),
            seen: ClusterChecker::new(config),
            contenders: Vec::new(),
            waiting: SortedMap::new(),
            watches: BTreeSet::new(),
            restored: 0,
            known: min_records,
        }
    }

    /// Returns whether the host considers the node's disk rolled back.
    #[must_use]
    pub fn is_old(&self) -> bool {
        self.restored < self.known
    }

    /// Returns the number of pending requests.
    #[must_use]
    pub fn waiting(&self) -> usize {
        self.waiting.len()
    }

    /// Returns the number of watches that the contenders have.
    pub(super) fn watches(&self) -> usize {
        self.watches.len()
    }

    /// Runs and checks one step of the cluster node.
    fn step(&mut self, cx: Cx, input: Input<Cluster>, fx: &mut dyn Effects<ClusterNode>) {
        if let Input::Command(Command::Ask(requests)) = &input {
            for ClientRequest { ticket, timeout_ms, .. } in requests {
                let before = self.waiting.insert(*ticket, cx.now.after_ms(*timeout_ms));
                assert!(before.is_none(), "request ids must be unique: one was used twice");
            }
        }
        let tick = matches!(input, Input::Tick);
        self.seen.on_input(cx.now, &input, &self.cluster);
        let forward = |effect: Effect<Cluster>| {
            self.seen.on_effect(&effect);
            if let Effect::Emit { event: Event::Answer { ticket, .. }, .. } = &effect {
                let is_pending = self.waiting.remove(ticket).is_some()
                    || matches!(*ticket, INIT | FOUNDERS..FIRST_CONTENDER_ID);
                assert!(
                    is_pending,
                    "a request must be answered exactly once: found a reply to an unknown or already answered request"
                );
            }
            effect.apply_with(fx, ClusterMemberEvent::Cluster);
        };
        self.cluster.handle(cx, input, &mut on_effect(forward));
        self.seen.after_step(cx, &self.cluster);
        let first = self.waiting.values().min().copied();
        if tick && let Some(first) = first {
            assert!(
                first > cx.now,
                "a request must be answered by its deadline: one is still pending after it"
            );
        }
        let wakes = self.cluster.deadline();
        assert!(
            first.is_none_or(|first| wakes.is_some_and(|wakes| wakes <= first)),
            "a node must wake by the deadline of each pending request: its timer is later or unset"
        );
    }

    /// Gives `response` to its contender, and lets each contender perform its due actions.
    fn turn(&mut self, cx: Cx, mut response: Option<Response>, fx: &mut dyn Effects<ClusterNode>) {
        for n in 0..self.contenders.len() {
            let owner =
                |response: &Response| (response.id() - FIRST_CONTENDER_ID) / IDS_PER_CONTENDER;
            let response = response.take_if(|response| owner(response) == n as u64);
            let (events, calls) = self.contenders[n].step(cx.now, response);
            for event in events {
                fx.emit(ClusterMemberEvent::Contender(event));
            }
            // As in production, the requests of one step reach the node as a batch.
            let mut batch = Vec::new();
            for call in calls {
                match call {
                    Call::Ask(request) => batch.push(request),
                    Call::Watch { watch, target, from } => {
                        self.watches.insert(watch);
                        self.step(cx, Input::Command(Command::Watch { watch, target, from }), fx);
                    }
                    Call::Unwatch(watch) => {
                        self.watches.remove(&watch);
                        self.step(cx, Input::Command(Command::Unwatch(watch)), fx);
                    }
                }
            }
            if !batch.is_empty() {
                self.step(cx, Input::Command(Command::Ask(batch)), fx);
            }
        }
    }
}

impl Machine for ClusterNode {
    type Message = Message;
    type Record = Record;
    type Command = ClusterMemberCommand;
    type Event = ClusterMemberEvent;

    fn restore(&mut self, record: Record) {
        self.restored += 1;
        self.seen.on_record(&record);
        self.cluster.restore(record);
    }

    fn handle(&mut self, cx: Cx, input: Input<Self>, fx: &mut dyn Effects<Self>) {
        let mut response = None;
        match input {
            Input::Start => {
                if self.is_old() {
                    self.cluster.stand_aside();
                }
                self.step(cx, Input::Start, fx);
            }
            Input::Message { from, message } => {
                self.step(cx, Input::Message { from, message }, fx);
            }
            Input::Link { peer, up } => self.step(cx, Input::Link { peer, up }, fx),
            Input::Tick => {
                if self.cluster.deadline().is_some_and(|at| at <= cx.now) {
                    self.step(cx, Input::Tick, fx);
                }
            }
            Input::Command(ClusterMemberCommand::Cluster(command)) => {
                self.step(cx, Input::Command(command), fx);
            }
            Input::Command(ClusterMemberCommand::Campaign(spec)) => {
                let ids = FIRST_CONTENDER_ID + self.contenders.len() as u64 * IDS_PER_CONTENDER;
                self.contenders.push(Contender::new(spec, cx.now, ids));
            }
            Input::Command(ClusterMemberCommand::Finish) => {
                self.contenders.iter_mut().for_each(Contender::finish);
            }
            Input::Command(ClusterMemberCommand::Hang(ms)) => {
                self.contenders.iter_mut().for_each(|one| one.hang(cx.now.after_ms(ms)));
            }
            Input::Command(ClusterMemberCommand::Heard(Event::Answer { ticket, result })) => {
                response = Some(Response::Answer(ticket, result));
            }
            Input::Command(ClusterMemberCommand::Heard(Event::Watched { watch, update })) => {
                if self.watches.contains(&watch) {
                    self.step(cx, Input::Command(Command::Taken { watch, count: 1 }), fx);
                }
                response = Some(Response::Watched(watch, update));
            }
            Input::Command(ClusterMemberCommand::Heard(_)) => {}
        }
        self.turn(cx, response, fx);
    }

    fn deadline(&self) -> Option<Time> {
        let ours = self.contenders.iter().filter_map(Contender::deadline).min();
        earliest(self.cluster.deadline(), ours)
    }

    fn check(&self) {
        self.cluster.check();
    }
}
