use alloc::vec;

use quorate_machine::WallTime;

use super::tree::Message::{Brief, Graft, Prune};
use super::tree::{FAILED_MS, IDLE_MS, MAX_PATIENCE_MS, MAX_TREES, MIN_PATIENCE_MS, SETTLE_MS};
use super::*;

const ME: NodeId = NodeId([1; 32]);
const BEN: NodeId = NodeId([2; 32]);
const CLEO: NodeId = NodeId([3; 32]);
/// A peer that has disconnected.
const GONE: NodeId = NodeId([4; 32]);
const AUTHOR: NodeId = NodeId([9; 32]);
const NOW: Time = Time(1_000_000);

fn peer(n: u8) -> NodeId {
    NodeId([n; 32])
}

fn among(peers: &[u8]) -> Gossip {
    let mut spread = Gossip::default();
    peers.iter().for_each(|n| spread.open(peer(*n)));
    spread
}

fn entries(count: usize, bytes: usize) -> Vec<Bytes> {
    vec![Bytes::from(vec![0; bytes]); count]
}

#[test]
fn entries_are_pushed_to_all_but_the_sender() {
    let mut spread = among(&[1, 2, 3]);
    let news = entries(2, 10);
    let pushed = |to: &[u8]| Plan::Push(to.iter().copied().map(peer).collect(), News(news.clone()));
    assert_eq!(spread.plan(news.clone(), peer(2)), pushed(&[1, 3]));
    assert_eq!(spread.plan(news.clone(), peer(9)), pushed(&[1, 2, 3]));
    spread.close(&peer(1));
    assert_eq!(spread.plan(news.clone(), peer(9)), pushed(&[2, 3]));
    assert_eq!(spread.plan(Vec::new(), peer(9)), Plan::Nothing);
    assert_eq!(among(&[2]).plan(news.clone(), peer(2)), Plan::Nothing);
}

#[test]
fn a_large_batch_is_synced_instead_of_pushed() {
    let is_pushed = |count, bytes| {
        let plan = among(&[1]).plan(entries(count, bytes), peer(2));
        assert!(plan == Plan::Sync || matches!(plan, Plan::Push(..)));
        plan != Plan::Sync
    };
    assert!(is_pushed(MAX_NEWS, 1) && !is_pushed(MAX_NEWS + 1, 1));
    assert!(is_pushed(2, MAX_NEWS_BYTES / 2) && !is_pushed(2, MAX_NEWS_BYTES / 2 + 1));
    // A single large entry is pushed, because syncing it would cost as much.
    assert!(is_pushed(1, MAX_NEWS_BYTES + 1));
}

fn spread() -> Gossip {
    among(&[2, 3])
}

/// Delivers an entry from `from`, and returns the peers to which it is pushed.
fn deliver(spread: &mut Gossip, from: NodeId, height: u64, now: Time) -> Vec<NodeId> {
    let cx = Cx { me: ME, now, wall: WallTime(0), entropy: 5_000 };
    spread.pass_on((AUTHOR, height), from, true, cx)
}

fn ihave(to: NodeId, height: u64) -> Due {
    Due::Word(to, Word(vec![(AUTHOR, height)]))
}

fn brief(to: NodeId, height: u64) -> Due {
    Due::Tree(to, Brief(vec![([9; 8], height)]))
}

/// Makes Ben the tree parent by delivering two entries from him. Also returns the time from which
/// he can be replaced.
fn with_parent_ben() -> (Gossip, Time) {
    let mut spread = spread();
    deliver(&mut spread, BEN, 1, NOW);
    deliver(&mut spread, BEN, 2, NOW);
    assert_eq!(spread.due(NOW), [Due::Tree(BEN, Graft(AUTHOR)), brief(CLEO, 2)]);
    (spread, NOW.after_ms(SETTLE_MS))
}

#[test]
fn ihaves_are_batched_after_the_first_and_skip_peers_with_the_entry() {
    let mut spread = spread();
    deliver(&mut spread, CLEO, 1, NOW);
    assert_eq!(spread.due(NOW), [ihave(BEN, 1)]);
    deliver(&mut spread, GONE, 2, NOW);
    assert_eq!(spread.due(NOW), [], "the second IHAVE waits for others");
    assert!(!spread.told(CLEO, (AUTHOR, 2), 2, NOW), "this node already has the entry");
    let next = spread.deadline().unwrap();
    assert_eq!((next, spread.due(next)), (NOW.after_ms(GATHER_MS), vec![ihave(BEN, 2)]));
    assert!(spread.told(BEN, (AUTHOR, 5), 2, next) && !spread.told(BEN, (AUTHOR, 5), 2, next));
    let _ = spread.told(CLEO, (AUTHOR, 5), 2, next);
    deliver(&mut spread, GONE, 5, next);
    assert_eq!(spread.due(next.after_ms(GATHER_MS)), [], "both peers have the entry");
}

#[test]
fn false_ihaves_use_only_the_senders_slots_and_cause_graylisting() {
    let mut spread = spread();
    let author = |n: u8| NodeId([n; 32]);
    let believed = (0..=255).filter(|n| spread.told(BEN, (author(*n), u64::MAX), 0, NOW)).count();
    assert_eq!(believed, MAX_AHEAD);
    assert!(spread.told(CLEO, (AUTHOR, 1), 0, NOW));
    (0..=255).for_each(|n| spread.in_vain(&author(n), NOW));
    assert_eq!([BEN, CLEO].map(|peer| spread.standing(&peer).unkept), [MAX_AHEAD as u64, 0]);
    assert!(spread.told(CLEO, (AUTHOR, 1), 0, NOW), "a single failure does not graylist a peer");
    assert!(!spread.told(BEN, (AUTHOR, 1), 0, NOW.after_ms(DOUBT_MS - 1)));
    assert!(
        spread.told(BEN, (AUTHOR, 1), 0, NOW.after_ms(DOUBT_MS)),
        "the graylisting has expired"
    );
}

#[test]
fn a_slow_peer_that_delivers_is_not_graylisted() {
    let mut spread = spread();
    for height in 1..=u64::from(2 * MAX_UNKEPT) {
        assert!(spread.told(BEN, (AUTHOR, height), height - 1, NOW));
        spread.in_vain(&AUTHOR, NOW);
        deliver(&mut spread, BEN, height, NOW);
    }
}

#[test]
fn a_child_gets_small_missing_batches_until_it_prunes() {
    let (mut spread, now) = with_parent_ben();
    spread.branch(CLEO, &AUTHOR, true);
    assert_eq!(deliver(&mut spread, BEN, 3, now), [CLEO]);
    assert_eq!(spread.standing(&BEN), PeerStats { parent_of: 1, child_of: 0, unkept: 0 });
    assert_eq!(spread.standing(&CLEO), PeerStats { parent_of: 0, child_of: 1, unkept: 0 });
    let cx = Cx { me: ME, now, wall: WallTime(0), entropy: 0 };
    assert_eq!(spread.pass_on((AUTHOR, 4), BEN, false, cx), []);
    assert_eq!(spread.due(now), [brief(CLEO, 4)]);
    spread.branch(CLEO, &AUTHOR, false);
    assert_eq!((deliver(&mut spread, BEN, 5, now), spread.due(now)), (vec![], vec![]));
    assert_eq!(spread.due(now.after_ms(5)), [brief(CLEO, 5)], "the IHAVE was delayed");
    spread.branch(CLEO, &AUTHOR, true);
    spread.told(CLEO, (AUTHOR, 6), 5, now);
    assert_eq!(deliver(&mut spread, BEN, 6, now), []);
}

#[test]
fn a_peer_whose_ihave_beats_the_push_becomes_the_parent() {
    let (mut spread, now) = with_parent_ben();
    assert!(!spread.told(CLEO, (AUTHOR, 3), 2, now));
    deliver(&mut spread, BEN, 3, now.after_ms(1));
    let swapped = [Due::Tree(BEN, Prune(AUTHOR)), Due::Tree(CLEO, Graft(AUTHOR))];
    assert_eq!(spread.due(now.after_ms(MAX_PATIENCE_MS)), swapped);
    deliver(&mut spread, BEN, 4, now.after_ms(SETTLE_MS));
    assert_eq!(
        spread.standing(&CLEO).parent_of,
        1,
        "an entry already in flight does not change the parent"
    );
}

#[test]
fn a_parent_that_fails_to_push_is_replaced_and_held_down() {
    let (mut spread, now) = with_parent_ben();
    spread.told(CLEO, (AUTHOR, 3), 2, now);
    let due = now.after_ms(MIN_PATIENCE_MS);
    assert_eq!(spread.deadline(), Some(due));
    assert_eq!(spread.due(due), [Due::Ask { author: AUTHOR, to: 3, by: CLEO }]);
    deliver(&mut spread, CLEO, 3, due);
    for (height, after_ms, parent) in [(4, FAILED_MS - 1, CLEO), (5, FAILED_MS, BEN)] {
        spread.told(BEN, (AUTHOR, height), height - 1, due.after_ms(after_ms));
        deliver(&mut spread, CLEO, height, due.after_ms(after_ms));
        assert_eq!(spread.standing(&parent).parent_of, 1, "after {after_ms} ms");
    }
}

#[test]
fn a_parent_may_die_between_two_announced_entries() {
    let (mut spread, _) = with_parent_ben();
    spread.told(CLEO, (AUTHOR, 3), 2, NOW);
    spread.told(CLEO, (AUTHOR, 4), 2, NOW);
    deliver(&mut spread, BEN, 3, NOW);
    let due = spread.due(NOW.after_ms(MIN_PATIENCE_MS));
    assert_eq!(due, [Due::Ask { author: AUTHOR, to: 4, by: CLEO }]);
}

#[test]
fn the_push_timeout_adapts_to_a_late_parent() {
    let (mut spread, mut now) = with_parent_ben();
    let mut height = 2;
    let mut next = |is_late: bool| {
        (height, now) = (height + 1, now.after_ms(SETTLE_MS));
        if !is_late {
            deliver(&mut spread, BEN, height, now);
            spread.due(now.after_ms(LINGER_MS));
            return 0;
        }
        spread.told(CLEO, (AUTHOR, height), height - 1, now);
        let due = spread.deadline().unwrap();
        spread.due(due);
        deliver(&mut spread, BEN, height, due);
        due.since_us(now) / 1_000
    };
    assert_eq!([true; 6].map(&mut next), [60, 120, 240, 480, 600, 600]);
    assert_eq!([false; 100].map(&mut next), [0; 100]);
    assert_eq!(next(true), MIN_PATIENCE_MS);
}

#[test]
fn an_ihave_from_the_parent_or_without_one_is_requested_immediately() {
    let (mut spread, now) = with_parent_ben();
    assert!(spread.told(BEN, (AUTHOR, 3), 2, now));
    assert_eq!(spread.due(now), [Due::Tree(BEN, Graft(AUTHOR))]);
    spread.close(&BEN);
    assert!(spread.told(CLEO, (AUTHOR, 3), 2, now));
}

#[test]
fn trees_are_bounded_and_expire_when_idle() {
    let (mut spread, _) = with_parent_ben();
    let cx = Cx { me: ME, now: NOW, wall: WallTime(0), entropy: 0 };
    for (n, height) in (0..2 * MAX_TREES as u64).flat_map(|n| [(n, 1), (n, 2)]) {
        let author = author_of(&n.to_be_bytes(), |lowest| Some(*lowest)).unwrap();
        let _ = spread.pass_on((author, height), BEN, true, cx);
    }
    assert_eq!(spread.standing(&BEN).parent_of, MAX_TREES);
    spread.check();
    let idle = NOW.after_ms(IDLE_MS);
    assert!(spread.told(CLEO, (AUTHOR, 3), 2, idle), "an idle tree does not delay requests");
    spread.due(idle);
    assert_eq!((spread.standing(&BEN).parent_of, spread.deadline()), (0, None));
}

/// Ben's round-trip time is 2 ms, and Cleo's is 202 ms.
fn ben_near_cleo_far() -> Gossip {
    let mut spread = spread();
    spread.measured(&BEN, 2_000);
    spread.measured(&CLEO, 202_000);
    spread
}

fn ask(by: NodeId) -> Due {
    Due::Ask { author: AUTHOR, to: 1, by }
}

#[test]
fn a_request_to_a_far_peer_waits_for_a_near_announcer() {
    let mut spread = ben_near_cleo_far();
    assert!(!spread.told(CLEO, (AUTHOR, 1), 0, NOW));
    let mut alone = spread.clone();
    assert_eq!(alone.deadline(), Some(NOW.after_ms(100)));
    assert_eq!(alone.due(NOW.after_ms(100)), [ask(CLEO)]);
    let mut brought = spread.clone();
    deliver(&mut brought, BEN, 1, NOW);
    assert_eq!(brought.due(NOW.after_ms(100)), []);
    assert!(!spread.told(BEN, (AUTHOR, 1), 0, NOW.after_ms(1)));
    assert_eq!(spread.due(NOW.after_ms(1)), [ask(BEN), ask(CLEO)]);
}

#[test]
fn no_delay_if_all_peers_are_far_or_a_request_is_in_flight() {
    let mut spread = ben_near_cleo_far();
    assert!(spread.told(BEN, (AUTHOR, 1), 0, NOW) && spread.told(CLEO, (AUTHOR, 1), 0, NOW));
    let mut spread = ben_near_cleo_far();
    spread.close(&BEN);
    assert!(spread.told(CLEO, (AUTHOR, 1), 0, NOW));
    let mut spread = ben_near_cleo_far();
    spread.measured(&CLEO, u64::MAX);
    spread.told(CLEO, (AUTHOR, 1), 0, NOW);
    assert_eq!(spread.deadline(), Some(NOW.after_ms(MAX_RTT_MS / 2 - 1)));
}

#[test]
fn with_many_members_a_near_authors_entry_is_pushed_to_far_peers() {
    for (members, author_rtt_us, pushed) in
        [(MANY, 2_000, vec![CLEO]), (MANY - 1, 2_000, vec![]), (MANY, 100_000, vec![])]
    {
        let mut spread = ben_near_cleo_far();
        spread.open(AUTHOR);
        spread.measured(&AUTHOR, author_rtt_us);
        spread.counted(members);
        assert_eq!(
            deliver(&mut spread.clone(), BEN, 1, NOW),
            [],
            "only entries received from the author are pushed"
        );
        assert_eq!(deliver(&mut spread, AUTHOR, 1, NOW), pushed);
    }
}

#[test]
fn one_end_of_each_long_link_delays_its_ihaves() {
    let id = |n: u8| NodeId(core::array::from_fn(|at| if at == 5 { n } else { 0 }));
    let is_late = |me: u8, peer: u8| lateness_us(&id(me), &id(peer), 1_000 * FAR_MS).is_some();
    for me in [0, 100, 255] {
        let others = || (0..=255).filter(move |peer| *peer != me);
        assert!(others().all(|peer| is_late(me, peer) != is_late(peer, me)));
        assert!((110..146).contains(&others().filter(|peer| is_late(me, *peer)).count()));
        assert!(others().all(|peer| lateness_us(&id(me), &id(peer), 1_000 * FAR_MS - 1).is_none()));
    }
}

#[test]
fn a_tree_link_is_retained_unless_there_are_many_peers() {
    let (mut spread, _) = with_parent_ben();
    assert!(spread.relies_on(&BEN) && !spread.relies_on(&CLEO));
    (0..MAX_RELIED as u8).for_each(|n| spread.open(peer(100 + n)));
    assert!(!spread.relies_on(&BEN));
}

#[test]
fn entries_received_by_sync_free_their_ihave_slots() {
    let mut spread = spread();
    for author in (0..=255).map(peer) {
        assert!(spread.told(BEN, (author, 1), 0, NOW));
        spread.holds(&author, 1);
    }
}
