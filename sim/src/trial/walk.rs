//! A type-erased cursor, for stepping through a run of any system.

use std::ops::Range;

use super::replay::describe;
use crate::cursor::Position;
use crate::trace::TraceEvent;
use crate::{Cursor, Failure, System};

/// A run that can be paused and rewound. The methods are those of [`Cursor`].
pub trait Walk {
    /// Returns the current position.
    fn place(&self) -> Position;
    /// Moves to just after step `step`.
    fn seek(&mut self, step: u64);
    /// Moves forwards by `steps` steps.
    fn forward(&mut self, steps: u64);
    /// Moves backwards by `steps` steps.
    fn back(&mut self, steps: u64);
    /// Moves forwards to just after the next step of `node`. Returns `false` if the run ended
    /// first.
    fn next_at(&mut self, node: usize) -> bool;
    /// Moves to the end of the run.
    fn finish(&mut self);
    /// Returns the trace events whose numbers are in `numbers`.
    fn events(&self, numbers: Range<u64>) -> Vec<TraceEvent>;
    /// Returns the number of nodes.
    fn nodes(&self) -> usize;
    /// Describes a node's current state in a few lines.
    fn describe(&self, node: usize) -> String;
    /// Returns the hash of all events so far.
    fn trace_hash(&self) -> u64;
    /// Returns the run's failure, if it has failed by this position.
    fn failure(&self) -> Option<&Failure>;
    /// Returns whether the run has ended.
    fn done(&self) -> bool;
    /// Describes the end of a run that did not fail.
    fn success(&self) -> &'static str {
        "all properties held"
    }
}

impl<S: System> Walk for Cursor<S> {
    fn place(&self) -> Position {
        self.place()
    }
    fn seek(&mut self, step: u64) {
        self.seek(step);
    }
    fn forward(&mut self, steps: u64) {
        self.forward(steps);
    }
    fn back(&mut self, steps: u64) {
        self.back(steps);
    }
    fn next_at(&mut self, node: usize) -> bool {
        self.next_at(node)
    }
    fn finish(&mut self) {
        self.finish();
    }
    fn events(&self, numbers: Range<u64>) -> Vec<TraceEvent> {
        self.events(numbers)
    }
    fn nodes(&self) -> usize {
        self.view().nodes()
    }
    fn describe(&self, node: usize) -> String {
        describe(self.sim(), node)
    }
    fn trace_hash(&self) -> u64 {
        self.sim().trace_hash()
    }
    fn failure(&self) -> Option<&Failure> {
        self.sim().failure()
    }
    fn done(&self) -> bool {
        self.sim().done()
    }
}
