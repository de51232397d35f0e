//! The primary zone's exchange of claims with the other zones, through which it learns that it has
//! been superseded or is asked to hand over.

use alloc::boxed::Box;
use alloc::vec::Vec;

use quorate_apps::zone::{Gate, Inquiry, Zone, ZoneAnnouncement, ZoneId};
use quorate_machine::Time;
use quorate_machine::sorted::SortedMap;

use super::exchange::{Exchange, Record};
use super::{HEARTBEAT_MS, endpoints};
use crate::RETRY_MS;
use crate::io::{Io, Shared};
use crate::protocol::{RequestKind, ZoneResponse};
use crate::registry::Get;

/// A node that was paused for this many milliseconds may have missed the promotion of another zone.
const SUSPENDED_MS: u64 = 5_000;

/// An exchange of claims with one node.
#[derive(Clone, Debug)]
pub(super) enum Greeting {
    NotBefore(Time),
    Sent(Exchange),
    Recording(Box<ZoneAnnouncement>, Record),
    /// The announcement could not be recorded, and is tried again at this time.
    Unrecorded(Box<ZoneAnnouncement>, Time),
}

impl Greeting {
    /// Returns the zone that has answered, once that is recorded, or `Err` after a failed attempt.
    /// Polling on retries it. `own` computes this zone's endpoints.
    fn poll(
        &mut self,
        io: &mut Io<'_>,
        (zone, gate): (&Zone, &Gate),
        own: impl FnOnce() -> Vec<Gate>,
    ) -> Option<Result<ZoneId, ()>> {
        match self {
            Greeting::NotBefore(at) if io.reached(*at) => {
                let what = RequestKind::Status(Box::new(zone.says(own())), None);
                *self = Greeting::Sent(Exchange::start(io, zone, gate, what));
            }
            Greeting::Sent(exchange) => {
                let Ok((ZoneResponse::Status { announcement, .. }, _)) = exchange.poll(io)? else {
                    *self = Greeting::NotBefore(io.after_ms(RETRY_MS));
                    return Some(Err(()));
                };
                let record = Record::start(io, zone, &announcement);
                *self = Greeting::Recording(announcement, record);
            }
            Greeting::Recording(announcement, record) => {
                if record.poll(io)?.is_ok() {
                    return Some(Ok(announcement.zone));
                }
                *self = Greeting::Unrecorded(announcement.clone(), io.after_ms(RETRY_MS));
                return Some(Err(()));
            }
            Greeting::Unrecorded(announcement, at) if io.reached(*at) => {
                *self = Greeting::Recording(
                    announcement.clone(),
                    Record::start(io, zone, announcement),
                );
            }
            Greeting::NotBefore(_) | Greeting::Unrecorded(..) => {}
        }
        None
    }
}

fn others(zone: &Zone) -> impl Iterator<Item = (&ZoneId, &Vec<Gate>)> {
    zone.gates.iter().filter(|(other, _)| **other != zone.own)
}

/// After downtime, a node of the primary zone queries the other zones before it starts the program.
#[derive(Clone, Debug, Default)]
pub(super) enum Confirmation {
    #[default]
    Unknown,
    /// The zones to query are read from a quorum, because the view of a node that has just started
    /// passes through old states of the registry.
    Checking(Get),
    CheckingAgain(Time),
    Inquiring(Inquiry, Vec<(Gate, Greeting)>),
    /// The node was known to be awake at this time.
    Confirmed(Time),
}

impl Confirmation {
    pub(super) fn is_confirmed(&self) -> bool {
        matches!(self, Confirmation::Confirmed(_))
    }

    fn inquire(zone: &Zone, now: Time) -> Confirmation {
        let gates = others(zone).flat_map(|(_, gates)| gates);
        let greetings = gates.map(|gate| (gate.clone(), Greeting::NotBefore(now))).collect();
        let inquiry = Inquiry::begin(others(zone).map(|(other, _)| *other), now);
        Confirmation::Inquiring(inquiry, greetings)
    }

    pub(super) fn poll(&mut self, io: &mut Io<'_>, zone: Option<&Zone>) {
        let Some(zone) = zone else { return *self = Confirmation::Unknown };
        let now = io.now();
        match self {
            // A long pause means that the machine or this process was suspended.
            Confirmation::Confirmed(awake) if now <= awake.after_ms(SUSPENDED_MS) => {
                if io.reached(awake.after_ms(HEARTBEAT_MS)) {
                    *awake = io.after_ms(0);
                }
            }
            Confirmation::CheckingAgain(at) if !io.reached(*at) => {}
            Confirmation::Unknown | Confirmation::CheckingAgain(_) | Confirmation::Confirmed(_) => {
                *self = Confirmation::Checking(Get::app(io.port, io.app));
            }
            Confirmation::Checking(get) => {
                let Some(read) = get.poll_app(io) else { return };
                *self = match read.ok().and_then(|(app, _)| app?.zone) {
                    // An elected zone may become the primary at any moment.
                    Some(zone) if zone.owns() || zone.elected.is_some() => {
                        Confirmation::inquire(&zone, now)
                    }
                    Some(_) => Confirmation::Confirmed(now),
                    None => Confirmation::CheckingAgain(now.after_ms(RETRY_MS)),
                };
            }
            Confirmation::Inquiring(inquiry, greetings) => {
                greetings.retain_mut(|(gate, greeting)| {
                    let answered = greeting.poll(io, (zone, gate), Vec::new).and_then(Result::ok);
                    answered.inspect(|other| inquiry.answered(*other)).is_none()
                });
                // Waiting for a record costs nothing, because no program starts without a quorum.
                let is_recording = greetings.iter().any(|(_, greeting)| {
                    matches!(greeting, Greeting::Recording(..) | Greeting::Unrecorded(..))
                });
                io.reached(inquiry.deadline());
                if inquiry.is_over(now) && !is_recording {
                    *self = Confirmation::Confirmed(io.after_ms(0));
                }
            }
        }
    }
}

/// Exchanges claims with one node of every other zone, once per heartbeat.
#[derive(Clone, Debug, Default)]
pub(super) struct Announcer {
    /// For each zone, the index of the endpoint to try, and the exchange with it.
    zones: SortedMap<ZoneId, (usize, Greeting)>,
}

impl Announcer {
    pub(super) fn wake(&mut self) {
        self.zones.retain(|_, (_, greeting)| !matches!(greeting, Greeting::NotBefore(_)));
    }

    /// `zone` is `None` unless this node announces.
    pub(super) fn poll(&mut self, io: &mut Io<'_>, shared: &Shared<'_>, zone: Option<&Zone>) {
        let Some(zone) = zone else { return self.zones.clear() };
        self.zones.retain(|other, _| zone.gates.contains_key(other));
        for (other, gates) in others(zone).filter(|(_, gates)| !gates.is_empty()) {
            let (index, greeting) =
                self.zones.entry(*other).or_insert((0, Greeting::NotBefore(Time::ZERO)));
            let (gate, own) =
                (&gates[*index % gates.len()], || endpoints(shared.view, shared.addresses));
            let Some(result) = greeting.poll(io, (zone, gate), own) else { continue };
            let tries_next = result.is_err() && (*index + 1) % gates.len() != 0;
            *index += usize::from(result.is_err());
            *greeting = Greeting::NotBefore(io.after_ms(if tries_next { 0 } else { HEARTBEAT_MS }));
        }
    }
}
