//! Tests of recovery from real or apparent quorum loss, and of voters that the mesh has expelled.

use super::*;

fn recover(net: &mut Net, n: usize, without: &[usize]) -> Result<Reply, Error> {
    net.tickets += 1;
    let ticket = net.tickets;
    let without = without.iter().map(|n| id(*n)).collect();
    net.step(n, Input::Command(Command::Recover { ticket, without }));
    net.run_ms(2_000);
    net.hosts[n].answers.get(&ticket).cloned().expect("the command is answered")
}

/// Creates a three-node cluster in which node 0 holds a lock. Also returns the fencing token.
fn three_and_a_holder() -> (Net, u64) {
    let mut net = Net::cluster(3);
    net.put(0, "early").unwrap();
    let lease = net.lease(0, 60_000);
    net.campaign(0, lease).unwrap();
    net.run_ms(100);
    let (_, token) = net.holder(0).unwrap();
    (net, token)
}

#[test]
fn recovery_retains_the_registry_and_raises_tokens() {
    let (mut net, token) = three_and_a_holder();
    let lost = net.hosts[0].cluster.id().unwrap();
    net.crash(1);
    net.crash(2);
    net.run_ms(4_000);
    assert!(recover(&mut net, 0, &[1, 2]).is_ok());
    assert!(net.hosts[0].cluster.id().unwrap().succeeds(&lost));
    assert_eq!(net.get(0, "early", Read::Linearizable), Ok(Some(b("v"))));
    assert_eq!(net.holder(0), Some((id(0), token)), "the lock retains its holder and token");
    let lease = net.lease(0, 60_000);
    assert!(lease > GENERATION && lease < 2 * GENERATION, "{lease}");
    // The recovered state survives a restart.
    net.crash(0);
    net.restart(0);
    net.cut.extend([(0, 1), (0, 2)]);
    net.run_ms(2_000);
    assert_eq!(net.get(0, "early", Read::Linearizable), Ok(Some(b("v"))));
    assert!(net.lease(0, 60_000) > lease);
}

#[test]
fn tokens_stay_above_an_advanced_revision_through_restarts_and_a_recovery() {
    let first = 7 * GENERATION;
    let advance = || registry::Command::Kv(registry::kv::Command::Advance(first).into());
    let (mut net, _) = three_and_a_holder();
    assert!(net.change(0, advance()).is_err(), "it needs level 5");
    (0..3).for_each(|node| super::upgrade::advertise(&mut net, node, 5));
    assert!(net.ask(0, 5_000, Request::Upgrade { level: 5 }).is_ok());
    net.run_ms(500);

    let follower = net.follower();
    assert_eq!(net.change(follower, advance()), Ok(Reply::Done { revision: first }));
    let lease = net.lease(0, 60_000);
    assert!(lease > first);
    // The leader applies each beat first, and a beat takes no revision.
    let index = |net: &Net, node: usize| net.hosts[node].cluster.registry().index();
    while (1..3).any(|node| index(&net, node) != index(&net, 0)) {
        net.run_ms(1);
    }
    net.assert_equal();
    let registry = net.hosts[0].cluster.registry();
    assert_eq!(Registry::decode(&registry.encode()).as_ref(), Ok(registry));
    assert!(registry.oldest() >= first, "a watch of the lost cluster ends");

    (0..3).for_each(|node| net.crash(node));
    net.restart(0);
    net.cut.extend([(0, 1), (0, 2)]);
    net.run_ms(4_000);
    assert!(recover(&mut net, 0, &[1, 2]).is_ok());
    assert!(net.lease(0, 60_000) > lease + GENERATION / 2);
}

#[test]
fn a_lost_majority_that_comes_back_may_be_added() {
    let (mut net, _) = three_and_a_holder();
    net.crash(1);
    net.crash(2);
    net.run_ms(4_000);
    assert!(recover(&mut net, 0, &[1, 2]).is_ok());
    net.restart(1);
    net.restart(2);
    net.run_ms(2_000);
    assert!((1..3).all(|n| net.hosts[n].cluster.id().is_none()));
    for n in 1..3 {
        assert!(net.ask(0, 5_000, Request::Add { node: id(n), seat: MemberRole::Voter }).is_ok());
    }
    assert!(net.put(2, "k").is_ok());
    net.assert_equal();
}

/// The operator was wrong: the other nodes were only partitioned and have continued. Only the
/// recovered cluster survives.
#[test]
fn an_abandoned_live_majority_leaves_on_reconnect() {
    let (mut net, _) = three_and_a_holder();
    net.isolate(0, true);
    net.run_ms(4_000);
    assert!(net.put(1, "later").is_ok());
    assert!(recover(&mut net, 0, &[1, 2]).is_ok());
    assert!(net.put(2, "later still").is_ok());
    let led = (1..3).find(|n| net.hosts[*n].cluster.leads(net.now).is_some()).unwrap();
    // The old cluster's leader is notified first, and its follower is not notified yet.
    net.cut(0, led, false);
    net.run_ms(500);
    assert_eq!(net.hosts[led].cluster.id(), None);
    net.isolate(0, false);
    net.run_ms(6_000);
    assert!((1..3).all(|n| net.hosts[n].cluster.id().is_none()));
    assert!(net.put(0, "k").is_ok());
}

#[test]
fn recovery_is_rejected_unless_the_quorum_is_lost() {
    let (mut net, _) = three_and_a_holder();
    let not_lost = |result: Result<Reply, Error>| matches!(result, Err(Error::NotLost(_)));
    assert!(not_lost(recover(&mut net, 0, &[1, 2])));
    net.crash(1);
    net.run_ms(4_000);
    assert!(not_lost(recover(&mut net, 0, &[1, 2])), "two of three voters are reachable");
    net.crash(2);
    net.run_ms(1_000);
    let since = net.now;
    assert!(not_lost(recover(&mut net, 0, &[1, 2])), "there was a leader recently: {since:?}");
    net.run_ms(2_000);
    for few in [&[][..], &[1], &[2], &[0, 1, 2]] {
        assert_eq!(recover(&mut net, 0, few), Err(Error::GivesUp([id(1), id(2)].into())));
    }
    assert!(recover(&mut net, 0, &[1, 2]).is_ok());
}

/// Recovery retains an acknowledged entry even if the node never learned that it was committed.
#[test]
fn recovery_retains_acknowledged_entries() {
    let mut net = Net::cluster(3);
    let leader = net.leader();
    let (near, far) = ((leader + 1) % 3, (leader + 2) % 3);
    net.crash(far);
    let ticket = net.send(leader, 5_000, Request::Change(put("k", "v")));
    while !net.hosts[leader].answers.contains_key(&ticket) {
        let (_, (from, to, message)) = net.in_flight.pop_first().expect("a message is in flight");
        net.step(to, Input::Message { from: id(from), message });
    }
    net.in_flight.clear();
    net.crash(leader);
    net.run_ms(4_000);
    assert_eq!(net.get(near, "k", Read::Local), Ok(None), "the node has not seen the commit");
    assert!(recover(&mut net, near, &[leader, far]).is_ok());
    assert_eq!(net.get(near, "k", Read::Linearizable), Ok(Some(b("v"))));
}

#[test]
fn an_expelled_voter_is_removed_from_the_quorum() {
    let mut net = Net::cluster(2);
    let (leader, other) = (net.leader(), net.follower());
    net.step(leader, Input::Command(Command::Expel([id(other)].into())));
    net.isolate(other, true);
    net.run_ms(1_000);
    assert!(net.put(leader, "k").is_ok());
    assert!(!net.hosts[leader].cluster.log().members().has(&id(other)));
}

/// Returns a partitioned node that has received only its join notice, and the id of the single-node
/// cluster that added it.
fn newcomer() -> (Net, ClusterId) {
    let mut net = Net::new(2, Config::default());
    net.create_cluster(1);
    net.put(0, "early").unwrap();
    let cluster = net.hosts[0].cluster.id().unwrap();
    net.cut.extend([(0, 1), (1, 0)]);
    net.send(0, 5_000, Request::Add { node: id(1), seat: MemberRole::Learner });
    net.run_ms(100);
    let since = net.hosts[0].cluster.log().members_since();
    let message = Message { cluster, body: Body::Join { since } };
    net.step(1, Input::Message { from: id(0), message });
    (net, cluster)
}

#[test]
fn recovering_a_newcomer_without_known_voters_only_leaves() {
    let (mut net, _) = newcomer();
    net.run_ms(4_000);
    assert_eq!(recover(&mut net, 1, &[]), Err(Error::NoCluster));
    net.cut.clear();
    net.run_ms(2_000);
    assert_eq!(net.hosts[1].cluster.id(), None);
    assert_eq!(net.get(0, "early", Read::Linearizable), Ok(Some(b("v"))));
}

#[test]
fn a_newcomer_recovers_a_partial_log_once_its_leader_is_listed() {
    let (mut net, cluster) = newcomer();
    let log = net.hosts[0].cluster.log();
    let entries = (1..log.members_since()).filter_map(|index| log.get(index).cloned()).collect();
    net.hosts[1].records.push(Record::Log(log::Record::Entries { from: 1, entries }));
    net.crash(0);
    net.restart(1);
    net.run_ms(4_000);
    assert_eq!(recover(&mut net, 1, &[]), Err(Error::GivesUp(alloc::vec![id(0)])));
    assert!(recover(&mut net, 1, &[0]).is_ok());
    assert!(net.hosts[1].cluster.id().unwrap().succeeds(&cluster));
    assert_eq!(net.get(1, "early", Read::Linearizable), Ok(Some(b("v"))));
}

/// Two survivors recover without hearing of each other.
fn diverged() -> Net {
    let mut net = Net::cluster(5);
    net.hosts.iter_mut().for_each(|host| host.cluster.announce_changes());
    (2..5).for_each(|n| net.crash(n));
    net.cut(0, 1, true);
    net.run_ms(4_000);
    assert!(recover(&mut net, 0, &[1, 2, 3, 4]).is_ok());
    assert!(recover(&mut net, 1, &[0, 2, 3, 4]).is_ok());
    net
}

fn foreign(net: &Net, n: usize) -> Vec<(NodeId, bool)> {
    let peers = net.hosts[n].cluster.foreign_peers();
    peers.iter().map(|peer| (peer.node, peer.diverged)).collect()
}

#[test]
fn both_ends_report_a_split_if_one_opens_the_link_first() {
    let mut net = diverged();
    net.run_ms(4_000);
    // The other end drops what arrives before its handshake is complete.
    net.step(0, Input::Link { peer: id(1), up: true });
    net.run_ms(100);
    net.cut.clear();
    net.step(1, Input::Link { peer: id(0), up: true });
    net.run_ms(100);
    assert_eq!((foreign(&net, 0), foreign(&net, 1)), (vec![(id(1), true)], vec![(id(0), true)]));
}

#[test]
fn diverged_clusters_are_reported_until_one_dissolves() {
    let mut net = diverged();
    net.cut(0, 1, false);
    net.run_ms(100);
    assert_eq!((foreign(&net, 0), foreign(&net, 1)), (vec![(id(1), true)], vec![(id(0), true)]));
    let _ = net.ask(1, 5_000, Request::Dissolve);
    net.run_ms(100);
    assert_eq!((foreign(&net, 0), foreign(&net, 1)), (vec![], vec![(id(0), false)]));
    // A cluster that was founded separately shares no locks.
    net.step(1, Input::Command(Command::Init { ticket: u64::MAX }));
    net.run_ms(2_000);
    assert_eq!(foreign(&net, 0), [(id(1), false)]);
}
