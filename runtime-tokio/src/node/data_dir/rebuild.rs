//! Rebuilds the damaged log of a store that other nodes have too, from the records that
//! [`quorate_node::rebuild`] selects.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::Path;

use bytes::Bytes;
use quorate_node::rebuild::Builder;
use quorate_node::{Body, Record, StoreRecord};
use tracing::warn;

use super::sources::Sources;
use crate::disk::damage::{Finding, Repair};
use crate::disk::files;
use crate::disk::storage::{
    self, Exclusion, FILE_NAME, Replacement, Storage, StorageError, io_error,
};
use crate::net::frame::{Codec, Lane};
use crate::node::codec::NodeCodec;

/// The marker of a log that must be rebuilt when it is next opened. It contains the reason.
const MARKER: &str = "log.rebuild";
/// How much of a log is verified whenever it is opened, in bytes. The rest is left to the scrubber.
const VERIFIED_BYTES: u64 = 4 << 20;
/// What a node does about the entries that its log has lost.
pub(crate) const FETCHING: &str =
    "the intact records are kept, and the others are fetched from the store's members";

/// Returns whether the log in `dir` is rebuilt when it is next opened.
#[must_use]
pub fn awaits_rebuild(dir: &Path) -> bool {
    (dir.join(MARKER).exists() || !dir.join(FILE_NAME).exists()) && Sources::read(dir).is_some()
}

/// Has the log in `dir` rebuilt when it is next opened. Returns `false` if no other node has it.
pub(crate) fn request(dir: &Path, problem: &str) -> bool {
    let write = || {
        let marker = dir.join(MARKER);
        files::remove(&marker)?;
        files::create(&marker)?.write_all(problem.as_bytes())?;
        files::sync_dir(dir)
    };
    let failed = |error: &io::Error| warn!(%error, "cannot mark a damaged log for rebuilding");
    Sources::read(dir).is_some() && write().inspect_err(failed).is_ok()
}

/// Withdraws a [request], because the log is intact again.
pub(crate) fn withdraw(dir: &Path) -> io::Result<()> {
    files::remove(&dir.join(MARKER))?;
    files::sync_dir(dir)
}

/// Why a log must be rebuilt.
#[derive(Debug, thiserror::Error)]
pub(super) enum LogDamage {
    /// The problem that was passed to [`request`].
    #[error("{0}")]
    Marked(String),
    #[error("it was deleted")]
    Deleted,
    #[error("it ends at record {next}, but had reached {reached}")]
    Short { next: u64, reached: u64 },
    #[error("{}", .0.problem())]
    Unusable(StorageError),
}

/// Opens the log in `dir` with `open`, unless it is damaged: then the inner error says how.
pub(super) fn open_intact(
    dir: &Path,
    sources: &Sources,
    open: impl FnOnce() -> Result<Storage, StorageError>,
) -> Result<Result<Storage, LogDamage>, StorageError> {
    if let Ok(problem) = fs::read(dir.join(MARKER)) {
        return Ok(Err(LogDamage::Marked(String::from_utf8_lossy(&problem).into_owned())));
    }
    if dir.join(FILE_NAME).symlink_metadata().is_err_and(|it| it.kind() == io::ErrorKind::NotFound)
    {
        return Ok(Err(LogDamage::Deleted));
    }
    match open().and_then(|storage| storage.verify_start(VERIFIED_BYTES).map(|()| storage)) {
        Ok(storage) if storage.next_position() < sources.reached => {
            Ok(Err(LogDamage::Short { next: storage.next_position(), reached: sources.reached }))
        }
        Err(error) if error.is_unusable() => Ok(Err(LogDamage::Unusable(error))),
        opened => opened.map(Ok),
    }
}

/// Rebuilds the closed log in `dir`, and then calls `installed`.
pub(super) fn rebuild<T>(
    dir: &Path,
    sources: &Sources,
    problem: &str,
    installed: impl FnOnce() -> T,
) -> Result<T, StorageError> {
    let file = dir.join(FILE_NAME);
    // The directory's lock stands in for that of a log which is missing or unreadable.
    let directory = File::open(dir).map_err(io_error)?;
    let log =
        File::open(&file).ok().map(|log| Exclusion::try_new(&log)).transpose().map_err(io_error)?;
    if matches!(directory.try_lock(), Err(fs::TryLockError::WouldBlock))
        || matches!(log, Some(None))
    {
        return Err(StorageError::Locked { path: dir.to_owned() });
    }
    rebuild_with(dir, sources, true, storage::preserve)?;
    let result = installed();
    withdraw(dir).map_err(io_error)?;
    Finding::new(&file, problem, Repair::Pending, FETCHING).report();
    Ok(result)
}

/// Replaces the closed log in `dir`, once `retire` has set it aside. `packs` says whether to
/// compress records.
pub(crate) fn rebuild_with(
    dir: &Path,
    sources: &Sources,
    packs: bool,
    retire: impl FnOnce(&Path) -> Result<(), StorageError>,
) -> Result<(), StorageError> {
    let mut log = Replacement::begin(dir, packs)?;
    let mut builder = Builder::new(sources.founding, sources.may_be_pruned);
    storage::salvage(dir, &mut |position, record| {
        if let Some(inserted) = builder.add(position, || decode(record.clone())) {
            insert(&mut log, inserted);
            log.push(position, record);
        }
    });
    let (last, next) = builder.finish(sources.reached, &sources.contacts);
    insert(&mut log, last);
    log.install(next, retire)
}

fn decode(record: Bytes) -> Option<Body> {
    match NodeCodec.decode_record(Lane::Store, record) {
        Ok(Record::Store(record)) => Some(record.body),
        _ => None,
    }
}

fn insert(log: &mut Replacement, records: Vec<StoreRecord>) {
    for record in records {
        let position = record.position;
        let mut bytes = Vec::new();
        NodeCodec.encode_record(&Record::Store(record), &mut bytes);
        log.push(position, bytes.into());
    }
}
