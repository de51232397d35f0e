//! Small configurations of real protocols whose states can all be enumerated, for `quorate sim
//! explore --exhaustive`. See [`quorate_sim::explore::small`].
//!
//! The search has no global time, so properties that depend on leases, such as having at most one
//! leader at a time, are not checked. Quorum properties are checked in their strongest form, which
//! fails in the fewest steps: committed entries never change, and every election and commit is
//! durable on a quorum.

use std::hash::Hash;

use bytes::Bytes;
use quorate_core::log::{
    Ballot, Checkpoint, Command, Entry, Event, Log, Members, Message, Position, Record, Snapshot,
    Timing,
};
use quorate_core::machine::sorted::{SortedMap, SortedSet};
use quorate_core::machine::{Machine, NodeId};
use quorate_sim::explore::small::{Bounds, Small, State, explore};
use quorate_sim::trace::TraceHasher;
use quorate_sim::trial::Configuration;

/// Every small configuration.
pub static CONFIGURATIONS: [Configuration; 2] = [
    Configuration {
        name: "small_election",
        about: "three voters elect a leader, whose first entry is committed",
        bounds: BOUNDS,
        search: |bounds, told| explore(&ThreeVoters::writing(0), bounds, told),
    },
    Configuration {
        name: "small_log",
        about: "three voters elect a leader, which then writes an entry",
        bounds: BOUNDS,
        search: |bounds, told| explore(&ThreeVoters::writing(1), bounds, told),
    },
];

/// Two ticks are the minimum for an election, because a voter's own timer must expire before it
/// votes for another.
const BOUNDS: Bounds = Bounds {
    drops: 0,
    duplicates: 0,
    crashes: 1,
    ticks: 2,
    ordered: true,
    stale: false,
    depth_max: 1_000,
    states_max: 1_000_000,
};

const NODES: usize = 3;

/// Election and log of three voters.
#[derive(Clone, Debug, Default, Hash)]
struct ThreeVoters {
    /// Number of entries still to be written, one by each new leader.
    writes: u32,
    /// Every ballot under which a node has led.
    led: SortedSet<Ballot>,
    /// The entries that any node has reported as committed.
    committed: SortedMap<u64, Entry>,
    /// An index at which two different entries were reported as committed.
    differs: Option<u64>,
}

impl ThreeVoters {
    fn writing(writes: u32) -> ThreeVoters {
        ThreeVoters { writes, ..ThreeVoters::default() }
    }

    fn members(&self) -> Members {
        Members::of((0..NODES).map(|node| self.id(node)))
    }
}

impl Small for ThreeVoters {
    type Machine = Log;

    fn nodes(&self) -> usize {
        NODES
    }

    fn boot(&self, node: usize) -> Log {
        let timing = Timing { heartbeat_us: 20_000, election_us: 300_000 };
        let mut log = Log::new(timing, node as u8 * 40);
        // The group starts out initialized, because the order of initialization is not under test.
        let snapshot = Snapshot { at: Position::ZERO, members: self.members(), data: Bytes::new() };
        let checkpoint = Checkpoint { snapshot, promised: Ballot::ZERO, tail: Vec::new() };
        log.restore(Record::Snapshot(Box::new(checkpoint)));
        log
    }

    fn digest(&self, log: &Log, hasher: &mut TraceHasher) {
        log.hash(hasher);
    }

    fn event(&mut self, _: usize, event: Event) -> Vec<Command> {
        match event {
            Event::Leading(ballot) => {
                self.led.insert(ballot);
                let write = self.writes.checked_sub(1).map(|left| {
                    self.writes = left;
                    let data = vec![Bytes::from(vec![left as u8])];
                    Command::Propose { ticket: left.into(), data }
                });
                write.into_iter().collect()
            }
            Event::Committed { from, entries } => {
                for (index, entry) in (from..).zip(&entries) {
                    let recorded = self.committed.entry(index).or_insert_with(|| entry.clone());
                    if recorded != entry {
                        self.differs = Some(index);
                    }
                }
                Vec::new()
            }
            _ => Vec::new(),
        }
    }

    fn invariant(&self, state: &State<ThreeVoters>) -> Result<(), String> {
        if let Some(index) = self.differs {
            return Err(format!(
                "only one entry may be committed at an index: two different ones were at index {index}"
            ));
        }
        let durable: Vec<DurableVoterState> =
            (0..NODES).map(|node| DurableVoterState::of(state.log(node))).collect();
        let quorum = |has: &dyn Fn(&DurableVoterState) -> bool| {
            durable.iter().filter(|durable| has(durable)).count() >= self.members().quorum()
        };
        let appends = state.in_flight().filter_map(|(_, _, message)| match message {
            Message::Append { ballot, .. } => Some(ballot),
            _ => None,
        });
        for ballot in self.led.iter().chain(appends) {
            if !quorum(&|durable| durable.promised >= *ballot) {
                let leader = number(ballot.node);
                return Err(format!(
                    "a leader's promise must be durable on a quorum: node {leader} led without that"
                ));
            }
        }
        for (index, entry) in &self.committed {
            if !quorum(&|durable| durable.entries.get(index) == Some(entry)) {
                return Err(format!(
                    "a committed entry must be durable on a quorum: the one at index {index} is not"
                ));
            }
        }
        Ok(())
    }
}

/// A node's durable state, which survives any crash.
struct DurableVoterState {
    promised: Ballot,
    entries: SortedMap<u64, Entry>,
}

impl DurableVoterState {
    fn of((log, durable): (&[Record], usize)) -> DurableVoterState {
        let mut state = DurableVoterState { promised: Ballot::ZERO, entries: SortedMap::new() };
        for record in &log[..durable] {
            match record {
                Record::Promised(ballot) => state.promised = state.promised.max(*ballot),
                Record::Entries { from, entries } => {
                    state.entries.split_off(from);
                    state.entries.extend((*from..).zip(entries.iter().cloned()));
                    let last = entries.last().map_or(Ballot::ZERO, |entry| entry.ballot);
                    state.promised = state.promised.max(last);
                }
                // These configurations never compact the log.
                Record::Snapshot(_) => {}
            }
        }
        state
    }
}

fn number(node: NodeId) -> usize {
    (0..NODES).find(|at| ThreeVoters::default().id(*at) == node).unwrap_or(NODES)
}
