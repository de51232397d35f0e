//! Structured data that a recording stores besides the events' text: messages, faults and node
//! states.
//!
//! This data exists only for recorded runs, and does not affect the trace hash.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use quorate_machine::sorted::SortedMap;

use crate::schedule::Fault;

/// The subject of a trace event.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum About {
    /// The event concerns only its node.
    Nothing,
    /// A message, by the number of the event that sent it.
    Message(u64),
    /// A fault that begins or ends.
    Fault(Box<Fault>),
    /// The nodes that are healed.
    Nodes(Vec<usize>),
}

/// Maximum total size of the distinct state values in a recording, in bytes.
pub const STATE_TEXT_MAX: usize = 4 << 20;
/// Maximum number of state changes in a recording.
pub const STATE_CHANGES_MAX: usize = 400_000;

/// A change to one labelled line of a node's state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StateChange {
    /// The number of the event that began the step.
    pub event: u64,
    /// The node whose state changed.
    pub node: usize,
    /// Index of the line's label in [`States::labels`].
    pub label: usize,
    /// Index of the new value in [`States::values`]; `None` if the line was removed.
    pub value: Option<usize>,
}

/// The history of the nodes' states in a run, stored as changes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct States {
    /// The distinct labels, in order of first occurrence.
    pub labels: Vec<&'static str>,
    /// The distinct values.
    pub values: Vec<String>,
    /// The changes, in event order.
    pub changes: Vec<StateChange>,
    /// The event at which recording stopped because it reached [`STATE_TEXT_MAX`] or
    /// [`STATE_CHANGES_MAX`].
    pub ended: Option<u64>,
    /// The current value of each line, by node and label.
    now: SortedMap<(usize, usize), usize>,
    numbers: BTreeMap<String, usize>,
    text: usize,
}

impl States {
    /// Records the lines that changed since the previous step of `node`.
    pub fn record(&mut self, event: u64, node: usize, lines: &[(&'static str, String)]) {
        if self.ended.is_some() {
            return;
        }
        if self.text >= STATE_TEXT_MAX || self.changes.len() >= STATE_CHANGES_MAX {
            self.ended = Some(event);
            return;
        }
        let mut removed: Vec<usize> =
            self.now.range((node, 0)..(node + 1, 0)).map(|(&(_, label), _)| label).collect();
        for (label, value) in lines {
            let (label, value) = (self.label(label), self.value(value));
            removed.retain(|other| *other != label);
            if self.now.insert((node, label), value) != Some(value) {
                self.changes.push(StateChange { event, node, label, value: Some(value) });
            }
        }
        for label in removed {
            self.now.remove(&(node, label));
            self.changes.push(StateChange { event, node, label, value: None });
        }
    }

    fn label(&mut self, label: &'static str) -> usize {
        self.labels.iter().position(|existing| *existing == label).unwrap_or_else(|| {
            self.labels.push(label);
            self.labels.len() - 1
        })
    }

    fn value(&mut self, value: &str) -> usize {
        match self.numbers.entry(value.to_owned()) {
            Entry::Occupied(number) => *number.get(),
            Entry::Vacant(number) => {
                self.text += value.len();
                self.values.push(value.to_owned());
                *number.insert(self.values.len() - 1)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_changes_are_recorded() {
        let mut states = States::default();
        let lines = |a: &str, b: &str| vec![("a", a.to_owned()), ("b", b.to_owned())];
        states.record(1, 0, &lines("x", "y"));
        states.record(2, 1, &lines("y", "y"));
        states.record(3, 0, &lines("x", "z"));
        states.record(4, 0, &lines("x", "z"));
        states.record(5, 0, &lines("x", "z")[..1]);
        assert_eq!((states.labels.len(), states.values.len()), (2, 3));
        let change = |event, node, label, value| StateChange { event, node, label, value };
        let expected = [
            change(1, 0, 0, Some(0)),
            change(1, 0, 1, Some(1)),
            change(2, 1, 0, Some(1)),
            change(2, 1, 1, Some(1)),
            change(3, 0, 1, Some(2)),
            change(5, 0, 1, None),
        ];
        assert_eq!(states.changes, expected);
    }

    #[test]
    fn recording_stops_at_the_text_limit() {
        let mut states = States::default();
        states.record(1, 0, &[("a", "x".repeat(STATE_TEXT_MAX))]);
        states.record(2, 0, &[("a", "y".to_owned())]);
        states.record(3, 0, &[("a", "z".to_owned())]);
        assert_eq!((states.changes.len(), states.ended), (1, Some(2)));
    }
}
