//! Repairs damaged blocks of the image from other replicas.
//!
//! A block is requested by its checksum. Any replica that has those contents may answer, whatever its
//! position, and a wrong answer is recognized.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec;
use alloc::vec::Vec;

use bytes::Bytes;
use quorate_machine::{NodeId, Time};

use super::{Io, Outcome, Replica};
use crate::disk::{Error, File};
use crate::message::Message;
use crate::patch::{BLOCK_BYTES, MAX_VOLUME_BYTES, checksum, offset_of};
use crate::tree::{LEAF_BLOCKS, leaf_of};

/// Maximum number of blocks that are being repaired. Further ones are found again by the next read.
const MAX_REPAIRS: usize = 4_096;
quorate_machine::limit!(MAX_REPAIRS: usize, 128..=160);
/// Interval at which a request for a block is repeated, in milliseconds.
const RETRY_MS: u64 = 1_000;
/// Time after which a read of a damaged block fails, in milliseconds. The repair goes on.
const GIVE_UP_MS: u64 = 30_000;
/// Number of blocks that one step of a scrub reads. Commits wait for it.
const SCRUB_BLOCKS: u32 = LEAF_BLOCKS / 4;

/// The damage that a replica has found since it was opened.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub struct Damage {
    /// The number of blocks and of leaves of checksums that were repaired.
    pub repaired: u64,
    /// The number of blocks that no replica has supplied yet, or that the image does not have yet.
    pub unrepaired: u64,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Repairs {
    /// The checksum of each damaged block, and when it was found. Invariant: at most [`MAX_REPAIRS`].
    wanted: BTreeMap<u32, (u64, Time)>,
    /// The blocks to verify once the image is whole. Invariant: at most [`MAX_REPAIRS`].
    suspects: BTreeSet<u32>,
    /// Invariant: it is set while any block is wanted.
    retry_at: Option<Time>,
    repaired: u64,
}

impl Repairs {
    pub(super) fn deadline(&self) -> Option<Time> {
        self.retry_at
    }

    pub(super) fn check_invariants(&self) {
        invariant!(self.wanted.len() <= MAX_REPAIRS::get(), "the repairs are limited");
        invariant!(self.suspects.len() <= MAX_REPAIRS::get(), "the suspects are limited");
        invariant!(self.wanted.is_empty() || self.retry_at.is_some(), "a repair is retried");
    }

    pub(super) fn wants(&self, block: u32) -> bool {
        self.wanted.contains_key(&block)
    }

    pub(super) fn suspect(&mut self, blocks: Vec<u32>) {
        let room = MAX_REPAIRS::get().saturating_sub(self.suspects.len());
        self.suspects.extend(blocks.into_iter().take(room));
    }

    /// Has the damaged blocks verified again, because they may have been overwritten.
    pub(super) fn doubt_all(&mut self) {
        let blocks = core::mem::take(&mut self.wanted).into_keys().collect();
        self.suspect(blocks);
    }
}

impl Replica {
    /// Returns the damage found so far.
    #[must_use]
    pub fn damage(&self) -> Damage {
        let repaired = self.repairs.repaired + self.overlay.repaired_leaves;
        let batches = [Some(&self.overlay.active), self.overlay.frozen.as_deref()];
        let unwritten = batches.into_iter().flatten().map(|batch| batch.repairs).sum::<u64>();
        Damage {
            repaired: repaired - unwritten,
            unrepaired: self.repairs.wanted.len() as u64 + unwritten,
        }
    }

    /// Returns the blocks that the next step of a scrub reads from `block` on, or `None` at the end.
    #[must_use]
    pub fn next_scrubbed(&self, block: u32) -> Option<core::ops::Range<u32>> {
        let first = block.max(self.overlay.totals.next(leaf_of(block))? * LEAF_BLOCKS);
        Some(first..(first / SCRUB_BLOCKS + 1) * SCRUB_BLOCKS)
    }

    /// Verifies blocks from [`next_scrubbed`](Self::next_scrubbed), and starts the repair of damaged
    /// ones. Returns [`Outcome::Wait`] if it cannot do so now.
    pub fn scrub(
        &mut self,
        io: &mut Io<'_>,
        blocks: core::ops::Range<u32>,
    ) -> Result<Outcome, Error> {
        if !self.replacing.is_idle()
            || self.repairs.wanted.len() + blocks.len() > MAX_REPAIRS::get()
        {
            return Ok(Outcome::Wait);
        }

        let mut buffer = vec![0; blocks.len() * BLOCK_BYTES];
        let _ = self.read_blocks(io, blocks, &mut buffer)?;
        self.settle(io).map(|()| Outcome::Done)
    }

    /// Asks a replica in another zone for the damaged blocks.
    pub fn request_repairs_from(&self, io: &mut Io<'_>, source: NodeId) {
        for (block, (sum, _)) in &self.repairs.wanted {
            io.send(source, Message::Want(*block, *sum));
        }
    }

    /// Starts the repair of a block. Returns whether a read should wait for it.
    pub(super) fn repair(&mut self, io: &mut Io<'_>, block: u32, sum: u64) -> bool {
        let now = io.cx.now;
        let is_new = self.repairs.wanted.get(&block).is_none_or(|(wanted, _)| *wanted != sum);
        if is_new && self.repairs.wanted.len() < MAX_REPAIRS::get() {
            self.repairs.wanted.insert(block, (sum, now));
            self.repairs.retry_at.get_or_insert(now.after_ms(RETRY_MS));
            self.machine
                .replication()
                .peers()
                .for_each(|peer| io.send(*peer, Message::Want(block, sum)));
        }

        let copy = self.machine.replication();
        let has_members =
            copy.registered().in_sync.as_ref().is_some_and(|set| set.members.len() > 1);
        // If the table is full, its oldest entry tells whether repairs make progress.
        let wanted = &self.repairs.wanted;
        let found_at = wanted.get(&block).or(wanted.values().min_by_key(|it| it.1)).map(|it| it.1);
        (has_members || copy.peers().next().is_some())
            && found_at.is_some_and(|at| now < at.after_ms(GIVE_UP_MS))
    }

    pub(super) fn request_repairs(&mut self, io: &mut Io<'_>) -> Result<(), Error> {
        if self.repairs.retry_at.take_if(|at| *at <= io.cx.now).is_none() {
            return Ok(());
        }

        for (block, (sum, _)) in self.repairs.wanted.clone() {
            if self.replacing.is_partial || self.still_wants(io, block, sum)? {
                self.repairs.retry_at = Some(io.cx.now.after_ms(RETRY_MS));
                let peers = self.machine.replication().peers();
                peers.for_each(|peer| io.send(*peer, Message::Want(block, sum)));
            }
        }
        Ok(())
    }

    /// Ends a repair if the block has been overwritten.
    fn still_wants(&mut self, io: &mut Io<'_>, block: u32, sum: u64) -> Result<bool, Error> {
        let is_current = self.overlay.sum(io.disk, block)? == sum;
        if !is_current {
            self.repairs.wanted.remove(&block);
        }
        Ok(is_current)
    }

    pub(super) fn verify_suspects(&mut self, io: &mut Io<'_>) -> Result<(), Error> {
        while self.replacing.is_idle()
            && let Some(block) = self.repairs.suspects.pop_first()
        {
            let _ = self.read_blocks(io, block..block + 1, &mut [0; BLOCK_BYTES])?;
        }
        Ok(())
    }

    pub(super) fn on_want(
        &mut self,
        io: &mut Io<'_>,
        from: NodeId,
        block: u32,
        sum: u64,
    ) -> Result<(), Error> {
        if offset_of(block) >= MAX_VOLUME_BYTES {
            return Ok(());
        }

        let has_sum = |data: &Bytes| data.len() == BLOCK_BYTES && checksum(block, data) == sum;
        let mut data = self.overlay.block(block).cloned().filter(has_sum);
        if data.is_none() {
            let mut stored = vec![0; BLOCK_BYTES];
            io.disk.read(File::Image, offset_of(block), &mut stored)?;
            data = Some(Bytes::from(stored)).filter(has_sum);
        }

        data.into_iter().for_each(|data| io.send(from, Message::Have(block, data)));
        Ok(())
    }

    pub(super) fn on_have(
        &mut self,
        io: &mut Io<'_>,
        block: u32,
        data: Bytes,
    ) -> Result<(), Error> {
        let Some((sum, _)) = self.repairs.wanted.get(&block).copied() else { return Ok(()) };
        if !self.replacing.is_idle() || data.len() != BLOCK_BYTES || checksum(block, &data) != sum {
            return Ok(());
        }

        // The block may have been overwritten since it was requested.
        let is_wanted = self.still_wants(io, block, sum)?;
        bug!(late_repair_overwrites_a_write => let is_wanted = true);
        if is_wanted {
            self.repairs.wanted.remove(&block);
            self.repairs.repaired += 1;
            // It needs no log entry, because it counts only after the checkpoint that it starts.
            self.overlay.put(io.disk, block, sum, data)?;
            self.overlay.active.repairs += 1;
        }
        Ok(())
    }
}
