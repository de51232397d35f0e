//! Priority scheduling of the frames queued for a peer.
//!
//! Membership and leadership messages must arrive promptly regardless of other traffic, so a link
//! has one queue per [`Class`]. Control frames go first. While both updates and bulk data are
//! queued, they share bytes at a ratio of four to one. Every class always makes progress; otherwise
//! two nodes that are busy writing to each other could each wait for a message that the other never
//! sends.
//!
//! A peer must accept messages of different classes in any order. The state machines do, because
//! the simulator reorders their messages. Messages that begin or end a conversation keep their
//! position, however: if a refusal overtook the entry that explains it, the peer would read only
//! the refusal.

use std::collections::VecDeque;

use bytes::Bytes;
use quorate_mesh::mux;

/// The priority class of a message.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Class {
    /// Never reordered with any other message: greetings and refusals.
    InOrder,
    /// Small, latency-sensitive messages: membership, leadership and consensus.
    Control,
    /// New entries and requests.
    #[default]
    Updates,
    /// Paginated transfers: old entries, snapshots and blobs.
    Bulk,
}

impl From<Class> for mux::Class {
    fn from(class: Class) -> mux::Class {
        match class {
            Class::InOrder | Class::Control => mux::Class::Control,
            Class::Updates => mux::Class::Updates,
            Class::Bulk => mux::Class::Bulk,
        }
    }
}

/// Small frames are batched into writes of about this many bytes.
const WRITE_BYTES: usize = 64 << 10;
/// Maximum bytes of control frames in one write while other classes have frames queued.
const CONTROL_BYTES: usize = 48 << 10;
/// Target bytes of bulk frames in one write. It is small because a control frame may have to wait
/// for one such write.
const BULK_BYTES: usize = 16 << 10;
/// Bytes of other classes that may be sent ahead of a bulk frame, per byte of that frame.
const BEFORE_BULK: usize = 4;
/// Overhead charged for each queued frame in addition to its length, so that empty frames are not
/// free.
const FRAME_COST_BYTES: usize = 64;

/// The send queues of one peer.
#[derive(Debug, Default)]
pub(crate) struct SendQueues {
    control: VecDeque<Bytes>,
    updates: VecDeque<Bytes>,
    bulk: VecDeque<Bytes>,
    /// Bytes that have been sent ahead of the first queued bulk frame.
    passed: usize,
    /// A `Class::InOrder` frame that is waiting for the queues to drain, followed by all frames
    /// queued after it.
    later: VecDeque<(Class, Bytes)>,
}

/// Describes one batch of frames taken from the queues.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BatchInfo {
    /// Total queue cost of the frames, in bytes.
    pub(crate) cost: usize,
    /// Length of the control frames, which come first in the batch.
    pub(crate) control_bytes: usize,
    /// Length of the update frames, which follow the control frames. The rest of the batch is bulk
    /// frames.
    pub(crate) update_bytes: usize,
}

impl BatchInfo {
    /// Splits `batch` into its non-empty parts, each with its class.
    pub(crate) fn parts<'a>(
        &self,
        batch: &'a [u8],
    ) -> impl Iterator<Item = (mux::Class, &'a [u8])> + use<'a> {
        let (control, rest) = batch.split_at(self.control_bytes);
        let (updates, bulk) = rest.split_at(self.update_bytes);
        let parts = mux::Class::ALL.into_iter().zip([control, updates, bulk]);
        parts.filter(|(_, part)| !part.is_empty())
    }
}

pub(crate) fn cost_bytes(frame: &Bytes) -> usize {
    frame.len() + FRAME_COST_BYTES
}

impl SendQueues {
    pub(crate) fn push(&mut self, class: Class, frame: Bytes) {
        if !self.later.is_empty() || class == Class::InOrder && !self.is_empty() {
            return self.later.push_back((class, frame));
        }
        let queue = match class {
            // An `InOrder` frame only gets here when all queues are empty, so it is sent first.
            Class::InOrder | Class::Control => &mut self.control,
            Class::Updates => &mut self.updates,
            Class::Bulk => &mut self.bulk,
        };
        queue.push_back(frame);
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.control.is_empty()
            && self.updates.is_empty()
            && self.bulk.is_empty()
            && self.later.is_empty()
    }

    /// Returns the number of queued frames in each class.
    pub(crate) fn count(&self) -> [(mux::Class, usize); 3] {
        let queues = [&self.control, &self.updates, &self.bulk];
        let mut counts = [0, 1, 2].map(|n| (mux::Class::ALL[n], queues[n].len()));
        for (class, _) in &self.later {
            counts[mux::Class::from(*class) as usize].1 += 1;
        }
        counts
    }

    /// Appends the frames of the next write to `batch`, highest priority first.
    pub(crate) fn gather(&mut self, batch: &mut Vec<u8>) -> BatchInfo {
        if self.control.is_empty() && self.updates.is_empty() && self.bulk.is_empty() {
            for (class, frame) in std::mem::take(&mut self.later) {
                self.push(class, frame);
            }
        }
        let others_wait = !self.updates.is_empty() || !self.bulk.is_empty();
        let most = if others_wait { CONTROL_BYTES } else { WRITE_BYTES };
        let mut cost = take(&mut self.control, batch, most);
        let control_bytes = batch.len();
        let due = self.bulk.front().is_some_and(|page| self.passed >= BEFORE_BULK * page.len());
        if !due {
            cost += take(&mut self.updates, batch, WRITE_BYTES);
        }
        let update_bytes = batch.len() - control_bytes;
        if self.bulk.is_empty() {
            self.passed = 0;
        } else if due || self.updates.is_empty() {
            let before = batch.len();
            cost += take(&mut self.bulk, batch, before + BULK_BYTES);
            self.passed = 0;
        } else {
            self.passed += batch.len();
        }
        BatchInfo { cost, control_bytes, update_bytes }
    }
}

/// Moves complete frames from `queue` to `batch` until the batch has at least `most` bytes. Returns
/// their queue cost.
fn take(queue: &mut VecDeque<Bytes>, batch: &mut Vec<u8>, most: usize) -> usize {
    let mut cost = 0;
    while batch.len() < most
        && let Some(frame) = queue.pop_front()
    {
        cost += cost_bytes(&frame);
        batch.extend_from_slice(&frame);
    }
    cost
}

#[cfg(test)]
mod tests {

    use quorate_machine::sorted::SortedMap;

    use super::*;

    /// Gathers `count` writes. Each test frame repeats one letter, so a write is returned as runs
    /// of (letter, length).
    fn writes(waiting: &mut SendQueues, count: usize) -> Vec<Vec<(char, usize)>> {
        let write = |_| {
            let mut batch = Vec::new();
            waiting.gather(&mut batch);
            let runs = batch.chunk_by(|one, other| one == other);
            runs.map(|run| (char::from(run[0]), run.len())).collect()
        };
        (0..count).map(write).collect()
    }

    fn frames(letter: u8, bytes: usize, count: usize) -> impl Iterator<Item = Bytes> {
        std::iter::repeat_n(Bytes::from(vec![letter; bytes]), count)
    }

    #[test]
    fn control_frames_overtake_bulk_and_wait_for_at_most_one_write() {
        let mut waiting = SendQueues::default();
        frames(b'b', 100 << 10, 10).for_each(|page| waiting.push(Class::Bulk, page));
        assert_eq!(writes(&mut waiting, 1), [[('b', 100 << 10)]]);
        frames(b'c', 100, 2).for_each(|vote| waiting.push(Class::Control, vote));
        assert_eq!(writes(&mut waiting, 1)[0][0], ('c', 200));
    }

    #[test]
    fn in_order_frames_are_never_reordered() {
        let mut waiting = SendQueues::default();
        for (class, letter) in [
            (Class::InOrder, b'g'),
            (Class::Bulk, b'b'),
            (Class::Control, b'c'),
            (Class::InOrder, b'r'),
            (Class::Bulk, b'p'),
            (Class::Control, b'v'),
        ] {
            frames(letter, 10, 1).for_each(|frame| waiting.push(class, frame));
        }
        let sent: String =
            writes(&mut waiting, 2).concat().iter().map(|(letter, _)| letter).collect();
        assert_eq!(sent, "gcbrvp");
        assert!(waiting.is_empty());
    }

    #[test]
    fn no_class_is_starved() {
        let mut waiting = SendQueues::default();
        for (class, letter) in [(Class::Control, b'c'), (Class::Updates, b'u'), (Class::Bulk, b'b')]
        {
            frames(letter, 1 << 10, 2_000).for_each(|frame| waiting.push(class, frame));
        }
        let mut sent = SortedMap::new();
        for (letter, bytes) in writes(&mut waiting, 20).concat() {
            *sent.entry(letter).or_insert(0) += bytes;
        }
        let all: usize = sent.values().sum();
        assert!(sent[&'c'] * 2 > all && sent[&'u'] * 10 > all && sent[&'b'] * 10 > all, "{sent:?}");
    }

    #[test]
    fn every_frame_is_sent_and_counted_once() {
        let (mut waiting, mut cost) = (SendQueues::default(), 0);
        for n in 0..300_u16 {
            let class = [Class::Control, Class::Updates, Class::Bulk][usize::from(n % 3)];
            let frame = Bytes::from([[n as u8; 1]; 1].concat().repeat(1 + usize::from(n) * 7));
            cost += cost_bytes(&frame);
            waiting.push(class, frame);
        }
        let mut bytes = 0;
        while !waiting.is_empty() {
            let mut batch = Vec::new();
            cost -= waiting.gather(&mut batch).cost;
            assert!(!batch.is_empty());
            bytes += batch.len();
        }
        assert_eq!((cost, bytes), (0, (0..300).map(|n| 1 + n * 7).sum()));
    }
}
