//! Checks a leader's limits from `docs/protocols/cluster.md`: members, queued requests,
//! deduplication of forwarded requests, and log size. The node is the only voter of its cluster, so
//! it needs no replies.

use quorate_core::cluster::{
    Answer, Body, Cluster, Command, Config, Error, Event, Forwarded, MemberRole, Read, Request,
};
use quorate_core::log::{Ballot, Message};
use quorate_core::machine::{Cx, Input, NodeId};
use quorate_core::registry::Query;

use super::bench::{BATCH_MAX, NodeHarness, fits, stranger};
use super::{REQUESTS_MAX, put, unless};

const MEMBERS_MAX: u8 = 64;
/// Maximum number of entries by which a learner may lag and still be promoted.
const CAUGHT_UP: u64 = 64;
/// Number of requests per node that are deduplicated. `LIVES` is the number of its incarnations.
const REMEMBERED: u64 = 4_096;
const LIVES: u64 = 4;
/// Size of the largest value. A snapshot is due after `COMPACT_VALUES` of them, and is taken after
/// `KEEP_VALUES` more.
const VALUE_BYTES: usize = 512 * 1024;
const COMPACT_VALUES: u64 = 128;
const KEEP_VALUES: u64 = 32;

/// Returns a node that has founded a cluster and leads it.
pub(super) fn alone(cx: Cx) -> Result<(NodeHarness, Ballot), String> {
    let mut bench = NodeHarness::new(Cluster::new(Config::default()).rising_on_request(), cx);
    bench.step(Input::Start);
    bench.command(Command::Init { ticket: 0 });
    bench.waits(1_000);
    let ballot = bench
        .cluster
        .leads(bench.cx.now)
        .ok_or("a node must lead the cluster that it founded: it is not the leader after 1 s")?;
    Ok((bench, ballot))
}

fn add(bench: &mut NodeHarness, node: NodeId, seat: MemberRole) -> u64 {
    bench.step(Input::Link { peer: node, up: true });
    let ticket = bench.asks(1_000, Request::Add { node, seat });
    // Membership requests are processed in the next step.
    bench.step(Input::Tick);
    ticket
}

/// Returns the replies sent to other nodes since the last call.
fn answers(bench: &mut NodeHarness) -> Result<Vec<Answer>, String> {
    let mut all = Vec::new();
    for (_, message) in bench.effects.sent.drain(..) {
        unless(fits(&message), "replies must fit a message: found a batch of 4 MiB or more")?;
        if let Body::Answers { answers, .. } = message.body {
            unless(
                answers.len() <= BATCH_MAX,
                "replies must fit a message: found a batch of more than 4,096",
            )?;
            all.extend(answers);
        }
    }
    Ok(all)
}

/// Checks the limit of 64 members, and that a learner found to be in another cluster frees its
/// slot.
pub(super) fn seats(mut bench: NodeHarness) -> Result<(), String> {
    let mut added = |nth| add(&mut bench, stranger(nth), MemberRole::Learner);
    let tickets: Vec<u64> = (1..=MEMBERS_MAX).map(&mut added).collect();
    let refused: Vec<_> = tickets.iter().filter_map(|ticket| bench.answer(*ticket)).collect();
    unless(
        refused == [Err(Error::TooManyMembers)],
        "a cluster must accept 64 members and refuse the 65th, but the refusals differ",
    )?;
    bench.deliver(stranger(1), Body::Elsewhere);
    let is_reported = bench.answer(tickets[0]) == Some(Err(Error::Elsewhere(stranger(1))));
    add(&mut bench, stranger(MEMBERS_MAX), MemberRole::Learner);
    let members = bench.cluster.log().members();
    let so = members.has(&stranger(MEMBERS_MAX)) && !members.has(&stranger(1));
    unless(
        is_reported && so,
        "a learner that is in another cluster must be reported and removed, freeing its slot, but was not",
    )
}

/// Checks that a prospective witness is probed on each request, and that forced recovery after
/// losing a witness requires naming it.
pub(super) fn witnesses(mut bench: NodeHarness) -> Result<(), String> {
    let (other, witness) = (stranger(1), stranger(2));
    let refused = add(&mut bench, other, MemberRole::Witness);
    bench.deliver(other, Body::Elsewhere);
    let again = add(&mut bench, other, MemberRole::Witness);
    bench.waits(600);
    bench.deliver(other, Body::Elsewhere);
    let redirected =
        [refused, again].map(|it| bench.answer(it) == Some(Err(Error::Elsewhere(other))));
    let alone = bench.cluster.log().members().all().count() == 1;
    unless(
        redirected == [true; 2] && alone,
        "adding a witness that is in another cluster must be refused each time, but was not",
    )?;
    add(&mut bench, witness, MemberRole::Witness);
    bench.deliver(witness, Body::Stranger);
    bench.waits(4_000);
    let gives_up = Err(Error::GivesUp(vec![witness]));
    let named = [vec![], vec![other], vec![other, witness]];
    let refuses =
        named.iter().all(|it| bench.cluster.is_lost(&it.iter().copied().collect()) == gives_up);
    unless(
        refuses && bench.cluster.is_lost(&[witness].into()).is_ok(),
        "forced recovery must be allowed only when exactly the other voters are named, but the decision was wrong",
    )
}

/// Checks that forwarded renewals queue up to the limit, that the next is refused, and that all are
/// answered with the next beat. Also checks that large replies are split across messages.
pub(super) fn waits(mut bench: NodeHarness, ballot: Ballot) -> Result<(), String> {
    let guest = stranger(1);
    add(&mut bench, guest, MemberRole::Learner);
    bench.waits(1_100);
    let renewal =
        |serial| Forwarded { serial, timeout_ms: 1_000, request: Request::KeepAlive { lease: 1 } };
    let requests = (0..=REQUESTS_MAX).map(renewal).collect();
    bench.deliver(guest, Body::Requests { life: 1, ballot, requests });
    let busy = Answer { serial: REQUESTS_MAX, result: Some(Err(Error::Busy)) };
    unless(
        answers(&mut bench)? == [busy],
        "a leader must queue 16,384 forwarded renewals and refuse only the next as busy, but its replies differ",
    )?;
    bench.waits(20);
    unless(
        answers(&mut bench)?.len() as u64 == REQUESTS_MAX,
        "a leader must answer all 16,384 queued renewals within 20 ms, but the number of replies differs",
    )?;
    bench.asks(1_000, put(VALUE_BYTES));
    let (prefix, after) = ("k".into(), None);
    for query in
        [Query::Get { key: "k".into() }, Query::List { prefix, after, limit: 9, keys_only: false }]
    {
        let request = Request::Query { query, read: Read::ByLease };
        let read = |serial| Forwarded { serial, timeout_ms: 1_000, request: request.clone() };
        bench.deliver(
            guest,
            Body::Requests { life: 1, ballot, requests: (0..9).map(read).collect() },
        );
        unless(
            answers(&mut bench)?.len() == 9,
            "a leader must answer every forwarded read: expected 9 replies, found another count",
        )?;
    }
    Ok(())
}

/// Checks that a forwarded request is applied once however late it is resent, and only if a member
/// sent it for the current ballot.
pub(super) fn serves(mut bench: NodeHarness, ballot: Ballot) -> Result<(), String> {
    let guest = stranger(1);
    add(&mut bench, guest, MemberRole::Learner);
    let mut happen = |from, life, ballot, serials: std::ops::RangeInclusive<u64>| {
        let before = bench.cluster.registry().revision();
        let write = |serial| Forwarded { serial, timeout_ms: 1_000, request: put(1) };
        bench
            .deliver(from, Body::Requests { life, ballot, requests: serials.map(write).collect() });
        bench.cluster.registry().revision() - before
    };
    let other = Ballot { number: ballot.number + 1, ..ballot };
    let none = happen(stranger(2), 1, ballot, 1..=1) + happen(guest, 1, other, 1..=1);
    unless(
        none == 0,
        "a leader must ignore requests from non-members and for other ballots, but it applied one",
    )?;
    let most = REMEMBERED + 2;
    let first = [2..=REMEMBERED, 1..=most].map(|serials| happen(guest, 1, ballot, serials));
    let lives: u64 = (2..=LIVES).map(|life| happen(guest, life, ballot, 1..=1)).sum();
    let again: u64 = (2..=LIVES).map(|life| happen(guest, life, ballot, 1..=1)).sum();
    let again = again + happen(guest, 1, ballot, 1..=most);
    let once = (first, lives, again) == ([REMEMBERED - 1, 3], LIVES - 1, 0);
    unless(
        once,
        "a forwarded request must be applied exactly once however often it is resent, but was not",
    )
}

/// Checks that a few large entries trigger a snapshot, twice in a row.
pub(super) fn compacts(mut bench: NodeHarness) -> Result<(), String> {
    let write = put(VALUE_BYTES);
    let mut made = Vec::new();
    for nth in 1..=2 * COMPACT_VALUES + KEEP_VALUES {
        bench.asks(1_000, write.clone());
        for event in std::mem::take(&mut bench.effects).events {
            if let Event::Encode { ticket, state } = event {
                bench.command(Command::Encoded { ticket, data: state.encode() });
                made.push((nth, bench.cluster.log().len() as u64));
            }
        }
    }
    let due = [1, 2].map(|nth| (nth * COMPACT_VALUES + KEEP_VALUES, KEEP_VALUES));
    if made != due {
        return Err(format!(
            "large entries must trigger snapshots by size: expected (writes, entries retained) {due:?}, found {made:?}"
        ));
    }
    Ok(())
}

/// Delivers an acknowledgement from a follower that is `lacks` entries behind.
fn acknowledges(bench: &mut NodeHarness, ballot: Ballot, node: NodeId, lacks: u64) {
    bench.waits(1);
    let (matched, sent) = (Ok(bench.cluster.log().last().index - lacks), bench.cx.now);
    bench.deliver(node, Body::Log(Message::Appended { ballot, matched, sent }));
}

/// Checks that a learner can be promoted once it is at most 64 entries behind, and that a commit
/// needs a majority for 2 to 13 voters.
pub(super) fn counts(mut bench: NodeHarness, ballot: Ballot) -> Result<(), String> {
    (0..2 * CAUGHT_UP).for_each(|_| _ = bench.asks(1_000, put(0)));
    for voters in 2..=13 {
        let (node, others) = (stranger(voters), (2..=voters).map(stranger));
        let all_answer = |bench: &mut NodeHarness| {
            (2..voters).for_each(|nth| acknowledges(bench, ballot, stranger(nth), 0));
        };
        add(&mut bench, node, MemberRole::Learner);
        all_answer(&mut bench);
        let promoted = [CAUGHT_UP + 1, CAUGHT_UP].map(|lacks| {
            acknowledges(&mut bench, ballot, node, lacks);
            let ticket = bench.asks(1_000, Request::Promote { node });
            bench.step(Input::Tick);
            ticket
        });
        for _ in 0..2 {
            all_answer(&mut bench);
            acknowledges(&mut bench, ballot, node, 0);
        }
        let behind = Some(Err(Error::Behind { entries: CAUGHT_UP + 1 }));
        let [refused, done] = promoted.map(|ticket| bench.answer(ticket));
        unless(
            refused == behind && matches!(done, Some(Ok(_))),
            "a learner must be promotable when 64 entries behind and refused when 65 behind, but \
             the decision was wrong",
        )?;
        let ticket = bench.asks(1_000, put(0));
        for (holders, node) in (2..).zip(others.rev()) {
            acknowledges(&mut bench, ballot, node, 0);
            if bench.answer(ticket).is_some() != (2 * holders > voters) {
                return Err(format!(
                    "an entry must commit exactly when a majority has it: wrong decision with \
                     {holders} of {voters} voters"
                ));
            }
        }
    }
    Ok(())
}
