//! The files of a replica, and the operations that a host provides on them.

use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;
use core::ops::Range;

use quorate_machine::NodeId;

/// A file of a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
#[non_exhaustive]
pub enum File {
    /// The device's contents as of the last checkpoint.
    Image,
    /// The checksum of each block of the image.
    Checksums,
    /// The total of each leaf of checksums.
    Index,
    /// Two copies of the record of the last checkpoint.
    Checkpoint,
    /// One of the two logs, which take turns.
    Log(u8),
    /// What the image had at the restore point with this number, where it has changed before the next.
    Undo(u64),
    /// An image that the host has prepared to replace the contents. It is only read.
    Seed,
}

impl fmt::Display for File {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            File::Image => f.write_str("image"),
            File::Checksums => f.write_str("checksums"),
            File::Index => f.write_str("index"),
            File::Checkpoint => f.write_str("checkpoint"),
            File::Log(number) => write!(f, "log-{number}"),
            File::Undo(point) => write!(f, "undo-{point}"),
            File::Seed => f.write_str("seed"),
        }
    }
}

/// Why an operation on a replica has failed.
#[derive(Clone, Debug, PartialEq, Eq, Hash, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The disk has no space for a write to this file.
    #[error("the disk has no space for `{0}`: free some")]
    Full(File),
    /// The disk has failed an operation on this file, for this reason.
    #[error("cannot access `{0}`: {1}")]
    Io(File, String),
    /// The file does not match its checksums.
    #[error("`{0}` does not match its checksums")]
    Damaged(File),
    /// The checkpoint has the format of a later version.
    #[error("its format {0} is that of a later version: upgrade this node")]
    TooNew(u32),
    /// The primary's change does not lead to the checksum that it states.
    #[error("it differs from the primary, and is compared with it")]
    Diverged,
    /// The journal of the mounted file system does not have the format that its superblock states.
    #[error(
        "the kernel has written something to the journal that this version cannot read. Nothing that \
         was acknowledged is lost: report this, with the kernel's version"
    )]
    Journal,
    /// The history does not have this restore point.
    #[error("this node no longer has the state at that time")]
    NoPoint(u64),
    /// Another primary or another replacement has come before a replacement could finish.
    #[error("the application has moved, or another restore has begun: try again")]
    Superseded,
    /// The source of a copy has failed, or no longer answers.
    #[error("the transfer was interrupted, and is continued later")]
    Interrupted,
    /// The view was closed, because the disk needed the space of its history.
    #[error(
        "the state that was being read has given way, because the disk is short of space: free \
         some, and try again"
    )]
    GaveWay,
    /// A replacement does not fit beside the contents that it replaces. They are unchanged.
    #[error(
        "the old contents are kept until the new ones are complete, which needs {} MB of free \
         space, and this node's disk has {} MB: free some, and try again",
        .needed.div_ceil(1_000_000),
        .free / 1_000_000
    )]
    NoRoom {
        /// The free space that it needs, in bytes.
        needed: u64,
        /// The free space with that of the history which could give way, in bytes.
        free: u64,
    },
    /// Likewise on a standby that writes need.
    #[error(
        "the old contents are kept until the new ones are complete, which needs {} MB of free \
         space on node {} too: free some there, and try again",
        .needed.div_ceil(1_000_000),
        .node.short()
    )]
    NoRoomOnStandby {
        /// The standby.
        node: NodeId,
        /// The free space that it needs, in bytes.
        needed: u64,
    },
    /// The replica has given its outdated contents up.
    #[error(
        "its disk has no space for both its outdated copy and the current one, so it copies the whole volume"
    )]
    Discarded,
}

/// The files of one replica. A missing file is like an empty one.
///
/// A power failure may undo any of the writes since a file's last [`sync`](Disk::sync), in sectors of
/// 512 bytes.
pub trait Disk {
    /// Fills `buffer`, with zeros past the end of the file. A bad sector may yield any bytes.
    fn read(&mut self, file: File, offset: u64, buffer: &mut [u8]) -> Result<(), Error>;
    /// Writes all of `data`, and creates or extends the file if necessary.
    fn write(&mut self, file: File, offset: u64, data: &[u8]) -> Result<(), Error>;
    /// Makes a range of the image read as zeros, and frees its space.
    fn punch(&mut self, range: Range<u64>) -> Result<(), Error>;
    /// Returns the length of a file.
    fn size(&mut self, file: File) -> Result<u64, Error>;
    /// Truncates a file, or extends it with a hole.
    fn resize(&mut self, file: File, bytes: u64) -> Result<(), Error>;
    /// Returns the first offset from `offset` on that may not be in a hole.
    fn next_data(&mut self, file: File, offset: u64) -> Result<Option<u64>, Error>;
    /// Makes a file's contents and its name durable.
    fn sync(&mut self, file: File) -> Result<(), Error>;
    /// Deletes a file durably.
    fn remove(&mut self, file: File) -> Result<(), Error>;
    /// Returns the numbers of the [`File::Undo`] files, in ascending order.
    fn undo_files(&mut self) -> Result<Vec<u64>, Error>;
    /// Returns the disk's free space, in bytes.
    fn free(&mut self) -> Result<u64, Error>;
}

/// Prefixes a small record with its length and checksum.
pub(crate) fn frame(record: &impl serde::Serialize) -> Vec<u8> {
    let body = postcard::to_vec(record).expect("a record can be encoded");
    let length = (body.len() as u32).to_le_bytes();
    [&length[..], &crc32fast::hash(&body).to_le_bytes(), &body].concat()
}

/// Returns the encoded record of a [`frame`] at the start of `bytes`, if it is intact.
pub(crate) fn unframe(bytes: &[u8]) -> Option<&[u8]> {
    let (length, rest) = bytes.split_first_chunk()?;
    let (stated, rest) = rest.split_first_chunk()?;
    let body = rest.get(..u32::from_le_bytes(*length) as usize)?;
    (!body.is_empty() && crc32fast::hash(body) == u32::from_le_bytes(*stated)).then_some(body)
}
