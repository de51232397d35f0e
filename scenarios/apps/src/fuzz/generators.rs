//! Random generators that several fuzzing cases share.

use quorate_core::apps::lifecycle::agent::Entry;
use quorate_core::apps::record::{Key, Report, State, encode};
use quorate_core::apps::values::Span;
use quorate_core::apps::zone::witness::{Terms, Witness};
use quorate_core::apps::zone::{Claim, SwitchoverRequest, Zone, ZoneId};
use quorate_core::machine::NodeId;
use quorate_sim::Rng;
use serde::Serialize;

pub(super) const STATES: [State; 7] = [
    State::StandingBy,
    State::Waiting,
    State::Starting,
    State::Ready,
    State::Stopping,
    State::Pausing,
    State::Failed,
];

/// The zone under test. Other zones have lower and higher ids.
pub(super) const OWN: ZoneId = ZoneId([1; 16]);

pub(super) fn node(number: u64) -> NodeId {
    NodeId([number as u8; 32])
}

pub(super) fn entry(key: &Key, value: Option<&impl Serialize>) -> Entry {
    (key.text().into_bytes(), value.map(encode))
}

pub(super) fn report(state: State, build: u64) -> Report {
    let (token, priority, why) = (None, None, String::new());
    Report { state, build, token, priority, failures: 0, since_ms: 0, why, details: None }
}

pub(super) fn zone_id(rng: &mut Rng) -> ZoneId {
    ZoneId([rng.below(4) as u8; 16])
}

/// Draws a claim whose epoch is within one of `epoch`.
pub(super) fn claim(rng: &mut Rng, epoch: u64) -> Claim {
    Claim { epoch: (epoch + rng.below(3)).saturating_sub(1), zone: zone_id(rng) }
}

pub(super) fn terms(rng: &mut Rng) -> Terms {
    Terms { ttl: Span(rng.any(&[5_000, 7_000])), lag: Span(rng.any(&[5_000, 12_000])) }
}

/// Draws a zone that is primary, handing off, a standby or a witness.
pub(super) fn zone(rng: &mut Rng) -> Zone {
    let mut it = Zone::new(OWN, String::new());
    if rng.one_in(2) {
        it.claim = claim(rng, 3);
    }
    let next = Claim { epoch: it.claim.epoch + 1, zone: ZoneId([2; 16]) };
    it.gives = (it.claim.zone == OWN && rng.one_in(3))
        .then_some(SwitchoverRequest { claim: next, turn: 1 });
    let (zone, over) = (zone_id(rng), (!rng.one_in(4)).then_some(it.claim));
    if zone != it.claim.zone {
        it.witness = Some(Witness { zone, terms: terms(rng), over });
    }
    it
}
