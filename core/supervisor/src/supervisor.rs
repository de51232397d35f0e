//! The machine itself: routes inputs to the agent and to the applications, and shuts them down.

use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::string::String;
use alloc::vec::Vec;

use quorate_apps::lifecycle::agent::{self, Agent};
use quorate_apps::record::{APPS, Key, View, encode};
use quorate_apps::values::Name;
use quorate_apps::zone::Zone;
use quorate_cluster::client::{Port, Response, Session};
use quorate_cluster::cluster::ClusterId;
use quorate_machine::sorted::SortedMap;
use quorate_machine::{Cx, Effects, Events, Input, Machine, Never, NodeId, Time, earliest};

use crate::application::Application;
use crate::decoded::Decoded;
use crate::io::{Finished, Io, Shared};
use crate::message::{Command, Event, ZoneReply};
use crate::mirror::Mirror;
use crate::placer::Placer;
use crate::protocol::{RequestKind, ZoneResponse};

/// TTL of the lease under which a node reports, in milliseconds. A node that does not renew it in
/// time is considered down.
pub const PRESENCE_TTL_MS: u64 = 5_000;
/// Maximum wait for [`Command::AwaitPublished`], in milliseconds. Without a quorum nothing is
/// published, and a program must still start, or stop in time.
const PUBLISH_TIMEOUT_MS: u64 = 300;
/// Maximum wait at shutdown for the followers in other zones, in milliseconds. It allows for one
/// failed transfer, and ends before the ten seconds after which Docker kills a container.
const HANDOVER_TIMEOUT_MS: u64 = 8_000;
/// Minimum time for which a node that shuts down keeps the replicas of a running program, in
/// milliseconds. If all nodes are shut down at once, it learns meanwhile that the program is stopping.
const REPLICA_LINGER_MS: u64 = 1_000;
/// Time without an answer from the cluster after which such a node stops waiting, in milliseconds.
const QUORUM_SILENCE_MS: u64 = 2 * PRESENCE_TTL_MS;
/// Maximum wait at shutdown for leases to be revoked, in milliseconds.
const REVOKE_TIMEOUT_MS: u64 = 1_000;
/// Maximum number of requests from other zones that are served concurrently.
const MAX_ZONE_REQUESTS: usize = 512;
quorate_machine::limit!(MAX_ZONE_REQUESTS: usize, 8..=32);
/// The bits of a ticket above this many identify its application.
const TICKET_BITS: u32 = 40;

/// What a supervisor must know at startup.
#[derive(Clone, Debug, Default)]
pub struct Config {
    /// Whether this node's platform can replicate databases.
    pub replicates: bool,
    /// The applications whose database files are marked as standby replicas.
    pub standby: BTreeSet<Name>,
}

/// The state machine for a node's applications. See the [crate documentation](crate).
#[derive(Clone, Debug)]
pub struct Supervisor {
    config: Config,
    agent: Agent,
    /// The port of the mirror, the placer and the presence.
    port: Port,
    mirror: Mirror,
    placer: Placer,
    presence: Session,
    publications: Vec<(u64, Vec<String>, Time)>,
    applications: SortedMap<Name, (Port, Application)>,
    /// Invariant: it has one entry for each of the `applications`.
    decoded: SortedMap<Name, Decoded>,
    view_version: u64,
    /// The application that owns each range of tickets. Invariant: none has more than one.
    ranges: SortedMap<u64, Name>,
    last_range: u64,
    cluster: Option<ClusterId>,
    cluster_size: Option<usize>,
    addresses: BTreeMap<NodeId, String>,
    shutdown: Option<Shutdown>,
    /// Invariant: it implies a `shutdown`.
    is_forced: bool,
    /// When the last successful renewal or report is too old to show that there is a quorum.
    trusts_view_until: Time,
    /// Whether the view has been current since the node started. Until then it replays the past.
    has_caught_up: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Shutdown {
    StoppingPrograms,
    /// The programs that stop on other nodes still need this node's replicas. There is a time while it is
    /// too early to tell.
    ServingReplicas(Option<Time>),
    /// The followers in other zones fetch the last changes.
    HandingOver(Time),
    RevokingLeases(Time),
    Done,
}

/// The work of one step.
struct Step {
    cx: Cx,
    to_agent: VecDeque<agent::Command>,
    events: Vec<Event>,
}

/// What an application is polled for.
#[derive(Default)]
struct Arrival {
    response: Option<Response>,
    finished: Option<Finished>,
    event: Option<agent::Event>,
}

/// The applications that a change of the view concerns. Polling all of them for each report would take
/// quadratic time on every node.
enum Changed {
    Some(BTreeSet<Name>),
    All,
}

impl Changed {
    fn by(entries: &[agent::Entry]) -> Changed {
        let owner = |(key, _): &agent::Entry| {
            let below = str::from_utf8(key).ok()?.strip_prefix(APPS)?;
            below.split('/').next()?.parse().ok()
        };
        entries.iter().map(owner).collect::<Option<_>>().map_or(Changed::All, Changed::Some)
    }
}

impl Supervisor {
    /// Creates the supervisor of node `me`.
    #[must_use]
    pub fn new(me: NodeId, config: Config) -> Supervisor {
        Supervisor {
            config,
            agent: Agent::default(),
            port: Port::new(me, 0),
            mirror: Mirror::new(me),
            placer: Placer::new(PRESENCE_TTL_MS),
            presence: Session::new(PRESENCE_TTL_MS),
            publications: Vec::new(),
            applications: SortedMap::new(),
            decoded: SortedMap::new(),
            view_version: 0,
            ranges: SortedMap::new(),
            last_range: 0,
            cluster: None,
            cluster_size: None,
            addresses: BTreeMap::new(),
            shutdown: None,
            is_forced: false,
            trusts_view_until: Time::ZERO,
            has_caught_up: false,
        }
    }

    /// Returns this node's view of the registry, which may be stale.
    #[must_use]
    pub fn view(&self) -> &View {
        self.agent.view()
    }

    /// Returns whether any application has zones, so that [`Command::Addresses`] matters.
    #[must_use]
    pub fn has_zones(&self) -> bool {
        self.view().apps().any(|(_, app)| app.zone.is_some())
    }

    fn application(&mut self, cx: Cx, name: &Name) -> &mut Application {
        if !self.applications.contains_key(name) {
            // The numbers wrap around, and another application may have had its range all that time.
            let mut ranges = (self.last_range + 1..=u64::MAX >> TICKET_BITS).chain(1..);
            let free = ranges.find(|range| !self.ranges.contains_key(range));
            self.last_range = free.expect("there are more ranges than applications");
            self.ranges.insert(self.last_range, name.clone());
            let port = Port::new(cx.me, self.last_range << TICKET_BITS);
            let application = Application::new(cx.now, self.config.standby.remove(name));
            self.applications.insert(name.clone(), (port, application));
            self.decoded.insert(name.clone(), Decoded::default());
        }
        &mut self.applications.get_mut(name).expect("it was just inserted").1
    }

    fn poll_application(&mut self, step: &mut Step, name: &Name, arrival: Arrival) {
        let Arrival { response, mut finished, mut event } = arrival;
        self.application(step.cx, name);
        let (port, application) = self.applications.get_mut(name).expect("it was just created");
        let decoded = self.decoded.get_mut(name).expect("it was just created");

        let view = self.agent.view();
        let mut shared = Shared {
            view,
            view_version: self.view_version,
            is_loaded: self.mirror.is_loaded,
            cluster: self.cluster,
            cluster_size: self.cluster_size,
            addresses: &self.addresses,
            presence: &mut self.presence,
            to_agent: &mut step.to_agent,
            replicates: self.config.replicates,
            is_placer: self.agent.is_placer(),
            is_stopping: self.shutdown.is_some(),
            awaits_turn: self.agent.awaits_turn(name),
        };

        let wall_ms = step.cx.wall.0;
        let events = &mut step.events;
        port.step(step.cx.now, response, |port| {
            let io = &mut Io { port, app: name, decoded, wall_ms, finished: &mut finished, events };
            application.poll(io, &mut shared, self.mirror.sets.get(name));
            if let Some(event) = event.take() {
                application.on_event(io, &mut shared, event);
                io.port.progress();
            }
        });
        events.extend(port.take_calls().into_iter().map(Event::Call));
        application.check_invariants();

        if application.is_idle() && view.app(name).is_none() {
            self.applications.remove(name);
            self.decoded.remove(name);
            self.ranges.retain(|_, owner| owner != name);
        }
    }

    fn poll_applications(&mut self, step: &mut Step, is_due: impl Fn(&Port) -> bool) {
        let due = self.applications.iter().filter(|(_, (port, _))| is_due(port));
        for name in due.map(|(name, _)| name.clone()).collect::<Vec<_>>() {
            self.poll_application(step, &name, Arrival::default());
        }
    }

    fn poll_node(&mut self, step: &mut Step, response: Option<Response>) {
        if let Some(Response::Answer(_, Ok(_))) = response {
            self.trusts_view_until = step.cx.now.after_ms(QUORUM_SILENCE_MS);
        }

        self.port.step(step.cx.now, response, |port| {
            let token = self.placer.poll(port, &mut step.to_agent);
            self.mirror.poll(port, token, &mut step.to_agent);
            self.presence.poll(port);
            self.publications.retain(|(id, keys, until)| {
                let is_done = keys.iter().all(|key| self.presence.is_written(key));
                if is_done || port.reached(*until) {
                    step.events.push(Event::Published(*id));
                    return false;
                }
                true
            });
        });
        step.events.extend(self.port.take_calls().into_iter().map(Event::Call));

        let answered = self.presence.take_answered();
        step.to_agent.extend(answered.map(|sent| agent::Command::Answered { sent }));

        // The view is current once it has a write of this process.
        let is_current = self.presence.lease().is_some_and(|it| self.mirror.own_lease == Some(it));
        if is_current && !core::mem::replace(&mut self.has_caught_up, true) {
            step.to_agent.push_back(agent::Command::Returned { presence_ttl_ms: PRESENCE_TTL_MS });
        }
    }

    fn publish(&mut self, key: String, mut value: Option<Vec<u8>>) {
        if let Some(Key::Copy(app, database, _)) = Key::read(key.as_bytes())
            && let Some((_, application)) = self.applications.get_mut(&app)
            && let Some(databases) = &mut application.databases
        {
            value = databases.on_report(&database, value);
        }
        self.presence.set(key, value);
    }

    fn on_command(&mut self, step: &mut Step, command: Command) {
        let owner = |ticket: u64| self.ranges.get(&(ticket >> TICKET_BITS)).cloned();
        let (name, arrival) = match command {
            Command::Response(response) if response.id() >> TICKET_BITS == 0 => {
                return self.poll_node(step, Some(response));
            }
            Command::Response(response) => {
                (owner(response.id()), Arrival { response: Some(response), ..Arrival::default() })
            }
            Command::Done { ticket, result } => {
                (owner(ticket), Arrival { finished: Some((ticket, result)), ..Arrival::default() })
            }
            Command::Membership(cluster) => {
                self.cluster = cluster;
                return self.mirror.on_membership(&mut self.port, cluster.is_some());
            }
            Command::ClusterSize(size) => {
                self.cluster_size = Some(size);
                self.view_version += 1;
                return self.poll_applications(step, |_| true);
            }
            Command::Addresses(addresses) => return self.addresses = addresses,
            Command::Agent(command) => return step.to_agent.push_back(command),
            Command::Replica { app, database, status } => {
                if let Some(databases) = &mut self.application(step.cx, &app).databases {
                    databases.on_status(&database, status);
                }
                (Some(app), Arrival::default())
            }
            Command::Publish(key, value) => return self.publish(key, value),
            Command::AwaitPublished { id, keys } => {
                let until = step.cx.now.after_ms(PUBLISH_TIMEOUT_MS);
                return self.publications.push((id, keys, until));
            }
            Command::Request { id, from, request } => {
                let served = self.applications.values().map(|(_, it)| it.zones.server.requests());
                // Calls leave room for lease renewals.
                let is_call = matches!(request.what, RequestKind::Connect(..));
                if served.sum::<usize>() >= MAX_ZONE_REQUESTS::get() / if is_call { 2 } else { 1 } {
                    let busy =
                        ZoneResponse::Refused("the node is serving too many requests".into());
                    return step.events.push(Event::Reply(id, ZoneReply::Send(busy.into(), None)));
                }

                let name = request.app.clone();
                self.application(step.cx, &name).zones.server.accept(id, from, request);
                (Some(name), Arrival::default())
            }
            Command::Stop => {
                self.shutdown.get_or_insert(Shutdown::StoppingPrograms);
                return step.to_agent.push_back(agent::Command::Stop);
            }
            Command::ForceStop => {
                self.shutdown.get_or_insert(Shutdown::StoppingPrograms);
                self.is_forced = true;
                return step.to_agent.push_back(agent::Command::ForceStop);
            }
        };

        if let Some(name) = name {
            self.poll_application(step, &name, arrival);
        }
    }

    fn step_agent(&mut self, step: &mut Step, input: Input<Agent>) {
        let mut changed = Changed::Some(BTreeSet::new());
        if let Input::Command(command) = &input {
            match command {
                agent::Command::Ended { app, .. } if self.applications.contains_key(app) => {
                    self.application(step.cx, app).observe(command);
                    // The databases may have to be reopened before the agent starts the program again.
                    self.poll_application(step, app, Arrival::default());
                }
                agent::Command::Changed(entries) => changed = Changed::by(entries),
                agent::Command::Loaded(_) | agent::Command::Placed(_) => changed = Changed::All,
                _ => {}
            }
        }

        let mut events = Events::<Agent>::default();
        let was_placer = self.agent.is_placer();
        self.agent.handle(step.cx, input, &mut events);
        if was_placer != self.agent.is_placer() {
            changed = Changed::All;
        }

        // The applications see the new view before they get the events that follow from it.
        let names = match changed {
            Changed::Some(names) => names,
            Changed::All => {
                let defined = self.view().apps().map(|(name, _)| name);
                defined.chain(self.applications.keys()).cloned().collect()
            }
        };
        self.view_version += u64::from(!names.is_empty());
        for name in names {
            if self.view().app(&name).is_some() || self.applications.contains_key(&name) {
                self.poll_application(step, &name, Arrival::default());
            }
        }

        events.0.into_iter().for_each(|event| self.on_agent_event(step, event));
    }

    fn on_agent_event(&mut self, step: &mut Step, event: agent::Event) {
        match event {
            agent::Event::TakePart(takes_part) => {
                self.presence.set(Key::Up(step.cx.me).text(), takes_part.then(|| b"{}".to_vec()));
                self.placer.takes_part = takes_part;
            }
            agent::Event::Place { token, tables } => {
                self.placer.place(&mut self.port, token, tables);
            }
            agent::Event::Report { ref app, ref report } => {
                let key = Key::Report(app.clone(), step.cx.me).text();
                self.presence.set(key, report.as_ref().map(encode));
                step.events.push(Event::Agent(event));
            }
            agent::Event::Hook { .. } => step.events.push(Event::Agent(event)),
            agent::Event::Campaign { ref app, .. }
            | agent::Event::Leave { ref app }
            | agent::Event::Do { ref app, .. }
            | agent::Event::Undo { ref app, .. }
            | agent::Event::Cancel { ref app, .. }
            | agent::Event::Halt { ref app, .. }
            | agent::Event::RecordStop { ref app, .. }
            | agent::Event::Ring { ref app, .. } => {
                let name = app.clone();
                self.poll_application(
                    step,
                    &name,
                    Arrival { event: Some(event), ..Arrival::default() },
                );
            }
        }
    }

    /// Asserts what holds between steps. Each application is checked when it has been polled.
    fn check_invariants(&self) {
        let count = self.applications.len();
        invariant!(
            self.decoded.len() == count,
            "decoded records come and go with their application"
        );
        invariant!(self.ranges.len() <= count, "a range of tickets goes with its application");
        invariant!(self.shutdown.is_some() || !self.is_forced, "only a shutdown is forced");
    }

    /// Returns the applications of which this node has open replicas.
    fn replicated(&self) -> impl Iterator<Item = &Name> {
        let open = self.applications.iter().filter(|(_, (_, it))| it.databases.is_some());
        open.map(|(name, _)| name)
    }

    /// Returns whether a program with replicas here is stopping on another node, and can still finish.
    fn is_needed_as_replica(&self, me: NodeId, now: Time) -> bool {
        bug!(replicas_leave_during_a_stop => return false);
        let view = self.view();
        let is_stopping = |name: &Name| {
            view.stops(name).any(|(node, _)| node != me && view.is_stopping(name, node))
        };
        // Without a quorum the view is stale, and the other node's lease ends its stop.
        !self.is_forced && now < self.trusts_view_until && self.replicated().any(is_stopping)
    }

    /// Returns the next phase of the shutdown, if the current one is over.
    fn advance_shutdown(&mut self, step: &mut Step) -> Option<Shutdown> {
        let Cx { now, me, .. } = step.cx;
        let mut applications = self.applications.values().map(|(_, application)| application);
        match self.shutdown? {
            Shutdown::StoppingPrograms if self.agent.is_idle() => {
                let runs_elsewhere = |name: &Name| {
                    self.view().reports(name).any(|(node, it)| node != me && it.token.is_some())
                };
                let lingers = self.replicated().any(runs_elsewhere);
                Some(Shutdown::ServingReplicas(lingers.then(|| now.after_ms(REPLICA_LINGER_MS))))
            }
            Shutdown::ServingReplicas(Some(until)) if until <= now => {
                Some(Shutdown::ServingReplicas(None))
            }
            Shutdown::ServingReplicas(None) if !self.is_needed_as_replica(me, now) => {
                let view = self.agent.view();
                for (name, (_, application)) in &mut self.applications {
                    let zone = view.app(name).and_then(|app| app.zone.as_ref());
                    let mut others = view.reports(name).filter(|(node, _)| *node != me);
                    let is_last = !others.any(|(_, report)| report.is_at_work());
                    application.zones.shut_down(zone.is_some_and(Zone::owns) && is_last);
                }
                self.poll_applications(step, |_| true);
                Some(Shutdown::HandingOver(now.after_ms(HANDOVER_TIMEOUT_MS)))
            }
            // A follower that was not notified in time sees this node as unresponsive.
            Shutdown::HandingOver(until)
                if until <= now || applications.all(|it| it.zones.server.is_handed_over(now)) =>
            {
                Some(Shutdown::RevokingLeases(now.after_ms(REVOKE_TIMEOUT_MS)))
            }
            Shutdown::RevokingLeases(until) => {
                let is_done = self.presence.is_idle()
                    && self.placer.is_idle()
                    && !self.applications.values().any(|(_, it)| it.has_candidates())
                    && !self.applications.values().any(|(_, it)| it.is_recording_a_stop());
                (is_done || until <= now).then(|| {
                    step.events.push(Event::Stopped);
                    Shutdown::Done
                })
            }
            _ => None,
        }
    }
}

impl Machine for Supervisor {
    type Message = Never;
    type Record = Never;
    type Command = Command;
    type Event = Event;

    fn restore(&mut self, record: Never) {
        match record {}
    }

    fn handle(&mut self, cx: Cx, input: Input<Self>, fx: &mut dyn Effects<Self>) {
        if self.shutdown == Some(Shutdown::Done) {
            return;
        }

        let step = &mut Step { cx, to_agent: VecDeque::new(), events: Vec::new() };
        match input {
            Input::Command(command) => self.on_command(step, command),
            Input::Message { message, .. } => match message {},
            Input::Tick => {
                let is_due = |deadline: Option<Time>| deadline.is_some_and(|at| at <= cx.now);
                self.poll_applications(step, |port| is_due(port.deadline()));
                if is_due(self.agent.deadline()) {
                    self.step_agent(step, Input::Tick);
                }
            }
            Input::Start | Input::Link { .. } => {}
        }

        // The agent, the node and the shutdown can each give the others more work.
        loop {
            while let Some(command) = step.to_agent.pop_front() {
                self.step_agent(step, Input::Command(command));
            }

            if let Some(Shutdown::RevokingLeases(_)) = self.shutdown {
                self.presence.clear();
            }
            self.poll_node(step, None);

            match self.advance_shutdown(step) {
                Some(next) => self.shutdown = Some(next),
                None if step.to_agent.is_empty() => break,
                None => {}
            }
        }

        self.check_invariants();
        step.events.drain(..).for_each(|event| fx.emit(event));
    }

    fn deadline(&self) -> Option<Time> {
        let shutdown = match self.shutdown {
            Some(Shutdown::Done) => return None,
            Some(Shutdown::HandingOver(until) | Shutdown::RevokingLeases(until)) => Some(until),
            Some(Shutdown::ServingReplicas(until)) => until.or(Some(self.trusts_view_until)),
            Some(Shutdown::StoppingPrograms) | None => None,
        };
        let ports = self.applications.values().map(|(port, _)| port).chain([&self.port]);
        ports.map(Port::deadline).fold(earliest(shutdown, self.agent.deadline()), earliest)
    }
}
