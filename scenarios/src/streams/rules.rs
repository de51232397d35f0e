//! Checks the reaction to a peer that violates the protocol or goes to its limits. Each check runs
//! on a clone of one end in the middle of a run, with frames encoded from the specification.

use quorate_core::mux::{
    ALL_BYTES, Class, FIRST_BYTES, MAX_NOTES_BYTES, MAX_STREAMS, MOST_BYTES, Mux, Read, StreamId,
    Violation,
};
use quorate_sim::Rng;

const OPEN: u8 = 0;
const DATA: u8 = 1;
const CREDIT: u8 = 4;
const END: u8 = 5;
const RESET: u8 = 6;
const HELD_UP: u8 = 8;
/// Size of a frame that has only a kind and a stream id, in bytes.
const NOTE_BYTES: usize = 5;
/// A stream id that no run reaches.
const UNUSED: StreamId = 1 << 20;

fn frame(kind: u8, id: StreamId, rest: &[u8]) -> Vec<u8> {
    [&[kind][..], &id.to_le_bytes(), rest].concat()
}

fn data(id: StreamId, bytes: u64) -> Vec<u8> {
    let zeros = vec![0; bytes as usize];
    let one = |some: &[u8]| frame(DATA, id, &[&(some.len() as u16).to_le_bytes(), some].concat());
    zeros.chunks(usize::from(u16::MAX)).map(one).collect::<Vec<_>>().concat()
}

/// Tries one random violation or boundary case on a clone of `mux`.
pub(super) fn try_rules(mux: &Mux, rng: &mut Rng) -> Result<(), String> {
    let mut mux = mux.clone();
    let ours = mux.open().expect("stream ids are not exhausted");
    let theirs = UNUSED + (ours + 1) % 2;
    let (open, stray) = (frame(OPEN, theirs, &[]), |id| Err(Violation::Stray(id)));
    let (beyond, unknown) = (Err(Violation::Beyond(theirs)), HELD_UP + 1 + rng.below(200) as u8);
    let opens = |count: usize| {
        (0..count as u32).flat_map(|n| frame(OPEN, theirs + 2 * n, &[])).collect::<Vec<u8>>()
    };
    let kind = [END, RESET, HELD_UP][rng.below(3) as usize];
    let (frames, expected) = match rng.below(12) {
        0 => (vec![vec![unknown]], Err(Violation::Unknown(unknown))),
        1 => (vec![frame(OPEN, theirs + 1, &[])], stray(theirs + 1)),
        2 => (vec![open.clone(), open], stray(theirs)),
        3 => (vec![open, frame(kind, theirs + 2, &[])], stray(theirs + 2)),
        4 => (vec![frame(kind, ours + 2, &[])], stray(ours + 2)),
        5 => (vec![open, data(theirs, FIRST_BYTES + 1)], beyond),
        6 => (vec![open, frame(END, theirs, &[]), data(theirs, 1)], beyond),
        7 => (
            vec![open, data(theirs, FIRST_BYTES), data(theirs, 0), frame(END, theirs, &[])],
            Ok(()),
        ),
        8 => (vec![opens(MAX_STREAMS + MAX_NOTES_BYTES / NOTE_BYTES + 1)], Err(Violation::Deaf)),
        9 => return has_room(Mux::new(ours % 2 == 1), &opens(MAX_STREAMS + 1), theirs),
        10 => return keeps_credit(mux, ours),
        _ => return grants_within_limits(mux, theirs),
    };
    let result = frames.iter().try_for_each(|frame| mux.receive(frame));
    if result == expected {
        Ok(())
    } else {
        Err(format!(
            "frames must be refused exactly when they violate the protocol: expected {expected:?}, found {result:?}"
        ))
    }
}

/// Checks that a stream beyond the limit is reset, and that releasing a stream frees its slot.
fn has_room(mut mux: Mux, opens: &[u8], first: StreamId) -> Result<(), String> {
    let (last, mut batch) = (first + 2 * MAX_STREAMS as u32, Vec::new());
    mux.receive(opens).map_err(|it| it.to_string())?;
    // The peer has not received the reset yet.
    mux.receive(&data(last, 1)).map_err(|it| it.to_string())?;
    mux.gather(&mut batch);
    mux.leave(first);
    mux.receive(&frame(OPEN, last + 2, &[])).map_err(|it| it.to_string())?;
    let is_right = batch == frame(RESET, last, &[])
        && mux.carried().refused == 1
        && mux.streams() == MAX_STREAMS;
    is_right.then_some(()).ok_or_else(|| {
        "exactly the streams beyond the limit must be refused: the node refused others".to_owned()
    })
}

/// Checks that a lower credit does not revoke an earlier one.
fn keeps_credit(mut mux: Mux, ours: StreamId) -> Result<(), String> {
    mux.receive(&frame(CREDIT, ours, &0u64.to_le_bytes())).map_err(|it| it.to_string())?;
    let _ = mux.write(ours, Class::Control, b"a vote");
    while !mux.is_silent() {
        mux.gather(&mut Vec::new());
    }
    mux.is_sent(ours)
        .then_some(())
        .ok_or_else(|| "credit must never be revoked: a lower credit blocked the stream".to_owned())
}

/// Checks that windows stay within the per-stream and total limits, however often streams report
/// being blocked.
fn grants_within_limits(mut mux: Mux, first: StreamId) -> Result<(), String> {
    let mut granted = Vec::new();
    for id in (first..).step_by(2).take(2 * (ALL_BYTES / MOST_BYTES) as usize) {
        let mut batch = Vec::new();
        let frames = [frame(OPEN, id, &[]), frame(HELD_UP, id, &[]).repeat(8)].concat();
        mux.receive(&frames).map_err(|it| it.to_string())?;
        assert_eq!(mux.read(id, &mut [0]), Read::Wait, "a read of a stream without data must wait");
        mux.gather_of(Class::Control, 0, &mut batch);
        // The credit of the stream with the highest id is last in the batch.
        granted.push(batch.last_chunk().map_or(FIRST_BYTES, |limit| u64::from_le_bytes(*limit)));
    }
    let all: u64 = granted.iter().map(|it| it - FIRST_BYTES).sum();
    let is_right =
        granted.iter().max() == Some(&MOST_BYTES) && (ALL_BYTES / 2..=ALL_BYTES).contains(&all);
    is_right.then_some(()).ok_or_else(|| format!("windows must grow to the per-stream limit and stay within the total limit: found {granted:?} bytes"))
}
