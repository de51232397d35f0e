//! The record of the last checkpoint: which state the image has, and where the log continues.

use alloc::vec;

use quorate_replication::ReplicaState;
use serde::{Deserialize, Serialize};

use crate::disk::{Disk, Error, File, frame, unframe};

/// From version 2 on, a change in the log may have a [`Part`](crate::body::Part).
const VERSION: u32 = 2;
/// Space for each of the two copies, in bytes. The longest history needs about 20 kB.
const SLOT_BYTES: usize = 32 << 10;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Checkpoint {
    /// The first generation of the log that the image does not have.
    pub(crate) generation: u64,
    /// The checksum that its first entry continues.
    pub(crate) chain: u32,
    /// The replica's state. Its history is empty if the replica is lost.
    pub(crate) replica: ReplicaState,
    /// The root of the image's checksums.
    pub(crate) root: u64,
    pub(crate) image_bytes: u64,
    /// Whether the image is being replaced. Unless the log adopts it, recovery returns it to the newest
    /// restore point.
    pub(crate) is_replacing: bool,
    /// Whether the replica was closed after this checkpoint.
    pub(crate) is_closed: bool,
}

impl Checkpoint {
    /// Writes one copy after the other, so that both a power failure and damage leave one intact.
    pub(crate) fn write(&self, disk: &mut dyn Disk) -> Result<(), Error> {
        let bytes = frame(&(VERSION, self));
        assert!(bytes.len() <= SLOT_BYTES, "a checkpoint fits its slot");
        for offset in [0, SLOT_BYTES as u64] {
            disk.write(File::Checkpoint, offset, &bytes)?;
            disk.sync(File::Checkpoint)?;
        }
        Ok(())
    }

    /// Returns the first intact copy.
    pub(crate) fn read(disk: &mut dyn Disk) -> Result<Option<Checkpoint>, Error> {
        let mut bytes = vec![0; 2 * SLOT_BYTES];
        disk.read(File::Checkpoint, 0, &mut bytes)?;
        let Some(body) = bytes.chunks(SLOT_BYTES).find_map(unframe) else { return Ok(None) };
        match postcard::take_from_bytes(body) {
            Ok((1..=VERSION, rest)) => Ok(postcard::from_bytes(rest).ok()),
            Ok((version, _)) => Err(Error::TooNew(version)),
            Err(_) => Ok(None),
        }
    }
}
