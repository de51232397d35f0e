//! Tests of blob fetching.

use quorate_machine::{Recorded, WallTime};

use super::*;

fn step(machine: &mut Content, ms: u64, input: Input<Content>) -> Recorded<Content> {
    let cx =
        Cx { me: NodeId([0; 32]), now: Time::ZERO.after_ms(ms), wall: WallTime(0), entropy: 0 };
    Recorded::step(machine, cx, input)
}

/// Returns the peers that were sent `Find`.
fn queried(out: Recorded<Content>) -> Vec<u8> {
    let finds = out.sent.iter().filter(|(_, message)| matches!(message, Message::Find(_)));
    finds.map(|(to, _)| to.0[0]).collect()
}

fn linked(peers: u8) -> Content {
    let mut machine = Content::default();
    (1..=peers)
        .for_each(|n| drop(step(&mut machine, 0, Input::Link { peer: NodeId([n; 32]), up: true })));
    machine
}

fn want(content: Hash) -> Input<Content> {
    Input::Command(Command::Want {
        reader: 1,
        content,
        bytes: 1,
        part: Part::Blocks,
        expected: [content].into(),
    })
}

fn has_reply(peer: u8, content: Hash, has: bool) -> Input<Content> {
    Input::Message { from: NodeId([peer; 32]), message: Message::Has { content, has } }
}

#[test]
fn a_stalled_peer_is_queried_last_for_the_next_blob() {
    let (mut machine, first, next) = (linked(4), Hash([1; 32]), Hash([2; 32]));
    assert_eq!(queried(step(&mut machine, 0, want(first))), [1, 2, 3]);
    step(&mut machine, 0, has_reply(1, first, true));
    step(&mut machine, STALL_MS, Input::Tick);
    assert_eq!(queried(step(&mut machine, STALL_MS, want(next))), [2, 3, 4]);
    assert_eq!(queried(step(&mut machine, STALL_MS, has_reply(2, next, false))), [1]);
}

#[test]
fn the_search_for_providers_needs_a_waiting_reader_and_times_out() {
    let (mut machine, content) = (linked(1), Hash([1; 32]));
    step(&mut machine, 0, want(content));
    assert_eq!(step(&mut machine, 0, has_reply(1, content, false)).events, []);
    let mut events = step(&mut machine, 0, Input::Command(Command::Afar(content))).events;
    assert!(machine.seeks(&content));
    while let Some(at) = machine.deadline() {
        events.extend(step(&mut machine, at.0 / 1_000, Input::Tick).events);
    }
    assert_eq!(events[..2], [false, true].map(|again| Event::Seek { content, again }));
    assert_eq!(events.len() as u64, RETURN_MS / SEEK_MS + 1);
    assert!(matches!(events.last(), Some(Event::Failed { why: Why::Nobody(1), .. })));
}

#[test]
fn a_slowly_arriving_part_times_out_only_at_the_upper_limit() {
    let (content, bytes) = (Hash([1; 32]), Bytes::from_static(b"?"));
    for (takes_ms, is_taken) in [(TRICKLE_MS - 1_000, true), (TRICKLE_MS + 1_000, false)] {
        let (mut machine, from) = (linked(1), NodeId([1; 32]));
        step(&mut machine, 0, want(content));
        step(&mut machine, 0, has_reply(1, content, true));
        for ms in (1_000..=takes_ms).step_by(1_000) {
            step(&mut machine, ms, Input::Command(Command::Hears(from)));
            step(&mut machine, ms, Input::Tick);
        }
        assert_eq!(machine.uses(&from, Time::ZERO.after_ms(takes_ms)), is_taken);
        let message = Message::Part { content, part: Part::Blocks, bytes: bytes.clone() };
        let events = step(&mut machine, takes_ms, Input::Message { from, message }).events;
        assert_eq!(
            !events.is_empty(),
            is_taken,
            "whether the part is processed after {takes_ms} ms"
        );
    }
}

#[test]
fn the_window_grows_at_low_latency_and_shrinks_when_parts_queue() {
    let mut peer = Peer::new(Time::ZERO);
    (0..20).for_each(|_| peer.record_latency(Time::ZERO, 1_000));
    assert_eq!(peer.window, WINDOW[1]);
    let windows = [0; 5].map(|_| {
        peer.record_latency(Time::ZERO, 1_001 + SLOWER_MS * 1_000);
        peer.window
    });
    assert_eq!(windows, [8, 4, 2, 1, 1]);
}

#[test]
fn a_copy_counts_only_while_its_holder_is_connected() {
    let mut machine = linked(2);
    let content = Hash([1; 32]);
    let holder = NodeId([1; 32]);
    step(&mut machine, 0, Input::Command(Command::Keeps { content, keeps: true }));
    assert_eq!(queried(step(&mut machine, 0, Input::Command(Command::Confirm(content)))), [1, 2]);
    step(&mut machine, 0, has_reply(2, content, false));
    assert!(!machine.has_copy(&content, None));
    step(&mut machine, 0, has_reply(1, content, true));
    assert!(machine.has_copy(&content, None) && machine.has_copy(&content, Some(holder)));
    assert!(!machine.has_copy(&content, Some(NodeId([2; 32]))));
    step(&mut machine, 0, Input::Link { peer: holder, up: false });
    assert!(!machine.has_copy(&content, None));
}
