//! What readers do, up to every limit and beyond; and what becomes of those who have the content.

use std::ops::Range;

use bytes::Bytes;
use quorate_core::content::reading::Reading;
use quorate_core::content::shape::{GROUP_BYTES, Part};
use quorate_core::content::{Command, WINDOW};
use quorate_sim::HostCx;
use serde::{Deserialize, Serialize};

use super::material::{LONG, USUAL, material};
use super::{Contents, Reader};

/// What a client does.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Act {
    /// Two readers at once begin here; the first gives up after so many bytes, if that is not zero.
    Read {
        /// Which content.
        content: usize,
        /// From where on, in parts of a hundred.
        from: u64,
        /// How many bytes the first takes.
        patience: u64,
    },
    /// More has come of a long message from this node.
    Hears(usize),
    /// Somebody reads a piece of the content that is longer than a block. It may reach beyond the end.
    Range {
        /// From where on.
        from: u64,
        /// How much.
        bytes: u64,
    },
    /// Somebody reads this content, for which further links are worth while.
    Afar(usize),
    /// More short contents are read than can be fetched at a time, so many microseconds apart.
    Browse(u64),
    /// So many read the same at once.
    Throng(u64),
    /// So many read a group each, of the same content.
    Scatter(u64),
    /// So often somebody asks for parts and gives up at once.
    Fidget(u32),
    /// The node removes all that it has, or has it again.
    Remove(bool),
    /// What it sends from now on is not what it should be, or is so again.
    Ail(Option<Ill>),
    /// Another node is driven alone, beside these.
    Alone,
}

/// What is wrong with the parts that a node reads for others.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Ill {
    /// The last byte is another.
    Flipped,
    /// The last bytes of content are others, and lists of hashes are right.
    FlippedBytes,
    /// They are half as long.
    Short,
    /// Something follows them.
    Long,
    /// They are not there.
    Missing,
}

impl Ill {
    pub(super) const ALL: [Ill; 5] =
        [Ill::Flipped, Ill::FlippedBytes, Ill::Short, Ill::Long, Ill::Missing];

    pub(super) fn spoil(self, part: Part, bytes: &Bytes) -> Option<Bytes> {
        let mut bytes = bytes.to_vec();
        match self {
            Ill::FlippedBytes if !matches!(part, Part::Bytes { .. }) => {}
            Ill::Flipped | Ill::FlippedBytes => *bytes.last_mut()? ^= 1,
            Ill::Short => bytes.truncate(bytes.len() / 2),
            Ill::Long => bytes.push(0),
            Ill::Missing => return None,
        }
        Some(bytes.into())
    }
}

impl Contents {
    pub(super) fn act(&mut self, node: usize, act: Act, cx: &mut HostCx<'_, Contents>) {
        match act {
            Act::Read { content, from, patience } => {
                let bytes = material(content).shape.bytes();
                let left = bytes * from / 100..bytes;
                for patience in [Some(left.start + patience).filter(|_| patience > 0), None] {
                    self.begin(content, left.clone(), 0, |it| it.patience = patience, cx);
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
            }
            Act::Alone => super::alone::run(cx),
            Act::Ail(ill) => drop(self.ills.insert(node, ill)),
        }
    }

    /// A reader of its own `kind` begins, so much later.
    fn begin(
        &mut self,
        content: usize,
        range: Range<u64>,
        after_us: u64,
        kind: impl Fn(&mut Reader),
        cx: &mut HostCx<'_, Contents>,
    ) {
        let (node, since, it) = (cx.node(), cx.now(), material(content));
        let reading = Reading::new(it.hash, it.shape, range.clone());
        let left = range.start..range.end.min(it.shape.bytes());
        if reading.is_done() != left.is_empty() {
            return cx.fail(format!("there is nothing to read of {range:?}, or is said to be"));
        }
        if cx.view().running(node) && !left.is_empty() {
            let mut reader =
                Reader { node, content, left, reading, patience: None, afar: false, since };
            kind(&mut reader);
            self.next += 1;
            self.readers.insert(self.next, reader);
            self.ask(self.next, after_us, cx);
        }
    }

    /// What was asked for is read for it all the same.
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

    /// The last of those who have content has all of it.
    pub(super) fn tell_kept(&self, node: usize, cx: &mut HostCx<'_, Contents>) {
        let has = |content: &usize| {
            node + 1 == self.keepers || self.held >> ((7 * node + content) % 64) & 1 == 1
        };
        for content in (0..self.contents).filter(has).filter(|_| node < self.keepers) {
            let keeps = !self.removed.contains(&node);
            cx.command(Command::Keeps { content: material(content).hash, keeps });
        }
    }
}
