//! Restores one store through ordinary writes. A repeated restore skips keys that already have the
//! right value.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use quorate_backup::{Contents, Part};
use quorate_bulk::page::Row;
use quorate_core::apps::program::artifact::{ARTIFACTS, ENCRYPTED_ARTIFACTS};
use quorate_core::entry::Newcomers;
use quorate_core::machine::NodeId;
use quorate_core::store::Change;
use quorate_runtime_tokio::node::NodeError;
use quorate_runtime_tokio::node::content::Reference;
use quorate_runtime_tokio::node::content::blob_store::Pin;
use quorate_runtime_tokio::node::read::{Item, Keys, Value};
use tokio::time::timeout;

use super::half_restored;
use super::records::RowReader;
use super::support::{Source, failure, has_user_keys, refused};
use crate::failures::{node_failure, write_failure};
use crate::handles::NodeHandles;
use crate::import::write_rows;
use crate::protocol::{Code, Failure};
use crate::stores::visit_all;
use crate::token::{TOKENS, is_reserved};
use crate::writing::write;

/// Maximum number of changes, and approximate maximum number of bytes, written as one entry.
const BATCH: (usize, usize) = (256, 64 << 10);
/// A counter that differs from the backup by more than this is deleted and written again.
const MAX_COUNTER_STEP: u64 = 1 << 48;
/// Maximum time to wait for a newly opened store to accept writes.
const WRITABLE_TIMEOUT: Duration = Duration::from_secs(20);

/// Returns the part of the backup that contains the store `name`.
pub(super) fn part<'a>(source: &'a Source<'_>, name: &str) -> Result<&'a Part, Failure> {
    let is_it =
        |part: &&Part| matches!(&part.contents, Contents::Store { name: of, .. } if of == name);
    let missing = || Failure::new(Code::NotFound, format!("the backup has no store `{name}`"));
    source.manifest.parts.iter().find(is_it).ok_or_else(missing)
}

/// Returns the name of a store that has users' keys, if there is one.
pub(super) async fn with_keys(handles: &NodeHandles) -> Result<Option<String>, Failure> {
    let has_keys =
        |store: crate::stores::Store| async move { has_user_keys(&store.handles.node).await };
    for (name, has_keys) in visit_all(handles, has_keys).await? {
        if has_keys? {
            return Ok(Some(name));
        }
    }
    Ok(None)
}

/// Returns this node's store `name`, if it exists.
pub(super) fn find(handles: &NodeHandles, name: &str) -> Option<NodeHandles> {
    if name == quorate_runtime_tokio::node::stores::FIRST {
        return Some(handles.clone());
    }
    let opened = handles.stores.as_ref()?.opened().borrow().get(name).cloned()?;
    Some(NodeHandles::further(opened.node, opened.data, Some(handles.node.clone())))
}

/// Returns this node's store `name` once it accepts writes, creating it if necessary.
pub(super) async fn open(
    handles: &NodeHandles,
    name: &str,
    only_for: Option<BTreeSet<NodeId>>,
) -> Result<NodeHandles, Failure> {
    if let (None, Some(stores)) = (find(handles, name), &handles.stores) {
        stores.create(name, only_for).await.map_err(|error| refused(error.to_string()))?;
    }
    let store =
        find(handles, name).ok_or_else(|| refused(format!("store `{name}` cannot be opened")))?;
    let unwritable =
        |_| refused(format!("store `{name}` does not accept writes: see `quorate doctor`"));
    timeout(WRITABLE_TIMEOUT, store.node.writable())
        .await
        .map_err(unwritable)?
        .map_err(node_failure)?;
    Ok(store)
}

/// Prepares `target` for the backup's store `name`: encrypts it if the original was encrypted, and
/// marks it as half restored. In the other order, a later member might read the mark but not its deletion.
pub(super) async fn begin(
    source: &Source<'_>,
    name: &str,
    target: &NodeHandles,
) -> Result<(), Failure> {
    // A full restore marks the main store even if an incomplete backup does not contain it.
    let contents = part(source, name).map(|part| &part.contents);
    if let Ok(&Contents::Store { newcomers_read_all: Some(all), .. }) = contents {
        let newcomers = if all { Newcomers::ReadAll } else { Newcomers::ReadFromNow };
        // A new store has inherited the main store's policy, which may differ from the original's.
        let sealing = target.node.sealing().await.map_err(node_failure)?;
        if sealing.is_none_or(|it| it.newcomers != newcomers) {
            write(target, vec![Change::Seal { newcomers }]).await?;
        }
    }
    half_restored::mark(target).await
}

/// Writes the backup's store `name` into the empty or half-restored `target`, with its access tokens and artifacts if `tokens` is set.
pub(super) async fn fill(
    source: &Source<'_>,
    name: &str,
    target: &NodeHandles,
    tokens: bool,
) -> Result<(), Failure> {
    let mut filler = Filler::new(source, name, target);
    // Write the losing values of conflicts first, so that they appear in each key's history.
    let conflicts = Contents::Conflicts { store: name.to_owned() };
    if let Some(part) = source.manifest.parts.iter().find(|part| part.contents == conflicts) {
        let mut reader = RowReader::new(&source.repository, part);
        while let Some(rows) = reader.next().await? {
            let mut distinct: Vec<Row> = Vec::new();
            for row in rows {
                // Start a new entry: of several writes to one key in one entry, only the last would
                // remain.
                if distinct.last().is_some_and(|(key, _)| *key == row.0) {
                    filler.write(std::mem::take(&mut distinct), false).await?;
                }
                distinct.push(row);
            }
            filler.write(distinct, false).await?;
        }
    }
    filler.write_part(tokens).await
}

/// Makes the keys of `target` equal to those in the backup. Access tokens are left unchanged, so
/// that no revoked token is reinstated.
pub(super) async fn replace(
    source: &Source<'_>,
    name: &str,
    target: &NodeHandles,
) -> Result<(), Failure> {
    let mut filler = Filler::new(source, name, target);
    delete_others(source, name, target).await?;
    filler.write_part(false).await
}

/// Deletes the keys that writing the backup's rows would not correct.
async fn delete_others(
    source: &Source<'_>,
    name: &str,
    target: &NodeHandles,
) -> Result<(), Failure> {
    let mut reader = RowReader::new(&source.repository, part(source, name)?);
    let mut wanted = Vec::new().into_iter().peekable();
    let mut pages = target.node.snapshot().await.map_err(node_failure)?.pages(Keys::default());
    loop {
        let items = pages.next().await.map_err(node_failure)?;
        if items.is_empty() {
            return Ok(());
        }
        let mut deletions = Vec::new();
        for Item { key, value, .. } in items {
            let found = loop {
                while wanted.next_if(|(other, _): &Row| other[..] < key[..]).is_some() {}
                if wanted.peek().is_some() {
                    break wanted.next_if(|(other, _)| other[..] == key[..]);
                }
                let Some(rows) = reader.next().await? else { break None };
                wanted = rows.into_iter().peekable();
            };
            let stays = match (&value, found.map(|(_, value)| value)) {
                (Value::Register(_), Some(Value::Register(_))) => true,
                // Setting a counter adds the difference to this node's total, and both must fit.
                (Value::Counter(has), Some(Value::Counter(wants))) => {
                    *has == wants || has.abs_diff(wants) <= MAX_COUNTER_STEP
                }
                (Value::Set(has), Some(Value::Set(wants))) => {
                    has.iter().all(|member| wants.binary_search(member).is_ok())
                }
                _ => is_reserved(&key),
            };
            let bytes = key.len();
            let delete = Change::Delete { key: key.into() };
            match value {
                _ if stays => {}
                // Deleting a set takes an operation for each member.
                Value::Set(_) => drop(write(target, vec![delete]).await?),
                Value::Register(_) | Value::Counter(_) => deletions.push((delete, bytes)),
            }
        }
        write_batches(target, deletions).await?;
    }
}

/// Writes changes, each paired with its size in bytes, in as few entries as possible.
async fn write_batches(target: &NodeHandles, changes: Vec<(Change, usize)>) -> Result<(), Failure> {
    let (mut batch, mut batch_bytes) = (Vec::new(), 0);
    for (change, bytes) in changes {
        if !batch.is_empty() && (batch.len() == BATCH.0 || batch_bytes + bytes > BATCH.1) {
            write(target, std::mem::take(&mut batch)).await?;
            batch_bytes = 0;
        }
        batch.push(change);
        batch_bytes += bytes;
    }
    if !batch.is_empty() {
        write(target, batch).await?;
    }
    Ok(())
}

fn is_artifact(key: &[u8]) -> bool {
    [ARTIFACTS, ENCRYPTED_ARTIFACTS].iter().any(|prefix| key.starts_with(prefix.as_bytes()))
}

struct Filler<'a> {
    source: &'a Source<'a>,
    name: &'a str,
    target: &'a NodeHandles,
    /// The backup's blobs of this store, by hash.
    blobs: BTreeMap<&'a str, &'a Part>,
    /// The new reference to each uploaded blob. It differs from the old one in an encrypted store.
    uploaded: BTreeMap<String, (Reference, Pin)>,
}

impl<'a> Filler<'a> {
    fn new(source: &'a Source<'a>, name: &'a str, target: &'a NodeHandles) -> Filler<'a> {
        let mut blobs = BTreeMap::new();
        for part in &source.manifest.parts {
            if let Contents::Blob { store, hash } = &part.contents
                && store == name
            {
                blobs.insert(hash.as_str(), part);
            }
        }
        Filler { source, name, target, blobs, uploaded: BTreeMap::new() }
    }

    async fn write_part(&mut self, tokens: bool) -> Result<(), Failure> {
        let (part, label) =
            (part(self.source, self.name)?, format!("restoring store `{}`", self.name));
        let mut reader = RowReader::new(&self.source.repository, part);
        while let Some(rows) = reader.next().await? {
            self.write(rows, tokens).await?;
            self.source.progress(&label, reader.done, part.bytes).await?;
        }
        Ok(())
    }

    async fn write(&mut self, rows: Vec<Row>, tokens: bool) -> Result<(), Failure> {
        let mut plain = Vec::with_capacity(rows.len());
        for (key, value) in rows {
            match value {
                Value::Register(value) if tokens && key.starts_with(TOKENS.as_bytes()) => {
                    let put = self.target.node.put(&key, &value).await;
                    put.map_err(|error| write_failure(self.target, error))?;
                }
                Value::Register(value) if tokens && is_artifact(&key) => {
                    let Some(old) = Reference::read(&value) else { continue };
                    let Some(new) = self.upload(&old).await? else { continue };
                    let put = self.target.node.put(&key, new.text().as_bytes()).await;
                    put.map_err(|error| write_failure(self.target, error))?;
                }
                _ if is_reserved(&key) => {}
                Value::Register(value) => match Reference::read(&value) {
                    // A blob that is missing from an incomplete backup is skipped, rather than
                    // restored as a dangling reference.
                    Some(old) => {
                        if let Some(new) = self.upload(&old).await? {
                            plain.push((key, Value::Register(new.text().into())));
                        }
                    }
                    None => plain.push((key, Value::Register(value))),
                },
                Value::Set(members)
                    if members.len() > BATCH.0
                        || members.iter().map(|member| key.len() + member.len()).sum::<usize>()
                            > BATCH.1 =>
                {
                    let add = |member: Vec<u8>| {
                        let bytes = key.len() + member.len();
                        (Change::SetAdd { key: key.clone(), member: Bytes::from(member) }, bytes)
                    };
                    write_batches(self.target, members.into_iter().map(add).collect()).await?;
                }
                value => plain.push((key, value)),
            }
        }
        write_rows(self.target, plain).await
    }

    async fn upload(&mut self, old: &Reference) -> Result<Option<Reference>, Failure> {
        let hash = old.content.to_string();
        if let Some((new, _)) = self.uploaded.get(&hash) {
            return Ok(Some(*new));
        }
        let Some(part) = self.blobs.get(hash.as_str()).copied() else { return Ok(None) };
        let failed = |error| node_failure(NodeError::from(error));
        let label = format!("restoring a blob of store `{}`", self.name);
        let mut upload = self.target.node.upload().await.map_err(node_failure)?;
        let (mut reader, mut done) = (self.source.repository.read(part), 0);
        while let Some(chunk) = reader.next().await.map_err(failure)? {
            done += chunk.len() as u64;
            upload.write(chunk).await.map_err(failed)?;
            self.source.progress(&label, done, part.bytes).await?;
        }
        let (new, pin) = upload.finish().await.map_err(failed)?;
        self.uploaded.insert(hash, (new, pin));
        Ok(Some(new))
    }
}
