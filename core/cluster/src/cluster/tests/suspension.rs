//! Tests of promises across removals and journal rollbacks.

use alloc::boxed::Box;

use super::*;
use crate::log::{Ballot, Position};

fn ballot(number: u64, n: usize) -> Ballot {
    Ballot { number, node: id(n) }
}

/// Sends a `Prepare` from a candidate to a voter, and returns the voter's promised ballot
/// afterwards.
fn send_prepare(
    net: &mut Net,
    cluster: ClusterId,
    (from, voter): (usize, usize),
    ballot: Ballot,
) -> Ballot {
    let last = Box::new(Position::ZERO);
    let prepare = log::Message::Prepare { ballot, last, commit: 0, released: None };
    let message = Message { cluster, body: Body::Log(prepare) };
    net.step(voter, Input::Message { from: id(from), message });
    net.hosts[voter].cluster.log().promised()
}

/// A node has been added again and makes a promise as a member, before a lagging peer notifies it
/// of the earlier removal. If it discarded the promise with its other state, a lower ballot could
/// commit entries that the higher ballot then overwrites.
#[test]
fn a_promise_survives_a_removal() {
    for restarts in [false, true] {
        let mut net = Net::cluster(4);
        let cluster = net.hosts[3].cluster.id().unwrap();
        net.isolate(3, true);
        net.run_ms(2_000);
        let higher = ballot(90, 1);
        assert_eq!(send_prepare(&mut net, cluster, (1, 3), higher), higher);
        let removed = Message { cluster, body: Body::Removed { at: 1_000 } };
        net.step(3, Input::Message { from: id(2), message: removed });
        assert_eq!(net.hosts[3].cluster.id(), None);
        if restarts {
            net.restart(3);
            net.isolate(3, true);
        }
        let join = Message { cluster, body: Body::Join { since: 1_001 } };
        net.step(3, Input::Message { from: id(0), message: join });
        assert_eq!(net.hosts[3].cluster.id(), Some(cluster));
        net.run_ms(2_000);
        assert_eq!(send_prepare(&mut net, cluster, (0, 3), ballot(80, 0)), higher);
    }
}

/// Promises made in one cluster do not apply in another.
#[test]
fn another_cluster_begins_without_promises() {
    let mut net = Net::cluster(2);
    assert!(net.ask(0, 5_000, Request::Remove { node: id(1) }).is_ok());
    net.run_ms(1_000);
    assert_ne!(net.hosts[1].cluster.log().promised(), Ballot::ZERO);
    net.crash(0);
    for restarts in [false, true] {
        if restarts {
            net.restart(1);
        } else {
            net.step(1, Input::Command(Command::Init { ticket: 900 }));
        }
        net.run_ms(2_000);
        assert_eq!(net.hosts[1].cluster.log().promised().number, 1 + u64::from(restarts));
    }
}

/// A leader or follower stops voting when its disk turns out to have been rolled back.
#[test]
fn a_rolled_back_node_stops_voting() {
    for leads in [true, false] {
        let mut net = Net::cluster(3);
        let old = if leads { net.leader() } else { net.follower() };
        let late = net.send(old, 5_000, Request::Change(put("late", "v")));
        net.step(old, Input::Command(Command::StandAside));
        assert!(matches!(net.hosts[old].answers[&late], Err(Error::Unknown(_))));
        assert!(net.hosts[old].events.contains(&Event::StandsAside));
        assert_eq!(net.put(old, "k"), Err(Error::OldCopy));
        let (written, promised) =
            (net.hosts[old].records.len(), net.hosts[old].cluster.log().promised());
        net.run_ms(1_000);
        let others: Vec<usize> = (0..3).filter(|n| *n != old).collect();
        assert!(net.put(others[0], "k").is_ok(), "the other nodes still accept writes");
        net.crash(others[0]);
        net.run_ms(2_000);
        assert!(
            net.hosts[others[1]].cluster.leads(net.now).is_none(),
            "the suspended node does not vote"
        );
        assert_eq!(net.hosts[old].records.len(), written);
        assert_eq!(net.hosts[old].cluster.log().promised(), promised);
        assert_eq!(net.hosts[old].cluster.stands_aside(), Some(SuspensionState::Member));
        // Either the operator confirms that the disk is current, or the node is removed and added
        // again.
        if leads {
            net.step(old, Input::Command(Command::TakePart));
            net.run_ms(2_000);
            assert!(net.put(old, "k").is_ok());
            net.restart(others[0]);
        } else {
            net.restart(others[0]);
            net.run_ms(2_000);
            assert!(net.ask(others[0], 5_000, Request::Remove { node: id(old) }).is_ok());
            net.run_ms(HELLO_MS + 100);
            let add = Request::Add { node: id(old), seat: MemberRole::Voter };
            assert!(net.ask(others[0], 5_000, add).is_ok());
        }
        assert_eq!(net.hosts[old].cluster.stands_aside(), None);
        net.assert_equal();
    }
}
