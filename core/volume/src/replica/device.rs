//! The block device that the primary serves: reads, writes, discards and flushes.

use alloc::collections::VecDeque;
use alloc::vec;
use alloc::vec::Vec;
use core::ops::Range;

use quorate_machine::Time;
use quorate_replication::local::LeadOutcome;

use super::writes::{Awaited, Piece};
use super::{Closing, Io, Replica};
use crate::disk::{Error, File};
use crate::journal::Journal;
use crate::patch::{BLOCK_BYTES, MAX_VOLUME_BYTES, ZEROS, checksum, offset_of};
use crate::throttle::Sample;
use crate::tree::{LEAF_SPAN, leaf_of};

/// Writes wait while this many bytes of changes are not durable on the in-sync set. It bounds the wait
/// of a flush, and keeps the members within the changes that the primary retains.
const MAX_UNREPLICATED_BYTES: usize = 4 << 20;
quorate_machine::limit!(MAX_UNREPLICATED_BYTES: usize, 1..=32_768);
const BLOCK: u64 = BLOCK_BYTES as u64;

/// The right to use the device, from [`Replica::attach`] until the next [`Replica::detach`] or the
/// end of this node's term as the primary.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Session {
    token: u64,
    serial: u64,
}

/// The result of a request to the device.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
#[must_use]
pub enum Outcome {
    /// It has succeeded.
    Done,
    /// The write has been taken, and may complete a transaction. Its result is that of this flush, and later
    /// requests need not wait for it.
    Committing(Flush),
    /// It must be repeated after the replica's next input.
    Wait,
    /// The session has ended. All later requests fail too.
    Fenced,
    /// A block is damaged, and no replica has supplied it. Or the request is beyond the device's end.
    Unreadable,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Device {
    /// Invariant: its `serial` is `sessions`, so an earlier session never becomes valid again.
    session: Option<Session>,
    sessions: u64,
    /// Invariant: it is empty without a session.
    pub(super) piece: Piece,
    pub(super) journal: Journal,
    /// The number of the journal's transactions in this session.
    commits: u64,
    /// What makes the last of them durable.
    last_commit: Durable,
    /// The number and the size of each change that may not be durable on the in-sync set.
    pub(super) unreplicated: VecDeque<(u64, usize)>,
    /// The number of log entries that flushes wait for. Invariant: the log has that many.
    pub(super) flushed: u64,
}

impl Device {
    /// `appended` is the number of the log's entries.
    pub(super) fn check_invariants(&self, appended: u64) {
        invariant!(
            self.session.is_none_or(|session| session.serial == self.sessions),
            "only the latest session is attached"
        );
        invariant!(
            self.session.is_some() || self.piece.blocks.is_empty(),
            "writes end with their session"
        );
        self.piece.check_invariants();
        invariant!(self.flushed <= appended, "a flush waits for entries that exist");
    }

    /// Records a transaction, which ends with the change `txid` and this many log entries.
    pub(super) fn on_committed(&mut self, txid: u64, entries: u64) {
        self.commits += 1;
        self.last_commit = Durable { txid, entries };
    }
}

/// A change that the in-sync set must have, and a number of entries that the log must have synced.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Durable {
    txid: u64,
    entries: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Goal {
    Changes(Durable),
    /// The transaction after this many. Its commit block has overtaken some of the others.
    Transaction(u64),
}

/// The writes that a flush waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Flush {
    session: Session,
    goal: Goal,
    began: Time,
    /// When the first of its writes came, and the size of their changes.
    covered: Option<(Time, u64)>,
}

impl Flush {
    /// Returns the size of the changes since the previous flush, in bytes.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.covered.map_or(0, |(_, bytes)| bytes)
    }

    /// Adds the flush, which has ended `now`, to a sample.
    pub fn measure(&self, now: Time, sample: &mut Sample) {
        let Some((since, bytes @ 1..)) = self.covered else { return };
        let waited_us = now.since_us(self.began);
        sample.bytes += bytes;
        sample.most_bytes = sample.most_bytes.max(bytes);
        sample.span_us += now.since_us(since);
        sample.flush_us = Some(sample.flush_us.map_or(waited_us, |it| it.min(waited_us)));
    }
}

impl Replica {
    /// Starts a session of the primary with this fencing token. Returns `None` while the image is
    /// not whole, or if this replica is not that primary.
    pub fn attach(&mut self, token: u64) -> Option<Session> {
        let is_ready = self.progress.lead == Some(LeadOutcome::Ready)
            && self.machine.replication().writes_under() == Some(token);
        if !is_ready || !self.replacing.is_idle() {
            return None;
        }

        self.detach();
        self.device.sessions += 1;
        self.device.session = Some(Session { token, serial: self.device.sessions });
        self.device.session
    }

    /// Ends the session. Writes that were not flushed may be lost.
    pub fn detach(&mut self) {
        let Device { sessions, flushed, .. } = self.device;
        self.device = Device { sessions, flushed, ..Device::default() };
    }

    /// Returns whether requests of this session can still succeed.
    #[must_use]
    pub fn is_attached(&self, session: Session) -> bool {
        self.device.session == Some(session)
            && self.machine.replication().writes_under() == Some(session.token)
            && self.closing == Closing::No
    }

    /// Reads and verifies a range. A damaged block is repaired first.
    pub fn read(
        &mut self,
        io: &mut Io<'_>,
        session: Session,
        offset: u64,
        buffer: &mut [u8],
    ) -> Result<Outcome, Error> {
        let blocks = match self.admit(session, offset, buffer.len() as u64) {
            Ok(blocks) => blocks,
            Err(outcome) => return Ok(outcome),
        };

        let skipped = (offset % BLOCK) as usize;
        let mut padded = Vec::new();
        let whole = if skipped == 0 && buffer.len().is_multiple_of(BLOCK_BYTES) {
            &mut *buffer
        } else {
            padded.resize(blocks.len() * BLOCK_BYTES, 0);
            &mut padded
        };

        let outcome = self.read_as_written(io, blocks.clone(), whole)?;
        if outcome == Outcome::Done && blocks.contains(&0) {
            self.device.journal.on_first_block(whole);
        }
        if !padded.is_empty() {
            buffer.copy_from_slice(&padded[skipped..skipped + buffer.len()]);
        }
        Ok(outcome)
    }

    /// Writes a range. It is durable after the next flush. A write that makes a file system's data durable
    /// begins one itself.
    pub fn write(
        &mut self,
        io: &mut Io<'_>,
        session: Session,
        offset: u64,
        data: &[u8],
    ) -> Result<Outcome, Error> {
        let blocks = match self.admit(session, offset, data.len() as u64) {
            Ok(_) if self.is_congested() => return Ok(Outcome::Wait),
            Ok(blocks) => blocks,
            Err(outcome) => return Ok(outcome),
        };

        // A checksum covers a whole block, so a partial write needs the rest of it.
        let skipped = (offset % BLOCK) as usize;
        let awaited = if skipped == 0 && data.len().is_multiple_of(BLOCK_BYTES) {
            self.accept(io, blocks.start, data)?
        } else if blocks.clone().any(|block| self.device.journal.is_followed(block)) {
            return Err(Error::Journal);
        } else {
            let mut whole = vec![0; blocks.len() * BLOCK_BYTES];
            match self.read_as_written(io, blocks.clone(), &mut whole)? {
                Outcome::Done => whole[skipped..skipped + data.len()].copy_from_slice(data),
                outcome => return Ok(outcome),
            }
            self.accept(io, blocks.start, &whole)?
        };

        bug!(early_commit_block_is_answered => if awaited == Awaited::Transaction { return Ok(Outcome::Done) });
        Ok(match awaited {
            Awaited::Nothing => Outcome::Done,
            Awaited::Flush => self.flush(io, session)?.map_or(Outcome::Fenced, Outcome::Committing),
            Awaited::Transaction => {
                let goal = Goal::Transaction(self.device.commits);
                Outcome::Committing(Flush { session, goal, began: io.cx.now, covered: None })
            }
        })
    }

    /// Makes a range read as zeros, and frees its space. What is done is removed from `range`.
    pub fn discard(
        &mut self,
        io: &mut Io<'_>,
        session: Session,
        range: &mut Range<u64>,
    ) -> Result<Outcome, Error> {
        if let Err(outcome) = self.admit(session, range.start, range.end - range.start) {
            return Ok(outcome);
        }

        while !range.is_empty() {
            let whole_end = range.end / BLOCK * BLOCK;

            // A part of a block cannot be freed, and is overwritten with zeros.
            if !range.start.is_multiple_of(BLOCK) || whole_end <= range.start {
                let end = range.end.min((range.start / BLOCK + 1) * BLOCK);
                match self.write(
                    io,
                    session,
                    range.start,
                    &ZEROS[..(end - range.start) as usize],
                )? {
                    Outcome::Done | Outcome::Committing(_) => range.start = end,
                    outcome => return Ok(outcome),
                }
                continue;
            }

            if self.is_congested() {
                return Ok(Outcome::Wait);
            }

            let end = whole_end.min((range.start / LEAF_SPAN + 1) * LEAF_SPAN);
            let blocks = (range.start / BLOCK) as u32..(end / BLOCK) as u32;
            self.device.journal.forget(&blocks);
            self.discard_blocks(io, blocks)?;
            self.send_ahead(io)?;
            range.start = end;
        }
        Ok(Outcome::Done)
    }

    /// Commits all writes so far. Returns `None` if the session has ended.
    pub fn flush(&mut self, io: &mut Io<'_>, session: Session) -> Result<Option<Flush>, Error> {
        if !self.is_attached(session) {
            return Ok(None);
        }

        self.commit_piece(io, Vec::new())?;
        self.device.flushed = self.log.appended;
        let goal =
            Goal::Changes(Durable { txid: self.position().txid, entries: self.log.appended });
        Ok(Some(Flush {
            session,
            goal,
            began: io.cx.now,
            covered: self.device.piece.unflushed.take(),
        }))
    }

    /// Returns whether the writes of a flush are durable, here and on the rest of the in-sync set.
    pub fn poll_flush(&self, flush: Flush) -> Outcome {
        let Durable { txid, entries } = match flush.goal {
            Goal::Changes(durable) => durable,
            Goal::Transaction(earlier) if self.device.commits > earlier => self.device.last_commit,
            Goal::Transaction(_) => Durable { txid: u64::MAX, entries: u64::MAX },
        };

        let is_local = self.log.synced >= entries;
        bug!(flush_skips_the_local_log => let is_local = true);
        let is_remote = self.progress.durable >= txid;
        bug!(flush_skips_the_replicas => let is_remote = true);
        match self.is_attached(flush.session) {
            true if is_local && is_remote => Outcome::Done,
            true => Outcome::Wait,
            false => Outcome::Fenced,
        }
    }

    /// Returns the blocks that a request touches.
    fn admit(&self, session: Session, offset: u64, bytes: u64) -> Result<Range<u32>, Outcome> {
        if !self.is_attached(session) {
            return Err(Outcome::Fenced);
        }
        let end = offset.checked_add(bytes).filter(|end| *end <= MAX_VOLUME_BYTES);
        Ok((offset / BLOCK) as u32..end.ok_or(Outcome::Unreadable)?.div_ceil(BLOCK) as u32)
    }

    fn is_congested(&mut self) -> bool {
        let unreplicated = &mut self.device.unreplicated;
        while unreplicated.pop_front_if(|(txid, _)| *txid <= self.progress.durable).is_some() {}
        let bytes: usize = unreplicated.iter().map(|(_, bytes)| bytes).sum();
        bytes >= MAX_UNREPLICATED_BYTES::get() || self.is_full()
    }

    /// Reads whole blocks as the kernel has written them, including those that are held back from the volume.
    fn read_as_written(
        &mut self,
        io: &mut Io<'_>,
        blocks: Range<u32>,
        buffer: &mut [u8],
    ) -> Result<Outcome, Error> {
        let outcome = self.read_blocks(io, blocks.clone(), buffer)?;
        for (block, target) in blocks.zip(buffer.chunks_mut(BLOCK_BYTES)) {
            self.device
                .journal
                .held(block)
                .into_iter()
                .for_each(|data| target.copy_from_slice(data));
        }
        Ok(outcome)
    }

    /// Reads whole blocks, and starts the repair of those that are damaged.
    pub(super) fn read_blocks(
        &mut self,
        io: &mut Io<'_>,
        blocks: Range<u32>,
        buffer: &mut [u8],
    ) -> Result<Outcome, Error> {
        let place = |block: u32| (block - blocks.start) as usize * BLOCK_BYTES;

        // Copy what is in memory, and list what only the image has.
        let mut stored = Vec::new();
        let all: Vec<u32> = blocks.clone().collect();
        for run in all.chunk_by(|left, right| leaf_of(*left) == leaf_of(*right)) {
            let leaf = self.overlay.leaf(io.disk, leaf_of(run[0]))?.clone();
            for block in run.iter().copied() {
                let staged = self.device.piece.blocks.get(&block).map(|(_, data)| data);
                let target = &mut buffer[place(block)..place(block + 1)];
                match staged.or_else(|| self.overlay.block(block)) {
                    Some(data) if !data.is_empty() => target.copy_from_slice(data),
                    None if leaf.get(block) != 0 => stored.push((block, leaf.get(block))),
                    _ => target.fill(0),
                }
            }
        }

        // Read each run of adjacent blocks with one call.
        let mut outcome = Outcome::Done;
        for run in stored.chunk_by(|left, right| left.0 + 1 == right.0) {
            let first = run[0].0;
            let target = &mut buffer[place(first)..place(first + run.len() as u32)];
            io.disk.read(File::Image, offset_of(first), target)?;

            for ((block, sum), data) in run.iter().zip(target.chunks(BLOCK_BYTES)) {
                bug!(reads_are_not_verified => continue);
                if checksum(*block, data) != *sum {
                    let may_come = self.repair(io, *block, *sum);
                    let is_hopeless = !may_come || outcome == Outcome::Unreadable;
                    outcome = if is_hopeless { Outcome::Unreadable } else { Outcome::Wait };
                }
            }
        }
        Ok(outcome)
    }
}
