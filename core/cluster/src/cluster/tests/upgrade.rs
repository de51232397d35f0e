//! Raising the feature level, and nodes that do not support it.

use super::net::LATENCY_US;
use super::*;
use crate::registry::Level;

const UPGRADE: Request = Request::Upgrade { level: 2 };

pub(super) fn advertise(net: &mut Net, node: usize, level: u8) {
    for n in (0..net.hosts.len()).filter(|n| *n != node) {
        net.step(n, Input::Command(Command::PeerLevel { peer: id(node), level }));
    }
}

#[test]
fn the_level_is_raised_once_every_member_supports_it_and_then_keeps_old_nodes_out() {
    let mut net = Net::new(5, Config::default());
    net.create_cluster(2);
    for (node, seat) in [(id(2), MemberRole::Witness), (id(3), MemberRole::Learner)] {
        assert!(net.ask(0, 5_000, Request::Add { node, seat }).is_ok());
    }
    (0..2).for_each(|node| advertise(&mut net, node, 2));
    for node in [2, 3] {
        assert_eq!(net.ask(1, 5_000, UPGRADE), Err(Error::WrongSeat(id(node))));
        advertise(&mut net, node, 2);
    }
    net.isolate(3, true);
    assert_eq!(net.ask(1, 5_000, UPGRADE), Err(Error::Unreachable(id(3))));
    net.isolate(3, false);
    assert!(net.hosts.iter().all(|host| host.cluster.levels().cluster == 1));
    advertise(&mut net, 3, 2);
    net.run_ms(500);
    assert!(net.ask(1, 5_000, UPGRADE).is_ok());
    net.run_ms(500);
    assert!(net.hosts[..4].iter().all(|host| host.cluster.levels().cluster == 2));
    let add = Request::Add { node: id(4), seat: MemberRole::Voter };
    assert_eq!(net.ask(1, 5_000, add.clone()), Err(Error::WrongSeat(id(4))));
    advertise(&mut net, 4, 2);
    assert!(net.ask(1, 5_000, add).is_ok());
}

/// Restarts a node as one that raises the level by itself.
fn upgrade(net: &mut Net, node: usize) {
    net.crash(node);
    let host = &mut net.hosts[node];
    (host.cluster, host.up) = (Cluster::new(net.config), true);
    host.records.iter().for_each(|record| host.cluster.restore(record.clone()));
    net.step(node, Input::Start);
    net.isolate(node, false);
}

#[test]
fn a_new_cluster_is_at_the_latest_level_when_its_creation_is_answered() {
    let mut net = Net::new(1, Config::default());
    upgrade(&mut net, 0);
    net.step(0, Input::Command(Command::Init { ticket: 900 }));
    let is_answered = |net: &Net| net.hosts[0].answers.contains_key(&900);
    for _ in 0..5_000 {
        if is_answered(&net) {
            break;
        }
        net.run_ms(1);
    }
    assert!(is_answered(&net));
    assert_eq!(net.hosts[0].cluster.registry().level(), Level::AUTOMATIC);
}

#[test]
fn a_cluster_rises_by_itself_as_far_as_every_member_supports() {
    let mut net = Net::cluster(3);
    (0..3).for_each(|node| upgrade(&mut net, node));
    net.run_ms(5_000);
    let levels = |net: &Net| -> Vec<u8> {
        net.hosts.iter().map(|host| host.cluster.levels().cluster).collect()
    };
    assert_eq!(levels(&net), [1; 3]);

    for (node, level) in [(0, 4), (1, 4), (2, 3)] {
        advertise(&mut net, node, level);
    }
    net.run_ms(1_000);
    // Node 2 counts its own support in full.
    assert_eq!(levels(&net), [if net.leader() == 2 { 4 } else { 3 }; 3]);

    advertise(&mut net, 2, 4);
    net.run_ms(1_000);
    assert_eq!(levels(&net), [4; 3]);
}

#[test]
fn level_5_is_entered_only_on_request() {
    let mut net = Net::cluster(3);
    (0..3).for_each(|node| upgrade(&mut net, node));
    (0..3).for_each(|node| advertise(&mut net, node, 5));
    net.run_ms(6_000);
    let levels = |net: &Net| {
        let levels = net.hosts[0].cluster.levels();
        (levels.cluster, levels.supported)
    };
    assert_eq!(levels(&net), (4, 4));

    assert!(net.ask(0, 5_000, Request::Upgrade { level: 5 }).is_ok());
    net.run_ms(500);
    assert_eq!(levels(&net), (5, 5));
}

#[test]
fn a_node_halts_at_its_start_if_the_journal_has_a_level_above_its_own() {
    let mut net = Net::cluster(1);
    assert!(net.ask(0, 5_000, UPGRADE).is_ok());
    let host = &mut net.hosts[0];
    host.cluster = Cluster::new(net.config).supporting(Level::V1);
    host.records.iter().for_each(|record| host.cluster.restore(record.clone()));
    net.step(0, Input::Start);
    assert_eq!(net.hosts[0].cluster.halted(), Some(Halt::Level(2)));
    assert_eq!(net.put(0, "k"), Err(Error::Halted));
}

#[test]
fn a_leader_that_commits_an_entry_it_cannot_decode_stops_leading() {
    let mut net = Net::cluster(1);
    let last = net.hosts[0].cluster.log().last();
    let payload = log::Payload::Data(Bytes::from_static(&[0xff; 3]));
    let entries = vec![log::Entry { ballot: last.ballot, payload }].into();
    net.crash(0);
    net.hosts[0].records.push(Record::Log(log::Record::Entries { from: last.index + 1, entries }));
    net.restart(0);
    net.run_ms(2_000);
    let cluster = &net.hosts[0].cluster;
    assert_eq!(cluster.halted(), Some(Halt::Entry(last.index + 1)));
    assert_eq!((cluster.registry().revision(), cluster.leads(net.now)), (last.index, None));
    assert_eq!(cluster.status().health, Health::Leaderless);
}

#[test]
fn level_3_followers_apply_commits_before_the_next_heartbeat() {
    let mut net = Net::cluster(3);
    (0..3).for_each(|node| advertise(&mut net, node, 3));
    assert!(net.ask(0, 5_000, Request::Upgrade { level: 3 }).is_ok());
    net.run_ms(2_000);
    let (leader, follower) = (net.leader(), net.follower());
    let revision = |net: &Net, node: usize| net.hosts[node].cluster.registry().revision();
    for _ in 0..20 {
        assert!(net.put(leader, "k").is_ok());
        net.run_ms(2 + 2 * LATENCY_US.div_ceil(1_000));
        assert_eq!(revision(&net, follower), revision(&net, leader));
    }
    for _ in 0..20 {
        assert!(net.put(follower, "k").is_ok());
        assert_eq!(revision(&net, follower), revision(&net, leader), "its clients must not wait");
    }
}
