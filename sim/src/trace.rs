//! A run's trace: a rolling hash of its events and, optionally, the list of events.
//!
//! Every event (a message sent, delivered or dropped, a record written, a crash, …) is mixed into
//! the hash with its time, nodes and content. Two runs with the same hash behaved identically. If
//! two runs with the same seed differ, the code is nondeterministic. Both are then rerun with
//! recording enabled, and [`first_difference`] finds the event at which they diverge.

use core::fmt;
use core::hash::Hasher;

pub use quorate_machine::hasher::TraceHasher;

use crate::SimTime;
use crate::recording::About;
use crate::violation::compare;

/// Spreads an event's time over all 64 bits.
const TIME_FACTOR: u64 = 0xa076_1d64_78bd_642f;

/// The kind of a trace event.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(u8)]
pub enum What {
    /// A node sent a message.
    Send,
    /// A message was dropped. The event's detail gives the reason.
    Drop,
    /// A message was duplicated.
    Duplicate,
    /// A message reached a machine.
    Deliver,
    /// A timer fired.
    Tick,
    /// A command reached a machine.
    Command,
    /// A machine was notified that a link went up or down.
    Link,
    /// A connection between two nodes was established.
    Connect,
    /// A record was written, but is not durable yet.
    Persist,
    /// An fsync made the log durable up to a position.
    Sync,
    /// The host discarded a record.
    Forget,
    /// A machine emitted an event to its host.
    Emit,
    /// A process started.
    Start,
    /// A process crashed.
    Crash,
    /// A workload operation began.
    Op,
    /// A fault began.
    Fault,
    /// A fault ended.
    Undo,
    /// The heal phase began: faults stopped, and the cluster must converge.
    Heal,
}

impl What {
    /// Returns whether the event is an input to a machine, and therefore begins a step.
    #[must_use]
    pub fn begins_step(self) -> bool {
        use What::{Command, Deliver, Link, Start, Tick};
        matches!(self, Deliver | Tick | Command | Link | Start)
    }
}

/// One event of a recorded trace.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TraceEvent {
    /// The event's sequence number in the run.
    pub number: u64,
    /// The simulated time of the event.
    pub time: SimTime,
    /// The kind of event.
    pub what: What,
    /// The node on which the event happened; `None` for a cluster-wide event.
    pub node: Option<usize>,
    /// The other node involved, if any.
    pub peer: Option<usize>,
    /// The event's subject, in structured form.
    pub about: About,
    /// A human-readable description of the event's content.
    pub detail: String,
    /// The rolling hash after this event.
    pub hash: u64,
}

impl fmt::Display for TraceEvent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "#{} {} {:?}", self.number, self.time, self.what)?;
        if let Some(node) = self.node {
            write!(f, " node {node}")?;
        }
        if let Some(peer) = self.peer {
            write!(f, " peer {peer}")?;
        }
        write!(f, " {}", self.detail)
    }
}

/// The first differing event of two recorded traces.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Difference {
    /// The first trace's event; `None` if that trace had ended.
    pub left: Option<TraceEvent>,
    /// The second trace's event; `None` if that trace had ended.
    pub right: Option<TraceEvent>,
}

impl fmt::Display for Difference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let show = |event: &Option<TraceEvent>| {
            event.as_ref().map_or_else(|| "end of trace".to_owned(), TraceEvent::to_string)
        };
        let property = "determinism: a repeated run must produce the same events as the first run";
        f.write_str(&compare(&property, &show(&self.left), &show(&self.right)))?;
        // Long events are truncated above, which can remove their number, time and node.
        if let Some(event) = self.left.as_ref().or(self.right.as_ref()) {
            write!(f, "\nthe runs diverge at event #{}, at {}", event.number, event.time)?;
            if let Some(node) = event.node {
                write!(f, ", on node {node}")?;
            }
        }
        Ok(())
    }
}

/// Returns the first difference between two traces that start at the same event, if there is one.
#[must_use]
pub fn first_difference(left: &[TraceEvent], right: &[TraceEvent]) -> Option<Difference> {
    let same = left.iter().zip(right).take_while(|(a, b)| a == b).count();
    let difference = Difference { left: left.get(same).cloned(), right: right.get(same).cloned() };
    (difference.left.is_some() || difference.right.is_some()).then_some(difference)
}

/// Maximum number of events in a recording. Later events are only hashed.
pub const RECORDED_EVENTS_MAX: usize = 1 << 21;

const NOBODY: u16 = u16::MAX;

/// The rolling hash and, if recording is enabled, the list of events.
#[derive(Clone, Debug)]
pub(crate) struct Trace {
    pub(crate) hasher: TraceHasher,
    pub(crate) recorded: Option<Vec<TraceEvent>>,
    pub(crate) in_flight: InFlight,
    /// Whether recorded events include their subject and text.
    pub(crate) texts: bool,
    pub(crate) events: u64,
}

/// For each slot with a message in flight, the number of the event that sent it. Maintained only
/// while recording.
#[derive(Clone, Debug, Default)]
pub(crate) struct InFlight {
    sent: Vec<u64>,
    last: u64,
    step: u64,
}

impl InFlight {
    pub(crate) fn noted(&mut self, number: u64, what: What) {
        match what {
            What::Send => self.last = number,
            what if what.begins_step() => self.step = number,
            _ => {}
        }
    }

    /// Associates `slot` with the most recent send.
    #[cold]
    pub(crate) fn put(&mut self, slot: u32) {
        let slot = slot as usize;
        if self.sent.len() <= slot {
            self.sent.resize(slot + 1, 0);
        }
        self.sent[slot] = self.last;
    }

    pub(crate) fn get(&self, slot: u32) -> u64 {
        self.sent[slot as usize]
    }

    /// Returns the number of the most recent send event.
    pub(crate) fn last(&self) -> u64 {
        self.last
    }

    /// Returns the number of the most recent event that began a step.
    pub(crate) fn step(&self) -> u64 {
        self.step
    }
}

/// The node and peer that an event concerns.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Participants(u16, u16);

impl Participants {
    pub(crate) const NOBODY: Participants = Participants(NOBODY, NOBODY);
    #[inline]
    pub(crate) fn node(node: usize) -> Participants {
        Participants(node as u16, NOBODY)
    }
    #[inline]
    pub(crate) fn pair(node: usize, peer: usize) -> Participants {
        Participants(node as u16, peer as u16)
    }
}

impl Trace {
    pub(crate) fn new(seed: u64, record: bool) -> Trace {
        let (hasher, recorded) = (TraceHasher::new(seed), record.then(Vec::new));
        let in_flight = InFlight::default();
        Trace { hasher, recorded, in_flight, texts: true, events: 0 }
    }

    pub(crate) fn hash(&self) -> u64 {
        self.hasher.finish()
    }

    /// Adds an event to the trace. `detail` is not hashed, so its information must be in `content`
    /// or already have been mixed into the hasher.
    #[inline]
    pub(crate) fn note(
        &mut self,
        time: u64,
        what: What,
        who: Participants,
        content: u64,
        detail: impl FnOnce() -> String,
    ) {
        self.note_about(time, what, who, content, |_| (About::Nothing, detail()));
    }

    /// Like `note`, for an event with a subject. The closure is called only if the event's text is
    /// recorded.
    #[inline]
    pub(crate) fn note_about(
        &mut self,
        time: u64,
        what: What,
        who: Participants,
        content: u64,
        describe: impl FnOnce(&InFlight) -> (About, String),
    ) {
        let head = u64::from(what as u8) | u64::from(who.0) << 16 | u64::from(who.1) << 32;
        self.hasher.words(time.wrapping_mul(TIME_FACTOR) ^ head, content);
        if self.recorded.is_some() {
            self.record(time, what, who, describe);
        }
        self.events += 1;
    }

    /// Records that the most recently sent message is stored in `slot`.
    #[inline]
    pub(crate) fn track_slot(&mut self, slot: u32) {
        if self.recorded.is_some() {
            self.in_flight.put(slot);
        }
    }

    /// Returns the number of the event that sent the message in `slot`. Call this before the slot
    /// is reused. The result is meaningless if the run is not recorded.
    #[inline]
    pub(crate) fn sent(&self, slot: u32) -> u64 {
        if self.recorded.is_some() { self.in_flight.get(slot) } else { 0 }
    }

    #[cold]
    #[inline(never)]
    fn record(
        &mut self,
        time: u64,
        what: What,
        who: Participants,
        describe: impl FnOnce(&InFlight) -> (About, String),
    ) {
        let nothing = (About::Nothing, String::new());
        let description = if self.texts { describe(&self.in_flight) } else { nothing };
        self.keep(time, what, who, description);
    }

    fn keep(&mut self, time: u64, what: What, who: Participants, (about, detail): (About, String)) {
        let (number, hash) = (self.events, self.hash());
        self.in_flight.noted(number, what);
        let some = |index: u16| (index != NOBODY).then_some(usize::from(index));
        let (node, peer, time) = (some(who.0), some(who.1), SimTime(time));
        if let Some(recorded) = &mut self.recorded
            && recorded.len() < RECORDED_EVENTS_MAX
        {
            recorded.push(TraceEvent { number, time, what, node, peer, about, detail, hash });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_difference_is_named() {
        let trace = |changed: u64| {
            let mut trace = Trace::new(1, true);
            for number in 0..10 {
                let content = if number == 6 { changed } else { number };
                trace.note(number, What::Send, Participants::pair(0, 1), content, || {
                    content.to_string()
                });
            }
            trace.recorded.unwrap_or_default()
        };
        assert_eq!(first_difference(&trace(6), &trace(6)), None);
        let difference = first_difference(&trace(6), &trace(99)).expect("they differ");
        assert_eq!(difference.right.expect("an event").detail, "99");
    }
}
