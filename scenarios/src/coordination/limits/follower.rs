//! Checks a follower against `docs/protocols/cluster.md` with messages that no simulated leader
//! sends. It must ignore non-members, halt at an unreadable entry or snapshot, and answer within an
//! hour however its links behave.

use bytes::Bytes;
use quorate_core::cluster::{
    Body, ClientRequest, Cluster, Command, Config, Error, Event, Halt, Read, Request, WatchEnd,
    WatchUpdate,
};
use quorate_core::log::{Ballot, Entry, Message, Page, Payload, Piece, Position, RelativePosition};
use quorate_core::machine::{Input, Machine as _, Time};
use quorate_core::registry::{
    self, Act, Fence, Level, Op, Origin, Proposal, Query, SnapshotError, Target,
};

use super::bench::{BATCH_MAX, NodeHarness, fits, stranger};
use super::{FIRST, put, unless};

/// Largest valid increase of a ballot number.
const JUMP_MAX: u64 = 1 << 28;
const REQUEST_BYTES: usize = 1 << 20;
const HOUR_MS: u64 = 3_600_000;

/// Builds an append from `ballot` that extends the node's log with committed `entries`.
fn append(bench: &NodeHarness, ballot: Ballot, entries: Page) -> Body {
    let last = bench.cluster.log().last();
    let (after, commit) = (RelativePosition::new(last, ballot), last.index + entries.len() as u64);
    Body::Log(Message::Append { ballot, after, entries, commit, sent: Time::ZERO })
}

pub(super) fn ignores_invalid_messages(
    mut bench: NodeHarness,
    leader: Ballot,
) -> Result<(), String> {
    bench.deliver(leader.node, append(&bench, leader, Page::EMPTY));
    let (before, liar) = (bench.cluster.clone(), stranger(0));
    let (last, commit) = (Box::new(before.log().last()), before.log().commit());
    let higher = Ballot { number: leader.number + 1, node: liar };
    let higher_own = Ballot { number: leader.number + 1, ..leader };
    let released = Some(Box::new(leader));
    let highest = Ballot { number: leader.number + 2 * JUMP_MAX, node: leader.node };
    let lies = [
        (liar, Body::Removed { at: u64::MAX }),
        (liar, Body::Join { since: u64::MAX }),
        (liar, append(&bench, higher, Page::EMPTY)),
        (liar, append(&bench, leader, Page::EMPTY)),
        (liar, Body::Log(Message::Prepare { ballot: higher, last, commit, released })),
        (liar, Body::Log(Message::Released { ballot: leader })),
        (liar, Body::Log(Message::TakeOver { ballot: leader })),
        (liar, snapshot(&bench, leader, Bytes::from_static(b"?"))),
        (leader.node, append(&bench, highest, Page::EMPTY)),
        (leader.node, append(&bench, leader, unreadable(higher))),
        (leader.node, Body::Removed { at: 0 }),
        (leader.node, snapshot(&bench, higher_own, Bytes::from_static(b"?"))),
    ];
    for (from, lie) in lies {
        bench.deliver(from, lie.clone());
        let is = (bench.cluster.id(), bench.cluster.log().leader());
        if !bench.effects.records.is_empty() || is != (before.id(), Some(leader)) {
            return Err(format!(
                "a follower must ignore invalid messages: it changed state after {lie:?}"
            ));
        }
    }
    Ok(())
}

/// A node halts at an unknown command, at a known one with a further field, and at an unknown feature level. It
/// applies nothing from there on, and reports no leader. Returns the last reason.
pub(super) fn halts_at_entries(
    copy: &impl Fn() -> NodeHarness,
    leader: Ballot,
) -> Result<Halt, String> {
    let before = copy().cluster;
    let (index, later) = (before.log().last().index + 1, Level::LATEST.number() + 1);
    let act = Act::Beat { renewals: Vec::new() };
    let beat = Proposal { at_ms: 0, origin: Origin::default(), act };
    let mut longer = postcard::to_vec(&beat).map_err(|error| error.to_string())?;
    longer.push(0);
    let cases = [
        (Payload::Data(Bytes::from_static(&[0xff])), Halt::Entry(index)),
        (Payload::Data(longer.into()), Halt::Entry(index)),
        (Payload::Level(later), Halt::Level(later)),
    ];
    for (payload, why) in cases {
        let mut bench = copy();
        let entries = [payload, Payload::Noop].map(|payload| Entry { ballot: leader, payload });
        bench.deliver(leader.node, append(&bench, leader, entries.to_vec().into()));
        let stopped = bench.cluster.registry().revision() + 1 == index;
        unless(
            stopped,
            "a node must stop applying just before an unsupported entry, but its revision is elsewhere",
        )?;
        let reported = bench.effects.events.contains(&Event::Unsupported(why))
            && bench.cluster.halted() == Some(why)
            && bench.cluster.status().leader.is_none()
            && bench.asked(put(1)) == Some(Err(Error::Halted));
        unless(
            reported,
            "a node halted at an unsupported entry must report the reason, report no leader and \
             refuse writes, but did not",
        )?;
    }
    Ok(Halt::Level(later))
}

fn unreadable(ballot: Ballot) -> Page {
    vec![Entry { ballot, payload: Payload::Data(Bytes::from_static(&[0xff])) }].into()
}

/// Builds a single-chunk snapshot beyond the end of the node's log.
fn snapshot(bench: &NodeHarness, ballot: Ballot, data: Bytes) -> Body {
    let log = bench.cluster.log();
    let (at, members) = (Position { ballot, index: log.last().index + 9 }, log.members().clone());
    let piece = Box::new(Piece { at, members, offset: 0, total: data.len() as u64, data });
    Body::Log(Message::Chunk { ballot, piece })
}

/// Checks that a node halts at a snapshot of a later version, or a truncated one. Returns the
/// reason.
pub(super) fn halts(
    mut bench: NodeHarness,
    leader: Ballot,
    later: bool,
) -> Result<SnapshotError, String> {
    let mut data = bench.cluster.registry().encode().to_vec();
    let why = if later {
        data[0] = Level::LATEST.number() + 1;
        SnapshotError::Version(data[0])
    } else {
        data.truncate(2);
        SnapshotError::Malformed
    };
    let query = |read| Request::Query { query: Query::Get { key: "k".into() }, read };
    let (write, read) = (bench.asks(9_000, put(1)), bench.asks(9_000, query(Read::ByLease)));
    let watch = |watch| Command::Watch { watch, target: Target::Key("k".into()), from: None };
    let ended = |watch| Event::Watched { watch, update: WatchUpdate::Ended(WatchEnd::NoData) };
    bench.command(watch(FIRST));
    bench.deliver(leader.node, snapshot(&bench, leader, data.into()));
    let is_reported = matches!(bench.answer(write), Some(Err(Error::Unknown(_))))
        && bench.answer(read) == Some(Err(Error::Halted));
    unless(
        is_reported && bench.effects.events.contains(&ended(FIRST)),
        "a node that halts must fail its pending requests and end its watches, but did not",
    )?;
    let mut again = NodeHarness::new(Cluster::new(Config::default()), bench.cx);
    bench.effects.records.iter().for_each(|record| again.cluster.restore(record.clone()));
    again.step(Input::Start);
    for mut bench in [bench, again] {
        unless(
            bench.effects.events.contains(&Event::Halted(why)),
            "a node halted by an unreadable snapshot must report the reason, also after a restart, but did not",
        )?;
        bench.effects = Default::default();
        bench.waits(10_000);
        bench.step(Input::Tick);
        bench.deliver(leader.node, append(&bench, leader, unreadable(leader)));
        let ballot = Ballot { number: leader.number + 1, ..leader };
        bench.deliver(leader.node, Body::Log(Message::Ask { ballot }));
        bench.command(watch(FIRST + 1));
        let halted = Some(Err(Error::Halted));
        let refuses = bench.asked(query(Read::Local)) == halted
            && bench.asked(put(1)) == halted
            && bench.cluster.is_lost(&[].into()) == Err(Error::Halted)
            && bench.effects.events.contains(&ended(FIRST + 1));
        let silent = bench.effects.sent.is_empty() && bench.effects.records.is_empty();
        unless(
            refuses && silent,
            "a halted node must refuse requests and neither send nor write, but it still participates",
        )?;
    }
    Ok(why)
}

/// Checks a request with an unlimited timeout while the link to the leader flaps.
pub(super) fn answers_within_an_hour(mut bench: NodeHarness, leader: Ballot) -> Result<(), String> {
    let ticket = bench.asks(u64::MAX, put(1));
    for up in [false, true].repeat(100) {
        bench.step(Input::Link { peer: leader.node, up });
    }
    let asks =
        |(_, it): &&(_, quorate_core::cluster::Message)| matches!(it.body, Body::Requests { .. });
    unless(
        bench.effects.sent.iter().filter(asks).count() == 101,
        "a pending request must be resent on each reconnect to the leader: expected 101 sends, found another count",
    )?;
    let answers = [HOUR_MS - 1, 1].map(|ms| {
        bench.cx.now = bench.cx.now.after_ms(ms);
        bench.step(Input::Tick);
        bench.answer(ticket)
    });
    unless(
        matches!(answers, [None, Some(Err(Error::Unknown(_)))]),
        "a request without a timeout must fail with an unknown outcome after exactly one hour, but did not",
    )
}

/// Checks that every kind of request is limited to 1 MiB, and that large batches are split across
/// messages.
pub(super) fn forwards(mut bench: NodeHarness) -> Result<(), String> {
    let too_long = Bytes::from(vec![7; REQUEST_BYTES + 1]);
    let mut accepted = 0;
    for long in [too_long.slice(1..), too_long] {
        for request in long_requests(&long) {
            let refused = bench.asked(request.clone()) == Some(Err(Error::TooLarge));
            if refused != (long.len() > REQUEST_BYTES) {
                return Err(format!(
                    "a request must be refused as too large exactly when it exceeds 1 MiB: wrong decision for {:.60}",
                    format!("{request:?}")
                ));
            }
            accepted += usize::from(!refused);
        }
    }
    let large = std::iter::repeat_n(put(REQUEST_BYTES / 2), 10);
    let requests = large.chain(std::iter::repeat_n(put(0), 5_000));
    let to_request = |(ticket, request)| ClientRequest { ticket, timeout_ms: 1_000, request };
    bench.command(Command::Ask((2 * FIRST..).zip(requests).map(to_request).collect()));
    let mut sent = 0;
    for (_, message) in &bench.effects.sent {
        let Body::Requests { requests, .. } = &message.body else { continue };
        sent += requests.len();
        unless(
            requests.len() <= BATCH_MAX && fits(message),
            "forwarded requests must fit a message: found a batch of more than 4,096 requests or of 4 MiB or more",
        )?;
    }
    unless(
        sent == accepted + 5_010,
        "a follower must forward each accepted request once: the number forwarded differs from the number accepted",
    )
}

/// Returns one request for each field in which a client can put a long value.
fn long_requests(long: &Bytes) -> Vec<Request> {
    use registry::Command::{Campaign, Delete, Put, Release, StepDown, Txn, Withdraw};
    let (all, none) = (|| long.clone(), Bytes::new);
    let (lease, previous, fence) = (None, None, || Some(Fence { name: all(), token: 1 }));
    // A transaction step counts as one byte.
    let step = || vec![Op::Put { key: long.slice(..1), value: long.slice(2..), lease }];
    let changes = [
        Put { key: long.slice(..1), value: long.slice(1..), lease, previous, fence: None },
        Put { key: none(), value: none(), lease, previous, fence: fence() },
        Delete { key: all(), previous, fence: None },
        Delete { key: none(), previous, fence: fence() },
        Txn { compare: Vec::new(), then: step(), otherwise: Vec::new(), fence: None },
        Txn { compare: Vec::new(), then: Vec::new(), otherwise: step(), fence: None },
        Txn { compare: Vec::new(), then: Vec::new(), otherwise: Vec::new(), fence: fence() },
        Campaign { name: long.slice(..1), value: long.slice(1..), lease: 1, priority: 0 },
        Withdraw { name: all(), lease: 1 },
        Release { name: all(), token: 1 },
        StepDown { name: all(), to: None },
    ];
    let (prefix, after) = (|| long.slice(..1), || Some(long.slice(1..)));
    let queries = [
        Query::Get { key: all() },
        Query::Name { name: all() },
        Query::List { prefix: prefix(), after: after(), limit: 1, keys_only: true },
        Query::Names { prefix: prefix(), after: after(), limit: 1 },
    ];
    let queries = queries.map(|query| Request::Query { query, read: Read::Linearizable });
    changes.map(Request::Change).into_iter().chain(queries).collect()
}
