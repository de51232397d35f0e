//! A peer that returns is dialled in time whatever others claim, and a link delivers each frame once.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_core::class::Class;
use quorate_core::dial::{Dials, RELEASED_MS, Target};
use quorate_core::machine::{NodeId, Time};
use quorate_core::queues::{
    FRAGMENT, HEADER_BYTES, LAST_FRAGMENT, Outgoing, SendQueues, cost_bytes,
};
use quorate_sim::{Rng, ensure, require};

use crate::fuzz::Mark;

const PEER: NodeId = NodeId([1; 32]);
const LIAR: NodeId = NodeId([2; 32]);
/// The longest pause between two attempts that the guide allows.
const MAX_PAUSE_MS: u64 = 30_000;

/// Waits until `target` is dialled. Attempts at other addresses never end.
fn next_attempt(
    dials: &mut Dials,
    target: &Target,
    now: Time,
    most_ms: u64,
) -> Result<Time, String> {
    while let Some(at) = dials.deadline().map(|at| at.max(now)) {
        if at > now.after_ms(most_ms) {
            break;
        }
        if dials.due(at, |_| false).contains(target) {
            return Ok(at);
        }
    }
    Err(format!("a configured address is not dialled within {most_ms} ms"))
}

pub(super) fn check_dials(rng: &mut Rng, _: Mark<'_>) -> Result<(), String> {
    let mut dials = Dials::default();
    let mut now = Time::ZERO;
    let target = Target { addr: "peer:1".into(), expected: None };
    dials.add(target.clone(), now).map_err(|error| format!("{error:?}"))?;
    let mut most_ms = 0;
    for _ in 0..30 {
        for _ in 0..rng.below(20) {
            let lie = Target { addr: format!("false:{}", rng.next_u64()), expected: Some(LIAR) };
            // The liar soon reaches its quota.
            let _ = dials.add_unverified(lie, LIAR, now);
        }
        now = next_attempt(&mut dials, &target, now, most_ms)?;
        most_ms = MAX_PAUSE_MS;
        if !rng.one_in(4) {
            dials.failed(&target, "refused", now, rng.next_u64());
            let reported: Vec<String> = dials.unreached().into_iter().map(|it| it.addr).collect();
            require("only the failing address is reported", &vec![target.addr.clone()], &reported)?;
            continue;
        }
        let is_accepted = dials.is_configured_for_any_node(&target) && dials.reached(&target, PEER);
        let is_linked = is_accepted && !dials.is_unreachable(PEER) && dials.unreached().is_empty();
        ensure(is_linked, "a peer that answers counts as reached", "a link", "none")?;
        let since = now;
        now = now.after_ms(rng.below(2 * MAX_PAUSE_MS));
        let is_dialled = dials.due(now, |it| *it == PEER).contains(&target);
        ensure(!is_dialled, "a linked peer is not dialled", "no attempt", "one")?;
        dials.lost(PEER, since, now, rng.next_u64());
        dials.record_link_error(PEER, "reset");
        match rng.below(4) {
            0 => {
                dials.release(PEER, now);
                most_ms = RELEASED_MS;
            }
            1 => {
                dials.reset_backoff(PEER, now);
                most_ms = 0;
            }
            2 => dials.remove(LIAR),
            _ => {}
        }
    }
    Ok(())
}

/// Reassembles the frames of one part of a write. `partial` has the fragments so far.
fn receive(mut wire: &[u8], partial: &mut Vec<u8>, bodies: &mut Vec<Vec<u8>>) {
    while let Some((header, rest)) = wire.split_first_chunk::<HEADER_BYTES>() {
        let header = u32::from_le_bytes(*header);
        let (body, rest) = rest.split_at((header & !LAST_FRAGMENT) as usize);
        wire = rest;
        if header & FRAGMENT == 0 {
            bodies.push(body.to_vec());
            continue;
        }
        partial.extend(body);
        if header & LAST_FRAGMENT == LAST_FRAGMENT {
            bodies.push(std::mem::take(partial));
        }
    }
}

pub(super) fn check_queues(rng: &mut Rng, _: Mark<'_>) -> Result<(), String> {
    let mut queues = SendQueues::new(!rng.one_in(3));
    let mut sent = BTreeMap::new();
    let mut received = Vec::new();
    let mut partial = Vec::new();
    let mut cost = 0;
    for turn in 0..2_000 {
        if turn < 80 && !rng.one_in(3) {
            let class = rng.any(&[Class::Control, Class::Updates, Class::Bulk]);
            let class = if rng.one_in(10) { Class::InOrder } else { class };
            let body = vec![turn as u8; rng.any(&[1, 1, 300, 8_188, 8_189, 40_000])];
            let frame = Bytes::from([&(body.len() as u32).to_le_bytes()[..], &body].concat());
            cost += cost_bytes(&frame);
            queues.push(Outgoing::new(class, frame));
            sent.insert(turn as u8, (class, body));
            continue;
        }
        let mut batch = Vec::new();
        let info = queues.gather(&mut batch);
        cost -= info.cost;
        info.parts(&batch).for_each(|(_, part)| receive(part, &mut partial, &mut received));
        let queued: usize = queues.count().iter().map(|(_, count)| count).sum();
        require("each frame is queued or received", &sent.len(), &(queued + received.len()))?;
    }
    let is_drained = queues.is_empty() && queues.is_between_rounds() && cost == 0;
    ensure(is_drained, "every frame is sent, and its space freed", 0, cost)?;
    for (at, body) in received.iter().enumerate() {
        let (class, expected) = &sent[&body[0]];
        ensure(body == expected, "a frame arrives unchanged", expected.len(), body.len())?;
        for overtaken in received[at + 1..].iter().map(|it| it[0]).filter(|it| *it <= body[0]) {
            let other = sent[&overtaken].0;
            let may_pass = other != *class && ![other, *class].contains(&Class::InOrder);
            ensure(may_pass, "only frames of different classes are reordered", overtaken, body[0])?;
        }
    }
    Ok(())
}
