//! Tests of a node's limits, and of the errors that it returns beyond them.

use quorate_machine::sorted::SortedMap;

use super::*;

fn put_of_size(bytes: usize) -> Request {
    let (key, value) = (b("k"), vec![0; bytes - 1].into());
    let (lease, previous, fence) = (None, None, None);
    Request::Change(registry::Command::Put { key, value, lease, previous, fence })
}

#[test]
fn request_size_and_pending_count_are_limited() {
    let mut net = Net::cluster(3);
    let follower = net.follower();
    let refused = Err(Error::Refused(Refusal::BadValue));
    assert_eq!(
        net.ask(follower, 1_000, put_of_size(MAX_REQUEST_BYTES)),
        refused,
        "the request reached the registry"
    );
    assert_eq!(net.ask(follower, 1_000, put_of_size(MAX_REQUEST_BYTES + 1)), Err(Error::TooLarge));
    // The isolated node gets no answers, so each request waits until its deadline.
    net.isolate(follower, true);
    let make_request = |ticket| ClientRequest {
        ticket,
        timeout_ms: 1_000,
        request: Request::Change(put("k", "v")),
    };
    let tickets = 1_000..1_000 + MAX_PENDING as u64 + 1;
    let last = tickets.end - 1;
    net.step(follower, Input::Command(Command::Ask(tickets.map(make_request).collect())));
    let answers = &net.hosts[follower].answers;
    assert_eq!(answers.get(&last), Some(&Err(Error::Busy)));
    assert_eq!(answers.range(1_000..).count(), 1);
    net.run_ms(1_000);
    let answers = net.hosts[follower].answers.range(1_000..last);
    assert!(answers.filter(|(_, answer)| answer.is_err()).count() == MAX_PENDING);
}

#[test]
fn watches_are_limited_and_can_be_restarted() {
    let mut net = Net::cluster(1);
    let start_watch = |net: &mut Net, watch| {
        let (target, from) = (Target::Prefix(b("")), None);
        net.step(0, Input::Command(Command::Watch { watch, target, from }));
        net.hosts[0].watch_updates[&watch].last().cloned()
    };
    let began = |update| matches!(update, Some(WatchUpdate::Began { .. }));
    for watch in 0..MAX_WATCHES as u64 {
        assert!(began(start_watch(&mut net, watch)));
    }
    let more = MAX_WATCHES as u64;
    assert_eq!(start_watch(&mut net, more), Some(WatchUpdate::Ended(WatchEnd::TooMany)));
    assert!(began(start_watch(&mut net, 0)));
    net.step(0, Input::Command(Command::Unwatch(7)));
    assert!(began(start_watch(&mut net, more)));
}

#[test]
fn catch_up_messages_are_limited_in_size() {
    let mut net = Net::cluster(3);
    let (leader, follower) = (net.leader(), net.follower());
    net.crash(follower);
    for _ in 0..50 {
        net.ask(leader, 1_000, put_of_size(30_000)).unwrap();
    }
    net.restart(follower);
    let mut messages: SortedMap<(Time, u64), usize> = SortedMap::new();
    for _ in 0..500 {
        net.run_ms(1);
        for (key, (_, to, message)) in &net.in_flight {
            if let Body::Log(log::Message::Append { entries, .. }) = &message.body
                && *to == follower
            {
                let bytes = entries.iter().map(|entry| match &entry.payload {
                    log::Payload::Data(data) => data.len(),
                    _ => 0,
                });
                messages.insert(*key, bytes.sum());
            }
        }
    }
    net.assert_equal();
    let most = messages.values().max().copied().unwrap_or(0);
    // The window is still opening, so entries share a message that is well below the limit.
    assert!((60_000..=log::MAX_BYTES_PER_MESSAGE).contains(&most), "{most} bytes");
}
