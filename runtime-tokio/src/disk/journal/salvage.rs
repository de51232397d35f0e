//! Finds the usable records of a damaged journal.

use bytes::Bytes;

use super::disk::Disk;
use super::segment;

#[derive(Debug, Default)]
pub(crate) struct Salvage {
    /// Consecutive records that can be replayed without any others.
    pub(crate) records: Vec<Bytes>,
    /// Whether the journal was acknowledged beyond the length that its seal has.
    pub(crate) is_beyond_seal: bool,
}

/// Returns the last unbroken run of records that has one for which `begins` is true, or else the
/// run at the journal's start. Records after a gap may depend on those in it.
pub(crate) fn salvage(disk: &dyn Disk, sealed: u64, begins: impl Fn(&Bytes) -> bool) -> Salvage {
    let mut runs: Vec<(u64, Vec<Bytes>)> = Vec::new();
    let mut is_beyond_seal = false;
    // What cannot be read counts as lost.
    for first in disk.list().unwrap_or_default() {
        let Ok(bytes) = disk.read(first) else { continue };
        is_beyond_seal |= segment::shows_durable(&bytes, sealed);
        let records = segment::records(bytes.into(), first).into_iter().map(|(_, record)| record);
        match runs.last_mut() {
            Some((start, run)) if *start + run.len() as u64 == first => run.extend(records),
            _ => runs.push((first, records.collect())),
        }
    }
    let usable = runs.into_iter().rfind(|(start, run)| *start == 0 || run.iter().any(&begins));
    Salvage { records: usable.map(|(_, run)| run).unwrap_or_default(), is_beyond_seal }
}
