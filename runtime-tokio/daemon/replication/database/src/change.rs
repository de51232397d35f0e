//! The pages changed by a group of commits, as read from the WAL and before they are written out.

use std::io::{self, Write};

use quorate_replication::Position;

use crate::attached::Attached;
use crate::checksum::Sums;
use crate::log::Source;
use crate::ltx::{self, Encoder, Packing};

#[derive(Debug)]
pub(crate) struct ChangedPages {
    /// The first change that this one covers: 1 for a whole database, and otherwise its own number.
    pub(crate) first: u64,
    pub(crate) changed: Vec<(u32, Source)>,
}

/// The pages changed by a group of commits.
#[derive(Debug)]
pub struct Change<'a> {
    pub(crate) files: &'a Attached,
    pub(crate) sums: &'a Sums,
    pub(crate) position: Position,
    pub(crate) found: ChangedPages,
}

impl Change<'_> {
    /// Returns the database's position after the change.
    #[must_use]
    pub fn position(&self) -> Position {
        self.position
    }

    /// Returns the number of changed pages.
    #[must_use]
    pub fn pages(&self) -> usize {
        self.found.changed.len()
    }

    /// Returns the total size of the changed pages, in bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.found.changed.len() * self.files.page_size as usize
    }

    pub(crate) fn header(&self, at_ms: u64) -> ltx::Header {
        ltx::Header {
            page_size: self.files.page_size,
            pages: self.sums.len(),
            first: self.found.first,
            last: self.position.txid,
            at_ms,
            checksum: self.sums.total(),
        }
    }

    /// Encodes the change for sending to another node, with the capture time `at_ms` in
    /// milliseconds since the Unix epoch.
    pub fn write<W: Write>(&self, at_ms: u64, out: W) -> io::Result<W> {
        self.encode(at_ms, out, Packing::Blocks)
    }

    /// Like `write`, in the encoding for a folder.
    pub(crate) fn write_file<W: Write>(&self, at_ms: u64, out: W) -> io::Result<W> {
        self.encode(at_ms, out, Packing::Frames)
    }

    fn encode<W: Write>(&self, at_ms: u64, out: W, packing: Packing) -> io::Result<W> {
        let mut encoder = Encoder::with(out, self.header(at_ms), packing)?;
        let mut data = Vec::new();
        for (number, source) in &self.found.changed {
            self.files.page(self.sums, *number, source, &mut data)?;
            encoder.page(*number, &data)?;
        }
        encoder.finish()
    }
}
