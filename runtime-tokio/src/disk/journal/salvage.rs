//! Reads what is left of a damaged journal.

use quorate_cluster::journal::Segment;

use super::disk::Disk;
use super::segment;

/// Returns the segments that can be read. The journal's seal has the length `sealed`.
pub(crate) fn salvage(disk: &dyn Disk, sealed: u64) -> impl Iterator<Item = Segment> {
    disk.list().unwrap_or_default().into_iter().filter_map(move |first| {
        let bytes = disk.read(first).ok()?;
        let is_beyond_seal = segment::shows_durable(&bytes, sealed);
        let records = segment::records(bytes.into(), first).into_iter().map(|(_, record)| record);
        Some(Segment { first, records: records.collect(), is_beyond_seal })
    })
}
