//! The simulated processes: the network side of etcd, and nodes with a backend and lock candidates.

use bytes::Bytes;
use quorate_core::client::{self, Campaign, Candidate, Port, Stage};
use quorate_core::cluster::ClusterId;
use quorate_core::etcd::api::{Call, Failure, Response};
use quorate_core::etcd::{self, Backend, Config};
use quorate_core::machine::sorted::{SortedMap, SortedSet};
use quorate_core::machine::{Cx, Effects, Events, Input, Machine, Never, NodeId, Time, earliest};

pub(super) const LOCKS: [&str; 2] = ["a", "a/b"];
/// The TTL for each lock. etcd has only whole seconds.
const TTL_MS: [u64; 2] = [2_000, 2_900];
/// The scenario's own tickets and watch ids are below this, and the candidates' above.
const CANDIDATE_IDS: u64 = 1 << 32;

/// A message on a connection, which delivers in order and without gaps, or not at all.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Segment {
    connection: u64,
    sequence: u64,
    call: u64,
    body: Body,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum Body {
    Call(Call),
    Response(Result<Response, Failure>),
}

/// A call that has reached etcd.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) struct Caller {
    pub(super) node: NodeId,
    pub(super) connection: u64,
    call: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Command {
    /// Makes etcd report this event, after a delay.
    Echo(Event),
    Respond(Caller, Result<Response, Failure>),
    Client(client::Call),
    /// Enters or leaves the campaign for a lock: its index, and the priority.
    Campaign(usize, u8),
    Leave(usize),
    /// Acknowledges an update of the watch with this id.
    Taken(u64),
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Event {
    Received(Caller, Call),
    /// A call that was delayed in etcd is executed now.
    Delayed(Caller, Call),
    Tick,
    Client(client::Response),
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Process {
    pub(super) node: Option<Box<Node>>,
    /// The numbers of segments sent and received on each connection.
    connections: SortedMap<u64, (u64, u64)>,
}

#[derive(Clone, Debug)]
pub(super) struct Node {
    etcd: NodeId,
    pub(super) backend: Backend,
    connection: u64,
    /// The member of the current connection.
    member: Option<usize>,
    /// The calls that have neither ended nor been cancelled.
    pub(super) calls: SortedSet<u64>,
    /// The cluster and the availability that were reported last.
    pub(super) reported: (Option<ClusterId>, bool),
    port: Port,
    pub(super) candidates: [Option<Candidate>; LOCKS.len()],
}

impl Process {
    pub(super) fn node(me: NodeId, etcd: NodeId) -> Process {
        let backend = Backend::new(Config { members: 3, known_revision: 0 });
        let port = Port::new(me, CANDIDATE_IDS);
        let (connection, member, calls, reported, candidates) = Default::default();
        let node = Node { etcd, backend, connection, member, calls, reported, port, candidates };
        Process { node: Some(Box::new(node)), ..Process::default() }
    }

    fn send(
        &mut self,
        Caller { node, connection, call }: Caller,
        body: Body,
        fx: &mut dyn Effects<Self>,
    ) {
        let (sent, _) = self.connections.entry(connection).or_default();
        fx.send_now(node, Segment { connection, sequence: *sent, call, body });
        *sent += 1;
    }

    /// Steps the backend and the candidates until both are at rest.
    fn run(&mut self, mut cx: Cx, input: Input<Backend>, fx: &mut dyn Effects<Self>) {
        let Some(mut node) = self.node.take() else { return };
        let mut inputs = std::collections::VecDeque::from([input]);
        node.poll(cx.now, None, &mut inputs);
        while let Some(input) = inputs.pop_front() {
            let mut events = Events::<Backend>::default();
            cx.entropy = cx.entropy.wrapping_add(1);
            node.backend.handle(cx, input, &mut events);
            for event in events.0 {
                match event {
                    etcd::Event::Connect(member) => {
                        let failed = node.member.replace(member);
                        assert!(failed != Some(member), "after a failure, another member is tried");
                        node.connection = cx.entropy;
                    }
                    etcd::Event::Call(call, body) => {
                        node.calls.insert(call);
                        let to = Caller { node: node.etcd, connection: node.connection, call };
                        self.send(to, Body::Call(body), fx);
                    }
                    etcd::Event::Client(response) => {
                        if let client::Response::Watched(watch @ CANDIDATE_IDS.., _) = response {
                            inputs.push_back(Input::Command(etcd::Command::Taken {
                                watch,
                                count: 1,
                            }));
                        }
                        match response.id() < CANDIDATE_IDS {
                            true => fx.emit_now(Event::Client(response)),
                            false => node.poll(cx.now, Some(response), &mut inputs),
                        }
                    }
                    etcd::Event::Cancel(call) => drop(node.calls.remove(&call)),
                    etcd::Event::Changed { cluster, is_available } => {
                        let before = std::mem::replace(&mut node.reported, (cluster, is_available));
                        assert!(before != node.reported, "an event reports a change");
                    }
                }
            }
        }
        self.node = Some(node);
    }

    fn on_command(&mut self, cx: Cx, command: Command, fx: &mut dyn Effects<Self>) {
        match (command, &mut self.node) {
            (Command::Echo(event), _) => return fx.emit_now(event),
            (Command::Respond(to, result), _) => return self.send(to, Body::Response(result), fx),
            (Command::Client(call), _) => {
                return self.run(cx, Input::Command(etcd::Command::Client(call)), fx);
            }
            (Command::Taken(watch), _) => {
                return self.run(cx, Input::Command(etcd::Command::Taken { watch, count: 1 }), fx);
            }
            (Command::Campaign(lock, priority), Some(node)) => {
                let campaign =
                    Campaign { priority, ..Campaign::new(Bytes::from(LOCKS[lock]), TTL_MS[lock]) };
                node.candidates[lock].get_or_insert_with(|| Candidate::new(campaign));
            }
            (Command::Leave(lock), Some(node)) => {
                if let Some(candidate) = &mut node.candidates[lock] {
                    node.port.step(cx.now, None, |_| ());
                    candidate.leave(&mut node.port);
                }
            }
            _ => {}
        }
        self.run(cx, Input::Tick, fx);
    }
}

impl Node {
    fn poll(
        &mut self,
        now: Time,
        response: Option<client::Response>,
        inputs: &mut impl Extend<Input<Backend>>,
    ) {
        self.port.step(now, response, |port| {
            for candidate in self.candidates.iter_mut().flatten() {
                candidate.poll(port);
                if matches!(candidate.stage(), Stage::Failed(_)) {
                    candidate.leave(port);
                }
            }
        });
        for slot in &mut self.candidates {
            slot.take_if(|candidate| matches!(candidate.stage(), Stage::Left(_)));
        }
        inputs.extend(
            self.port.take_calls().into_iter().map(etcd::Command::Client).map(Input::Command),
        );
    }
}

impl Machine for Process {
    type Message = Segment;
    type Record = Never;
    type Command = Command;
    type Event = Event;

    fn restore(&mut self, record: Never) {
        match record {}
    }

    fn handle(&mut self, cx: Cx, input: Input<Self>, fx: &mut dyn Effects<Self>) {
        match input {
            Input::Start => self.run(cx, Input::Start, fx),
            Input::Tick => self.run(cx, Input::Tick, fx),
            Input::Command(command) => self.on_command(cx, command, fx),
            Input::Link { .. } => {}
            Input::Message { from, message: Segment { connection, sequence, call, body } } => {
                // A restarted process has none of its earlier connections.
                let is_known = self.node.is_none() || self.connections.contains_key(&connection);
                let received =
                    is_known.then(|| &mut self.connections.entry(connection).or_default().1);
                let Some(received) = received.filter(|it| **it == sequence) else { return };
                *received += 1;
                match body {
                    Body::Call(body) => {
                        fx.emit_now(Event::Received(Caller { node: from, connection, call }, body));
                    }
                    Body::Response(result) => {
                        if !matches!(result, Ok(Response::Events(_))) {
                            self.node.iter_mut().for_each(|node| _ = node.calls.remove(&call));
                        }
                        self.run(cx, Input::Command(etcd::Command::Response(call, result)), fx);
                    }
                }
            }
        }
    }

    fn deadline(&self) -> Option<Time> {
        self.node.as_ref().and_then(|node| earliest(node.backend.deadline(), node.port.deadline()))
    }

    fn check(&self) {
        self.node.iter().for_each(|node| node.backend.check());
    }
}
