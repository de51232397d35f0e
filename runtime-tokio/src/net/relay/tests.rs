//! Tests with two nodes that cannot reach each other, and relays that both can reach. Time is
//! paused, and advances only when all tasks are waiting.

use quorate_machine::sorted::SortedMap;
use tokio::io::DuplexStream;

use super::*;
use crate::net::connect::tests::{Pipes, Process, ping};

/// An address at which no node listens.
const UNREACHABLE: &str = "nowhere";

/// The mesh's members and their addresses.
#[derive(Clone, Default)]
struct AddressBook(Arc<Mutex<SortedMap<NodeId, String>>>);

impl AddressBook {
    fn write(&self, process: &Process, address: &str) {
        self.0.lock().unwrap().insert(process.id(), address.to_owned());
    }
}

impl Members for AddressBook {
    async fn has(&self, node: NodeId) -> bool {
        self.0.lock().unwrap().contains_key(&node)
    }

    async fn address(&self, node: NodeId) -> Option<String> {
        self.0.lock().unwrap().get(&node).cloned()
    }

    async fn dial(&self, _: NodeId, _: String) {}
}

struct TestMesh {
    book: AddressBook,
    processes: Vec<Process>,
    /// Streams between neighbours, which keep their connections open.
    links: Vec<Stream<DuplexStream>>,
}

impl TestMesh {
    /// Starts `relays` processes between two end processes. The ends can reach only the relays.
    async fn of(relays: u8) -> TestMesh {
        let net = Pipes::new(10, 100_000);
        let processes: Vec<_> =
            (1..=relays + 2).map(|seed| Process::start(&net, seed, false)).collect();
        let addresses = AddressBook::default();
        for process in &processes {
            addresses.write(process, UNREACHABLE);
            let dialler = &process.dialler;
            let dialler = Dialler {
                net: dialler.net.clone(),
                identity: dialler.identity.clone(),
                rooms: dialler.rooms.clone(),
                limit: dialler.limit,
                pulse: dialler.pulse,
            };
            tokio::spawn(serve(dialler, addresses.clone()));
        }
        let mut links = Vec::new();
        for relay in &processes[1..=relays.into()] {
            for end in [&processes[0], &processes[usize::from(relays) + 1]] {
                let mut link = end.open(relay, "echo").await;
                ping(&mut link).await;
                links.push(link);
            }
        }
        TestMesh { book: addresses, processes, links }
    }

    fn ends(&self) -> [&Process; 2] {
        [&self.processes[0], self.processes.last().unwrap()]
    }
}

#[tokio::test(start_paused = true)]
async fn two_nodes_connect_through_a_common_peer() {
    let mesh = TestMesh::of(1).await;
    for [one, other] in [mesh.ends(), {
        let [one, other] = mesh.ends();
        [other, one]
    }] {
        let mut stream = one.open_at(UNREACHABLE, other, "echo").await.unwrap();
        assert_eq!(stream.relay(), Some(mesh.processes[1].id()));
        ping(&mut stream).await;
        let mut second = one.open_at(UNREACHABLE, other, "echo").await.unwrap();
        ping(&mut second).await;
        assert_eq!(
            (one.connections(other), other.connections(one)),
            (1, 1),
            "the streams should share one connection"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_relay_that_is_gone_is_replaced() {
    let mut mesh = TestMesh::of(2).await;
    let [one, other] = mesh.ends();
    let mut stream = one.open_at(UNREACHABLE, other, "echo").await.unwrap();
    ping(&mut stream).await;
    let relay = stream.relay().unwrap();
    let at = mesh.processes.iter().position(|process| process.id() == relay).unwrap();
    mesh.processes[at].dialler.rooms.lines.stop();
    let mut rest = Vec::new();
    assert!(
        stream.read_to_end(&mut rest).await.is_err(),
        "the stream should fail when its relay stops"
    );
    mesh.links.clear();
    let [one, other] = mesh.ends();
    let mut stream = one.open_at(UNREACHABLE, other, "echo").await.unwrap();
    assert_ne!(stream.relay(), Some(relay));
    ping(&mut stream).await;
}

/// Runs two trials, in each of which one of two relays loses its connection to the target. Returns
/// how often the target was still reached.
async fn reached_though_a_relay_has_lost_it() -> usize {
    let mut reached = 0;
    for lost in [1, 3] {
        let mut mesh = TestMesh::of(2).await;
        drop(mesh.links.remove(lost));
        sleep(MAX_DIRECT).await;
        let [one, other] = mesh.ends();
        reached += usize::from(one.open_at(UNREACHABLE, other, "echo").await.is_ok());
    }
    reached
}

#[tokio::test(start_paused = true)]
async fn a_relay_that_lost_the_target_is_skipped() {
    assert_eq!(reached_though_a_relay_has_lost_it().await, 2);
    if !quorate_machine::limits::CAN_VARY {
        return crate::not_run::needs("a build with planted bugs");
    }
    quorate_machine::planted::plant(Some(&crate::planted::lost_relay_is_counted_on));
    assert_eq!(reached_though_a_relay_has_lost_it().await, 1, "the planted bug should be detected");
}

#[tokio::test(start_paused = true)]
async fn a_direct_connection_replaces_the_relayed_one() {
    let mesh = TestMesh::of(1).await;
    let [one, other] = mesh.ends();
    let mut stream = one.open_at(UNREACHABLE, other, "echo").await.unwrap();
    ping(&mut stream).await;
    sleep(MAX_DIRECT).await;
    ping(&mut stream).await;
    mesh.book.write(other, &other.at.to_string());
    let mut rest = Vec::new();
    let moved = timeout(2 * MAX_DIRECT, stream.read_to_end(&mut rest)).await;
    assert!(moved.unwrap().is_err(), "streams on the relayed connection should be closed");
    let mut stream = one.open_at(UNREACHABLE, other, "echo").await.unwrap();
    assert_eq!(stream.relay(), None);
    ping(&mut stream).await;
    assert_eq!(one.connections(other), 1);
}

#[tokio::test(start_paused = true)]
async fn a_slow_but_reachable_peer_is_not_dialled_through_a_relay() {
    let mesh = TestMesh::of(1).await;
    let [one, other] = mesh.ends();
    let (at, _coming) = one.dialler.net.mute();
    assert!(one.open_at(&at, other, "echo").await.is_err());
    assert_eq!(one.connections(other), 0);
}

#[tokio::test(start_paused = true)]
async fn non_members_are_not_relayed_in_either_direction() {
    let mesh = TestMesh::of(1).await;
    let [one, other] = mesh.ends();
    mesh.book.0.lock().unwrap().remove(&one.id());
    for (from, to) in [(one, other), (other, one)] {
        assert!(from.open_at(UNREACHABLE, to, "echo").await.is_err());
    }
}

#[test]
fn circuits_are_limited_per_requester() {
    let circuits = Circuits::default();
    let node = |n: u16| NodeId([n as u8; 32]);
    let greedy: Vec<_> = (0..100).map_while(|_| circuits.enter(node(0))).collect();
    assert_eq!(greedy.len(), MAX_CIRCUITS_EACH);
    let all: Vec<_> = (0..400).filter_map(|n| circuits.enter(node(1 + n % 200))).collect();
    assert_eq!(all.len(), MAX_CIRCUITS - MAX_CIRCUITS_EACH);
    drop(greedy);
    assert!(circuits.enter(node(0)).is_some(), "closed circuits should free their slots");
    drop(all);
    assert!(circuits.0.lock().unwrap().is_empty());
}
