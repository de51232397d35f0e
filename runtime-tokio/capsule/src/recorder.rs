//! Records a machine's steps in bounded memory.
//!
//! The window consists of two segments, each a clone of the machine and the encoded steps that
//! follow it. When the newer segment reaches half of the limit, the older one is discarded. A step
//! costs one encoding of its input and one hash of its effects. States are serialized only for a
//! capsule.

use std::any::Any;
use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use quorate_machine::{Cx, Effects, Input, Machine, NodeId};
use quorate_store::identity::Tape;

use crate::format::{self, Ending, Header, RELEASE, StepHead, StepTail, append};
use crate::machine::{Digest, KeyResults, Recordable, panic_message};

/// Size at which encoded steps become a shared chunk, so that a capture need not copy them.
const CHUNK_BYTES: usize = 64 << 10;

/// Encodes a capsule. This takes time in proportion to the state, so call it on another thread.
pub type Capture = Box<dyn FnOnce() -> Vec<u8> + Send>;

/// Runs and records the steps of one machine.
pub trait Recorder<M: Machine>: Send {
    /// Runs [`quorate_machine::step`] and records it. The machine must change in no other way between
    /// calls.
    ///
    /// # Errors
    ///
    /// If the step panicked. The machine and the recorder must not be used afterwards.
    fn step(
        &mut self,
        machine: &mut M,
        cx: Cx,
        input: Input<M>,
        check: bool,
        fx: &mut dyn Effects<M>,
    ) -> Result<(), Panicked>;

    /// Captures the recent steps, which have led to `machine`. Costs two clones of the machine.
    /// Returns `None` before the first step.
    fn capture(&self, machine: &M) -> Option<Capture>;
}

/// A step that panicked.
pub struct Panicked {
    /// The capsule that ends with this step.
    pub capsule: Vec<u8>,
    /// The panic, for [`std::panic::resume_unwind`].
    pub payload: Box<dyn Any + Send>,
}

impl fmt::Debug for Panicked {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Panicked").field(&panic_message(&*self.payload)).finish()
    }
}

/// Creates a recorder that keeps between half of `limit_bytes` and all of it in encoded steps. Each
/// half can exceed its share by one step.
#[must_use]
pub fn recorder<M: Recordable>(limit_bytes: u64) -> Box<dyn Recorder<M>> {
    Box::new(Window {
        segment_bytes: usize::try_from(limit_bytes / 2).unwrap_or(usize::MAX),
        key_results: KeyResults::recording(),
        older: None,
        newer: None,
        open_chunk: Vec::new(),
        steps: 0,
    })
}

struct Window<M> {
    segment_bytes: usize,
    key_results: Arc<KeyResults>,
    older: Option<Segment<M>>,
    newer: Option<Segment<M>>,
    /// The latest steps of `newer`.
    open_chunk: Vec<u8>,
    /// The number of steps since recording began.
    steps: u64,
}

struct Segment<M> {
    node: NodeId,
    start: M,
    steps_before: u64,
    chunks: Vec<Arc<[u8]>>,
    bytes: usize,
}

impl<M: Recordable> Window<M> {
    /// Closes the open chunk and starts a new segment, if they are full.
    fn make_room(&mut self, machine: &mut M, node: NodeId) {
        if let Some(newer) = &mut self.newer {
            let is_full = newer.bytes + self.open_chunk.len() >= self.segment_bytes;
            if is_full || self.open_chunk.len() >= CHUNK_BYTES {
                newer.bytes += self.open_chunk.len();
                newer.chunks.push(Arc::from(self.open_chunk.as_slice()));
                self.open_chunk.clear();
                self.open_chunk.shrink_to(4 * CHUNK_BYTES);
            }
            if !is_full {
                return;
            }
        } else {
            machine.attach(&(Arc::clone(&self.key_results) as Arc<dyn Tape>));
        }
        let (start, steps_before) = (machine.clone(), self.steps);
        let next = Segment { node, start, steps_before, chunks: Vec::new(), bytes: 0 };
        self.older = self.newer.replace(next);
    }

    fn capture_with(&self, ending: impl FnOnce() -> Ending + Send + 'static) -> Option<Capture> {
        let first = self.older.as_ref().or(self.newer.as_ref())?;
        let (node, start, discarded) = (first.node, first.start.clone(), first.steps_before);
        let steps = self.steps - discarded;
        let segments = self.older.iter().chain(&self.newer);
        let mut chunks: Vec<_> = segments.flat_map(|segment| &segment.chunks).cloned().collect();
        chunks.push(Arc::from(self.open_chunk.as_slice()));
        Some(Box::new(move || {
            let (release, machine) = (RELEASE.to_owned(), M::NAME.to_owned());
            let header = Header { release, machine, node, discarded, steps, ending: ending() };
            format::write(&header, &start, &chunks)
        }))
    }
}

impl<M: Recordable> Recorder<M> for Window<M> {
    fn step(
        &mut self,
        machine: &mut M,
        cx: Cx,
        input: Input<M>,
        check: bool,
        fx: &mut dyn Effects<M>,
    ) -> Result<(), Panicked> {
        let Cx { me, now, wall, entropy } = cx;
        self.make_room(machine, me);
        append(&(StepHead { now, wall, entropy, check }, &input), &mut self.open_chunk);
        let mut digest = Digest::new(fx);
        let step = || quorate_machine::step(machine, cx, input, check, &mut digest);
        let result = catch_unwind(AssertUnwindSafe(step));
        let mut results = self.key_results.bytes();
        let tail = StepTail { key_results: results.make_contiguous(), effects: digest.finish() };
        append(&tail, &mut self.open_chunk);
        results.clear();
        drop(results);
        self.steps += 1;
        result.map_err(|payload| {
            let message = panic_message(&*payload);
            let capture = self.capture_with(|| Ending::Panic(message));
            Panicked { capsule: capture.expect("a step has been recorded")(), payload }
        })
    }

    fn capture(&self, machine: &M) -> Option<Capture> {
        let end = machine.clone();
        self.capture_with(move || Ending::State(format::fingerprint(&end)))
    }
}
