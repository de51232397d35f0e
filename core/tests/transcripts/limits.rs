//! Boundary tests of the limits on input from peers and from local clients.

use quorate_core::gossip::{MAX_NEWS, MAX_WORD, Word};
use quorate_core::machine::NodeId;
use quorate_core::node::{
    Command, Contact, Disconnect, Event, MAX_WAITING_WRITES, Message, SMALL_MESH,
};
use quorate_core::overlay::LINKS;
use quorate_core::store::{Change, WriteError};
use quorate_core::transfer::{self, PAGE_ENTRIES};

use crate::net::Net;
use crate::promises::{foreign_entries, written};
use crate::{A, B};

/// Returns an announcement (IHAVE) of `count` chains.
fn announcement(count: usize) -> Message {
    let author = |n: usize| {
        let mut id = [9; 32];
        id[..8].copy_from_slice(&n.to_be_bytes());
        NodeId(id)
    };
    Message::Word(Word((0..count).map(|n| (author(n), 1)).collect()))
}

fn page(count: usize) -> Message {
    let entries = foreign_entries(count).0;
    Message::Transfer(transfer::Message::Page { serial: 1, entries, last: true })
}

#[test]
fn an_oversized_message_disconnects_its_sender() {
    for (most, message) in [
        (MAX_WORD, announcement as fn(usize) -> Message),
        (MAX_NEWS, |count| Message::News(foreign_entries(count))),
        (PAGE_ENTRIES, page),
    ] {
        for (count, is_malformed) in [(most, false), (most + 1, true)] {
            let mut net = Net::mesh(2);
            let a = net.node(A).id();
            net.take_events(A);
            net.send(B, a, message(count));
            net.run_ms(20);
            let malformed = |event: &Event| {
                matches!(event, Event::Disconnect { reason: Disconnect::Malformed, .. })
            };
            assert_eq!(net.take_events(A).iter().any(malformed), is_malformed, "{count}");
        }
    }
}

#[test]
fn the_write_queue_at_startup_is_bounded() {
    let mut net = Net::mesh(2);
    let log = net.backup(A);
    net.restart(A, log);
    for _ in 0..MAX_WAITING_WRITES {
        assert_eq!(written(&mut net, A), None);
    }
    assert_eq!(written(&mut net, A), Some(Err(WriteError::Busy)));
}

#[test]
fn a_new_node_dials_few_of_many_contacts() {
    let dialled = |list_sizes: &[u8]| {
        let mut net = Net::new(1);
        net.command(A, Command::Found);
        net.newcomer();
        let (guest, ticket) = (net.node(B).id(), net.ticket(A, B));
        net.write(A, vec![Change::Invite { node: guest }]);
        net.mute_stores(true);
        net.join(B, ticket);
        net.link(A, B);
        net.run_ms(100);
        net.take_events(B);
        net.mute_stores(false);
        for (list, count) in (0..).zip(list_sizes) {
            let contact = |n| Contact {
                node: NodeId([list * 64 + n; 32]),
                address: format!("10.0.{list}.{n}:1"),
            };
            net.send(A, guest, Message::Contacts((0..*count).map(contact).collect()));
        }
        net.run_ms(20);
        net.take_events(B).iter().filter(|event| matches!(event, Event::Dial { .. })).count()
    };
    assert_eq!(
        [dialled(&[20]), dialled(&[20, 20, 20]), dialled(&[64, 64])],
        [20, SMALL_MESH, LINKS / 2]
    );
}
