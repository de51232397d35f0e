//! A complete node that joins a small mesh of simulated peers: members, mirrors, invitees,
//! non-members and removed members. The peers connect, disconnect, move, go silent and send invalid
//! data, and the node occasionally restarts. [`properties`] checks who is admitted and
//! disconnected, [`addresses`] what is dialled and shared, and [`writes`] which writes wait.

mod actions;
mod addresses;
mod peers;
mod properties;
mod writes;

use std::collections::{BTreeSet, VecDeque};

use quorate_core::machine::sorted::SortedMap;
use quorate_core::machine::{Input, Machine, NodeId, Recorded};
use quorate_core::node::{Command, Config, Event, Message, Node, Record, StoreRecord};
use quorate_core::{detector, gap, handshake, sync, transfer};

use super::environment::{BenchEnv, address, verify_stub};
pub(crate) use actions::Turn;
pub(super) use actions::{TURNED, TURNS};
use peers::SimulatedPeers;
pub(super) use properties::MARKS;
use properties::Observer;

#[derive(Clone, Debug)]
pub(super) struct ConnectionBench {
    node: Node,
    observer: Observer,
    cast: SimulatedPeers,
    /// The node's record log, without the records that it has deleted.
    log: SortedMap<u64, StoreRecord>,
    /// The session id and nonce of the last `Hello` to each connected peer.
    greeted: SortedMap<NodeId, (u64, u64)>,
    /// Peers that answer nothing. `dull` peers answer only pings.
    mute: BTreeSet<NodeId>,
    dull: BTreeSet<NodeId>,
    /// Whether all peers answer only pings, so that a joining node never catches up.
    are_dull: bool,
    /// Number of floods of bad signatures still allowed. Each takes as long as the rest of the run.
    floods: u64,
    tickets: u64,
}

impl ConnectionBench {
    pub(super) fn new(env: &mut BenchEnv, floods: u64) -> ConnectionBench {
        let cast = SimulatedPeers::new(env);
        let config =
            Config { identity: cast.own(), verify: verify_stub, address: None, suspect: false };
        let node = Node::new(config);
        let (log, greeted, mute, dull) = Default::default();
        let are_dull = env.one_in(4);
        let mut links = ConnectionBench {
            node,
            observer: Observer::default(),
            cast,
            log,
            greeted,
            mute,
            dull,
            are_dull,
            floods,
            tickets: 0,
        };
        links.restart(env);
        if env.one_in(2) {
            links.command(env, Command::Found);
        }
        links.join(env, 0);
        links
    }

    pub(super) fn restart(&mut self, env: &mut BenchEnv) {
        let (address, suspect) = (Some(address(env)), !self.log.is_empty() && env.one_in(6));
        self.observer.restarts(suspect);
        self.observer.addresses.own.clone_from(&address);
        self.node =
            Node::new(Config { identity: self.cast.own(), verify: verify_stub, address, suspect });
        self.log.values().for_each(|record| self.node.restore(Record::Store(record.clone())));
        self.greeted.clear();
        self.step(env, Input::Start);
    }

    pub(super) fn act(&mut self, env: &mut BenchEnv, turn: Option<Turn>) {
        let turn = turn.unwrap_or_else(|| Turn::draw(env));
        self.take(env, turn);
        self.node.check();
        self.observer.check_status(&self.node);
        self.observer.addresses.check_log(&self.log);
    }

    fn command(&mut self, env: &mut BenchEnv, command: Command) -> Vec<(NodeId, Message)> {
        self.step(env, Input::Command(command))
    }

    fn receive(
        &mut self,
        env: &mut BenchEnv,
        from: NodeId,
        message: Message,
    ) -> Vec<(NodeId, Message)> {
        self.step(env, Input::Message { from, message })
    }

    /// Runs one step and all immediate responses of the host and peers. Returns the messages that
    /// the node sent.
    fn step(&mut self, env: &mut BenchEnv, input: Input<Node>) -> Vec<(NodeId, Message)> {
        let (mut inputs, mut sent) = (VecDeque::from([input]), Vec::new());
        while let Some(input) = inputs.pop_front() {
            let did = env.step(self.node.id(), &mut self.node, input.clone());
            self.observer.check(env, &input, &did, &self.node);
            if let Input::Link { peer, up: false } = input {
                self.greeted.remove(&peer);
            }
            for (to, message) in &did.sent {
                let answer = self.answer(env, *to, message);
                inputs.extend(answer.map(|message| Input::Message { from: *to, message }));
            }
            self.host(&did, &mut inputs);
            sent.extend(did.sent);
        }
        sent
    }

    fn host(&mut self, did: &Recorded<Node>, inputs: &mut VecDeque<Input<Node>>) {
        for record in &did.records {
            if let Record::Store(record) = record {
                self.log.insert(record.position, record.clone());
            }
        }
        for event in &did.events {
            match event {
                Event::Forget(position) => drop(self.log.remove(position)),
                Event::Disconnect { peer, .. } => {
                    inputs.push_front(Input::Link { peer: *peer, up: false });
                }
                Event::Read { ticket, positions } => {
                    let bodies = positions.iter().map(|at| self.log.get(at)?.entry()).collect();
                    inputs.push_back(Input::Command(Command::Bodies { ticket: *ticket, bodies }));
                }
                _ => {}
            }
        }
    }

    /// Returns the response of a peer that has no more entries than the node.
    fn answer(&mut self, env: &BenchEnv, peer: NodeId, message: &Message) -> Option<Message> {
        Some(match *message {
            Message::Handshake(handshake::Message::Hello { nonce, ref introduction }) => {
                self.greeted.insert(peer, (introduction.session, nonce));
                return None;
            }
            _ if self.mute.contains(&peer) => return None,
            Message::Detector(detector::Message::Ping { nonce }) => {
                Message::Detector(detector::Message::Pong { nonce, wall: env.wall() })
            }
            _ if self.are_dull || self.dull.contains(&peer) => return None,
            Message::Sync(sync::Message { session, turn, .. }) => {
                Message::Sync(sync::Message { session, turn, body: sync::Body::Same })
            }
            Message::Gap(gap::Message::Want { author, from, .. }) => {
                Message::Gap(gap::Message::NotHeld { author, from })
            }
            Message::Transfer(transfer::Message::Page { serial, .. }) => {
                Message::Transfer(transfer::Message::Ack { serial })
            }
            _ => return None,
        })
    }
}
