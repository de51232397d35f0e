use alloc::vec;
use alloc::vec::Vec;

use bytes::Bytes;
use quorate_machine::sorted::SortedSet;
use rand_chacha::ChaCha8Rng;
use rand_core::{Rng, SeedableRng};

use super::*;
use crate::registry::{self, Change, Fence, Query, Refusal, Reply, Target};

mod attempts;
mod backlog;
mod backup;
mod catch_up;
mod limits;
mod net;
mod non_members;
mod recovery;
mod rejoin;
mod suspension;
mod upgrade;

use net::{Net, b, id};

fn put(key: &'static str, value: &'static str) -> registry::Command {
    registry::Command::Put {
        key: b(key),
        value: b(value),
        lease: None,
        previous: None,
        fence: None,
    }
}

#[test]
fn every_member_serves_requests() {
    let mut net = Net::cluster(3);
    for n in 0..3 {
        assert!(net.put(n, "k").is_ok());
        for read in [Read::Linearizable, Read::ByLease] {
            assert_eq!(net.get(n, "k", read), Ok(Some(b("v"))));
        }
    }
    net.run_ms(100);
    assert_eq!(net.get(1, "k", Read::Local), Ok(Some(b("v"))));
    net.assert_equal();
    assert!(net.hosts[0].events.contains(&Event::HealthChanged(Health::Whole)));
}

#[test]
fn the_log_advances_while_a_snapshot_is_encoded() {
    let config = Config { compact_entries: 20, keep_entries: 5, ..Config::default() };
    let mut net = Net::new(3, config);
    net.encoded = Some(Vec::new());
    net.create_cluster(3);
    let leader = net.leader();
    let base = |net: &Net, n: usize| net.hosts[n].cluster.log().base().index;
    let before = net.hosts[leader].cluster.status().counters.compactions;
    (0..100).for_each(|_| assert!(net.put(leader, "k").is_ok()));
    net.run_ms(100);
    let encoded = net.encoded.take().unwrap();
    let nodes: Vec<usize> = encoded.iter().map(|(n, ..)| *n).collect();
    assert_eq!(
        SortedSet::from_iter(nodes.clone()).len(),
        nodes.len(),
        "each node encodes one snapshot at a time"
    );
    let (_, ticket, data) = encoded.iter().find(|(n, ..)| *n == leader).unwrap().clone();
    let old = base(&net, leader);
    for ticket in [ticket + 1, ticket, ticket] {
        let data = data.clone();
        net.step(leader, Input::Command(Command::Encoded { ticket, data }));
    }
    assert_eq!(net.hosts[leader].cluster.status().counters.compactions, before + 1);
    let state = Registry::decode(&data).unwrap();
    assert_eq!(base(&net, leader), state.revision());
    assert!(
        old < state.revision() && state.revision() + 50 < net.hosts[leader].cluster.log().commit()
    );
    // Another node crashes while its state is being encoded, and snapshots a later state after the
    // restart.
    let other = (leader + 1) % 3;
    net.crash(other);
    net.restart(other);
    (0..30).for_each(|_| assert!(net.put(leader, "k").is_ok()));
    net.run_ms(500);
    assert!(base(&net, other) > state.revision());
    net.assert_equal();
}

#[test]
fn a_batch_of_requests_is_one_record() {
    let mut net = Net::cluster(3);
    let (leader, follower) = (net.leader(), net.follower());
    for n in [leader, follower] {
        let written = net.hosts[leader].records.len();
        let request = |ticket| ClientRequest {
            ticket,
            timeout_ms: 1_000,
            request: Request::Change(put("k", "v")),
        };
        net.step(n, Input::Command(Command::Ask((1_000..1_050).map(request).collect())));
        net.run_ms(20);
        assert_eq!(net.hosts[leader].records.len(), written + 1);
        assert!(
            (1_000..1_050)
                .all(|ticket| matches!(net.hosts[n].answers.remove(&ticket), Some(Ok(_))))
        );
    }
}

#[test]
fn without_a_quorum_the_error_lists_reachable_voters() {
    let mut net = Net::cluster(3);
    let leader = net.leader();
    (0..3).filter(|n| *n != leader).for_each(|n| net.crash(n));
    // The leader has already proposed the first write, so its outcome is unknown.
    let unreachable = (0..3).filter(|n| *n != leader).map(id).collect();
    let reach = Reach { leader: None, reachable: vec![id(leader)], unreachable };
    assert_eq!(net.put(leader, "k"), Err(Error::Unknown(reach.clone())));
    let error = Error::Unavailable(reach);
    assert_eq!(net.put(leader, "k"), Err(error.clone()));
    assert_eq!(net.get(leader, "k", Read::Linearizable), Err(error));
    assert_eq!(net.get(leader, "k", Read::Local), Ok(None));
    let mut outside = Net::new(1, Config::default());
    assert_eq!(outside.put(0, "k"), Err(Error::NoCluster));
}

/// A partition that silently drops messages leaves the links up for a while.
#[test]
fn a_silent_member_is_unreachable() {
    let mut net = Net::cluster(3);
    let (leader, follower) = (net.leader(), net.follower());
    for alone in [leader, follower] {
        let others: Vec<usize> = (0..3).filter(|n| *n != alone).collect();
        net.cut = others.iter().flat_map(|n| [(*n, alone), (alone, *n)]).collect();
        net.run_ms(500);
        let unreachable = others.into_iter().map(id).collect();
        let error =
            Error::Unavailable(Reach { leader: None, reachable: vec![id(alone)], unreachable });
        assert_eq!(net.get(alone, "k", Read::Linearizable), Err(error));
        let reached = |net: &Net| {
            let members = net.hosts[alone].cluster.status().members;
            members.iter().filter(|member| member.reachable).count()
        };
        assert_eq!(reached(&net), 1);
        net.cut.clear();
        net.run_ms(1_000);
        assert_eq!(reached(&net), 3);
    }
}

#[test]
fn two_voters_and_a_witness_survive_the_loss_of_the_leader() {
    let mut net = Net::new(3, Config::default());
    net.create_cluster(2);
    let add = Request::Add { node: id(2), seat: MemberRole::Witness };
    assert!(net.ask(0, 5_000, add).is_ok());
    net.run_ms(1_000);
    let leader = net.leader();
    let other = 1 - leader;
    // The leader dies with an entry that could have reached the witness but not the other
    // data-storing voter.
    net.cut.insert((leader, other));
    net.send(leader, 5_000, Request::Change(put("lost", "v")));
    net.run_ms(20);
    net.crash(leader);
    net.cut.clear();
    assert!(net.put(other, "k").is_ok());
    // Losing the follower does not block writes either: the witness now receives entries that only
    // the leader has.
    net.restart(leader);
    net.run_ms(1_000);
    net.crash(leader);
    assert!(net.put(other, "k").is_ok());
}

#[test]
fn requests_outlive_a_leader() {
    let mut net = Net::cluster(3);
    let (leader, follower) = (net.leader(), net.follower());
    // The request is in flight when the leader dies, so it is not proposed and is retried on the
    // next leader.
    let lost = net.send(follower, 5_000, Request::Change(put("lost", "v")));
    net.run_ms(1);
    net.crash(leader);
    let later = net.send(follower, 5_000, Request::Change(put("later", "v")));
    net.run_ms(3_000);
    for ticket in [lost, later] {
        let answer = net.hosts[follower].answers.get(&ticket);
        assert!(matches!(answer, Some(Ok(Reply::Written { version: 1, .. }))), "{answer:?}");
    }
    // The leader dies after the commit and before answering. The forwarding node finds the result
    // in the log.
    net.restart(leader);
    net.run_ms(3_000);
    let leader = net.leader();
    let follower = net.follower();
    let at = net.hosts[leader].cluster.registry().revision();
    let put_ticket = net.send(follower, 5_000, Request::Change(put("told", "v")));
    while net.hosts[leader].cluster.registry().revision() == at {
        net.run_ms(1);
    }
    assert!(!net.hosts[follower].answers.contains_key(&put_ticket));
    net.crash(leader);
    net.run_ms(4_000);
    let answer = net.hosts[follower].answers.get(&put_ticket);
    assert!(matches!(answer, Some(Ok(Reply::Written { version: 1, .. }))), "{answer:?}");
}

#[test]
fn a_lease_lives_as_long_as_it_is_renewed_and_through_a_change_of_leader() {
    let mut net = Net::cluster(3);
    let lease = net.lease(1, 2_000);
    assert!(matches!(net.campaign(1, lease), Ok(Reply::Held { .. })));
    let rival = net.lease(2, 60_000);
    assert!(matches!(net.campaign(2, rival), Ok(Reply::Queued { .. })));
    for _ in 0..5 {
        net.run_ms(1_000);
        let renewed = net.ask(1, 1_000, Request::KeepAlive { lease });
        assert!(matches!(renewed, Ok(Reply::Renewed { ttl_ms: 2_000, .. })), "{renewed:?}");
    }
    let (renewed_at, leader) = (net.now, net.leader());
    net.crash(leader);
    net.run_ms(1_800);
    let (n, _) = net.holder(net.leader()).expect("the lock has a holder");
    assert_eq!(n, id(1), "a change of leader does not shorten a lease");
    while net.holder(net.leader()).is_some_and(|(node, _)| node == id(1)) {
        net.run_ms(10);
    }
    let lasted_ms = net.now.since_us(renewed_at) / 1_000;
    assert!(
        (2_000..4_000).contains(&lasted_ms),
        "the leader change did not reset the TTL: {lasted_ms}"
    );
    assert_eq!(net.holder(net.leader()).map(|(node, _)| node), Some(id(2)));
    net.restart(leader);
    net.run_ms(1_000);
    let result = net.ask(1, 1_000, Request::KeepAlive { lease });
    assert_eq!(result, Err(Error::Refused(Refusal::UnknownLease)));
}

#[test]
fn a_write_with_a_stale_fencing_token_is_rejected() {
    let mut net = Net::cluster(3);
    let lease = net.lease(1, 1_000);
    let Ok(Reply::Held { token }) = net.campaign(1, lease) else {
        panic!("the lock should be free")
    };
    let fenced = |token| registry::Command::Put {
        key: b("k"),
        value: b("v"),
        lease: None,
        previous: None,
        fence: Some(Fence { name: b("n"), token }),
    };
    assert!(net.change(1, fenced(token)).is_ok());
    net.run_ms(2_000);
    let stale = Err(Error::Refused(Refusal::StaleToken { current: None }));
    assert_eq!(net.change(1, fenced(token)), stale);
}

#[test]
fn members_come_and_go_one_step_at_a_time() {
    let mut net = Net::new(5, Config::default());
    net.create_cluster(3);
    let add = |n, seat| Request::Add { node: id(n), seat };
    assert!(net.ask(1, 5_000, add(3, MemberRole::Learner)).is_ok());
    assert_eq!(net.hosts[3].cluster.role(), Role::Learner, "the new member knows its role");
    assert!(net.ask(2, 5_000, add(4, MemberRole::Witness)).is_ok());
    assert!(net.ask(1, 5_000, add(3, MemberRole::Learner)).is_ok(), "adding a node is idempotent");
    net.run_ms(500);
    assert_eq!(net.hosts[4].cluster.role(), Role::Witness);
    assert_eq!(net.hosts[3].cluster.role(), Role::Learner);
    assert!(net.put(4, "k").is_ok(), "a witness forwards requests");
    assert_eq!(net.get(4, "k", Read::Local), Err(Error::WrongSeat(id(4))));
    net.run_ms(100);
    assert_eq!(net.get(3, "k", Read::Local), Ok(Some(b("v"))));
    assert_eq!(net.ask(0, 5_000, add(3, MemberRole::Witness)), Err(Error::OtherSeat(id(3))));
    assert!(net.ask(0, 5_000, Request::Promote { node: id(3) }).is_ok());
    assert_eq!(net.hosts[0].cluster.log().members().voters.len(), 5);
    // Two concurrent removals, then a repeated one.
    let first = net.send(0, 5_000, Request::Remove { node: id(3) });
    let second = net.send(1, 5_000, Request::Remove { node: id(4) });
    net.run_ms(1_000);
    assert!(net.hosts[0].answers[&first].is_ok() && net.hosts[1].answers[&second].is_ok());
    assert_eq!(net.ask(0, 5_000, Request::Remove { node: id(3) }), Err(Error::NotAMember(id(3))));
    assert_eq!(
        (net.hosts[3].cluster.id(), net.hosts[4].cluster.id()),
        (None, None),
        "the removed nodes were notified"
    );
    assert_eq!(net.put(3, "k"), Err(Error::NoCluster));
    // The node is added again, with no state from its earlier membership.
    assert!(net.ask(0, 5_000, add(4, MemberRole::Voter)).is_ok());
    net.run_ms(1_000);
    assert_eq!(net.hosts[4].cluster.role(), Role::Follower);
    assert_eq!(net.get(4, "k", Read::Local), Ok(Some(b("v"))));
}

/// The removal would take the vote from a node that may return soon, and leave a quorum that
/// depends on the other unreachable node.
#[test]
fn a_removal_that_would_lose_the_quorum_is_rejected() {
    let mut net = Net::cluster(3);
    let leader = net.leader();
    let others: Vec<usize> = (0..3).filter(|n| *n != leader).collect();
    others.iter().for_each(|n| net.isolate(*n, true));
    let remove = Request::Remove { node: id(others[0]) };
    let answer = net.ask(leader, 5_000, remove);
    assert!(matches!(answer, Err(Error::Unavailable(_))), "{answer:?}");
    assert!(net.hosts[leader].cluster.counts(&id(others[0])));
    net.isolate(others[0], false);
    net.run_ms(5_000);
    assert!(net.put(leader, "k").is_ok(), "two of three voters are a quorum");
}

/// The link to a node that has just died stays up for a while, and a reply since the previous
/// attempt does not show that the node is alive now.
#[test]
fn a_removal_needs_fresh_replies_from_the_remaining_voters() {
    let mut net = Net::cluster(3);
    let leader = net.leader();
    let others: Vec<usize> = (0..3).filter(|n| *n != leader).collect();
    let remove = || Request::Remove { node: id(others[0]) };
    // The nodes fail silently, so the links stay up. The outage is too short for an election.
    others.iter().for_each(|n| net.hosts[*n].up = false);
    assert!(net.ask(leader, 50, remove()).is_err());
    others.iter().for_each(|n| net.hosts[*n].up = true);
    net.run_ms(1_000);
    assert_eq!(net.leader(), leader);
    others.iter().for_each(|n| net.hosts[*n].up = false);
    assert!(net.ask(leader, 50, remove()).is_err());
    assert!(net.hosts[leader].cluster.counts(&id(others[0])));
    assert!(
        net.hosts[leader].cluster.log().members().has(&id(others[0])),
        "the removal was not proposed"
    );
}

#[test]
fn a_node_removed_while_disconnected_is_notified() {
    let mut net = Net::cluster(3);
    let (leader, removed) = (net.leader(), net.follower());
    net.isolate(removed, true);
    net.run_ms(2_000);
    assert!(net.ask(leader, 5_000, Request::Remove { node: id(removed) }).is_ok());
    assert!(net.hosts[removed].cluster.id().is_some());
    net.isolate(removed, false);
    net.run_ms(2 * HELLO_MS);
    assert_eq!(net.hosts[removed].cluster.id(), None);
    let unreachable = Request::Add { node: id(removed), seat: MemberRole::Voter };
    net.isolate(removed, true);
    assert_eq!(net.ask(leader, 5_000, unreachable), Err(Error::Unreachable(id(removed))));
}

#[test]
fn a_leader_hands_over_and_can_remove_itself() {
    let mut net = Net::cluster(3);
    let (leader, follower) = (net.leader(), net.follower());
    let to = Some(id(follower));
    assert!(net.ask(follower, 5_000, Request::HandOver { to }).is_ok());
    net.run_ms(100);
    assert_eq!(net.leader(), follower);
    let stopped = |event: &Event| matches!(event, Event::Stopped(_));
    assert!(net.hosts[leader].events.iter().any(stopped));
    assert!(net.ask(follower, 5_000, Request::Remove { node: id(follower) }).is_ok());
    net.run_ms(3_000);
    assert_eq!(net.hosts[follower].cluster.id(), None);
    assert!(net.put(net.leader(), "k").is_ok());
    let hand_over = Request::HandOver { to: Some(id(follower)) };
    assert_eq!(net.ask(net.leader(), 5_000, hand_over), Err(Error::NotAMember(id(follower))));
}

#[test]
fn a_newcomer_and_a_restarted_node_have_the_state_from_snapshots() {
    let config = Config { compact_entries: 20, keep_entries: 5, ..Config::default() };
    let mut net = Net::new(4, config);
    net.create_cluster(3);
    let lease = net.lease(0, 60_000);
    net.campaign(0, lease).unwrap();
    for _ in 0..100 {
        net.put(1, "k").unwrap();
    }
    net.run_ms(100);
    assert!(net.hosts.iter().take(3).all(|host| host.cluster.status().counters.compactions > 0));
    assert!(net.hosts[0].begins > 0, "old records can be deleted");
    assert!(net.ask(0, 5_000, Request::Add { node: id(3), seat: MemberRole::Voter }).is_ok());
    net.run_ms(2_000);
    net.assert_equal();
    (0..4).for_each(|n| net.crash(n));
    (0..4).for_each(|n| net.restart(n));
    net.run_ms(3_000);
    net.assert_equal();
    assert_eq!(net.get(2, "k", Read::Linearizable), Ok(Some(b("v"))));
    assert_eq!(net.holder(3).map(|(node, _)| node), Some(id(0)), "a restart ends no lease");
}

#[test]
fn a_few_large_entries_trigger_compaction() {
    let mut net = Net::cluster(1);
    let long = |key: &'static str| registry::Command::Put {
        key: b(key),
        value: vec![0; registry::MAX_VALUE_BYTES].into(),
        lease: None,
        previous: None,
        fence: None,
    };
    let max_entries = ((COMPACT_BYTES + KEEP_BYTES) / registry::MAX_VALUE_BYTES as u64) as usize;
    for _ in 0..max_entries + 1 {
        net.change(0, long("k")).unwrap();
        assert!(net.hosts[0].cluster.log().len() <= max_entries + 4);
    }
    assert_eq!(net.hosts[0].cluster.status().counters.compactions, 1);
}

#[test]
fn a_watch_works_on_any_node_and_resumes_after_a_restart() {
    let mut net = Net::cluster(3);
    let Ok(Reply::Written { revision, .. }) = net.put(0, "k") else { panic!() };
    net.put(0, "other").unwrap();
    net.run_ms(100);
    let from = Some(revision);
    let watch = Command::Watch { watch: 7, target: Target::Key(b("k")), from };
    net.step(2, Input::Command(watch.clone()));
    let count = |net: &Net| {
        let changed = |update: &&WatchUpdate| matches!(update, WatchUpdate::Changed { .. });
        net.hosts[2].watch_updates[&7].iter().filter(changed).count()
    };
    assert_eq!(count(&net), 1);
    for _ in 0..WINDOW + 9 {
        net.put(1, "k").unwrap();
    }
    net.run_ms(100);
    assert_eq!(count(&net), WINDOW, "a slow watcher gets at most one window");
    net.step(2, Input::Command(Command::Taken { watch: 7, count: WINDOW }));
    assert_eq!(count(&net), WINDOW + 10);
    let mut last = 0;
    for update in &net.hosts[2].watch_updates[&7] {
        let WatchUpdate::Changed { revision, changes } = update else { continue };
        assert!(*revision > last && matches!(&changes[..], [Change::Put(_)]));
        last = *revision;
    }
    net.crash(2);
    net.restart(2);
    net.run_ms(1_000);
    net.hosts[2].watch_updates.clear();
    net.step(2, Input::Command(watch));
    assert_eq!(count(&net), WINDOW, "the watch restarts from the same revision");
    let future = Command::Watch { watch: 8, target: Target::Names(b("")), from: Some(0) };
    net.step(2, Input::Command(future));
    assert_eq!(net.hosts[2].watch_updates[&8], [WatchUpdate::Compacted { oldest: 1 }]);
}

/// Nodes that cannot campaign must still detect that the leader is gone.
#[test]
fn learners_and_witnesses_detect_a_dead_leader() {
    let mut net = Net::new(3, Config::default());
    net.create_cluster(1);
    for (n, seat) in [(1, MemberRole::Learner), (2, MemberRole::Witness)] {
        assert!(net.ask(0, 5_000, Request::Add { node: id(n), seat }).is_ok());
    }
    net.run_ms(1_000);
    // The leader fails silently, so the links stay up.
    net.hosts[0].up = false;
    net.run_ms(1_000);
    for n in [1, 2] {
        let status = net.hosts[n].cluster.status();
        assert_eq!((status.leader, status.health), (None, Health::Leaderless));
        let Err(Error::Unavailable(reach)) = net.put(n, "k") else {
            panic!("there should be no leader")
        };
        assert_eq!(reach.leader, None);
    }
    net.restart(0);
    net.run_ms(2_000);
    assert!(net.put(1, "k").is_ok());
}

/// Two nodes each create their own cluster, and the first tries to add the second.
#[test]
fn a_node_must_dissolve_its_own_cluster_before_joining_another() {
    for seat in [MemberRole::Voter, MemberRole::Learner, MemberRole::Witness] {
        let mut net = Net::new(2, Config::default());
        net.step(0, Input::Command(Command::Init { ticket: 0 }));
        net.step(1, Input::Command(Command::Init { ticket: 0 }));
        net.run_ms(1_000);
        let add = Request::Add { node: id(1), seat };
        assert_eq!(net.ask(0, 100, add.clone()), Err(Error::Elsewhere(id(1))));
        net.run_ms(1_000);
        let of = |net: &Net, n: usize| net.hosts[n].cluster.status();
        assert_ne!(of(&net, 0).cluster, of(&net, 1).cluster);
        assert_eq!((of(&net, 0).role, of(&net, 1).role), (Role::Leader, Role::Leader));
        assert_eq!(of(&net, 0).members.len(), 1, "the added node was removed again");
        let remove = Request::Remove { node: id(1) };
        assert_eq!(
            net.ask(1, 100, remove),
            Err(Error::LastVoter),
            "a removal does not dissolve the cluster"
        );
        assert!(net.ask(1, 100, Request::Dissolve).is_ok());
        let stopped = |event: &Event| matches!(event, Event::Stopped(_));
        assert!(net.hosts[1].events.iter().any(stopped));
        assert_eq!(of(&net, 1).role, Role::Outside);
        net.restart(1);
        assert!(net.ask(0, 5_000, add).is_ok());
        assert_eq!(of(&net, 0).cluster, of(&net, 1).cluster);
        assert_eq!(net.ask(0, 100, Request::Dissolve), Err(Error::OthersTakePart));
    }
}

/// Performs one random client request or fault.
fn random_operation(net: &mut Net, mut draw: impl FnMut(u64) -> u64, leases: &[u64]) {
    let n = draw(3) as usize;
    let all_up = net.hosts.iter().all(|host| host.up);
    let lease = leases.get(draw(8) as usize).copied().unwrap_or(1);
    let change = |command| (1_000, Request::Change(command));
    let (timeout_ms, request) = match draw(12) {
        0 if all_up => return net.crash(n),
        0 | 1 => {
            let down: Vec<usize> = (0..3).filter(|n| !net.hosts[*n].up).collect();
            return down.into_iter().for_each(|n| net.restart(n));
        }
        2 if all_up => return net.isolate(n, draw(2) == 0),
        _ if !net.hosts[n].up => return,
        3 => change(registry::Command::Grant { ttl_ms: 1_000 + draw(2_000), node: id(n) }),
        4 => (500, Request::KeepAlive { lease }),
        5 => {
            let (name, priority, value) = (b("n"), draw(3) as u8, b(""));
            change(registry::Command::Campaign { name, lease, priority, value })
        }
        6 => (300, Request::HandOver { to: None }),
        7 => {
            let read = if draw(2) == 0 { Read::Linearizable } else { Read::ByLease };
            (800, Request::Query { query: Query::Get { key: b("k") }, read })
        }
        _ => (200 + draw(2_000), Request::Change(put("k", "v"))),
    };
    net.send(n, timeout_ms, request);
}

fn answers<T>(net: &Net, of: impl Fn(&Reply) -> Option<T>) -> Vec<T> {
    let answers = net.hosts.iter().flat_map(|host| host.answers.values());
    answers.filter_map(|answer| of(answer.as_ref().ok()?)).collect()
}

/// Under crashes and partitions, every request is answered exactly once and on time, every
/// acknowledged write has its own revision, and all registries converge.
#[test]
fn every_request_is_answered_under_random_faults() {
    for seed in 0..30 {
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        let config = Config { compact_entries: 30, keep_entries: 5, ..Config::default() };
        let mut net = Net::new(3, config);
        net.create_cluster(3);
        let mut draw = move |below: u64| rng.next_u64() % below;
        for _ in 0..150 {
            let mut leases = answers(&net, |reply| match reply {
                Reply::Granted { lease, .. } => Some(*lease),
                _ => None,
            });
            leases.sort_unstable_by_key(|lease| core::cmp::Reverse(*lease));
            random_operation(&mut net, &mut draw, &leases);
            net.run_ms(draw(300));
        }
        let down: Vec<usize> = (0..3).filter(|n| !net.hosts[*n].up).collect();
        down.into_iter().for_each(|n| net.restart(n));
        (0..3).for_each(|n| net.isolate(n, false));
        net.run_ms(8_000);
        assert!(net.deadlines.is_empty(), "seed {seed}: a request is still unanswered");
        let end = net.put(0, "end");
        assert!(end.is_ok(), "seed {seed}: {end:?}");
        net.assert_equal();
        let written = answers(&net, |reply| match reply {
            Reply::Written { revision, .. } => Some(*revision),
            _ => None,
        });
        let distinct: SortedSet<u64> = written.iter().copied().collect();
        assert_eq!(written.len(), distinct.len(), "seed {seed}: two writes share a revision");
    }
}

/// The log rejects proposals during a leadership transfer, so a pending promotion must not be
/// retried in a busy loop.
#[test]
fn promotion_waits_for_a_leadership_transfer() {
    let mut net = Net::new(4, Config::default());
    net.create_cluster(3);
    let leader = net.leader();
    let to = (leader + 1) % 3;
    net.send(leader, 2_000, Request::Add { node: id(3), seat: MemberRole::Learner });
    net.run_ms(500);
    net.isolate(to, true);
    net.send(leader, 2_000, Request::Change(put("k", "v")));
    net.send(leader, 2_000, Request::HandOver { to: Some(id(to)) });
    net.send(leader, 2_000, Request::Add { node: id(3), seat: MemberRole::Voter });
    net.isolate(to, false);
    net.run_ms(3_000);
    assert!(net.hosts[leader].cluster.log().members().voters.contains(&id(3)));
}

#[test]
fn a_disconnected_member_is_unverified_unless_it_has_advertised_the_latest_level() {
    for (level, is_unverified) in [(Level::LATEST, false), (Level::V3, true)] {
        let mut net = Net::cluster(3);
        let (leader, peer) = (net.leader(), id(net.follower()));
        net.step(leader, Input::Command(Command::PeerLevel { peer, level: level.number() }));
        net.step(leader, Input::Link { peer, up: false });
        assert_eq!(net.hosts[leader].cluster.levels().unverified.contains(&peer), is_unverified);
    }
}
