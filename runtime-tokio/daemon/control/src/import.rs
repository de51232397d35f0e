//! Writes imported rows. Only the changes that the store does not have yet are written (see
//! [lacking]), with many rows packed into each entry.
//!
//! Each entry costs a signature, a hash and a record regardless of its size, and each key in it
//! still has its own history, heads and conflicts. An interrupted import can safely be run again.

use std::collections::BTreeSet;

use futures_util::{StreamExt, stream};
use quorate_bulk::page::Row;
use quorate_bulk::required_changes::{RequiredChanges, lacking};
use quorate_core::store::{Change, WriteError};
use quorate_runtime_tokio::Node;
use quorate_runtime_tokio::node::NodeError;
use quorate_runtime_tokio::node::content::blob_store::Pin;
use quorate_runtime_tokio::node::content::{ContentError, Reference};
use quorate_runtime_tokio::node::read::{Item, Value};

use super::failures::{node_failure, write_failure};
use super::handles::{NodeHandles, Replies};
use super::protocol::{Failure, IMPORTED, ImportedDoc, RefusedDoc};
use super::token::{is_reserved, reserved};

/// Maximum number of changes packed into one entry: half of an entry's capacity, because some
/// changes take two operations.
const PACK_CHANGES: usize = 512;
/// Maximum number of bytes packed into one entry. Concurrent writers wait for at most one such
/// entry.
const PACK_BYTES: usize = 96 << 10;
/// Maximum overhead of an operation, in bytes, beyond its key and value: its kind and two lengths.
const CHANGE_BYTES: usize = 1 + 2 + 3;

/// Maximum number of blobs whose availability is probed concurrently.
const MAX_CONCURRENT_PROBES: usize = 8;

/// The options of an import.
#[derive(Clone, Copy, Debug)]
pub(super) struct ImportOptions {
    /// Whether to report what would be written without writing it.
    pub(super) dry_run: bool,
    /// Whether to continue after a row is refused.
    pub(super) keep_going: bool,
}

/// Imports `rows`, or only evaluates them in a dry run, and replies with the result.
pub(super) async fn import_rows(
    handles: &NodeHandles,
    rows: Vec<Row>,
    options: ImportOptions,
    replies: &Replies<ImportedDoc>,
) -> Result<(), Failure> {
    let imported = write(handles, rows, options).await?;
    let refused = imported.refused.first().map(|refused| refused.why.clone());
    replies.send(imported).await?;
    // Also fail the request, for clients that do not inspect the per-row results.
    refused.map_or(Ok(()), Err)
}

/// Writes the changes in `rows` that the store does not have yet. Fails at the first refused row.
pub(super) async fn write_rows(handles: &NodeHandles, rows: Vec<Row>) -> Result<(), Failure> {
    let imported =
        write(handles, rows, ImportOptions { dry_run: false, keep_going: false }).await?;
    imported.refused.into_iter().next().map_or(Ok(()), |refused| Err(refused.why))
}

async fn write(
    handles: &NodeHandles,
    rows: Vec<Row>,
    ImportOptions { dry_run, keep_going }: ImportOptions,
) -> Result<ImportedDoc, Failure> {
    let mut done = ImportedDoc { dry_run, ..ImportedDoc::default() };
    // The pins keep the data from being collected before the rows that refer to it are written.
    let (missing, _pins) = missing_values(&handles.node, &rows).await?;
    let all = lacking(&handles.node, &rows).await?;
    let mut wanted = Vec::with_capacity(all.len());
    for (item, row) in all {
        let key = &rows[item as usize].0;
        let why = match row {
            _ if is_reserved(key) => reserved(key),
            _ if missing.contains(&item) => {
                let message = format!(
                    "`{}` refers to a blob whose data is neither in this store nor on a connected \
                     member: connect a member that has the data, or restore a backup",
                    String::from_utf8_lossy(key)
                );
                Failure::refused(message)
            }
            Ok(lacking) => {
                wanted.push((item, lacking));
                continue;
            }
            Err(error) => node_failure(error.into()),
        };
        done.refused.push(RefusedDoc { item, why });
    }
    drop(rows);
    let all_are_tried = keep_going || dry_run;
    done.keep_refused(all_are_tried);
    let mut pack = Pack::default();
    for (item, lacking) in wanted {
        // Rows before the first refused row are still written.
        if !all_are_tried && done.refused.iter().any(|refused| refused.item < item) {
            continue;
        }
        match lacking {
            RequiredChanges::Nothing => done.unchanged += 1,
            _ if dry_run => done.entries += 1,
            lacking => {
                if !pack.has_room(lacking.changes()) {
                    std::mem::take(&mut pack).write(handles, keep_going, &mut done).await?;
                }
                pack.push(item, lacking);
            }
        }
    }
    pack.write(handles, keep_going, &mut done).await?;
    done.keep_refused(all_are_tried);
    Ok(done)
}

/// Returns the indexes of the rows that refer to a blob which no node can provide, and pins for all
/// referenced blobs.
pub(super) async fn missing_values(
    node: &Node,
    rows: &[Row],
) -> Result<(BTreeSet<u64>, Vec<Pin>), Failure> {
    let (mut probes, mut pins) = (Vec::new(), Vec::new());
    for (number, (key, value)) in (0..).zip(rows) {
        let Value::Register(text) = value else { continue };
        let Some(reference) = Reference::read(text) else { continue };
        pins.extend(node.blob_store().map(|blob_store| blob_store.pin(reference.content)));
        let item = Item { key: key.to_vec(), value: value.clone(), conflict: false };
        // Probe the last byte, which a partial download does not have.
        let mut download = node
            .download(&item, reference.bytes - 1..reference.bytes)
            .expect("the value is a register");
        probes.push(async move { (number, download.next().await) });
    }
    let mut probes = stream::iter(probes).buffer_unordered(MAX_CONCURRENT_PROBES);
    let mut missing = BTreeSet::new();
    while let Some((number, probe)) = probes.next().await {
        match probe {
            Ok(_) => {}
            Err(ContentError::Nobody(_)) => _ = missing.insert(number),
            Err(error) => return Err(node_failure(error.into()).with(IMPORTED, 0)),
        }
    }
    Ok((missing, pins))
}

impl ImportedDoc {
    /// Sorts the refused rows by index. Keeps only the first unless `all` rows were attempted.
    fn keep_refused(&mut self, all: bool) {
        self.refused.sort_by_key(|refused| refused.item);
        self.refused.truncate(if all { usize::MAX } else { 1 });
    }
}

/// Rows that are written as one entry.
#[derive(Debug, Default)]
struct Pack {
    changes: Vec<Change>,
    /// For each row, its index and the end offset of its changes in `changes`.
    items: Vec<(u64, usize)>,
    bytes: usize,
}

impl Pack {
    /// Returns whether `changes` also fit in this pack. The first row is always accepted; the store
    /// rejects it if it is too large.
    fn has_room(&self, changes: &[Change]) -> bool {
        let bytes = self.bytes + changes.iter().map(length).sum::<usize>();
        let fits = self.changes.len() + changes.len() <= PACK_CHANGES && bytes <= PACK_BYTES;
        self.items.is_empty() || fits
    }

    fn push(&mut self, item: u64, lacking: RequiredChanges) {
        self.bytes += lacking.changes().iter().map(length).sum::<usize>();
        match lacking {
            RequiredChanges::Nothing => {}
            RequiredChanges::One(change) => self.changes.push(change),
            RequiredChanges::Several(changes) => self.changes.extend(changes),
        }
        self.items.push((item, self.changes.len()));
    }

    /// Writes the rows as one entry. If the store refuses the entry because of one row's contents,
    /// writes each row separately, stopping at the first refused row unless `keep_going` is set.
    async fn write(
        self,
        handles: &NodeHandles,
        keep_going: bool,
        done: &mut ImportedDoc,
    ) -> Result<(), Failure> {
        if self.items.is_empty() {
            return Ok(());
        }
        match handles.node.write(self.changes.clone()).await {
            Ok(_) => {
                done.entries += self.items.len() as u64;
                return Ok(());
            }
            Err(error) if !is_row_error(&error) => return Err(abort_failure(handles, error, done)),
            Err(_) => {}
        }
        let mut start = 0;
        for (item, end) in self.items {
            let changes = self.changes[std::mem::replace(&mut start, end)..end].to_vec();
            if !keep_going && done.refused.iter().any(|refused| refused.item < item) {
                continue;
            }
            match handles.node.write(changes).await {
                Ok(_) => done.entries += 1,
                Err(error) if is_row_error(&error) => {
                    done.refused.push(RefusedDoc { item, why: write_failure(handles, error) });
                }
                Err(error) => return Err(abort_failure(handles, error, done)),
            }
        }
        Ok(())
    }
}

/// Returns the failure that aborts an import, with the number of rows already written if that is
/// known.
fn abort_failure(handles: &NodeHandles, error: NodeError, done: &ImportedDoc) -> Failure {
    let is_refused =
        matches!(error, NodeError::Write(_) | NodeError::Full { .. } | NodeError::DiskFull { .. });
    let failure = write_failure(handles, error);
    if is_refused { failure.with(IMPORTED, done.entries) } else { failure }
}

/// Returns whether a write was refused because of its contents, so that the error concerns only
/// that row.
fn is_row_error(error: &NodeError) -> bool {
    matches!(
        error,
        NodeError::Write(
            WriteError::WrongType { .. } | WriteError::Overflow { .. } | WriteError::TooMuch(_)
        )
    )
}

/// Returns the approximate number of bytes that a change takes in an entry.
fn length(change: &Change) -> usize {
    CHANGE_BYTES
        + match change {
            Change::Put { key, value } => key.len() + value.len(),
            Change::SetAdd { key, member } => key.len() + member.len(),
            Change::Add { key, .. } => key.len(),
            // An import produces no other kind of change.
            _ => 0,
        }
}
