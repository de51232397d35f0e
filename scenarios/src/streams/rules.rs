//! What an end that does not keep the rules gets for that, and one that goes to their limits. Both are tried on copies of
//! the two ends as they are in the middle of a run, with frames that are written from the documentation.

use quorate_core::mux::{
    ALL_BYTES, Class, FIRST_BYTES, MAX_NOTES_BYTES, MAX_STREAMS, MOST_BYTES, Mux, Read, StreamId,
    Violation,
};
use quorate_sim::Rng;

pub(super) const OPEN: u8 = 0;
pub(super) const DATA: u8 = 1;
pub(super) const CREDIT: u8 = 4;
pub(super) const END: u8 = 5;
pub(super) const RESET: u8 = 6;
pub(super) const ALIVE: u8 = 7;
pub(super) const HELD_UP: u8 = 8;
/// A frame that names a stream and says no more.
const NOTE_BYTES: usize = 5;
/// No run has had a stream of such a number.
const UNUSED: StreamId = 1 << 20;

pub(super) fn frame(kind: u8, id: StreamId, rest: &[u8]) -> Vec<u8> {
    [&[kind][..], &id.to_le_bytes(), rest].concat()
}

pub(super) fn data(id: StreamId, bytes: u64) -> Vec<u8> {
    let zeros = vec![0; bytes as usize];
    let one = |some: &[u8]| frame(DATA, id, &[&(some.len() as u16).to_le_bytes(), some].concat());
    zeros.chunks(usize::from(u16::MAX)).map(one).collect::<Vec<_>>().concat()
}

/// What `mux` would make of one breach of the rules, or of all that they allow.
pub(super) fn try_rules(mux: &Mux, rng: &mut Rng) -> Result<(), String> {
    let mut mux = mux.clone();
    let ours = mux.open().expect("it has not had so many streams");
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
        Err(format!("{result:?} comes of it, not {expected:?}"))
    }
}

/// The stream beyond the limit is refused, and the other end told; one that has gone makes room.
fn has_room(mut mux: Mux, opens: &[u8], first: StreamId) -> Result<(), String> {
    let (last, mut batch) = (first + 2 * MAX_STREAMS as u32, Vec::new());
    mux.receive(opens).map_err(|it| it.to_string())?;
    // The other end has not heard of that yet.
    mux.receive(&data(last, 1)).map_err(|it| it.to_string())?;
    mux.gather(&mut batch);
    mux.leave(first);
    mux.receive(&frame(OPEN, last + 2, &[])).map_err(|it| it.to_string())?;
    let is_right = batch == frame(RESET, last, &[])
        && mux.carried().refused == 1
        && mux.streams() == MAX_STREAMS;
    is_right.then_some(()).ok_or_else(|| "other streams are refused than are too many".to_owned())
}

/// Credit is not taken back.
fn keeps_credit(mut mux: Mux, ours: StreamId) -> Result<(), String> {
    mux.receive(&frame(CREDIT, ours, &0u64.to_le_bytes())).map_err(|it| it.to_string())?;
    let _ = mux.write(ours, Class::Control, b"a vote");
    while !mux.is_silent() {
        mux.gather(&mut Vec::new());
    }
    mux.is_sent(ours).then_some(()).ok_or_else(|| "credit is taken back".to_owned())
}

/// However often streams say that they are held up, one and all get so much and no more.
fn grants_within_limits(mut mux: Mux, first: StreamId) -> Result<(), String> {
    let mut granted = Vec::new();
    for id in (first..).step_by(2).take(2 * (ALL_BYTES / MOST_BYTES) as usize) {
        let mut batch = Vec::new();
        let frames = [frame(OPEN, id, &[]), frame(HELD_UP, id, &[]).repeat(8)].concat();
        mux.receive(&frames).map_err(|it| it.to_string())?;
        assert_eq!(mux.read(id, &mut [0]), Read::Wait);
        mux.gather_of(Class::Control, 0, &mut batch);
        // That of the highest number is the last.
        granted.push(batch.last_chunk().map_or(FIRST_BYTES, |place| u64::from_le_bytes(*place)));
    }
    let all: u64 = granted.iter().map(|it| it - FIRST_BYTES).sum();
    let is_right =
        granted.iter().max() == Some(&MOST_BYTES) && (ALL_BYTES / 2..=ALL_BYTES).contains(&all);
    is_right.then_some(()).ok_or_else(|| format!("streams are granted {granted:?}"))
}
