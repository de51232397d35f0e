//! The program on the primary, and the properties that it observes.

use std::collections::VecDeque;
use std::ops::Range;

use quorate_sim::Rng;
use quorate_volume::{LEAF_BLOCKS, Outcome, Session};

use crate::model::{SECTOR_BYTES, StateId, filled, sectors_of};
use crate::state::{Kernel, Program, Request};
use crate::system::{Host, Volumes};

/// The blocks around which the program works: across the bounds of a leaf and of a group, and near the
/// device's end.
const AREAS: [u32; 4] = [0, LEAF_BLOCKS - 2, LEAF_BLOCKS * LEAF_BLOCKS - 2, 4_000_000_000];
/// The block that each program writes first, as mounting a file system does.
const MOUNT_BLOCK: u32 = 9;
const MAX_QUEUED: usize = 16;

pub(crate) fn draw_block(rng: &mut Rng) -> u32 {
    rng.any(&AREAS) + rng.below(4) as u32
}

fn draw_with_journal(rng: &mut Rng) -> Request {
    match rng.below(3) {
        0 => Request::Transaction,
        1 => Request::WriteBack,
        _ => draw(rng),
    }
}

fn draw(rng: &mut Rng) -> Request {
    let first = sectors_of(draw_block(rng)).start;
    let blocks = first..first + 8 * (1 + rng.below(2));
    let start = first + rng.below(8);
    let sectors = if rng.one_in(4) { start..start + 1 + rng.below(12) } else { blocks.clone() };
    match rng.below(12) {
        0..=2 => Request::Read(sectors),
        3..=7 => Request::Write(sectors),
        8 => Request::Discard(sectors),
        9 => Request::Discard(blocks.start..blocks.end + 24),
        _ => Request::Flush,
    }
}

impl Volumes {
    pub(crate) fn program(&mut self, cx: &Host<'_>) -> Option<&mut Program> {
        self.nodes[cx.node()].open.as_mut()?.program.as_mut()
    }

    pub(crate) fn plan_requests(&mut self, cx: &mut Host<'_>) {
        if let Some(program) = self.program(cx).filter(|program| program.queue.len() < MAX_QUEUED) {
            let count = 1 + cx.rng().below(4);
            let draw = if program.kernel.is_some() { draw_with_journal } else { draw };
            program.queue.extend((0..count).map(|_| draw(cx.rng())));
        }
    }

    pub(crate) fn run_program(&mut self, cx: &mut Host<'_>) {
        let Some(open) = &mut self.nodes[cx.node()].open else { return };
        open.program.take_if(|program| !open.replica.is_attached(program.session));
        if open.program.is_none() && !open.is_closing && !open.is_loading {
            self.start_program(cx);
        }
        while let Some(request) = self.program(cx).and_then(|program| program.queue.pop_front()) {
            if let Some(rest) = self.request(request, cx) {
                self.program(cx).into_iter().for_each(|it| it.queue.push_front(rest.clone()));
                break;
            }
        }
        while let Some(open) = &mut self.nodes[cx.node()].open
            && let Some(program) = &mut open.program
            && let Some((_, state)) =
                program.flushes.pop_front_if(|it| open.replica.poll_flush(it.0) == Outcome::Done)
        {
            let token = program.token;
            self.on_flushed(token, state, cx);
        }
    }

    fn start_program(&mut self, cx: &mut Host<'_>) {
        let Some(open) = &mut self.nodes[cx.node()].open else { return };
        let Some(token) = open.replica.machine().replication().writes_under() else { return };
        let Some(session) = open.replica.attach(token) else { return };
        // A primary that was paused and superseded may start with anything, but can flush nothing.
        let is_stale = token < self.newest.0;
        let required = if is_stale { 0 } else { self.model.flushed };
        let Some(state) = self.model.find(open.replica.position().checksum, required) else {
            return cx.fail("a program must start with every flushed write");
        };
        if !is_stale {
            cx.mark(if self.model.flushed > 0 { "failed over" } else { "started" });
            self.newest = (token, state);
        }
        let everything =
            self.model.states[state].contents.blocks().map(sectors_of).map(Request::Read);
        let mount = [Request::Write(sectors_of(MOUNT_BLOCK)), Request::Flush];
        let (kernel, superblocks) = self.has_journal.then(|| Kernel::mount(cx.rng())).unzip();
        let queue =
            mount.into_iter().chain(everything).chain(superblocks.into_iter().flatten()).collect();
        let flushes = VecDeque::new();
        open.program =
            Some(Program { token, session, state, queue, flushes, is_flushed: false, kernel });
    }

    fn on_flushed(&mut self, token: u64, state: StateId, cx: &mut Host<'_>) {
        cx.mark("flushed");
        if token < self.newest.0 && !self.model.includes(self.newest.1, state) {
            cx.fail("a superseded primary may only acknowledge writes that the new one has");
        } else if self.model.includes(state, self.model.flushed) {
            self.model.flushed = state;
        } else if !self.model.includes(self.model.flushed, state) {
            cx.fail("a flush must not acknowledge a state that lacks earlier flushed writes");
        }
    }

    /// Makes a request, and returns what remains of it.
    fn request(&mut self, request: Request, cx: &mut Host<'_>) -> Option<Request> {
        let Program { session, state, ref kernel, .. } = *self.program(cx)?;
        if kernel.as_ref().is_some_and(|kernel| !kernel.allows(&request)) {
            return None;
        }

        let outcome = match request.clone() {
            Request::Transaction => return self.begin_transaction(cx),
            Request::WriteBack => return self.write_back(cx).and(None),
            Request::Pause(left) => return left.checked_sub(1).map(Request::Pause),
            Request::Step(step) => self.take_step(&step, cx)?,
            Request::Read(sectors) => self.read(session, state, sectors, cx)?,
            Request::Write(sectors) => {
                self.stamps += 1;
                let data = filled(self.stamps, sectors.end - sectors.start);
                // Even a write that fails may take effect.
                let next = self.model.write(state, sectors.clone(), self.stamps);
                let offset = sectors.start * SECTOR_BYTES;
                let outcome =
                    self.call(cx, |open, io| open.replica.write(io, session, offset, &data))?;
                match outcome {
                    Outcome::Done => self.advance(next, cx),
                    _ => drop(self.model.states.pop()),
                }
                outcome
            }
            Request::Discard(sectors) => return self.discard(session, state, sectors, cx),
            Request::Flush => {
                let flush = self.call(cx, |open, io| open.replica.flush(io, session))??;
                let program = self.program(cx)?;
                program.flushes.push_back((flush, state));
                program.is_flushed = true;
                Outcome::Done
            }
        };
        if outcome == Outcome::Unreadable && self.bad_disk.is_none() {
            cx.fail("a block on a sound disk must be readable");
        }
        (outcome == Outcome::Wait).then_some(request)
    }

    pub(crate) fn advance(&mut self, state: StateId, cx: &Host<'_>) {
        if let Some(program) = self.program(cx) {
            program.state = state;
            program.is_flushed = false;
        }
    }

    fn read(
        &mut self,
        session: Session,
        state: StateId,
        sectors: Range<u64>,
        cx: &mut Host<'_>,
    ) -> Option<Outcome> {
        let expected = self.model.states[state].contents.read(sectors.clone());
        let mut found = vec![1; expected.len()];
        let offset = sectors.start * SECTOR_BYTES;
        let outcome =
            self.call(cx, |open, io| open.replica.read(io, session, offset, &mut found))?;
        match outcome {
            Outcome::Done if found != expected => {
                cx.fail(format!("a read must return what was last written: sectors {sectors:?}"));
            }
            Outcome::Wait => cx.mark("read waits for a repair"),
            _ => {}
        }
        Some(outcome)
    }

    /// A discard is not atomic, so the state after each of its blocks is a possible one.
    fn discard(
        &mut self,
        session: Session,
        mut state: StateId,
        sectors: Range<u64>,
        cx: &mut Host<'_>,
    ) -> Option<Request> {
        let mut steps = vec![(sectors.start, state)];
        while let Some((start, _)) = steps.last().copied().filter(|(start, _)| *start < sectors.end)
        {
            let end = sectors.end.min((start / 8 + 1) * 8);
            state = self.model.write(state, start..end, 0);
            steps.push((end, state));
        }
        let mut range = sectors.start * SECTOR_BYTES..sectors.end * SECTOR_BYTES;
        let outcome = self.call(cx, |open, io| open.replica.discard(io, session, &mut range))?;
        let reached = range.start / SECTOR_BYTES;
        let done = steps.iter().position(|(end, _)| *end == reached).expect("it stops at a block");
        self.model.states.truncate(self.model.states.len() - (steps.len() - 1 - done));
        self.advance(steps[done].1, cx);
        (outcome == Outcome::Wait).then_some(Request::Discard(reached..sectors.end))
    }
}
