//! `quorate reg import`: copies an etcd cluster at one revision, and then applies its changes.
//!
//! Keys keep their revisions, so a client's compare-and-swap still works after it has moved. etcd does
//! not report renewals, so a copied lease is renewed here for as long as it exists there.
//!
//! The registry is marked as incomplete from before the first change until after the last. If etcd
//! requires logins, so does the registry before it has the first key.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use nix::sys::signal::Signal;
use quorate_control::operations::cluster::{InitAbove, Status};
use quorate_control::operations::registry::{
    self, DeleteRange, GrantId, KeepAlive, MarkImport, Range, RangeDoc, RangeReply, RequireLogins,
    Revoke, RevokeChosen,
};
use quorate_control::protocol::cluster::{ImportStep, KeyDoc, ReadDoc};
use quorate_control::protocol::ranges::{KeysDoc, SelectDoc};
use quorate_control::protocol::{Blob, Code, Failure};
use quorate_core::registry::kv::{CHOSEN_LEASES, MAX_KEY_BYTES, MAX_VALUE_BYTES, RESERVED_PREFIX};
use quorate_etcd::client::Responses;
use quorate_etcd::proto::{DELETE, KeyValue, WatchResponse};
use quorate_etcd_admin::import::{self, Progress};
use quorate_runtime_tokio::host::secret;
use serde_json::json;
use tokio::time::{Instant, timeout};

use super::Import;
use crate::cli::cluster::calls::NodeConnection;
use crate::cli::output::{Output, note};
use crate::cli::signals::listen;

mod source;

use source::Source;

/// Timeout of a request to this node.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Maximum size of one write, in bytes, unless a single key is larger. A key counts `KEY_BYTES` more.
const BATCH_BYTES: usize = 1 << 20;
const KEY_BYTES: usize = 64;

/// Maximum number of a watch's responses in one write.
const MAX_BATCH_RESPONSES: usize = 256;

/// Maximum length of a key in an error message.
const MAX_QUOTED_BYTES: usize = 200;

/// Maximum time between checks of the leases, and of whether to stop.
const TICK: Duration = Duration::from_millis(200);

/// Time between searches for leases that have no keys.
const LIST_INTERVAL: Duration = Duration::from_secs(1);

/// Time between attempts to renew a lease, at most. Renewing at a third of its TTL may be sooner.
const MAX_RENEWAL_INTERVAL: Duration = Duration::from_secs(30);

struct Importer {
    /// Tells this import's mark from another's.
    id: u64,
    source: Source,
    node: NodeConnection,
    /// The copied leases, each with the time of its next renewal.
    leases: BTreeMap<i64, Instant>,
    listed_at: Option<Instant>,
    /// The changes to write next. `None` is a deletion.
    batch: BTreeMap<Bytes, Option<KeyValue>>,
    batch_bytes: usize,
    progress: Progress,
    changes: u64,
}

pub(in crate::cli) async fn run(
    data: &Path,
    import: Import,
    output: &mut Output,
) -> Result<(), Failure> {
    let (once, replace, mut node) = (import.once, import.replace, NodeConnection::new(data));
    let mut source = Source::connect(import).await?;
    let revision = source.revision().await?;
    source.check_whole().await?;
    let root_password_hash = source.root_password_hash().await?;
    let id = secret().first_chunk().map_or(0, |bytes| u64::from_le_bytes(*bytes));
    let progress = prepare(&mut node, id, revision, replace).await?;
    let (leases, listed_at, batch, batch_bytes, changes) = Default::default();
    let mut importer =
        Importer { id, source, node, leases, listed_at, batch, batch_bytes, progress, changes };
    let copied = async {
        if let Some(password_hash) = root_password_hash {
            importer.node.ask(RequireLogins { password_hash }, TIMEOUT).await?;
            note(
                "etcd requires logins, and so does the copy. `root` keeps its password: add the \
                 other users and roles with `etcdctl` once the keys are copied",
            );
        }
        importer.copy().await?;
        mark(&mut importer.node, id, ImportStep::Copied).await?;
        importer.report("copied", "keys", output)?;
        importer.follow(once).await?;
        mark(&mut importer.node, id, ImportStep::Finish).await?;
        importer.report("followed", "changes", output)
    };
    copied.await.map_err(|failure| {
        let message =
            format!("{}. The copy is incomplete: import again with `--replace`", failure.message);
        Failure { message, ..failure }
    })
}

async fn mark(node: &mut NodeConnection, import: u64, step: ImportStep) -> Result<(), Failure> {
    node.ask(MarkImport { import, step }, TIMEOUT).await.map(drop)
}

/// Creates the cluster, or checks that the existing one can take the keys, and marks it.
async fn prepare(
    node: &mut NodeConnection,
    id: u64,
    revision: i64,
    replace: bool,
) -> Result<Progress, Failure> {
    if node.ask(Status, TIMEOUT).await?.cluster.is_none() {
        let revision = revision.cast_unsigned();
        node.ask(InitAbove { revision, import: Some(id) }, TIMEOUT).await?;
    }
    let count = Range {
        select: SelectDoc { limit: Some(0), ..SelectDoc::default() },
        read: ReadDoc::Linearizable,
    };
    let RangeReply::End(RangeDoc { revision: own, count, .. }) = node.ask(count, TIMEOUT).await?
    else {
        return Err(Failure::failed("the node did not count its keys"));
    };
    let progress = Progress::begin(revision, own).map_err(explain)?;
    if count > 0 && !replace {
        let message =
            format!("the registry already has {count} keys: `--replace` deletes them first");
        return Err(Failure::refused(message));
    }
    mark(node, id, ImportStep::Begin).await?;
    if replace {
        let keys = KeysDoc { prefix: Some(Blob::default()), ..KeysDoc::default() };
        node.ask(DeleteRange { keys, previous: false, fence: None }, TIMEOUT).await?;
        node.ask(RevokeChosen, TIMEOUT).await?;
    }
    Ok(progress)
}

fn explain(error: import::Error) -> Failure {
    match error {
        import::Error::RevisionsTooLow => Failure::refused(
            "this cluster's revisions are too low to continue above etcd's: import on a node that is in no \
             cluster, or restore this cluster from a backup, which raises them",
        ),
        import::Error::Overtaken => {
            Failure::refused("etcd's revisions have overtaken this cluster's")
        }
        import::Error::Gap(revision) => Failure::new(
            Code::Stale,
            format!("etcd left revision {revision} out of its watch, because it was compacted"),
        ),
    }
}

fn check_size(KeyValue { key, value, .. }: &KeyValue) -> Result<(), Failure> {
    let (what, bytes, limit) = match key.len() > MAX_KEY_BYTES {
        true => ("length", key.len(), MAX_KEY_BYTES),
        false => ("value", value.len(), MAX_VALUE_BYTES),
    };
    if bytes <= limit {
        return Ok(());
    }
    let key = key[..key.len().min(MAX_QUOTED_BYTES)].escape_ascii();
    let message = format!(
        "the {what} of `{key}` is {bytes} bytes, above the limit of {limit}: shrink or delete that key in etcd"
    );
    Err(Failure::refused(message))
}

fn lease_id(id: i64) -> Result<u64, Failure> {
    let unusable = |_| {
        Failure::refused(format!(
            "etcd's lease {id} has a negative id, which cannot be copied: revoke it in etcd"
        ))
    };
    u64::try_from(id).map(|id| CHOSEN_LEASES + id).map_err(unusable)
}

impl Importer {
    fn report(&mut self, event: &str, unit: &str, output: &mut Output) -> Result<(), Failure> {
        let count = std::mem::take(&mut self.changes);
        let revision = self.progress.revision();
        let leases = self.leases.len();
        let line = match output.is_json() {
            true => json!({ "event": event, unit: count, "leases": leases, "revision": revision })
                .to_string(),
            false => format!(
                "{event} up to etcd's revision {revision}; {unit}: {count}, leases: {leases}"
            ),
        };
        output.raw(format!("{line}\n").as_bytes())
    }

    async fn copy(&mut self) -> Result<(), Failure> {
        let mut start = Some(Bytes::from_static(&[0]));
        while let Some(key) = start {
            let page = self.source.page(key, self.progress.revision()).await?;
            start = page
                .kvs
                .last()
                .filter(|_| page.more)
                .map(|last| [&last.key[..], &[0]].concat().into());
            for item in page.kvs {
                self.add(item.key.clone(), Some(item)).await?;
            }
            self.renew_leases(false).await?;
        }
        self.flush().await
    }

    /// Applies etcd's changes. After a signal, or at once with `once`, stops at etcd's current revision.
    async fn follow(&mut self, once: bool) -> Result<(), Failure> {
        let failed = |error: std::io::Error| Failure::failed(error.to_string());
        let (mut interrupt, mut terminate) =
            (listen(Signal::SIGINT).map_err(failed)?, listen(Signal::SIGTERM).map_err(failed)?);
        if once {
            self.progress.stop_at(self.source.revision().await?);
        } else {
            note("following etcd; stop its clients, then press Ctrl-C");
        }
        let mut watch: Option<Responses> = None;
        while !self.progress.has_caught_up() {
            let responses = match &mut watch {
                Some(responses) => responses,
                None => watch.insert(self.source.watch(self.progress.watch_from()).await?),
            };
            tokio::select! {
                _ = interrupt.recv() => self.progress.stop_at(self.source.revision().await?),
                _ = terminate.recv() => self.progress.stop_at(self.source.revision().await?),
                response = timeout(TICK, responses.next()) => match response {
                    Ok(Ok(response)) => {
                        self.apply(response).await?;
                        if !self.apply_waiting(responses).await? {
                            watch = None;
                        }
                        self.flush().await?;
                    }
                    Ok(Err(_)) => watch = None,
                    Err(_) => {}
                },
            }
            self.renew_leases(false).await?;
        }
        self.renew_leases(true).await
    }

    /// Adds the responses that have already arrived to the batch. With a write for each, the copy
    /// would fall behind a busy etcd. Returns false if the watch has failed.
    async fn apply_waiting(&mut self, responses: &mut Responses) -> Result<bool, Failure> {
        for _ in 1..MAX_BATCH_RESPONSES {
            match timeout(Duration::ZERO, responses.next()).await {
                Ok(Ok(response)) => self.apply(response).await?,
                Ok(Err(_)) => return Ok(false),
                Err(_) => break,
            }
        }
        Ok(true)
    }

    async fn apply(&mut self, response: WatchResponse) -> Result<(), Failure> {
        if response.canceled {
            let why = if response.compact_revision > 0 {
                "it compacted changes that were not copied yet"
            } else {
                &response.cancel_reason
            };
            return Err(Failure::new(Code::Stale, format!("etcd ended the watch: {why}")));
        }
        for (kind, item) in
            response.events.into_iter().filter_map(|event| Some((event.kind, event.kv?)))
        {
            self.progress.on_event(item.mod_revision).map_err(explain)?;
            self.add(item.key.clone(), (kind != DELETE).then_some(item)).await?;
        }
        Ok(())
    }

    async fn add(&mut self, key: Bytes, item: Option<KeyValue>) -> Result<(), Failure> {
        if key.starts_with(RESERVED_PREFIX) {
            note(&format!("skipped the reserved key `{}`", key.escape_ascii()));
            return Ok(());
        }
        item.iter().try_for_each(check_size)?;
        let bytes = KEY_BYTES + key.len() + item.as_ref().map_or(0, |it| it.value.len());
        if self.batch_bytes + bytes > BATCH_BYTES {
            self.flush().await?;
        }
        (self.batch_bytes, self.changes) = (self.batch_bytes + bytes, self.changes + 1);
        self.batch.insert(key, item);
        Ok(())
    }

    async fn flush(&mut self) -> Result<(), Failure> {
        let (mut items, mut deleted) = (Vec::new(), Vec::new());
        for (key, item) in std::mem::take(&mut self.batch) {
            let key = Blob(key.into());
            match item {
                // A key whose lease has ended is already gone from etcd.
                Some(item) if item.lease == 0 || self.copy_lease(item.lease).await? => {
                    items.push(KeyDoc {
                        key,
                        value: Blob(item.value.into()),
                        create_revision: item.create_revision.cast_unsigned(),
                        mod_revision: item.mod_revision.cast_unsigned(),
                        version: item.version.cast_unsigned(),
                        lease: (item.lease != 0).then(|| lease_id(item.lease)).transpose()?,
                    });
                }
                _ => deleted.push(key),
            }
        }
        if std::mem::take(&mut self.batch_bytes) > 0 {
            self.node
                .ask(registry::Import { items, deleted, import: Some(self.id) }, TIMEOUT)
                .await?;
        }
        Ok(())
    }

    /// Grants a lease here, unless that is done already. Returns false if it has ended in etcd.
    async fn copy_lease(&mut self, id: i64) -> Result<bool, Failure> {
        if !self.leases.contains_key(&id) {
            let Some(ttl) = self.source.granted_ttl(id).await? else { return Ok(false) };
            let ttl_ms = ttl.as_millis() as u64;
            self.node.ask(GrantId { lease: lease_id(id)?, ttl_ms }, TIMEOUT).await?;
            self.leases.insert(id, Instant::now() + (ttl / 3).min(MAX_RENEWAL_INTERVAL));
            // Thousands of new leases take longer than the first of them lasts.
            self.renew_due(false).await?;
        }
        Ok(self.leases.contains_key(&id))
    }

    /// Copies new leases, and renews those that are due, or `all`.
    async fn renew_leases(&mut self, all: bool) -> Result<(), Failure> {
        if all || self.listed_at.is_none_or(|at| at.elapsed() >= LIST_INTERVAL) {
            for id in self.source.leases().await? {
                self.copy_lease(id).await?;
            }
            self.listed_at = Some(Instant::now());
        }
        self.renew_due(all).await
    }

    async fn renew_due(&mut self, all: bool) -> Result<(), Failure> {
        let now = Instant::now();
        let due: Vec<i64> =
            self.leases.iter().filter(|(_, at)| all || **at <= now).map(|(id, _)| *id).collect();
        for id in due {
            let (lease, ttl) = (lease_id(id)?, self.source.granted_ttl(id).await?);
            let done = match ttl {
                Some(_) => self.node.ask(KeepAlive { lease }, TIMEOUT).await.map(drop),
                None => self.node.ask(Revoke { lease }, TIMEOUT).await.map(drop),
            };
            match (done, ttl) {
                (Ok(()), Some(ttl)) => drop(
                    self.leases.insert(id, Instant::now() + (ttl / 3).min(MAX_RENEWAL_INTERVAL)),
                ),
                (Ok(()) | Err(Failure { code: Code::NotFound, .. }), None) => {
                    self.leases.remove(&id);
                }
                (Err(Failure { code: Code::NotFound, .. }), Some(_)) => {
                    return Err(Failure::new(
                        Code::Stale,
                        format!("the copy of lease {id:x} expired before it could be renewed"),
                    ));
                }
                (Err(failure), _) => return Err(failure),
            }
        }
        Ok(())
    }
}
