//! Chooses the etcd member, and checks it with a linearizable read before and while it is used.

use alloc::vec;
use alloc::vec::Vec;

use quorate_machine::{Cx, Time};

use crate::api::{Call, Header, Op, Outcome, Txn};
use crate::message::{Config, Event, Problem};
use crate::records;

/// Time between probes, in milliseconds.
const PROBE_INTERVAL_MS: u64 = 500;
/// The timeout of a probe, in milliseconds. It doubles each time that all members have failed, so
/// that a slow cluster is still usable.
const PROBE_TIMEOUT_MS: u64 = 1_000;
const MAX_DOUBLINGS: usize = 3;
/// Delay before the next member is tried, in milliseconds. It doubles in the same way.
const RETRY_MS: u64 = 50;

/// The calls and other events of one step.
#[derive(Clone, Debug, Default)]
pub(crate) struct Outbox {
    last_call: u64,
    pub(crate) events: Vec<Event>,
}

impl Outbox {
    /// Makes a call, and returns its id. Ids increase.
    pub(crate) fn call(&mut self, call: Call) -> u64 {
        self.last_call += 1;
        self.events.push(Event::Call(self.last_call, call));
        self.last_call
    }

    pub(crate) fn cancel(&mut self, call: u64) {
        self.events.push(Event::Cancel(call));
    }
}

#[derive(Clone, Debug)]
pub(crate) struct Connection {
    members: usize,
    pub(crate) member: usize,
    /// `None` while the member is usable.
    pub(crate) problem: Option<Problem>,
    /// Calls with a lower id went to another member.
    first_call: u64,
    probe: Option<Probe>,
    /// When the next probe is sent, or the current one times out.
    pub(crate) deadline: Time,
    /// The number of members that have failed since the last successful probe.
    failures: usize,
    timeout_ms: u64,
    pub(crate) reconnects: u64,
    etcd: Option<u64>,
    term: u64,
    /// The highest revision that etcd has reported.
    pub(crate) revision: u64,
    /// Increases when calls in flight may never be answered: with a new member or a new leader.
    pub(crate) generation: u64,
}

#[derive(Clone, Copy, Debug)]
struct Probe {
    call: u64,
    sent: Time,
    /// etcd's revision is at least this.
    known: u64,
}

impl Connection {
    pub(crate) fn new(config: Config) -> Connection {
        Connection {
            members: config.members.max(1),
            member: 0,
            problem: Some(Problem::Connecting),
            first_call: 0,
            probe: None,
            deadline: Time::ZERO,
            failures: 0,
            timeout_ms: PROBE_TIMEOUT_MS,
            reconnects: 0,
            etcd: None,
            term: 0,
            revision: config.known_revision,
            generation: 0,
        }
    }

    /// Spreads the nodes over the members.
    pub(crate) fn start(&mut self, cx: &Cx) {
        self.member = usize::from(cx.me.0[4]) % self.members;
    }

    pub(crate) fn is_ready(&self) -> bool {
        self.problem.is_none()
    }

    pub(crate) fn is_probe(&self, call: u64) -> bool {
        self.probe.is_some_and(|probe| probe.call == call)
    }

    pub(crate) fn poll(&mut self, now: Time, out: &mut Outbox) {
        if now < self.deadline {
            return;
        }
        if let Some(probe) = self.probe {
            return self.fail(now, probe.call, Problem::Timeout, out);
        }
        if !self.is_ready() {
            out.events.push(Event::Connect(self.member));
            self.first_call = out.last_call + 1;
        }
        let call = out.call(Call::Txn(Txn::of(vec![Op::get(records::CLUSTER)])));
        self.probe = Some(Probe { call, sent: now, known: self.revision });
        self.deadline = now.after_ms(self.timeout_ms);
    }

    /// Moves on to the next member, unless `call` went to an earlier one.
    pub(crate) fn fail(&mut self, now: Time, call: u64, problem: Problem, out: &mut Outbox) {
        if call < self.first_call {
            return;
        }
        if let Some(probe) = self.probe.take() {
            out.cancel(probe.call);
        }
        let doublings = (self.failures / self.members).min(MAX_DOUBLINGS);
        if problem == Problem::Timeout {
            self.timeout_ms = self.timeout_ms.max(PROBE_TIMEOUT_MS << doublings);
        }
        self.deadline = now.after_ms(if self.failures == 0 { 1 } else { RETRY_MS << doublings });
        (self.problem, self.first_call) = (Some(problem), out.last_call + 1);
        self.member = (self.member + 1) % self.members;
        self.failures += 1;
        self.reconnects += 1;
    }

    /// Handles the response to a probe.
    pub(crate) fn on_probe(
        &mut self,
        now: Time,
        header: Header,
        read: &[Outcome],
        out: &mut Outbox,
    ) {
        let Some(Probe { call, sent, known }) = self.probe.take() else { return };
        let cluster = read.first().and_then(Outcome::item);
        let problem = if self.etcd.is_some_and(|etcd| etcd != header.cluster) {
            Problem::OtherCluster
        } else if header.revision < known {
            Problem::RolledBack { known, found: header.revision }
        } else if cluster.is_some_and(|item| records::decode_cluster(item).is_none()) {
            Problem::UnknownFormat
        } else {
            self.generation += u64::from(self.problem.take().is_some());
            (self.etcd, self.failures) = (Some(header.cluster), 0);
            self.deadline = now.after_ms(PROBE_INTERVAL_MS);
            if now.since_us(sent) / 1_000 < PROBE_TIMEOUT_MS / 2 {
                self.timeout_ms = PROBE_TIMEOUT_MS;
            }
            // A cluster that was restored from a snapshot starts at a low term.
            self.generation += u64::from(self.term != header.term);
            self.term = header.term;
            return self.observe(header.revision);
        };
        self.fail(now, call, problem, out);
    }

    pub(crate) fn observe(&mut self, revision: u64) {
        self.revision = self.revision.max(revision);
    }
}
