//! Unit tests of one overlay node, with the test acting as its peers.

use alloc::format;

use quorate_machine::{Recorded, WallTime};

use super::*;

const ME: NodeId = NodeId([1; 32]);

type Out = Recorded<Overlay>;

fn node(n: u8) -> NodeId {
    NodeId([n; 32])
}

fn contact(n: u8) -> Contact {
    Contact { node: node(n), address: format!("node-{n}") }
}

struct OverlayHarness {
    overlay: Overlay,
    now: Time,
}

impl OverlayHarness {
    /// Creates a node in a large mesh.
    fn new() -> OverlayHarness {
        let mut bench =
            OverlayHarness { overlay: Overlay::default(), now: Time::ZERO.after_ms(1_000) };
        bench.step(Input::Command(Command::Large(true)));
        bench
    }

    fn step(&mut self, input: Input<Overlay>) -> Out {
        let cx = Cx { me: ME, now: self.now, wall: WallTime::ZERO, entropy: self.now.0 };
        let out = Recorded::step(&mut self.overlay, cx, input);
        assert_eq!(out.emitted_now, 0, "overlay events must wait for fsync");
        self.overlay.check();
        out
    }

    fn meet(&mut self, n: u8) -> Out {
        self.step(Input::Command(Command::Met(contact(n))))
    }

    fn link(&mut self, n: u8, up: bool) -> Out {
        self.step(Input::Link { peer: node(n), up })
    }

    fn receive(&mut self, from: u8, message: Message) -> Out {
        self.step(Input::Message { from: node(from), message })
    }

    /// Delivers the shuffle reply of node `n` after `after_ms` milliseconds.
    fn answer(&mut self, n: u8, after_ms: u64) -> Out {
        self.now = self.now.after_ms(after_ms);
        self.receive(n, Message::Shuffled { contacts: Vec::from([contact(n)]) })
    }

    /// Advances to the next deadline and ticks.
    fn wait(&mut self) -> Out {
        self.now = self.overlay.deadline().expect("a deadline is set").max(self.now);
        let out = self.step(Input::Tick);
        assert!(self.overlay.deadline().is_none_or(|next| next > self.now));
        out
    }
}

fn disconnect_requests(out: &Out) -> Vec<NodeId> {
    let part =
        |(to, message): &(NodeId, Message)| matches!(message, Message::Part { .. }).then_some(*to);
    out.sent.iter().filter_map(part).collect()
}

#[test]
fn a_small_mesh_is_left_alone() {
    let mut bench = OverlayHarness::new();
    bench.step(Input::Command(Command::Large(false)));
    assert_eq!(bench.meet(2).events, []);
    (3..=33).for_each(|n| assert!(bench.link(n, true).sent.is_empty()));
    assert_eq!(bench.receive(3, Message::Part { full: true }).events, []);
    assert_eq!((bench.overlay.deadline(), bench.overlay.links().count()), (None, 31));
}

#[test]
fn known_nodes_are_dialled_until_the_active_view_is_full() {
    let mut bench = OverlayHarness::new();
    let dialled: Vec<Event> = (2..40).flat_map(|n| bench.meet(n).events).collect();
    assert_eq!(dialled, (2..10).map(|n| Event::Dial(contact(n))).collect::<Vec<_>>());
    let out = bench.step(Input::Command(Command::Unreached(node(2))));
    let [Event::Undial(dropped), Event::Dial(next)] = &out.events[..] else {
        panic!("{:?}", out.events)
    };
    assert_eq!(*dropped, node(2));
    assert!(next.node != node(2), "the failed node is in backoff");
    assert!(matches!(bench.link(3, true).sent[..], [(_, Message::Shuffle { .. })]));
    let out = bench.link(3, false);
    assert!(matches!(out.events[..], [Event::Undial(_), Event::Dial(_)]), "{:?}", out.events);
}

#[test]
fn a_surplus_link_causes_one_disconnect_request_never_to_the_nearest() {
    let mut bench = OverlayHarness::new();
    for n in 2..=9 {
        bench.link(n, true);
        assert!(disconnect_requests(&bench.answer(n, 10 - u64::from(n))).is_empty());
    }
    for n in 10..60 {
        bench.link(n, true);
        let requests = disconnect_requests(&bench.answer(n, 1_000));
        assert!(requests.len() == 1 && !(node(6)..=node(9)).contains(&requests[0]), "{requests:?}");
        bench.link(requests[0].0[0], false);
        let released = Event::Release(requests[0]);
        assert!((0..3).any(|_| bench.wait().events.contains(&released)));
    }
    assert!((6..=9).all(|n| bench.overlay.is_linked(&node(n))));
}

#[test]
fn a_node_declines_to_close_a_link_that_it_needs() {
    let mut bench = OverlayHarness::new();
    (2..10).for_each(|n| drop(bench.link(n, true)));
    assert_eq!(bench.receive(2, Message::Part { full: false }).events, []);
    bench.link(10, true);
    assert_eq!(bench.receive(2, Message::Part { full: false }).events, [Event::Release(node(2))]);
    let out = bench.receive(3, Message::Part { full: true });
    assert_eq!(out.events, [Event::Release(node(3))], "the peer's request is urgent");
    (4..7).for_each(|n| drop(bench.receive(n, Message::Part { full: true })));
    assert_eq!(bench.overlay.links().count(), LINKS / 2);
}

#[test]
fn a_restarted_peer_is_not_released_after_a_disconnect_request() {
    let mut bench = OverlayHarness::new();
    (2..=10).for_each(|n| drop(bench.link(n, true)));
    let requests = disconnect_requests(&bench.answer(2, 1));
    bench.link(requests[0].0[0], false);
    bench.step(Input::Command(Command::Comes(requests[0])));
    let released = |out: Out| out.events.contains(&Event::Release(requests[0]));
    assert!(!(0..20).any(|_| released(bench.wait())));
}

#[test]
fn unresponsive_nodes_do_not_delay_other_dials() {
    let mut bench = OverlayHarness::new();
    (2..=60).for_each(|n| drop(bench.meet(n)));
    let started_at = bench.now;
    let mut dialled = 0;
    while bench.now < started_at.after_ms(DIAL_MS - 1) {
        dialled += bench.wait().events.iter().filter(|it| matches!(it, Event::Dial(_))).count();
        assert!(bench.overlay.dialled.len() <= MAX_DIALLED);
    }
    assert!(dialled >= MAX_DIALLED - LINKS, "{dialled}");
}

#[test]
fn a_seed_node_sheds_most_of_its_links() {
    let mut bench = OverlayHarness::new();
    (2..=250).for_each(|n| drop(bench.link(n, true)));
    while bench.overlay.links().count() > MAX_LINKS {
        for peer in disconnect_requests(&bench.wait()) {
            bench.link(peer.0[0], false);
        }
    }
    assert!(bench.now < Time::ZERO.after_ms(5_000));
}

#[test]
fn the_passive_view_is_bounded_and_unresponsive_nodes_are_revisited() {
    let mut bench = OverlayHarness::new();
    (2..=250).for_each(|n| drop(bench.meet(n)));
    assert_eq!(bench.overlay.spares(), SPARES);
    (2..10).for_each(|n| drop(bench.link(n, true)));
    bench.link(9, false);
    bench.link(10, true);
    let mut visited = Vec::new();
    for _ in 0..2_000 {
        for event in bench.wait().events {
            if let Event::Dial(contact) = event {
                visited.push(contact.node);
            }
        }
    }
    assert!(bench.overlay.links().count() == LINKS && visited.contains(&node(9)));
}

#[test]
fn a_lost_neighbour_is_redialled_with_exponential_backoff() {
    let mut bench = OverlayHarness::new();
    bench.link(2, true);
    bench.answer(2, 1);
    assert_eq!(
        bench.link(2, false).events,
        [Event::Undial(node(2))],
        "the peer may be dead, so it is not dialled at once"
    );
    for rests_ms in [1_000, 2_000, 4_000] {
        let lost = bench.now;
        let dialled = Event::Dial(contact(2));
        assert!((0..9).any(|_| bench.wait().events.contains(&dialled)));
        assert_eq!(bench.now, lost.after_ms(rests_ms));
        assert_eq!(
            bench.step(Input::Command(Command::Unreached(node(2)))).events,
            [Event::Undial(node(2))]
        );
    }
}

#[test]
fn backoff_grows_for_a_node_that_accepts_and_disconnects() {
    let mut bench = OverlayHarness::new();
    let (started_at, mut out, mut dials) = (bench.now, bench.meet(2), 0);
    while bench.now < started_at.after_ms(120_000) {
        if out.events.contains(&Event::Dial(contact(2))) {
            dials += 1;
            bench.link(2, true);
            bench.link(2, false);
        }
        out = bench.wait();
    }
    assert!((6..=9).contains(&dials), "{dials} times in two minutes");
}

/// Creates a node with nine neighbours, of which `near` have a short round-trip time.
fn with_near_neighbours(near: u8) -> OverlayHarness {
    let mut bench = OverlayHarness::new();
    for n in 2..11 {
        bench.link(n, true);
        let rtt_ms = if n < 2 + near { 1 } else { NEAR_MS };
        assert_eq!(bench.answer(n, rtt_ms).events, [Event::Measured(node(n), 1_000 * rtt_ms)]);
    }
    bench
}

#[test]
fn a_node_with_few_near_neighbours_retains_them_and_seeks_more() {
    for (near, is_retained) in [(NEAREST as u8, true), (NEAREST as u8 + 1, false)] {
        let parted = with_near_neighbours(near).receive(2, Message::Part { full: false });
        assert_eq!(parted.events.is_empty(), is_retained, "with {near} near neighbours");
    }
    for (near, quick) in [(NEAREST as u8 - 1, QUICK_ROUNDS), (NEAREST as u8, 0)] {
        let mut bench = with_near_neighbours(near);
        let mut is_quick = || {
            bench.wait();
            bench.overlay.deadline() < Some(bench.now.after_ms(2 * QUICK_ROUND_MS))
        };
        assert_eq!((0..2 * QUICK_ROUNDS).filter(|_| is_quick()).count(), quick as usize);
    }
}
