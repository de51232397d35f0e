//! Operations of readers, up to and beyond every limit, and faults of providers.

use std::ops::Range;

use bytes::Bytes;
use quorate_core::content::layout::{GROUP_BYTES, Part};
use quorate_core::content::reading::Reading;
use quorate_core::content::{Command, WINDOW};
use quorate_sim::HostCx;
use serde::{Deserialize, Serialize};

use super::test_blobs::{LONG, USUAL, material};
use super::{BlobReader, Contents};
use crate::random_input::RandomInput;

/// An operation in a blob transfer scenario.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Act {
    /// Starts two readers at once. The first gives up after `patience` bytes, unless that is zero.
    Read {
        /// Index of the blob.
        content: usize,
        /// Start offset, in percent of the blob's length.
        from: u64,
        /// Number of bytes after which the first reader gives up.
        patience: u64,
    },
    /// Reports that more bytes of a large message have arrived from this node.
    Hears(usize),
    /// Reads a range of the blob that is longer than a block. The range may extend past the end.
    Range {
        /// Start offset, in bytes.
        from: u64,
        /// Length, in bytes.
        bytes: u64,
    },
    /// Reads this blob, and allows additional links to be opened for it.
    Afar(usize),
    /// Reads more small blobs than can be fetched at once, this many microseconds apart.
    Browse(u64),
    /// Starts this many readers of the same byte at once.
    Throng(u64),
    /// Starts this many readers of one blob, each for a different group.
    Scatter(u64),
    /// Requests parts and immediately cancels them, this many times.
    Fidget(u32),
    /// Removes all of the node's blobs (`true`) or restores them, and queries one blob's holders.
    Remove(bool),
    /// Makes the node corrupt the parts that it serves; `None` ends the fault.
    Ail(Option<ProviderFault>),
    /// Reads random ranges of random blobs, without any peer.
    Ranges,
}

/// A defect in the parts that a provider serves.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum ProviderFault {
    /// The last byte is altered.
    Flipped,
    /// The last byte of data is altered, but hash lists are correct.
    FlippedBytes,
    /// Parts are truncated to half their length.
    Short,
    /// Parts have an extra byte.
    Long,
    /// Parts are missing.
    Missing,
}

impl ProviderFault {
    pub(super) const ALL: [ProviderFault; 5] = [
        ProviderFault::Flipped,
        ProviderFault::FlippedBytes,
        ProviderFault::Short,
        ProviderFault::Long,
        ProviderFault::Missing,
    ];

    pub(super) fn spoil(self, part: Part, bytes: &Bytes) -> Option<Bytes> {
        let mut bytes = bytes.to_vec();
        match self {
            ProviderFault::FlippedBytes if !matches!(part, Part::Bytes { .. }) => {}
            ProviderFault::Flipped | ProviderFault::FlippedBytes => *bytes.last_mut()? ^= 1,
            ProviderFault::Short => bytes.truncate(bytes.len() / 2),
            ProviderFault::Long => bytes.push(0),
            ProviderFault::Missing => return None,
        }
        Some(bytes.into())
    }
}

impl Contents {
    pub(super) fn act(&mut self, node: usize, act: Act, cx: &mut HostCx<'_, Contents>) {
        match act {
            Act::Read { content, from, patience: give_up_at } => {
                let bytes = material(content).shape.bytes();
                let left = bytes * from / 100..bytes;
                for give_up_at in [(give_up_at > 0).then_some(left.start + give_up_at), None] {
                    self.begin(content, left.clone(), 0, |it| it.patience = give_up_at, cx);
                }
            }
            Act::Hears(peer) => drop(cx.command(Command::Hears(cx.view().id(peer)))),
            Act::Range { from, bytes } => self.begin(LONG, from..from + bytes, 0, |_| (), cx),
            Act::Afar(content) => self.begin(content, 0..u64::MAX, 0, |it| it.afar = true, cx),
            Act::Browse(apart_us) => {
                for (n, content) in (0..).zip(LONG + 1..self.contents) {
                    self.begin(content, 0..u64::MAX, n * apart_us, |_| (), cx);
                }
            }
            Act::Throng(readers) => (0..readers).for_each(|_| self.begin(0, 0..1, 0, |_| (), cx)),
            Act::Scatter(readers) => {
                for at in (0..readers).map(|group| group * GROUP_BYTES) {
                    self.begin(USUAL - 1, at..at + 1, 0, |_| (), cx);
                }
            }
            Act::Fidget(times) => (0..times).for_each(|_| self.fidget(cx)),
            Act::Remove(removes) => {
                self.removed.remove(&node);
                self.removed.extend(removes.then_some(node));
                self.tell_kept(node, cx);
                cx.command(Command::Confirm(material(0).hash));
            }
            Act::Ranges => super::reads::run(&mut RandomInput::new(cx.rng().next_u64())),
            Act::Ail(ill) => drop(self.ills.insert(node, ill)),
        }
    }

    /// Starts a reader, customized by `kind`, after `after_us`.
    fn begin(
        &mut self,
        content: usize,
        range: Range<u64>,
        after_us: u64,
        kind: impl Fn(&mut BlobReader),
        cx: &mut HostCx<'_, Contents>,
    ) {
        let (node, since, it) = (cx.node(), cx.now(), material(content));
        let reading = Reading::new(it.hash, it.shape, range.clone());
        let left = range.start..range.end.min(it.shape.bytes());
        if reading.is_done() != left.is_empty() {
            return cx.fail(format!("a new read must be done exactly when its range is empty: this is not so for bytes {range:?}"));
        }
        if cx.view().running(node) && !left.is_empty() {
            let mut reader =
                BlobReader { node, content, left, reading, patience: None, afar: false, since };
            kind(&mut reader);
            self.next += 1;
            self.readers.insert(self.next, reader);
            self.ask(self.next, after_us, cx);
        }
    }

    /// Requests parts and cancels at once. The provider still reads them.
    fn fidget(&mut self, cx: &mut HostCx<'_, Contents>) {
        self.next += 1;
        let (reader, it) = (self.next, material(USUAL - 1));
        for first in 0..WINDOW[0] as u32 {
            let part = Part::Bytes { first, count: 1 };
            let expected = vec![it.shape.group(first, &it.part(part))];
            cx.command(Command::Want {
                reader,
                content: it.hash,
                bytes: it.shape.bytes(),
                part,
                expected,
            });
        }
        cx.command(Command::Leave(reader));
    }

    /// Reports to `node` which blobs it stores. The last provider stores all.
    pub(super) fn tell_kept(&self, node: usize, cx: &mut HostCx<'_, Contents>) {
        let has = |content: &usize| {
            node + 1 == self.providers || self.held >> ((7 * node + content) % 64) & 1 == 1
        };
        for content in (0..self.contents).filter(has).filter(|_| node < self.providers) {
            let keeps = !self.removed.contains(&node);
            cx.command(Command::Keeps { content: material(content).hash, keeps });
        }
    }
}
