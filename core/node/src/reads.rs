//! Reading entry bodies. The host stores them, and the node requests them when it needs them.

use alloc::vec::Vec;

use bytes::Bytes;
use quorate_machine::NodeId;
use quorate_machine::sorted::SortedMap;
use quorate_mesh::gossip::News;
use quorate_store::entry::Entry;
use quorate_store::hash::Hash;

use super::{Event, MAX_READS, Message, Node, Notice, Step};

/// The purpose of a read of entry bodies.
#[derive(Clone, Debug, serde::Serialize, serde::Deserialize)]
pub(super) enum ReadPurpose {
    /// A page of a transfer.
    Page { peer: NodeId, serial: u64 },
    /// A few announced entries that a peer has requested.
    News { peer: NodeId },
    /// The local branch of a fork, to be sent to a peer.
    Story { peer: NodeId, author: NodeId, seq: u64 },
    /// The local branch of a fork, to be combined with the other branch into a proof.
    Proof { author: NodeId, theirs: Vec<Bytes> },
    /// A snapshot page for a peer, with the retained operations of each entry.
    Snapshot { peer: NodeId, root: Hash, lasting: Vec<Vec<u16>> },
    /// Encrypted entries whose key arrived after them.
    Sealed,
    /// A snapshot page for a link that has closed. It still counts towards the limit of reads.
    Abandoned,
}

/// The reads that the node has requested from the host.
#[derive(Clone, Debug, Default, serde::Serialize, serde::Deserialize)]
pub(super) struct Reads {
    /// The log positions and purpose of each read in progress, by request ID.
    pub(super) in_progress: SortedMap<u64, (Vec<u64>, ReadPurpose)>,
    /// The last request ID used.
    last: u64,
}

impl Node {
    /// Returns how often the node has read entries from its log, as it does to serve them to a peer.
    #[must_use]
    pub fn log_reads(&self) -> u64 {
        self.reads.last
    }

    /// Asks the host for the entries at `positions`. Returns `false` if too many reads are in
    /// progress.
    pub(super) fn read(
        &mut self,
        step: &mut Step<'_>,
        positions: Vec<u64>,
        reading: ReadPurpose,
    ) -> bool {
        if self.reads.in_progress.len() >= MAX_READS::get() {
            return false;
        }
        self.reads.last += 1;
        self.reads.in_progress.insert(self.reads.last, (positions.clone(), reading));
        step.fx.emit(Event::Read { ticket: self.reads.last, positions });
        true
    }

    pub(super) fn on_bodies(
        &mut self,
        step: &mut Step<'_>,
        ticket: u64,
        bodies: Vec<Option<Bytes>>,
    ) {
        let Some((positions, reading)) = self.reads.in_progress.remove(&ticket) else { return };
        let entries = self.undamaged(step, &positions, bodies);
        match reading {
            ReadPurpose::Page { peer, serial } => {
                let entries = entries.iter().map(|entry| entry.bytes().clone()).collect();
                let page = self.exchange.transfer.page(peer, serial, entries, step.cx.now);
                page.into_iter().for_each(|page| step.fx.send(peer, Message::Transfer(page)));
            }
            // The peer may have been removed while the read was in progress.
            ReadPurpose::News { peer } if !self.peers.open.contains_key(&peer) => {}
            ReadPurpose::News { peer } => {
                let news = entries.iter().map(|entry| entry.bytes().clone()).collect();
                self.send_gossip(step, peer, Message::News(News(news)));
            }
            ReadPurpose::Story { peer, author, seq } => {
                self.send_branch(step, peer, author, seq, &entries);
            }
            ReadPurpose::Proof { author, theirs } => {
                self.assemble_proof(step, author, &theirs, &entries);
            }
            ReadPurpose::Snapshot { peer, root, lasting } => {
                self.send_page(step, peer, root, lasting, &entries);
            }
            ReadPurpose::Sealed => self.decrypt_entries(step, &entries),
            ReadPurpose::Abandoned => {}
        }
    }

    /// Decodes and verifies the entries that were read. Corrupt ones are reported and omitted, so
    /// they are never served.
    fn undamaged(
        &mut self,
        step: &mut Step<'_>,
        positions: &[u64],
        bodies: Vec<Option<Bytes>>,
    ) -> Vec<Entry> {
        let mut entries = Vec::with_capacity(bodies.len());
        for (position, body) in positions.iter().zip(bodies) {
            let entry = body.and_then(|bytes| Entry::decode(bytes).ok());
            let store = self.store.as_ref();
            let listed = self.checkpoints.retained_lists.need(*position);
            match entry.filter(|entry| listed || store.is_some_and(|store| store.has(entry))) {
                Some(entry) => entries.push(entry),
                None => {
                    self.log.damaged += 1;
                    step.notice(Notice::Damaged(*position));
                }
            }
        }
        entries
    }
}
