//! Turns the writes to the device into changes, and a transaction of the [journal](crate::journal) into one.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::ops::Range;

use bytes::Bytes;
use quorate_machine::{NodeId, Time};
use quorate_replication::{Command, Message, Position};

use super::{Io, Replica};
use crate::body::{Body, Move, Part};
use crate::disk::Error;
use crate::journal::{Route, Update};
use crate::patch::{BLOCK_BYTES, ENTRY_BYTES, checksum};
use crate::promise::inviting_notes;
use crate::tree::{LEAF_BLOCKS, children, leaf_of};

/// Size from which writes are sent ahead as a change, in bytes.
const PIECE_BYTES: usize = 256 << 10;
quorate_machine::limit!(PIECE_BYTES: usize, 1..=16_384);

/// The writes that are in no change yet.
#[derive(Clone, Debug, Default)]
pub(super) struct Piece {
    /// The checksum and the data of each block.
    pub(super) blocks: BTreeMap<u32, (u64, Bytes)>,
    /// It also counts blocks that were overwritten. Invariant: at least `ENTRY_BYTES` for each block.
    bytes: usize,
    /// Whether the stored journal is known to be empty.
    is_journal_clear: bool,
    /// When the first write since the last flush came, and the size of the changes since then.
    pub(super) unflushed: Option<(Time, u64)>,
}

impl Piece {
    pub(super) fn check_invariants(&self) {
        invariant!(self.bytes >= self.blocks.len() * ENTRY_BYTES, "every write is counted");
    }

    fn put(&mut self, block: u32, sum: u64, data: Bytes) {
        let data = if sum == 0 { Bytes::new() } else { data };
        self.bytes += ENTRY_BYTES + data.len();
        self.blocks.insert(block, (sum, data));
    }

    fn write(&mut self, block: u32, data: Bytes) {
        self.put(block, checksum(block, &data), data);
    }
}

/// What the answer to a write waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Awaited {
    Nothing,
    Flush,
    /// The rest of its transaction, and then a flush.
    Transaction,
}

impl Replica {
    /// Takes whole blocks, from `first` on.
    pub(super) fn accept(
        &mut self,
        io: &mut Io<'_>,
        first: u32,
        data: &[u8],
    ) -> Result<Awaited, Error> {
        let mut awaited = Awaited::Nothing;
        for (block, data) in (first..).zip(data.chunks(BLOCK_BYTES)) {
            let route = self.device.journal.route(block, data)?;
            if !matches!(route, Route::Repeated | Route::First) {
                self.device.piece.unflushed.get_or_insert((io.cx.now, 0));
            }

            match route {
                Route::Plain => self.device.piece.write(block, Bytes::copy_from_slice(data)),
                Route::First if self.has_data(io, block, data)? => {}
                Route::Durable | Route::First => {
                    self.device.piece.write(block, Bytes::copy_from_slice(data));
                    awaited = awaited.max(Awaited::Flush);
                }
                Route::Tail(held, is_durable) => {
                    let all = held.into_iter().chain([(block, Bytes::copy_from_slice(data))]);
                    all.for_each(|(block, data)| self.device.piece.write(block, data));
                    self.commit_piece(io, Vec::new())?;
                    awaited =
                        awaited.max(if is_durable { Awaited::Flush } else { Awaited::Nothing });
                }
                Route::Repeated => {
                    bug!(racing_write_is_stored => {
                        self.device.piece.write(block, Bytes::copy_from_slice(data));
                        continue;
                    });
                    let differs = !self.has_data(io, block, data)?;
                    self.device.journal.hold(block, differs.then_some(data));
                }
                Route::Incomplete(false) => {}
                Route::Incomplete(true) => awaited = Awaited::Transaction,
                Route::Complete => {
                    self.commit_transaction(io)?;
                    awaited = Awaited::Flush;
                }
            }
        }

        self.send_ahead(io).map(|()| awaited)
    }

    /// Returns the checksum that a block has after the writes so far.
    fn current_sum(&mut self, io: &mut Io<'_>, block: u32) -> Result<u64, Error> {
        match self.device.piece.blocks.get(&block) {
            Some((sum, _)) => Ok(*sum),
            None => self.overlay.sum(io.disk, block),
        }
    }

    /// Returns whether a block has these contents. Usually they are still in memory, and need no checksum.
    fn has_data(&mut self, io: &mut Io<'_>, block: u32, data: &[u8]) -> Result<bool, Error> {
        let staged = self.device.piece.blocks.get(&block).map(|(_, data)| data);
        match staged.or_else(|| self.overlay.block(block)).filter(|it| !it.is_empty()) {
            Some(known) => Ok(known == data),
            None => Ok(self.current_sum(io, block)? == checksum(block, data)),
        }
    }

    /// Discards blocks of one leaf.
    pub(super) fn discard_blocks(
        &mut self,
        io: &mut Io<'_>,
        blocks: Range<u32>,
    ) -> Result<(), Error> {
        let number = leaf_of(blocks.start);
        let piece = &mut self.device.piece;
        let is_staged = piece.blocks.range(children(number)).next().is_some();
        if !is_staged && self.overlay.totals.get(number) == 0 {
            return Ok(());
        }

        let leaf = self.overlay.leaf(io.disk, number)?;
        for block in blocks {
            if leaf.get(block) != 0 {
                piece.put(block, 0, Bytes::new());
            } else {
                bug!(discard_misses_recent_writes => continue);
                piece.blocks.remove(&block);
            }
        }
        Ok(())
    }

    /// Starts replicating the writes so far, if they are many.
    pub(super) fn send_ahead(&mut self, io: &mut Io<'_>) -> Result<(), Error> {
        let unsent = self.device.journal.updates.len() - self.device.journal.ahead;
        let is_large = unsent > 0 && unsent * BLOCK_BYTES >= PIECE_BYTES::get();
        if is_large && self.may_send_parts() {
            let (piece, journal) = (&mut self.device.piece, &mut self.device.journal);
            for update in &journal.updates[journal.ahead..] {
                bug!(transaction_takes_effect_in_pieces => piece.write(update.place, update.data.clone()));
                update.slot.iter().for_each(|slot| piece.write(*slot, update.data.clone()));
            }
            journal.ahead = journal.updates.len();
            piece.is_journal_clear = false;
            self.commit_piece(io, Vec::new())?;

            // The commit then waits only for the end of the log.
            self.device.flushed = self.log.appended;
            return Ok(());
        }

        let piece = &self.device.piece;
        match piece.bytes >= PIECE_BYTES::get() || piece.blocks.len() >= 8 * LEAF_BLOCKS as usize {
            true => self.commit_piece(io, Vec::new()),
            false => self.settle(io),
        }
    }

    /// Puts the blocks of the transaction that has just been completed in their places, with one change.
    fn commit_transaction(&mut self, io: &mut Io<'_>) -> Result<(), Error> {
        let ahead = core::mem::take(&mut self.device.journal.ahead);
        let updates = core::mem::take(&mut self.device.journal.updates);

        let mut moves = BTreeMap::new();
        for (number, Update { place, sum, data, slot }) in updates.into_iter().enumerate() {
            moves.remove(&place);
            // A database writes whole pages for a few bytes. But the same contents do repair a damaged block.
            if self.current_sum(io, place)? == sum && !self.repairs.wants(place) {
                continue;
            }

            match slot.filter(|_| number < ahead) {
                Some(from) => {
                    self.device.piece.blocks.remove(&place);
                    moves.insert(place, Move { from, to: place, sum });
                }
                None => self.device.piece.put(place, sum, data),
            }
        }

        // The first commit also removes what a crash or an earlier version has left there.
        if !core::mem::replace(&mut self.device.piece.is_journal_clear, true) {
            for mut blocks in self.device.journal.ring() {
                while !blocks.is_empty() {
                    let end = blocks.end.min(children(leaf_of(blocks.start)).end() + 1);
                    self.discard_blocks(io, blocks.start..end)?;
                    blocks.start = end;
                }
            }
        }

        self.commit_piece(io, moves.into_values().collect())?;
        self.device.on_committed(self.position().txid, self.log.appended);
        Ok(())
    }

    /// Turns the writes since the last change into a change, which also makes these moves.
    pub(super) fn commit_piece(&mut self, io: &mut Io<'_>, moves: Vec<Move>) -> Result<(), Error> {
        let piece = core::mem::take(&mut self.device.piece.blocks);
        self.device.piece.bytes = 0;
        if piece.is_empty() && moves.is_empty() {
            return Ok(());
        }

        // The change states its root before it is applied, and every replica verifies that.
        let sums = piece.iter().map(|(block, (sum, _))| (*block, *sum));
        let mut root = self.overlay.totals.root();
        for (block, sum) in sums.chain(moves.iter().map(|it| (it.to, it.sum))) {
            root = root.wrapping_sub(self.overlay.sum(io.disk, block)?).wrapping_add(sum);
        }

        let part = match moves.is_empty() {
            true => (self.device.journal.ahead > 0).then_some(Part::Ahead),
            false => Some(Part::Last(moves)),
        };
        let blocks = piece.iter().map(|(block, (sum, data))| (*block, *sum, &data[..]));
        let body = Body::encode(blocks, part.as_ref());
        let position = Position { txid: self.position().txid + 1, checksum: root };
        self.device.piece.unflushed.get_or_insert((io.cx.now, 0)).1 += body.len() as u64;
        self.device.unreplicated.push_back((position.txid, body.len()));
        self.submit(io, Command::Changed { position, body })?;
        self.settle(io)
    }

    /// Returns whether a peer reads the parts of a transaction, once it has sent its room.
    fn reads_parts(&self, peer: NodeId) -> Option<bool> {
        self.rooms.of_peers.get(&peer).map(|room| *room == inviting_notes(*room))
    }

    /// A peer that has just connected is not waited for, or the members would have to fetch a large transaction.
    fn may_send_parts(&self) -> bool {
        let mut peers = self.machine.replication().peers().peekable();
        peers.peek().is_some() && peers.all(|peer| self.reads_parts(*peer) != Some(false))
    }

    /// Returns what a peer is sent for `message`. One of 0.3.0 that connects after a part has been made compares
    /// its blocks instead. Until that is known it gets nothing, and the changes are sent again.
    pub(super) fn fit_for(&self, peer: NodeId, message: Message) -> Option<Message> {
        bug!(parts_reach_an_earlier_version => return Some(message));
        match &message {
            Message::Append { token, changes, .. }
                if changes.iter().any(|change| Body::has_part(&change.body)) =>
            {
                let token = *token;
                Some(if self.reads_parts(peer)? { message } else { Message::Fetch { token } })
            }
            _ => Some(message),
        }
    }
}
