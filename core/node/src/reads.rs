//! The bodies of entries: the host keeps them, and the node asks for those that it needs to go on.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use bytes::Bytes;
use quorate_machine::NodeId;
use quorate_mesh::spread::News;
use quorate_store::entry::Entry;
use quorate_store::hash::Hash;

use super::{Event, MAX_READS, Message, Node, Notice, Step};

/// What bodies are read for.
#[derive(Clone, Debug)]
pub(super) enum Reading {
    /// A page of a transfer.
    Page { peer: NodeId, serial: u64 },
    /// A few entries that a peer has heard of.
    News { peer: NodeId },
    /// This node's side of a fork, for a peer.
    Story { peer: NodeId, author: NodeId, seq: u64 },
    /// This node's side of a fork, to be put together with the other.
    Proof { author: NodeId, theirs: Vec<Bytes> },
    /// A part of what lasts of a checkpoint, for a peer, with the operations that do.
    Snapshot { peer: NodeId, root: Hash, lasting: Vec<Vec<u16>> },
    /// Entries whose key came later than themselves.
    Sealed,
}

/// What the host was asked for.
#[derive(Clone, Debug, Default)]
pub(super) struct Reads {
    /// Where, and what for, by ticket.
    pub(super) under_way: BTreeMap<u64, (Vec<u64>, Reading)>,
    /// The last ticket.
    last: u64,
}

impl Node {
    /// Asks the host for the entries at `positions`; `false` if too much is asked for already.
    pub(super) fn read(
        &mut self,
        step: &mut Step<'_>,
        positions: Vec<u64>,
        reading: Reading,
    ) -> bool {
        if self.reads.under_way.len() >= MAX_READS {
            return false;
        }
        self.reads.last += 1;
        self.reads.under_way.insert(self.reads.last, (positions.clone(), reading));
        step.fx.emit(Event::Read { ticket: self.reads.last, positions });
        true
    }

    pub(super) fn bodies(&mut self, step: &mut Step<'_>, ticket: u64, bodies: Vec<Option<Bytes>>) {
        let Some((positions, reading)) = self.reads.under_way.remove(&ticket) else { return };
        let entries = self.undamaged(step, &positions, bodies);
        match reading {
            Reading::Page { peer, serial } => {
                let entries = entries.iter().map(|entry| entry.bytes().clone()).collect();
                let page = self.exchange.transfer.page(peer, serial, entries, step.cx.now);
                page.into_iter().for_each(|page| step.fx.send(peer, Message::Transfer(page)));
            }
            // It may have been removed meanwhile.
            Reading::News { peer } if !self.peers.open.contains_key(&peer) => {}
            Reading::News { peer } => {
                let news = entries.iter().map(|entry| entry.bytes().clone()).collect();
                step.fx.send(peer, Message::News(News(news)));
            }
            Reading::Story { peer, author, seq } => {
                self.tell_story(step, peer, author, seq, &entries);
            }
            Reading::Proof { author, theirs } => {
                self.assemble_proof(step, author, &theirs, &entries);
            }
            Reading::Snapshot { peer, root, lasting } => {
                self.send_page(step, peer, root, lasting, &entries);
            }
            Reading::Sealed => self.opened(step, &entries),
        }
    }

    /// What was read, as far as it is what was written: the rest is reported, and never served.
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
            let listed = self.checkpoints.parts.need(*position);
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
