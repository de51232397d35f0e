//! Complete nodes on a stage: their host, the formatting of their messages, and shared test
//! helpers.

use std::collections::BTreeSet;

use bytes::Bytes;
use quorate_core::checkpoint::{self, Certificate};
use quorate_core::entry::Entry;
use quorate_core::identity::{Identity, verify};
use quorate_core::invitation::Invitation;
use quorate_core::node::{
    Body, Command, Config, Contact, Event, Message, Node, Record, StoreRecord,
};
use quorate_core::store::Change;
use quorate_core::{content, detector, providers};

use crate::A;
use crate::brief::{Brief, name};
use crate::stage::{Host, LATENCY_MS, Stage};
use crate::words::reading;

/// Routine messages that every link carries. They are only counted here, and other transcripts show
/// them in full.
const ROUTINE: [&str; 16] = [
    "Ping", "Pong", "hello", "welcome", "offer", "same", "cells", "whole", "tell", "differ",
    "wants", "ask", "fetch", "InSync", "Sums", "Shuffled",
];

/// The only blob that a test host can have.
pub(crate) const BLOB: &[u8] = b"a long value";

#[derive(Default)]
pub(crate) struct Nodes {
    /// See [`Node::count_few`].
    pub(crate) few: Option<(usize, usize)>,
    /// The nodes whose hosts suspect a disk rollback.
    pub(crate) suspect: BTreeSet<usize>,
    /// Whether only the test creates links. If so, a node's attempts to dial have no effect.
    pub(crate) manual_links: bool,
}

fn address(n: usize) -> String {
    format!("{}:1", name(n).to_ascii_lowercase())
}

impl Host for Nodes {
    type Machine = Node;

    fn machine(&self, n: usize, identities: &[Identity]) -> Node {
        let (identity, suspect) = (identities[n].clone(), self.suspect.contains(&n));
        let mut node = Node::new(Config { identity, verify, address: Some(address(n)), suspect });
        self.few.into_iter().for_each(|(small, speakers)| node.count_few(small, speakers));
        node
    }

    fn serve(stage: &mut Stage<Nodes>, n: usize, event: Event) {
        match event {
            Event::Read { ticket, positions } => {
                let bodies = positions.iter().map(|position| stage.entry(n, *position)).collect();
                stage.answer(n, 0, Command::Bodies { ticket, bodies });
            }
            Event::Forget(position) => stage.seats[n].disk.retain(|it| !is_at(it, position)),
            Event::Replace(record) => {
                let position = record.position;
                *stage.stored(n, position) = record;
            }
            Event::Dial { contact, .. } if !stage.host.manual_links => {
                let peer = stage.seat_of(contact.node);
                stage.later(LATENCY_MS, move |stage| stage.link(n, peer));
            }
            Event::Disconnect { peer, .. } | Event::Release(peer) => {
                // Let the messages in flight arrive first.
                let peer = stage.seat_of(peer);
                stage.later(LATENCY_MS, move |stage| stage.unlink(n, peer));
            }
            Event::Content(content::Event::Read { peer, content, part }) => {
                let bytes = Some(Bytes::from_static(BLOB));
                let read = content::Command::Read { peer, content, part, bytes };
                stage.answer(n, 0, Command::Content(read));
            }
            _ => {}
        }
    }

    fn message(brief: &mut Brief, message: &Message) -> String {
        match message {
            Message::Detector(detector::Message::Ping { .. }) => "Ping".to_owned(),
            Message::Detector(detector::Message::Pong { .. }) => "Pong".to_owned(),
            Message::Sync(message) => brief.words.sync(&message.body),
            Message::Checkpoint(message) => of_checkpoint(brief, message),
            Message::Providers(providers::Message::Sums(_)) => "Sums".to_owned(),
            Message::Providers(message) => brief.of(message),
            Message::Overlay(message) => brief.of(message),
            Message::Content(message) => brief.of(message),
            Message::Tree(quorate_core::gossip::tree::Message::Brief(heights)) => {
                let heights: Vec<u64> = heights.iter().map(|(_, height)| *height).collect();
                format!("Brief {heights:?}")
            }
            Message::Tree(message) => brief.of(message),
            Message::Cluster(message) => format!("cluster: {}", brief.of(&message.body)),
            other => brief.words.message(other).unwrap_or_default(),
        }
    }

    fn record(brief: &mut Brief, record: &Record) -> String {
        match record {
            Record::Store(record) => stored(brief, record),
            Record::Cluster(_) => "journal".to_owned(),
        }
    }

    fn command(brief: &mut Brief, command: &Command) -> String {
        match command {
            Command::Bodies { .. } => "has read".to_owned(),
            Command::Join { contacts, .. } => format!("Join by {}", brief.of(contacts)),
            Command::Write { changes, .. } => format!("Write{}", brief.of(changes)),
            Command::Content(command) => brief.of(command),
            Command::Providers(command) => brief.of(command),
            Command::Load { part, .. } => match part {
                checkpoint::Part::Of(_) => "Load the certificate".to_owned(),
                checkpoint::Part::Page(page) => format!("Load {} entries", page.entries.len()),
                checkpoint::Part::End => "Load the end".to_owned(),
            },
            other => brief.of(other).replace("ticket 1, ", ""),
        }
    }

    fn event(brief: &mut Brief, event: &Event) -> String {
        match event {
            Event::Replace(record) => format!("Replace {}", stored(brief, record)),
            Event::Read { positions, .. } => format!("Read {positions:?}"),
            Event::Content(event) => brief.of(event),
            other => brief.of(other).replace("ticket 1, result ", "").replace("(contact ", "("),
        }
    }
}

fn is_at(record: &Record, position: u64) -> bool {
    matches!(record, Record::Store(record) if record.position == position)
}

fn stored(brief: &mut Brief, record: &StoreRecord) -> String {
    let what = match &record.body {
        Body::Entry(bytes) => brief.words.entries(std::slice::from_ref(bytes)),
        Body::Lasting(bytes) => {
            let link = Entry::decode(bytes.clone()).map(|entry| entry.link());
            format!("Lasting {}", brief.of(&link.ok()))
        }
        Body::Rest(rest) => {
            let marks: Vec<_> = rest.certificates.iter().map(|it| &it.checkpoint.marks).collect();
            let (marks, lasting) = (brief.of(&marks), brief.of(&rest.lasting));
            format!("Rest(on {marks}, lasting {lasting}, contacts {})", brief.of(&rest.contacts))
        }
        Body::Invitation(_) => "Invitation".to_owned(),
        other => brief.of(other),
    };
    format!("record {} {what}", record.position)
}

fn certificate(brief: &mut Brief, certificate: &Certificate) -> String {
    let Certificate { checkpoint, signatures } = certificate;
    let by: Vec<_> = signatures.iter().map(|(by, _)| by).collect();
    let (digest, marks) = (brief.of(&checkpoint.digest()), brief.of(&checkpoint.marks));
    let absent = match checkpoint.absent.is_empty() {
        true => String::new(),
        false => format!(", absent {}", brief.of(&checkpoint.absent)),
    };
    format!(
        "({digest} up to {marks}, {} retained{absent}, signed {})",
        checkpoint.entries,
        brief.of(&by)
    )
}

fn of_checkpoint(brief: &mut Brief, message: &checkpoint::Message) -> String {
    match message {
        checkpoint::Message::Proposed(it) => format!("Proposed{}", certificate(brief, it)),
        checkpoint::Message::Stable(it) => format!("Stable{}", certificate(brief, it)),
        checkpoint::Message::Page(page) => {
            let link =
                |(bytes, _): &(Bytes, _)| Entry::decode(bytes.clone()).ok().map(|it| it.link());
            format!("Page({})", brief.of(&page.entries.iter().map(link).collect::<Vec<_>>()))
        }
        other => brief.of(other),
    }
}

impl Stage<Nodes> {
    /// Creates `nodes` nodes, of which the first `members` form a fully connected mesh that is in
    /// sync.
    pub(crate) fn mesh(host: Nodes, members: usize, nodes: usize) -> Stage<Nodes> {
        let mut stage = Stage::new(host, nodes);
        stage.count(&ROUTINE);
        stage.ask(A, Command::Found);
        for n in 1..members {
            stage.invite(A, n);
            stage.run_ms(600);
        }
        // Wait until all nodes are writable and in sync.
        stage.run_ms(5_000);
        stage
    }

    /// Creates a small mesh in which all nodes are members.
    pub(crate) fn of(members: usize) -> Stage<Nodes> {
        Stage::mesh(Nodes::default(), members, members)
    }

    pub(crate) fn contact(&self, n: usize) -> Contact {
        Contact { node: self.id(n), address: address(n) }
    }

    pub(crate) fn invite(&mut self, inviter: usize, guest: usize) {
        self.change(inviter, Change::Invite { node: self.id(guest) });
        self.join(guest, inviter);
    }

    pub(crate) fn join(&mut self, guest: usize, by: usize) {
        let founding = self.machine(by).store().expect("the node has a store").founding();
        // Like a real ticket, include the contacts that the inviter knows.
        let others = self.machine(by).contacts().filter(|it| it.node != self.id(guest)).cloned();
        let contacts = std::iter::once(self.contact(by)).chain(others).collect();
        let invitation = Invitation::default();
        self.ask(guest, Command::Join { ticket: 1, founding, contacts, invitation });
    }

    pub(crate) fn change(&mut self, n: usize, change: Change) {
        self.ask(n, Command::Write { ticket: 1, changes: vec![change] });
    }

    /// Writes a value, and runs until the neighbours have received it.
    pub(crate) fn put(&mut self, n: usize, key: &'static str, value: &'static str) {
        self.change(n, Change::Put { key: key.into(), value: value.into() });
        self.run_ms(100);
    }

    pub(crate) fn prune(&mut self, n: usize, absent_after_ms: Option<u64>, propose: bool) {
        self.ask(n, Command::Prune { ticket: 1, older_than_ms: None, absent_after_ms, propose });
    }

    /// Records the value at a key. The store must not be encrypted.
    pub(crate) fn read(&mut self, n: usize, key: &str) {
        let entry = |at: u64| Entry::decode(self.entry(n, at).expect("kept")).expect("well-formed");
        let read = reading(self.machine(n).store().expect("the node has a store"), key, entry);
        self.note(n, "reads", &read);
    }

    pub(crate) fn entry(&self, n: usize, position: u64) -> Option<Bytes> {
        self.seats[n].disk.iter().find(|it| is_at(it, position)).and_then(Record::entry)
    }

    pub(crate) fn stored(&mut self, n: usize, position: u64) -> &mut StoreRecord {
        match self.seats[n].disk.iter_mut().find(|it| is_at(it, position)) {
            Some(Record::Store(record)) => record,
            _ => panic!("no record at {position}"),
        }
    }

    /// Damages the record of the last entry in a node's log.
    pub(crate) fn damage(&mut self, n: usize) {
        let last = self.seats[n].disk.iter_mut().rfind(|record| record.entry().is_some());
        if let Some(Record::Store(record)) = last {
            record.body = Body::Damaged;
        }
    }
}
