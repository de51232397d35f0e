//! The state machine, which routes between the connection, the session, the mirror and the tasks.

use alloc::string::ToString;

use bytes::Bytes;
use quorate_cluster::client;
use quorate_cluster::cluster::{
    ClientRequest, ClusterId, Error, MAX_PENDING, MAX_TIMEOUT_MS, Reach, Read, Request,
};
use quorate_cluster::registry::{Item, MAX_BYTES, Refusal, Reply};
use quorate_machine::sorted::SortedSet;
use quorate_machine::{Cx, Effects, Input, Machine, Never, NodeId, Time, earliest};

use crate::api::{Failure, Outcome, Response};
use crate::connection::{Connection, Outbox};
use crate::job::Job;
use crate::keyspace::user_item;
use crate::message::{Command, Config, Event, Problem, Report};
use crate::mirror::Mirror;
use crate::records::{self, HOLDERS, KEYS, LEASES, NODES};
use crate::session::Session;
use crate::watches::Watches;

mod handovers;
mod tasks;

use handovers::{HANDOVER_MS, Handovers};
use tasks::{Context, Tasks};

/// Time within which the watch must deliver a write of this node, in milliseconds.
const MIRROR_TIMEOUT_MS: u64 = 5_000;
/// Time after which a mirror that other programs' writes have left behind is advanced, in milliseconds.
/// Otherwise etcd could compact its revision, and a reconnection would end all watches.
const ADVANCE_MS: u64 = 10_000;
/// Delay before a session is requested again from an etcd that refused it, in milliseconds.
const SESSION_RETRY_MS: u64 = 1_000;

/// One node's client of a registry in etcd. See the [crate](crate).
#[derive(Clone, Debug)]
pub struct Backend {
    connection: Connection,
    session: Session,
    /// Why etcd refuses writes, and when to try again.
    refused: Option<(Refusal, Option<Time>)>,
    mirror: Mirror,
    /// A revision that this node wrote and the mirror lacks, and when that is overdue.
    expected: Option<(u64, Time)>,
    /// The mirror's revision, and when it last changed or was etcd's.
    advanced: (u64, Time),
    watches: Watches,
    tasks: Tasks,
    handovers: Handovers,
    out: Outbox,
    /// The connection's generation when the calls in flight were made.
    generation: u64,
    reported: (Option<ClusterId>, bool),
}

impl Backend {
    /// Creates a backend, which connects when it is started.
    #[must_use]
    pub fn new(config: Config) -> Backend {
        Backend {
            connection: Connection::new(config),
            session: Session::default(),
            refused: None,
            mirror: Mirror::default(),
            expected: None,
            advanced: (0, Time::ZERO),
            watches: Watches::default(),
            tasks: Tasks::default(),
            handovers: Handovers::default(),
            out: Outbox::default(),
            generation: 0,
            reported: (None, false),
        }
    }

    /// Returns the revision of the local copy, or 0 until it is loaded.
    #[must_use]
    pub fn revision(&self) -> u64 {
        self.mirror.revision()
    }

    /// Iterates over the registry's keys in the local copy.
    pub fn items(&self) -> impl Iterator<Item = Item> {
        self.mirror.keyspace.family(KEYS).map(user_item)
    }

    /// Returns why etcd cannot be used, if it cannot.
    #[must_use]
    pub fn problem(&self) -> Option<Problem> {
        let refused = self.refused.map(|(refusal, _)| match refusal {
            Refusal::Full => {
                "its database is full: compact and defragment it, and disarm its alarm".into()
            }
            other => other.to_string(),
        });
        let loading = (!self.mirror.is_loaded()).then_some(Problem::Connecting);
        self.connection.problem.clone().or(refused.map(Problem::Failed)).or(loading)
    }

    /// Returns the status.
    #[must_use]
    pub fn report(&self) -> Report {
        let keyspace = &self.mirror.keyspace;
        let node = |item: &Item| records::from_hex(&item.key[NODES.len()..]).map(NodeId);
        Report {
            cluster: self.cluster(),
            member: self.connection.member,
            problem: self.problem(),
            revision: keyspace.revision,
            oldest_revision: self.mirror.oldest,
            nodes: keyspace.family(NODES).filter_map(node).collect(),
            keys: keyspace.family(KEYS).count(),
            bytes: self.mirror.bytes,
            leases: keyspace.family(LEASES).count(),
            locks: keyspace.family(HOLDERS).count(),
            watches: self.watches.len(),
            pending: self.tasks.len(),
            counters: self.tasks.counters,
            reconnects: self.connection.reconnects,
        }
    }

    fn cluster(&self) -> Option<ClusterId> {
        let stored = self.mirror.keyspace.items.get(&records::CLUSTER);
        stored.and_then(records::decode_cluster).or(self.reported.0)
    }

    fn with_tasks(&mut self, cx: &Cx, work: impl FnOnce(&mut Tasks, &mut Context<'_>)) {
        let (is_ready, session) = (self.connection.is_ready(), &mut self.session);
        let mut context =
            Context { cx, is_ready, session, mirror: &self.mirror, out: &mut self.out };
        work(&mut self.tasks, &mut context);
    }

    /// Answers a request at once, or returns `None` after it has become a task.
    fn admit(&mut self, cx: &Cx, request: ClientRequest) -> Result<Option<Reply>, Error> {
        let ClientRequest { ticket, timeout_ms, request } = request;
        self.tasks.counters.asked += 1;
        if let Request::Query { query, read: Read::Local } = &request {
            if self.mirror.is_loaded() {
                return Ok(Some(self.mirror.keyspace.query(query)?));
            }
            if self.connection.problem.as_ref().is_some_and(|it| *it != Problem::Connecting) {
                return Err(Error::Unavailable(Reach::default()));
            }
        }
        let job = Job::new(request, cx)?;
        let growth = job.growth(&self.mirror.keyspace);
        let is_refused =
            self.refused.is_some_and(|(why, _)| why == Refusal::Full) && job.needs_session();
        if is_refused || (growth > 0 && self.mirror.bytes + growth > MAX_BYTES) {
            return Err(Refusal::Full.into());
        }
        if self.tasks.len() >= MAX_PENDING::get() {
            return Err(Error::Busy);
        }
        self.tasks.add(job, Some(ticket), cx.now.after_ms(timeout_ms.min(MAX_TIMEOUT_MS)));
        Ok(None)
    }

    fn on_client(&mut self, cx: &Cx, call: client::Call) {
        match call {
            client::Call::Ask(request) => {
                let ticket = request.ticket;
                if let Some(result) = self.admit(cx, request).transpose() {
                    self.out.events.push(Event::Client(client::Response::Answer(ticket, result)));
                }
            }
            client::Call::Watch { watch, target, from } => {
                self.watches.add(watch, target, from, &mut self.out);
            }
            client::Call::Unwatch(watch) => self.watches.remove(watch),
        }
    }

    fn on_response(&mut self, cx: &Cx, call: u64, result: Result<Response, Failure>) {
        let is_probe = self.connection.is_probe(call);
        let (is_mirror, is_session) =
            (self.mirror.call == Some(call), self.session.call == Some(call));
        if !(is_probe || is_mirror || is_session || self.tasks.has_call(call)) {
            return;
        }
        match &result {
            Ok(Response::Txn { header, outcomes, .. }) if is_probe => {
                return self.connection.on_probe(cx.now, *header, outcomes, &mut self.out);
            }
            Ok(Response::Txn { header, outcomes, .. }) => {
                self.connection.observe(header.revision);
                if outcomes.iter().any(Outcome::is_change) {
                    self.expected
                        .get_or_insert((header.revision, cx.now.after_ms(MIRROR_TIMEOUT_MS)));
                }
            }
            Err(Failure::Lost(why)) => self.fail(cx, call, Problem::Failed(why.clone())),
            // Requests for a new session then show when etcd has room again.
            Err(Failure::Refused(Refusal::Full)) => {
                self.refused.get_or_insert((Refusal::Full, None));
                self.session.epoch = None;
            }
            _ => {}
        }
        match result {
            result if is_mirror => self.on_mirror_response(cx, call, result),
            Ok(Response::Txn { header, .. }) if is_session => {
                (self.session.call, self.session.epoch, self.refused) =
                    (None, Some(header.revision), None);
            }
            Err(Failure::Refused(refusal)) if is_session => {
                self.session.call = None;
                self.refused = Some((refusal, Some(cx.now.after_ms(SESSION_RETRY_MS))));
            }
            // No write could follow, and nothing else would end this connection.
            Err(Failure::TooLarge) if is_session => {
                self.fail(cx, call, Problem::Failed("it refuses even a small write".into()));
            }
            // The probe times out, or the next connection repeats the call.
            _ if is_session || is_probe => {}
            result => {
                self.with_tasks(cx, |tasks, context| tasks.on_response(call, result, context));
            }
        }
    }

    fn fail(&mut self, cx: &Cx, call: u64, problem: Problem) {
        self.connection.fail(cx.now, call, problem, &mut self.out);
    }

    fn on_mirror_response(&mut self, cx: &Cx, call: u64, result: Result<Response, Failure>) {
        let locks: Result<SortedSet<Bytes>, Problem> = match result {
            Ok(Response::Events(events)) => Ok(self.mirror.on_events(&events)),
            Ok(Response::Txn { header, outcomes, .. }) => {
                self.mirror.on_page(header.revision, outcomes)
            }
            Err(Failure::Compacted) => return self.mirror.reload(&mut self.out),
            Err(Failure::Lost(_)) => return self.mirror.interrupt(&mut self.out),
            Ok(Response::Lease(_)) | Err(_) => {
                Err(Problem::Failed("it refuses to read the prefix".into()))
            }
        };
        match locks {
            Ok(locks) => locks
                .into_iter()
                .for_each(|name| self.handovers.examine(cx, name, &self.mirror.keyspace)),
            Err(problem) => self.fail(cx, call, problem),
        }
        self.connection.observe(self.mirror.revision());
        // A running node whose key was deleted registers again.
        if self.mirror.keyspace.modified(&records::node_key(cx.me)) == 0 {
            self.session.epoch.take_if(|epoch| *epoch <= self.mirror.revision());
        }
    }

    fn advance_mirror(&mut self, now: Time) {
        let revision = self.mirror.revision();
        if revision != self.advanced.0 || revision >= self.connection.revision {
            self.advanced = (revision, now);
        } else if now >= self.advanced.1.after_ms(ADVANCE_MS) {
            self.advanced.1 = now;
            self.tasks.add(Job::barrier(), None, now.after_ms(ADVANCE_MS / 2));
        }
    }

    fn poll(&mut self, cx: &Cx) {
        self.expected.take_if(|(revision, _)| *revision <= self.mirror.revision());
        if self.expected.take_if(|(_, at)| *at <= cx.now).is_some()
            && let Some(call) = self.mirror.call
            && self.mirror.is_watching()
        {
            self.fail(cx, call, Problem::Failed("its watch delivers no changes".into()));
        }
        self.connection.poll(cx.now, &mut self.out);
        if matches!(self.connection.problem, Some(Problem::RolledBack { .. })) {
            self.mirror.reload(&mut self.out);
        }
        if core::mem::replace(&mut self.generation, self.connection.generation) != self.generation {
            self.mirror.interrupt(&mut self.out);
            self.session.call.take().inspect(|call| self.out.cancel(*call));
            self.with_tasks(cx, Tasks::interrupt);
        }
        self.advance_mirror(cx.now);
        while let Some(job) = self.handovers.next(cx.now) {
            if self.tasks.len() < MAX_PENDING::get() {
                self.tasks.add(job, None, cx.now.after_ms(5 * HANDOVER_MS));
            }
        }
        // A watcher learns of a change before its writer does.
        self.watches.poll(&self.mirror, &mut self.out);
        self.with_tasks(cx, Tasks::expire);
        self.with_tasks(cx, Tasks::resume);
        let retry_at = self.refused.as_mut().map(|(_, at)| at);
        let is_paused =
            retry_at.is_some_and(|at| at.take_if(|at| *at <= cx.now).is_none() && at.is_some());
        if self.connection.is_ready() {
            self.mirror.poll(&mut self.out);
            if !is_paused {
                self.session.poll(cx, &mut self.out);
            }
        }
        let current = (self.cluster(), self.connection.is_ready() && self.mirror.is_loaded());
        if core::mem::replace(&mut self.reported, current) != current {
            self.out.events.push(Event::Changed { cluster: current.0, is_available: current.1 });
        }
    }
}

impl Machine for Backend {
    type Message = Never;
    type Record = Never;
    type Command = Command;
    type Event = Event;

    fn restore(&mut self, record: Never) {
        match record {}
    }

    fn handle(&mut self, cx: Cx, input: Input<Backend>, fx: &mut dyn Effects<Backend>) {
        match input {
            Input::Start => self.connection.start(&cx),
            Input::Command(Command::Client(call)) => self.on_client(&cx, call),
            Input::Command(Command::Taken { watch, count }) => self.watches.taken(watch, count),
            Input::Command(Command::Response(call, result)) => self.on_response(&cx, call, result),
            Input::Message { message, .. } => match message {},
            Input::Link { .. } | Input::Tick => {}
        }
        self.poll(&cx);
        self.out.events.drain(..).for_each(|event| fx.emit_now(event));
    }

    fn deadline(&self) -> Option<Time> {
        let (expected, refused) = (self.expected.map(|it| it.1), self.refused.and_then(|it| it.1));
        let timers = [self.tasks.deadline(), self.handovers.deadline(), expected, refused];
        timers.into_iter().fold(Some(self.connection.deadline), earliest)
    }

    fn check(&self) {
        self.mirror.check();
    }
}
