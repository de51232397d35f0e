//! Tests of members that are removed and added again before they learn of the removal.

use super::*;

/// Removes node 3 and adds it again as `seat` before it learns of the removal. Returns the network
/// and the leader.
fn remove_and_add_unnoticed(was: MemberRole, seat: MemberRole) -> (Net, usize) {
    let mut net = Net::new(4, Config::default());
    net.create_cluster(3);
    let leader = net.leader();
    assert!(net.ask(leader, 5_000, Request::Add { node: id(3), seat: was }).is_ok());
    net.put(leader, "k").unwrap();
    net.run_ms(500);
    net.cut.extend((0..3).map(|n| (n, 3)));
    assert!(net.ask(leader, 5_000, Request::Remove { node: id(3) }).is_ok());
    net.put(leader, "later").unwrap();
    let added = net.send(leader, 5_000, Request::Add { node: id(3), seat });
    net.run_ms(100);
    net.cut.clear();
    let steps = net.steps;
    net.run_ms(2_000);
    assert!(net.steps - steps < 5_000, "the nodes exchange messages in a loop");
    let answer = &net.hosts[leader].answers[&added];
    assert!(answer.is_ok(), "{answer:?}");
    assert_eq!(net.put(3, "k").map(drop), Ok(()));
    (net, leader)
}

/// Found by the simulator: the node discarded entries that it had just acknowledged after being
/// added again, possibly as a voter. It then exchanged messages with the leader in an endless loop.
#[test]
fn a_node_added_again_unnoticed_retains_its_log() {
    let (mut net, _) = remove_and_add_unnoticed(MemberRole::Voter, MemberRole::Voter);
    assert!(!net.hosts[3].events.iter().any(|event| matches!(event, Event::Left(_))));
    net.assert_equal();
}

#[test]
fn the_witness_join_check_reveals_the_removal() {
    let (net, _) = remove_and_add_unnoticed(MemberRole::Voter, MemberRole::Witness);
    assert!(net.hosts[3].events.iter().any(|event| matches!(event, Event::Left(_))));
    assert_eq!(net.hosts[3].cluster.role(), Role::Witness);
}

#[test]
fn a_former_witness_resets_before_taking_another_role() {
    let (mut net, leader) = remove_and_add_unnoticed(MemberRole::Witness, MemberRole::Voter);
    assert!(net.hosts[3].events.iter().any(|event| matches!(event, Event::Left(_))));
    net.assert_equal();
    assert!(!net.hosts[3].cluster.log().is_blank());
    // The node can then become leader, with the complete data.
    assert!(net.ask(leader, 5_000, Request::HandOver { to: Some(id(3)) }).is_ok());
    net.run_ms(500);
    assert_eq!(net.leader(), 3);
    assert_eq!(net.get(3, "later", Read::Linearizable), Ok(Some(b("v"))));
}

/// Found by the simulator: the node received a full snapshot from a time when it was a witness,
/// mistook it for a witness snapshot, and lost the writes in it.
#[test]
fn a_former_witness_is_given_the_state_as_of_when_it_was_one() {
    let config = Config { compact_entries: 20, keep_entries: 5, ..Config::default() };
    let mut net = Net::new(4, config);
    net.create_cluster(3);
    net.put(0, "early").unwrap();
    assert!(net.ask(0, 5_000, Request::Add { node: id(3), seat: MemberRole::Witness }).is_ok());
    for _ in 0..40 {
        net.put(1, "k").unwrap();
    }
    assert!(net.ask(0, 5_000, Request::Remove { node: id(3) }).is_ok());
    net.run_ms(500);
    assert_eq!(net.hosts[3].cluster.id(), None);
    assert!(net.ask(0, 5_000, Request::Add { node: id(3), seat: MemberRole::Voter }).is_ok());
    net.run_ms(1_000);
    net.assert_equal();
    assert_eq!(net.get(3, "early", Read::Local), Ok(Some(b("v"))));
}

/// A deposed leader's log is longer than the log that removed a voter, and still lists that node as
/// a voter.
#[test]
fn a_rejoined_node_does_not_elect_a_deposed_leader() {
    for (is_torn, restarts) in [(false, false), (false, true), (true, false), (true, true)] {
        let mut net = Net::cluster(3);
        let deposed = net.leader();
        net.cut.extend((0..3).flat_map(|n| [(n, deposed), (deposed, n)]));
        net.cut.remove(&(deposed, deposed));
        for _ in 0..50 {
            net.send(deposed, 500, Request::Change(put("never", "v")));
        }
        net.run_ms(2_000);
        let leader = net.leader();
        let back = 3 - leader - deposed;
        net.put(leader, "committed").unwrap();
        for node in [id(deposed), id(back)] {
            assert!(net.ask(leader, 5_000, Request::Remove { node }).is_ok());
        }
        net.run_ms(500);
        let (cluster, log) = (net.hosts[leader].cluster.id(), net.hosts[leader].cluster.log());
        let since = log.last().index + 1;
        assert!(net.hosts[deposed].cluster.log().last().index > since);
        // The node receives only the notice that it is a member again.
        net.crash(leader);
        if is_torn {
            let host = &mut net.hosts[back];
            host.records.truncate(core::mem::take(&mut host.begins) + 1);
            net.restart(back);
        }
        let message = Message { cluster: cluster.unwrap(), body: Body::Join { since } };
        net.step(back, Input::Message { from: id(leader), message });
        if restarts {
            net.restart(back);
        }
        net.cut(deposed, back, false);
        net.run_ms(5_000);
        assert_eq!(net.hosts[back].cluster.id(), cluster);
        assert_eq!(net.hosts[deposed].cluster.leads(net.now), None);
    }
}

/// Found by the simulator: a member that had missed the removal invited the node back, and together
/// they overwrote committed entries.
#[test]
fn a_stale_join_is_ignored_after_other_clusters() {
    for others in [1, 2, MAX_FORMER, MAX_FORMER + 1] {
        let mut net = Net::cluster(3);
        let (leader, cluster) = (net.leader(), net.hosts[0].cluster.id().unwrap());
        let (removed, stale) = ((leader + 1) % 3, (leader + 2) % 3);
        let since = net.hosts[stale].cluster.log().members_since();
        assert!(net.ask(leader, 5_000, Request::Remove { node: id(removed) }).is_ok());
        net.run_ms(500);
        for _ in 0..others {
            net.tickets += 1;
            net.step(removed, Input::Command(Command::Init { ticket: net.tickets }));
            assert!(net.ask(removed, 5_000, Request::Dissolve).is_ok());
        }
        let host = &mut net.hosts[removed];
        let begins = host.records.iter().rposition(Record::begins).unwrap();
        host.records.drain(..begins);
        host.begins = 0;
        net.restart(removed);
        let message = Message { cluster, body: Body::Join { since } };
        net.step(removed, Input::Message { from: id(stale), message });
        assert_eq!(net.hosts[removed].cluster.id().is_some(), others > MAX_FORMER);
    }
}
