//! The send queues of one link, which order its frames by [class](crate::class) and split large ones.

use alloc::collections::VecDeque;
use alloc::vec::Vec;

use bytes::Bytes;

use crate::class::Class;
use crate::mux;

/// Size of a frame's length prefix, in bytes.
pub const HEADER_BYTES: usize = 4;

/// Marks the length prefix of a fragment.
pub const FRAGMENT: u32 = 1 << 31;
/// Marks that of a frame's last fragment.
pub const LAST_FRAGMENT: u32 = 3 << 30;

/// Small frames are sent in rounds of about this many bytes.
const WRITE_BYTES: usize = 64 << 10;
/// Maximum bytes of control frames in one round while other classes have frames queued.
const CONTROL_BYTES: usize = 48 << 10;
/// Target bytes of bulk frames in one round. It is small because a control frame may have to wait
/// for one such round.
const BULK_BYTES: usize = 16 << 10;
/// Bytes of other classes that may be sent ahead of a bulk frame, per byte of that frame.
const BEFORE_BULK: usize = 4;
/// Size of a fragment, and of the largest frame that is not split, in bytes.
const FRAGMENT_BYTES: usize = 8 << 10;
/// Overhead charged for each queued frame in addition to its length, so that empty frames are not
/// free.
const FRAME_COST_BYTES: usize = 64;

/// A frame that waits to be sent.
#[derive(Clone, Debug)]
pub struct Outgoing {
    pub class: Class,
    pub is_urgent: bool,
    pub frame: Bytes,
}

impl Outgoing {
    pub fn new(class: Class, frame: Bytes) -> Outgoing {
        Outgoing { class, is_urgent: false, frame }
    }
}

/// The send queues of one peer.
#[derive(Debug, Default)]
pub struct SendQueues {
    urgent: VecDeque<Bytes>,
    /// The queue of each [`mux::Class`].
    queues: [VecDeque<Bytes>; 3],
    /// Bytes that have been sent ahead of the first queued bulk frame.
    passed: usize,
    /// The frames of the current round, in the order of their classes.
    round: VecDeque<(mux::Class, Bytes)>,
    /// The bytes of the first one's body that have been sent in fragments.
    fragmented: usize,
    uses_fragments: bool,
    /// A `Class::InOrder` frame that is waiting for the queues to drain, followed by all frames
    /// queued after it.
    later: VecDeque<Outgoing>,
}

/// Describes one batch of frames taken from the queues.
#[derive(Clone, Copy, Debug, Default)]
pub struct BatchInfo {
    /// Total queue cost of the frames that end in the batch, in bytes.
    pub cost: usize,
    /// Length of the frames of each class. They are in that order.
    pub bytes: [usize; 3],
}

impl BatchInfo {
    /// Splits `batch` into its non-empty parts, each with its class.
    pub fn parts<'a>(
        &self,
        batch: &'a [u8],
    ) -> impl Iterator<Item = (mux::Class, &'a [u8])> + use<'a> {
        let (control, rest) = batch.split_at(self.bytes[0]);
        let (updates, bulk) = rest.split_at(self.bytes[1]);
        let parts = mux::Class::ALL.into_iter().zip([control, updates, bulk]);
        parts.filter(|(_, part)| !part.is_empty())
    }

    fn append(&mut self, class: mux::Class, frame: &Bytes, batch: &mut Vec<u8>) {
        batch.extend_from_slice(frame);
        self.cost += cost_bytes(frame);
        self.bytes[class as usize] += frame.len();
    }
}

pub fn cost_bytes(frame: &Bytes) -> usize {
    frame.len() + FRAME_COST_BYTES
}

/// Appends a fragment with a part of a frame's body.
pub fn append_fragment(part: &[u8], is_last: bool, out: &mut Vec<u8>) {
    let flags = if is_last { LAST_FRAGMENT } else { FRAGMENT };
    out.extend_from_slice(&(part.len() as u32 | flags).to_le_bytes());
    out.extend_from_slice(part);
}

impl SendQueues {
    pub fn new(uses_fragments: bool) -> SendQueues {
        SendQueues { uses_fragments, ..SendQueues::default() }
    }

    pub fn push(&mut self, outgoing: Outgoing) {
        let is_in_order = outgoing.class == Class::InOrder;
        if !self.later.is_empty() || is_in_order && !self.is_empty() {
            self.later.push_back(outgoing);
        } else if is_in_order || outgoing.is_urgent {
            // An `InOrder` frame only gets here when all queues are empty, so it is sent first.
            self.urgent.push_back(outgoing.frame);
        } else {
            self.queues[mux::Class::from(outgoing.class) as usize].push_back(outgoing.frame);
        }
    }

    pub fn is_empty(&self) -> bool {
        self.is_drained() && self.later.is_empty()
    }

    fn is_drained(&self) -> bool {
        self.urgent.is_empty()
            && self.round.is_empty()
            && self.queues.iter().all(VecDeque::is_empty)
    }

    /// Returns whether the last batch ended a round.
    pub fn is_between_rounds(&self) -> bool {
        self.round.is_empty()
    }

    /// Returns the number of queued frames in each class.
    pub fn count(&self) -> [(mux::Class, usize); 3] {
        let mut counts = mux::Class::ALL.map(|class| (class, self.queues[class as usize].len()));
        counts[0].1 += self.urgent.len();
        let later = self.later.iter().map(|it| it.class.into());
        for class in self.round.iter().map(|(class, _)| *class).chain(later) {
            counts[class as usize].1 += 1;
        }
        counts
    }

    /// Appends the frames of the next write to the empty `batch`, highest priority first.
    pub fn gather(&mut self, batch: &mut Vec<u8>) -> BatchInfo {
        if self.is_drained() {
            core::mem::take(&mut self.later).into_iter().for_each(|it| self.push(it));
        }
        let mut info = BatchInfo::default();
        self.urgent.drain(..).for_each(|frame| info.append(mux::Class::Control, &frame, batch));
        match self.round.front() {
            None => self.begin_round(),
            Some((mux::Class::Control, _)) => {}
            Some(_) => {
                while let Some(frame) =
                    self.queues[0].pop_front_if(|it| batch.len() + it.len() <= FRAGMENT_BYTES)
                {
                    info.append(mux::Class::Control, &frame, batch);
                }
            }
        }
        let most = if self.uses_fragments { FRAGMENT_BYTES } else { usize::MAX };
        let before = batch.len();
        while batch.len() - before < most
            && let Some((class, frame)) = self.round.front()
        {
            if frame.len() <= most {
                info.append(*class, frame, batch);
            } else {
                let rest = &frame[HEADER_BYTES + self.fragmented..];
                let part = &rest[..rest.len().min(most)];
                append_fragment(part, rest.len() <= most, batch);
                info.bytes[*class as usize] += HEADER_BYTES + part.len();
                if rest.len() > most {
                    self.fragmented += part.len();
                    break;
                }
                self.fragmented = 0;
                info.cost += cost_bytes(frame);
            }
            self.round.pop_front();
        }
        info
    }

    /// Gives each class its share of the next frames.
    fn begin_round(&mut self) {
        let [_, updates, bulk] = &self.queues;
        let most = if updates.is_empty() && bulk.is_empty() { WRITE_BYTES } else { CONTROL_BYTES };
        let is_due = bulk.front().is_some_and(|page| self.passed >= BEFORE_BULK * page.len());
        let mut bytes = self.take(mux::Class::Control, most);
        if !is_due {
            bytes += self.take(mux::Class::Updates, WRITE_BYTES.saturating_sub(bytes).max(1));
        }
        let [_, updates, bulk] = &self.queues;
        if is_due || updates.is_empty() || bulk.is_empty() {
            self.take(mux::Class::Bulk, BULK_BYTES);
            self.passed = 0;
        } else {
            self.passed += bytes;
        }
    }

    /// Moves frames of `class` to the round until they have at least `most` bytes. Returns their length.
    fn take(&mut self, class: mux::Class, most: usize) -> usize {
        let mut bytes = 0;
        while bytes < most
            && let Some(frame) = self.queues[class as usize].pop_front()
        {
            bytes += frame.len();
            self.round.push_back((class, frame));
        }
        bytes
    }
}

#[cfg(test)]
mod tests {
    use alloc::string::String;
    use alloc::vec;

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
        core::iter::repeat_n(Bytes::from(vec![letter; bytes]), count)
    }

    #[test]
    fn control_frames_overtake_bulk_and_wait_for_at_most_one_write() {
        let mut waiting = SendQueues::default();
        frames(b'b', 100 << 10, 10).for_each(|page| waiting.push(Outgoing::new(Class::Bulk, page)));
        assert_eq!(writes(&mut waiting, 1), [[('b', 100 << 10)]]);
        frames(b'c', 100, 2).for_each(|vote| waiting.push(Outgoing::new(Class::Control, vote)));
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
            frames(letter, 10, 1).for_each(|frame| waiting.push(Outgoing::new(class, frame)));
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
            frames(letter, 1 << 10, 2_000)
                .for_each(|frame| waiting.push(Outgoing::new(class, frame)));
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
            waiting.push(Outgoing::new(class, frame));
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
