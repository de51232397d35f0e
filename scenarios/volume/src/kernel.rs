//! A file system with `data=journal` between the program and the device.
//!
//! The model has what a disk would have after a recovery of its journal. So a transaction appears there at once,
//! when the last of its blocks is written, and a write over one of them only once the journal has dropped it.

use std::collections::BTreeMap;

use quorate_sim::Rng;
use quorate_volume::{BLOCK_BYTES, Outcome};

use crate::jbd2::{self, JOURNAL_BLOCKS, MAGIC};
use crate::model::{filled, sectors_of};
use crate::program::draw_block;
use crate::state::{Effect, Kernel, Request, Step};
use crate::system::{Host, Volumes};

/// Maximum number of files' blocks in a transaction, and of all its blocks.
const MAX_UPDATES: u64 = 12;
const MAX_TRANSACTION_BLOCKS: u32 = 2 * MAX_UPDATES as u32 + 2;
/// Revoke blocks, 64 bits, commit blocks that do not wait, and the third kind of checksums.
const FEATURES: u32 = 0x17;
/// The stamp of a block that begins like one of the journal's own.
const MAGIC_STAMP: u32 = u32::from_le_bytes(MAGIC);

fn data_of(stamp: u32) -> Vec<u8> {
    filled(stamp, 8)
}

fn step(block: u32, data: Vec<u8>, effect: Effect) -> Request {
    Request::Step(Step { block, data, effect })
}

impl Kernel {
    /// Returns it with the writes of a mount.
    pub(crate) fn mount(rng: &mut Rng) -> (Kernel, [Request; 3]) {
        let head = 1 + rng.below(u64::from(JOURNAL_BLOCKS) - 1) as u32;
        let number = (rng.below(100) as u32).wrapping_sub(20);
        let kernel = Kernel { head, number, ..Kernel::default() };
        let first = step(0, jbd2::file_system_superblock(), Effect::None);
        let tail = kernel.write_tail();
        (kernel, [first, tail, Request::Transaction])
    }

    /// Returns whether the file system would make this request without its journal.
    pub(crate) fn allows(&self, request: &Request) -> bool {
        let (Request::Read(sectors) | Request::Write(sectors) | Request::Discard(sectors)) =
            request
        else {
            return true;
        };
        let is_read = matches!(request, Request::Read(_));
        let is_taken = |block: u32| match is_read {
            true => self.held.contains_key(&block),
            false => self.live.contains_key(&block),
        };
        let mut blocks = (sectors.start / 8) as u32..sectors.end.div_ceil(8) as u32;
        !blocks.any(|block| jbd2::is_own(block) || is_taken(block))
    }

    fn write_tail(&self) -> Request {
        let oldest = self.transactions.front().map(|(start, number, _)| (*start, *number));
        let (start, number) = oldest.unwrap_or((self.head, self.number));
        step(jbd2::block_at(0), jbd2::superblock(start, number, FEATURES), Effect::Tail(number))
    }

    /// Returns the writes of the next transaction, after one that makes room for it.
    fn commit(&mut self, updates: BTreeMap<u32, u32>, rng: &mut Rng) -> Vec<Request> {
        let before = self.transactions.len();
        let used = |kernel: &Kernel| kernel.transactions.iter().map(|it| it.2).sum::<u32>();
        while used(self) + MAX_TRANSACTION_BLOCKS >= JOURNAL_BLOCKS - 1 {
            self.transactions.pop_front();
        }
        let tail = (self.transactions.len() < before).then(|| self.write_tail());

        let mut blocks = Vec::from_iter(rng.one_in(4).then(|| jbd2::revoke(self.number)));
        for group in Vec::from_iter(&updates).chunks(1 + rng.below(MAX_UPDATES) as usize) {
            let tags = group.iter().map(|(place, stamp)| (**place, **stamp == MAGIC_STAMP));
            blocks.push(jbd2::descriptor(self.number, &tags.collect::<Vec<_>>()));
            for (_, stamp) in group {
                let mut data = data_of(**stamp);
                data[..4].fill(0);
                blocks.push(if **stamp == MAGIC_STAMP { data } else { data_of(**stamp) });
            }
        }
        blocks.push(jbd2::commit(self.number));
        self.transactions.push_back((self.head, self.number, blocks.len() as u32));

        let read_back =
            Vec::from_iter(updates.keys().map(|block| Request::Read(sectors_of(*block))));
        let mut steps = Vec::new();
        for data in blocks {
            steps.push(Step { block: jbd2::block_at(self.head), data, effect: Effect::None });
            self.head = self.head % (JOURNAL_BLOCKS - 1) + 1;
        }

        // The loop device may pass them on in any order.
        let last = steps.len() - 1;
        steps[last].effect = Effect::EarlyCommit;
        for _ in 0..rng.below(3) {
            let other = rng.below(steps.len() as u64) as usize;
            steps.swap(other, if rng.one_in(2) { last } else { 0 });
        }
        steps[last].effect = Effect::Commit(self.number, updates);
        self.number = self.number.wrapping_add(1);

        let mut requests: Vec<Request> = steps.into_iter().map(Request::Step).collect();
        let pause = Request::Pause(rng.below(60));
        for other in [Request::WriteBack, Request::WriteBack, Request::Flush, pause] {
            if rng.one_in(3) {
                requests.insert(rng.below(requests.len() as u64) as usize, other);
            }
        }
        tail.into_iter().chain(requests).chain(read_back).collect()
    }

    /// Records a write, and returns the blocks and stamps that it changes for a recovery.
    fn apply(&mut self, block: u32, effect: &Effect) -> BTreeMap<u32, u32> {
        match effect {
            Effect::None | Effect::EarlyCommit => {}
            Effect::Commit(number, updates) => {
                self.has_committed = true;
                self.held.retain(|block, _| !updates.contains_key(block));
                self.live.extend(updates.iter().map(|(block, stamp)| (*block, (*number, *stamp))));
                return updates.clone();
            }
            Effect::Tail(oldest) => {
                self.live.retain(|_, (number, _)| number.wrapping_sub(*oldest) < u32::MAX / 2);
                return self.held.extract_if(.., |it, _| !self.live.contains_key(it)).collect();
            }
            Effect::InPlace(stamp) => _ = self.held.insert(block, *stamp),
        }
        BTreeMap::new()
    }
}

impl Volumes {
    fn next_stamp(&mut self) -> u32 {
        self.stamps += 1;
        self.stamps
    }

    /// Queues the writes of a transaction. As in Linux, it begins when the previous one has been answered.
    pub(crate) fn begin_transaction(&mut self, cx: &mut Host<'_>) -> Option<Request> {
        if !self.program(cx)?.flushes.is_empty() {
            return Some(Request::Transaction);
        }

        let mut updates = BTreeMap::new();
        for _ in 0..cx.rng().below(MAX_UPDATES + 1) {
            let block = draw_block(cx.rng()) + 1;
            let same = self.program(cx)?.kernel.as_ref()?.live.get(&block).map(|it| it.1);
            let stamp = match cx.rng().below(10) {
                0 => 0,
                1 => MAGIC_STAMP,
                2 => same.unwrap_or(0),
                _ => self.next_stamp(),
            };
            updates.insert(block, stamp);
        }

        let program = self.program(cx)?;
        let requests = program.kernel.as_mut()?.commit(updates, cx.rng());
        requests.into_iter().rev().for_each(|request| program.queue.push_front(request));
        None
    }

    /// Queues the write of a journal's block to its place, or its discard.
    pub(crate) fn write_back(&mut self, cx: &mut Host<'_>) -> Option<()> {
        let racing = self.next_stamp();
        let program = self.program(cx)?;
        let kernel = program.kernel.as_mut()?;
        let (&block, &(_, stamp)) = *cx.rng().pick(&Vec::from_iter(&kernel.live))?;

        let stamp = if cx.rng().one_in(3) { racing } else { stamp };
        if cx.rng().one_in(6) {
            kernel.live.remove(&block);
            kernel.held.remove(&block);
            program.queue.push_front(Request::Discard(sectors_of(block)));
        } else {
            program.queue.push_front(step(block, data_of(stamp), Effect::InPlace(stamp)));
        }
        Some(())
    }

    /// Writes one block, and returns the outcome.
    pub(crate) fn take_step(&mut self, step: &Step, cx: &mut Host<'_>) -> Option<Outcome> {
        if matches!(step.effect, Effect::Commit(..)) && cx.rng().one_in(8) {
            self.flip_in_journal(cx);
        }

        let program = self.program(cx)?;
        let (session, mut state, mut kernel) =
            (program.session, program.state, program.kernel.clone()?);
        let offset = u64::from(step.block) * BLOCK_BYTES as u64;

        // Even a write that fails may make a change.
        let mut root = None;
        let outcome = self.call(cx, |open, io| {
            let before = open.replica.position();
            let outcome = open.replica.write(io, session, offset, &step.data);
            root = Some(open.replica.position()).filter(|it| *it != before).map(|it| it.checksum);
            outcome
        });
        if outcome == Some(Outcome::Wait) {
            return outcome;
        }

        // The root also covers what waits in the journal, which the model does not have. Reads verify the rest.
        let changed = kernel.apply(step.block, &step.effect);
        if let Some(root) = root {
            state = self.model.transact(state, &changed, root);
            self.advance(state, cx);
        }
        self.program(cx)?.kernel = Some(kernel);

        self.check_answer(step, outcome?, root.is_some(), cx)?;
        outcome
    }

    fn check_answer(
        &mut self,
        step: &Step,
        outcome: Outcome,
        has_changed: bool,
        cx: &mut Host<'_>,
    ) -> Option<()> {
        let open = self.nodes[cx.node()].open.as_mut()?;
        let program = open.program.as_mut()?;
        let early = &mut program.kernel.as_mut()?.early_commit;
        if early.is_some_and(|flush| open.replica.poll_flush(flush) == Outcome::Done)
            && !matches!(step.effect, Effect::Commit(..))
        {
            cx.fail("a commit block must not be answered before the rest of its transaction");
        }

        match (&step.effect, outcome) {
            (Effect::EarlyCommit, Outcome::Committing(flush)) => {
                cx.mark("commit block overtook");
                *early = Some(flush);
            }
            (_, Outcome::Committing(flush)) => {
                let flushes = early.take().into_iter().chain([flush]);
                program.flushes.extend(flushes.map(|flush| (flush, program.state)));
            }
            (Effect::Commit(..) | Effect::EarlyCommit, Outcome::Done) => {
                cx.fail("a commit must not be answered before it is durable");
            }
            (Effect::None, Outcome::Done) if has_changed => cx.mark("transaction sent ahead"),
            (Effect::InPlace(_), Outcome::Done) => {
                let (session, offset) = (program.session, sectors_of(step.block).start * 512);
                let mut found = vec![0; BLOCK_BYTES];
                let read =
                    self.call(cx, |open, io| open.replica.read(io, session, offset, &mut found));
                if read == Some(Outcome::Done) && found != step.data {
                    cx.fail("a read must return what was last written over a block of the journal");
                }
            }
            _ => {}
        }
        Some(())
    }
}
