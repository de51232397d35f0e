//! A second instance of a node, started from its log outside the run. It gets a handshake and
//! snapshot requests to reveal how the node would behave after a restart. Its writes are discarded.

use quorate_core::checkpoint::{self, Certificate, Snapshot};
use quorate_core::entry::Entry;
use quorate_core::handshake::{self, Introduction};
use quorate_core::machine::sorted::SortedSet;
use quorate_core::machine::{Cx, Input, NodeId, Recorded};
use quorate_core::node::{Command, Contact, Event, Message, Node, Record};
use quorate_sim::{Log, View};

use super::Mesh;
use crate::memo::remembered;

/// The second instance, with its host.
pub(super) struct Probe<'a> {
    pub(super) node: Node,
    mesh: &'a Mesh,
    log: &'a Log<Record>,
    cx: Cx,
    host: Host,
}

/// The behaviour after startup that depends on more than the store's contents.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct StartupBehaviour {
    dials: SortedSet<Contact>,
    /// The invitation that the node presents in its handshake.
    shows: Vec<u8>,
    /// If there are several base checkpoints, whether the node can serve each one's snapshot.
    serves: Vec<bool>,
}

#[derive(Default)]
struct Host {
    reads: Vec<(u64, Vec<u64>)>,
    dials: SortedSet<Contact>,
    sent: Vec<Message>,
}

impl<'a> Probe<'a> {
    /// Starts `node`, which has been restored from the log of node `number`.
    pub(super) fn start(
        mesh: &'a Mesh,
        number: usize,
        node: Node,
        view: &View<'a, Mesh>,
    ) -> Probe<'a> {
        let (now, wall) = (view.monotonic(number), view.wall(number));
        let cx = Cx { me: node.id(), now, wall, entropy: 0 };
        let mut probe = Probe { node, mesh, log: view.log(number), cx, host: Host::default() };
        probe.handle(Input::Start);
        probe
    }

    fn handle(&mut self, input: Input<Node>) {
        self.cx.entropy += 1;
        let reads_before = self.node.log_reads();
        let out = Recorded::step(&mut self.node, self.cx, input);
        let reads = out.events.iter().filter(|it| matches!(it, Event::Read { .. })).count();
        assert_eq!(self.node.log_reads() - reads_before, reads as u64, "every read is counted");
        let host = &mut self.host;
        host.sent.extend(out.sent.into_iter().map(|(_, message)| message));
        for event in out.events {
            match event {
                Event::Read { ticket, positions } => host.reads.push((ticket, positions)),
                Event::Dial { contact, .. } => drop(host.dials.insert(contact)),
                Event::Undial(peer) => host.dials.retain(|contact| contact.node != peer),
                _ => {}
            }
        }
    }

    /// Answers the node's log reads until none is left.
    pub(super) fn read(&mut self) {
        while let Some((ticket, positions)) = self.host.reads.pop() {
            let body = |position| self.log.get(self.mesh.log_index(position, self.log)?)?.entry();
            let bodies = positions.into_iter().map(body).collect();
            self.handle(Input::Command(Command::Bodies { ticket, bodies }));
        }
    }

    /// Observes the node when a member connects. Any snapshot that it serves must be complete and
    /// match its checkpoint.
    pub(super) fn startup_behaviour(mut self) -> Result<StartupBehaviour, String> {
        let mut behaviour = StartupBehaviour {
            dials: std::mem::take(&mut self.host.dials),
            ..StartupBehaviour::default()
        };
        let Some(store) = self.node.store() else { return Ok(behaviour) };
        let (members, certificates) = (store.membership(), store.rest().certificates.clone());
        let mut others = members.iter().map(|(id, _)| *id).filter(|id| *id != self.cx.me);
        let peer = others.find(|id| members.is_active(id)).unwrap_or(NodeId([0xab; 32]));
        drop(others);
        self.handle(Input::Link { peer, up: true });
        let greeting = self.host.sent.drain(..).find_map(|sent| match sent {
            Message::Handshake(handshake::Message::Hello { nonce, introduction }) => {
                Some((nonce, introduction))
            }
            _ => None,
        });
        let Some((nonce, own)) = greeting else { return Ok(behaviour) };
        behaviour.shows = own.extension.clone();
        let introduction = Introduction { session: 1, address: None, ..own };
        let message = Message::Handshake(handshake::Message::Welcome { nonce, introduction });
        self.handle(Input::Message { from: peer, message });
        for certificate in certificates.iter().filter(|_| certificates.len() > 1) {
            behaviour.serves.push(self.serves(peer, certificate)?);
        }
        Ok(behaviour)
    }

    fn serves(&mut self, peer: NodeId, certificate: &Certificate) -> Result<bool, String> {
        let mut snapshot = Snapshot::new(certificate.clone(), self.cx.me, self.cx.now);
        let root = certificate.checkpoint.root;
        let wrong = |what: &dyn std::fmt::Display| {
            format!("a restarted node must serve only complete, valid snapshots: {what}")
        };
        while !snapshot.is_whole() {
            self.host = Host::default();
            let want = checkpoint::Message::Want { root, after: snapshot.after() };
            self.handle(Input::Message { from: peer, message: Message::Checkpoint(want) });
            if self.host.reads.is_empty() {
                return Ok(false);
            }
            self.read();
            let page = self.host.sent.drain(..).find_map(|message| match message {
                Message::Checkpoint(checkpoint::Message::Page(page)) => Some(page.entries),
                _ => None,
            });
            for (bytes, retained) in
                page.filter(|it| !it.is_empty()).ok_or_else(|| wrong(&"a page is missing"))?
            {
                let entry =
                    Entry::decode(bytes).map_err(|_| wrong(&"a page has an undecodable entry"))?;
                snapshot.take(&entry, &retained, 0, remembered).map_err(|error| wrong(&error))?;
            }
        }
        snapshot.check(self.mesh.founding.founder).map(|()| true).map_err(|error| wrong(&error))
    }
}
