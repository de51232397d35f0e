//! What some commits have changed, on its way from the log to a file.

use std::io::{self, Write};

use quorate_replication::Position;

use crate::attached::Attached;
use crate::log::Source;
use crate::ltx::{self, Encoder, Packing};
use crate::sums::Sums;

#[derive(Debug)]
pub(crate) struct Found {
    /// The first commit that it has, if it has more than the last.
    pub(crate) first: u64,
    pub(crate) changed: Vec<(u32, Source)>,
}

/// What some commits have changed.
#[derive(Debug)]
pub struct Change<'a> {
    pub(crate) files: &'a Attached,
    pub(crate) sums: &'a Sums,
    pub(crate) position: Position,
    pub(crate) found: Found,
}

impl Change<'_> {
    /// Where it leads to.
    #[must_use]
    pub fn position(&self) -> Position {
        self.position
    }

    /// How many pages it has.
    #[must_use]
    pub fn pages(&self) -> usize {
        self.found.changed.len()
    }

    /// How many bytes these are.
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

    /// Writes it, as captured at this time in milliseconds since 1970.
    pub fn write<W: Write>(&self, at_ms: u64, out: W) -> io::Result<W> {
        self.encode(at_ms, out, Packing::Blocks)
    }

    /// The same for a folder.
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
