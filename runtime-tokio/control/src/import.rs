//! Writing what was imported: what is [lacking] of the rows, many to an entry.
//!
//! An entry costs a signature, a hash and a record, whatever it holds; each key in it still has its own history, heads
//! and conflicts. An import that broke off may be begun anew.

use std::collections::BTreeSet;

use futures_util::{StreamExt, stream};
use quorate_bulk::lacking::{Lacking, lacking};
use quorate_bulk::page::{self, Row};
use quorate_core::store::{Change, WriteError};
use quorate_runtime_tokio::Node;
use quorate_runtime_tokio::content::shelf::Pin;
use quorate_runtime_tokio::content::{ContentError, Reference};
use quorate_runtime_tokio::node::NodeError;
use quorate_runtime_tokio::node::read::{Item, Value};

use super::failures::{node_failure, write_failure};
use super::hosted::{Hosted, Replies, send};
use super::protocol::{Code, Failure, IMPORTED, ImportedDoc, RefusedDoc, Reply, Request};
use super::token::{is_reserved, reserved};

/// So many changes are written as one: half of what an entry has room for, since some cost two operations.
const PACK_CHANGES: usize = 512;
/// And so many bytes: others who write meanwhile wait for no more than one of these.
const PACK_BYTES: usize = 96 << 10;
/// What an operation takes besides its key and value, at most: its kind and two lengths.
const CHANGE_BYTES: usize = 1 + 2 + 3;

/// How many large values are looked for at once.
const PROBES_AT_ONCE: usize = 8;

/// How an import goes.
#[derive(Clone, Copy, Debug)]
struct How {
    /// Whether only to say what would come of it.
    dry_run: bool,
    /// Whether to go on after a row that is refused.
    keep_going: bool,
}

/// Writes what is lacking of the rows in `request`, or only says what that is; and tells what came of it.
pub(super) async fn answer(
    hosted: &Hosted,
    request: Request,
    replies: &Replies,
) -> Result<(), Failure> {
    let (rows, how) = match request {
        Request::Import { items, dry_run, keep_going } => {
            let rows = items.into_iter().map(|(key, value)| (key.0.into(), value.into()));
            (Some(rows.collect()), How { dry_run, keep_going })
        }
        Request::ImportPage { page, dry_run, keep_going, .. } => {
            (page::read(page), How { dry_run, keep_going })
        }
        _ => unreachable!("it imports nothing"),
    };
    let rows = rows.ok_or_else(|| Failure::new(Code::Usage, "that is no page of rows"))?;
    let imported = write(hosted, rows, how).await?;
    let refused = imported.refused.first().map(|refused| refused.why.clone());
    send(replies, Reply::Imported(imported)).await?;
    // For whoever does not look at each row.
    refused.map_or(Ok(()), Err)
}

/// Writes what is lacking of `rows`, and fails at the first that is refused.
pub(super) async fn write_rows(hosted: &Hosted, rows: Vec<Row>) -> Result<(), Failure> {
    let imported = write(hosted, rows, How { dry_run: false, keep_going: false }).await?;
    imported.refused.into_iter().next().map_or(Ok(()), |refused| Err(refused.why))
}

async fn write(
    hosted: &Hosted,
    rows: Vec<Row>,
    How { dry_run, keep_going }: How,
) -> Result<ImportedDoc, Failure> {
    let mut done = ImportedDoc { dry_run, ..ImportedDoc::default() };
    // The pins keep the data from being collected before the rows that refer to it are written.
    let (missing, _pins) = missing_values(&hosted.node, &rows).await?;
    let all = lacking(&hosted.node, &rows).await.map_err(node_failure)?;
    let mut wanted = Vec::with_capacity(all.len());
    for (item, row) in all {
        let key = &rows[item as usize].0;
        let why = match row {
            _ if is_reserved(key) => reserved(key),
            _ if missing.contains(&item) => {
                let message = format!(
                    "`{}` refers to a large value whose data is neither in this store nor on a connected member. An \
                     export holds only references: connect a member that has the data, or restore a backup",
                    String::from_utf8_lossy(key)
                );
                Failure::new(Code::Refused, message)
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
        // What comes before a refused row is written all the same.
        if !all_are_tried && done.refused.iter().any(|refused| refused.item < item) {
            continue;
        }
        match lacking {
            Lacking::Nothing => done.unchanged += 1,
            _ if dry_run => done.entries += 1,
            lacking => {
                if !pack.has_room(lacking.changes()) {
                    std::mem::take(&mut pack).write(hosted, keep_going, &mut done).await?;
                }
                pack.push(item, lacking);
            }
        }
    }
    pack.write(hosted, keep_going, &mut done).await?;
    done.keep_refused(all_are_tried);
    Ok(done)
}

/// The numbers of the rows that refer to a large value which nobody can deliver, and pins of the values.
async fn missing_values(node: &Node, rows: &[Row]) -> Result<(BTreeSet<u64>, Vec<Pin>), Failure> {
    let (mut probes, mut pins) = (Vec::new(), Vec::new());
    for (number, (key, value)) in (0..).zip(rows) {
        let Value::Register(text) = value else { continue };
        let Some(reference) = Reference::read(text) else { continue };
        pins.extend(node.shelf().map(|shelf| shelf.pin(reference.content)));
        let item = Item { key: key.to_vec(), value: value.clone(), conflict: false };
        // The last byte, which an incomplete copy lacks.
        let mut download =
            node.download(&item, reference.bytes - 1..reference.bytes).expect("it is a register");
        probes.push(async move { (number, download.next().await) });
    }
    let mut probes = stream::iter(probes).buffer_unordered(PROBES_AT_ONCE);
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
    /// Puts the refused rows in their order; only the first counts unless `all` were tried.
    fn keep_refused(&mut self, all: bool) {
        self.refused.sort_by_key(|refused| refused.item);
        self.refused.truncate(if all { usize::MAX } else { 1 });
    }
}

/// Rows that are written as one entry.
#[derive(Debug, Default)]
struct Pack {
    changes: Vec<Change>,
    /// Each row's number, and where its changes end.
    items: Vec<(u64, usize)>,
    bytes: usize,
}

impl Pack {
    /// Whether these fit as well; the first always do, and the store says if they are too much.
    fn has_room(&self, changes: &[Change]) -> bool {
        let bytes = self.bytes + changes.iter().map(length).sum::<usize>();
        let fits = self.changes.len() + changes.len() <= PACK_CHANGES && bytes <= PACK_BYTES;
        self.items.is_empty() || fits
    }

    fn push(&mut self, item: u64, lacking: Lacking) {
        self.bytes += lacking.changes().iter().map(length).sum::<usize>();
        match lacking {
            Lacking::Nothing => {}
            Lacking::One(change) => self.changes.push(change),
            Lacking::Several(changes) => self.changes.extend(changes),
        }
        self.items.push((item, self.changes.len()));
    }

    /// Writes them as one. If that is refused for what one of them says, each is written by itself, but for those that come
    /// after a refused one, unless they are wanted all the same.
    async fn write(
        self,
        hosted: &Hosted,
        keep_going: bool,
        done: &mut ImportedDoc,
    ) -> Result<(), Failure> {
        if self.items.is_empty() {
            return Ok(());
        }
        match hosted.node.write(self.changes.clone()).await {
            Ok(_) => {
                done.entries += self.items.len() as u64;
                return Ok(());
            }
            Err(error) if !is_of_an_item(&error) => return Err(ended(hosted, error, done)),
            Err(_) => {}
        }
        let mut start = 0;
        for (item, end) in self.items {
            let changes = self.changes[std::mem::replace(&mut start, end)..end].to_vec();
            if !keep_going && done.refused.iter().any(|refused| refused.item < item) {
                continue;
            }
            match hosted.node.write(changes).await {
                Ok(_) => done.entries += 1,
                Err(error) if is_of_an_item(&error) => {
                    done.refused.push(RefusedDoc { item, why: write_failure(hosted, error) });
                }
                Err(error) => return Err(ended(hosted, error, done)),
            }
        }
        Ok(())
    }
}

/// Why the import ends here.
fn ended(hosted: &Hosted, error: NodeError, done: &ImportedDoc) -> Failure {
    let is_refused = matches!(error, NodeError::Write(_) | NodeError::Full { .. });
    let failure = write_failure(hosted, error);
    if is_refused { failure.with(IMPORTED, done.entries) } else { failure }
}

/// Whether a write is refused for what it says, which concerns its row alone.
fn is_of_an_item(error: &NodeError) -> bool {
    matches!(
        error,
        NodeError::Write(
            WriteError::WrongType { .. } | WriteError::Overflow { .. } | WriteError::TooMuch(_)
        )
    )
}

/// About how many bytes of an entry a change takes.
fn length(change: &Change) -> usize {
    CHANGE_BYTES
        + match change {
            Change::Put { key, value } => key.len() + value.len(),
            Change::SetAdd { key, member } => key.len() + member.len(),
            Change::Add { key, .. } => key.len(),
            // An import asks for none of the others.
            _ => 0,
        }
}
