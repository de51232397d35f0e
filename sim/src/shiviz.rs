//! Exports a recorded run in ShiViz's log format, with vector clocks.
//!
//! Each event is one line with its host, its text, and the host's vector clock after the event as
//! JSON. [`PARSER`] is the "log parsing regular expression" to enter in ShiViz. ShiViz infers its
//! arrows from the vector clocks alone: every event increments its node's own component, and a
//! delivery merges in the clock of its send. (Beschastnikh, Wang, Brun and Ernst, *Debugging
//! Distributed Systems*, 2016; vector clocks after Mattern and Fidge.)
//!
//! Events without a node (faults and the heal phase) belong to the host `simulator`. It sends no
//! messages, so its clock is never merged into a node's.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use quorate_machine::sorted::SortedMap;

use crate::recording::About;
use crate::trace::{TraceEvent, What};

/// The regular expression with which ShiViz parses the output of [`log`].
pub const PARSER: &str = r"^(?<host>\S+) (?<event>.*) (?<clock>\{[^{}]*\})$";

/// The host number for events that have no node.
const NOWHERE: usize = usize::MAX;

/// A vector clock: for each host, the number of its events that have been seen.
pub type Clock = BTreeMap<usize, u64>;

/// Returns each event's vector clock. Hosts are node indices, with `usize::MAX` for the simulator.
pub fn clocks(events: &[TraceEvent]) -> impl Iterator<Item = Clock> {
    let mut hosts: SortedMap<usize, Clock> = SortedMap::new();
    // The clocks of sends are never removed, because a duplicate can arrive at any later time.
    let mut sent: SortedMap<u64, Clock> = SortedMap::new();
    events.iter().map(move |event| {
        let host = event.node.unwrap_or(NOWHERE);
        let clock = hosts.entry(host).or_default();
        if let (What::Deliver, About::Message(send)) = (event.what, &event.about)
            && let Some(theirs) = sent.get(send)
        {
            for (&host, &seen) in theirs {
                let current = clock.entry(host).or_default();
                *current = (*current).max(seen);
            }
        }
        *clock.entry(host).or_default() += 1;
        if event.what == What::Send {
            sent.insert(event.number, clock.clone());
        }
        clock.clone()
    })
}

/// Formats `events` as a ShiViz log.
#[must_use]
pub fn log(events: &[TraceEvent]) -> String {
    let mut log = String::new();
    for (event, clock) in events.iter().zip(clocks(events)) {
        let _ = write!(log, "{} {} {:?}", name(event.node), event.time, event.what);
        if let Some(peer) = event.peer {
            let _ = write!(log, " {}", name(Some(peer)));
        }
        // Each event must stay on one line.
        let detail = event.detail.replace(['\n', '\r', '\u{2028}', '\u{2029}'], " ");
        let _ = write!(log, " {detail} {{");
        for (index, (host, seen)) in clock.iter().enumerate() {
            let comma = if index > 0 { ", " } else { "" };
            let host = name((*host != NOWHERE).then_some(*host));
            let _ = write!(log, "{comma}\"{host}\": {seen}");
        }
        log += "}\n";
    }
    log
}

fn name(node: Option<usize>) -> String {
    node.map_or_else(|| "simulator".to_owned(), |node| format!("node{node}"))
}
