//! The body of a change: a patch, and its part in a large transaction of the file system.
//!
//! A transaction must take effect at once, but a replica that acknowledged nothing until it had many megabytes
//! would pass for a dead one on a slow link. So the blocks of a large one are sent ahead, to wait in the
//! journal. Its last change *moves* them to their places.

use alloc::vec::Vec;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::patch::{self, MAX_VOLUME_BYTES, Patch, offset_of};

/// Gives the block `to` the contents that the block `from` has before the change. Its checksum is then `sum`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Move {
    pub(crate) from: u32,
    pub(crate) to: u32,
    pub(crate) sum: u64,
}

/// What follows the patch of a change that belongs to a large transaction. A node of 0.3.0 cannot read it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Part {
    Ahead,
    Last(Vec<Move>),
}

#[derive(Clone, Debug)]
pub(crate) struct Body {
    pub(crate) patch: Patch,
    pub(crate) part: Option<Part>,
}

impl Body {
    /// Encodes the blocks of a patch, which are given by number, checksum and data.
    pub(crate) fn encode<'a>(
        blocks: impl Iterator<Item = (u32, u64, &'a [u8])> + Clone,
        part: Option<&Part>,
    ) -> Bytes {
        let trailer = part.map(|part| postcard::to_vec(part).expect("numbers can be encoded"));
        patch::encode(blocks, &trailer.unwrap_or_default())
    }

    /// Returns the body that `bytes` encode, unless they are malformed.
    pub(crate) fn decode(mut bytes: Bytes) -> Option<Body> {
        let patch = Patch::decode(bytes.split_to(patch::size(&bytes)?))?;
        let part = if bytes.is_empty() { None } else { Some(postcard::from_bytes(&bytes).ok()?) };

        let body = Body { patch, part };
        let is_in_range = |it: &Move| offset_of(it.from.max(it.to)) < MAX_VOLUME_BYTES;
        body.moves().iter().all(is_in_range).then_some(body)
    }

    /// Returns whether `bytes` have a [`Part`].
    pub(crate) fn has_part(bytes: &[u8]) -> bool {
        patch::size(bytes).is_some_and(|size| size < bytes.len())
    }

    pub(crate) fn moves(&self) -> &[Move] {
        match &self.part {
            Some(Part::Last(moves)) => moves,
            _ => &[],
        }
    }
}
