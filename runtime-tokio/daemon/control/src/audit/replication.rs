//! Copies the audit log between the members of a mesh, and deletes expired days.
//!
//! A node that has new records exchanges them with a few connected members, and with one at
//! intervals. Each message is a line of JSON:
//!
//! ```text
//! → the horizon and the summary     ← the ids of the days that differ
//! → the ids that it wants, and the records that the other lacks     ← the wanted records
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use quorate_core::audit::{DAY_MS, Day, Ids, Index, Summary};
use quorate_core::machine::{NodeId, bug};
use quorate_core::membership::State;
use quorate_runtime_tokio::net::streams::{Stream, Streams};
use quorate_runtime_tokio::task;
use serde::de::DeserializeOwned;
use tokio::io::{AsyncWriteExt, BufReader};
use tokio::sync::Mutex;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};
use tracing::{debug, warn};

use super::events;
use super::files::{Files, parse};
use crate::date::now_ms;
use crate::handles::{NodeHandles, blocking};
use crate::lines;
use crate::protocol::audit::AuditRecord;

const ROOM: &str = "audit";
/// Interval between checks for new records, which commands append without telling this task.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Interval between exchanges while there are none.
const REPAIR_INTERVAL: Duration = Duration::from_secs(30);
/// Number of members that are told of new records.
const FANOUT: usize = 3;
const EXCHANGE_TIMEOUT: Duration = Duration::from_secs(20);
/// Maximum number of exchanges that are served concurrently.
const MAX_SERVING: usize = 8;
/// Maximum number of records in a message.
const BATCH: usize = 1_000;
/// Size of the end of a file in which records are looked for first, in bytes.
const RECENT_BYTES: u64 = 64 << 10;

type Connection = BufReader<Stream>;

struct Replicator {
    handles: NodeHandles,
    streams: Streams,
    files: Files,
    retention_days: u64,
    /// The index, and the size of each file when it was read.
    known: Mutex<(Index, BTreeMap<Day, u64>)>,
}

/// Replicates the audit log of a running node, and records its elections and failovers.
pub async fn serve(handles: NodeHandles, retention: Duration) {
    let Some(streams) = handles.joining.as_ref().map(|it| it.streams().clone()) else { return };
    let retention_days = retention.as_secs().div_ceil(DAY_MS / 1_000);
    let (files, known) = (Files::of(&handles.data), Mutex::default());
    let this = Arc::new(Replicator { handles, streams, files, retention_days, known });
    tokio::join!(Arc::clone(&this).accept(), this.spread(), events::observe(&this.handles));
}

fn id_of(record: &AuditRecord) -> Option<u64> {
    u64::from_str_radix(&record.id, 16).ok()
}

async fn receive<T: DeserializeOwned>(from: &mut Connection) -> io::Result<T> {
    from.flush().await?;
    lines::read(from).await?.ok_or_else(|| io::ErrorKind::UnexpectedEof.into())
}

impl Replicator {
    /// Reads the files that have changed, and deletes those that have expired. Returns the horizon
    /// and the summary.
    async fn refresh(&self) -> io::Result<(Day, Summary)> {
        let (index, read) = &mut *self.known.lock().await;
        let sizes = self.files.sizes()?;
        read.keys().filter(|day| !sizes.contains_key(day)).for_each(|day| index.remove(*day));
        let changed: Vec<Day> =
            sizes.keys().filter(|day| read.get(day) != sizes.get(day)).copied().collect();
        for day in changed {
            let known = read.get(&day).filter(|it| (1..sizes[&day]).contains(*it));
            bug!(audit_log_is_read_again => let known = None);
            // Reading from the last line break shows whether lines were only added.
            let mut lines = self.tail(day, known.map_or(0, |size| size - 1)).await?;
            let is_extended = lines.starts_with(b"\n") && !lines.windows(2).any(|it| it == b"\n\n");
            if known.is_some() && !is_extended {
                lines = self.tail(day, 0).await?;
            }
            if known.is_none() || !is_extended {
                index.remove(day);
            }
            let ids: Vec<u64> =
                blocking(move || Ok(parse(&lines).filter_map(|it| id_of(&it)).collect())).await?;
            ids.into_iter().for_each(|id| _ = index.insert(day, id));
        }
        *read = sizes;
        let horizon = index.horizon(now_ms() / DAY_MS, self.retention_days);
        bug!(audit_retention_trusts_the_clock => let horizon = now_ms() / DAY_MS - self.retention_days);
        if let Some(scrubber) = &self.handles.scrubber {
            scrubber.state().audit_horizon = horizon;
            self.files.report_losses(scrubber)?;
        }
        read.range(..horizon).try_for_each(|(day, _)| self.files.remove(*day))?;
        Ok((horizon, index.summary(horizon)))
    }

    async fn tail(&self, day: Day, offset: u64) -> io::Result<Vec<u8>> {
        let files = self.files.clone();
        blocking(move || files.tail(day, offset)).await
    }

    /// Returns the records of a day with these ids. New ones are at the end of the file.
    async fn find(&self, day: Day, ids: &BTreeSet<u64>) -> io::Result<Vec<AuditRecord>> {
        let size = self.files.sizes()?.get(&day).copied().unwrap_or(0);
        let mut found = BTreeMap::new();
        for offset in [size.saturating_sub(RECENT_BYTES), 0] {
            if found.len() < ids.len() {
                let lines = self.tail(day, offset).await?;
                let records: Vec<_> = blocking(move || Ok(parse(&lines).collect())).await?;
                found.extend(
                    records.into_iter().filter_map(|it| Some((*ids.get(&id_of(&it)?)?, it))),
                );
            }
        }
        Ok(found.into_values().collect())
    }

    async fn spread(&self) {
        let (mut sizes, mut repaired_at, mut turn) = (None, Instant::now(), 0);
        let mut connected = Vec::new();
        loop {
            sleep(POLL_INTERVAL).await;
            let is_new = std::mem::replace(&mut sizes, self.files.sizes().ok()) != sizes;
            let before = std::mem::replace(&mut connected, self.connected().await);
            // A member that has just connected may have missed records.
            let mut targets: Vec<NodeId> =
                connected.iter().filter(|it| !before.contains(it)).take(FANOUT).copied().collect();
            let is_due = repaired_at.elapsed() >= REPAIR_INTERVAL;
            let others = if is_new { FANOUT } else { usize::from(is_due) }.min(connected.len());
            targets
                .extend(connected.iter().cycle().skip(turn % connected.len().max(1)).take(others));
            targets.sort_unstable();
            targets.dedup();
            if !is_new && !is_due && targets.is_empty() {
                continue;
            }
            (repaired_at, turn) = (Instant::now(), turn + others);
            let summary = match self.refresh().await {
                Ok(summary) => summary,
                Err(error) => {
                    warn!(%error, "cannot read the audit log");
                    continue;
                }
            };
            let exchange = |peer: NodeId| {
                let exchange = timeout(EXCHANGE_TIMEOUT, self.initiate(peer, &summary));
                async move {
                    if let Err(error) = exchange.await.map_err(io::Error::from).flatten() {
                        debug!(peer = %peer.short(), %error, "cannot exchange audit records");
                    }
                }
            };
            // Whichever side has records starts an exchange, so an empty log causes no traffic.
            if !summary.1.is_empty() {
                join_all(targets.into_iter().map(exchange)).await;
            }
        }
    }

    /// Returns the peers that have an open connection.
    async fn connected(&self) -> Vec<NodeId> {
        let peers = self.handles.node.peers().await.map_or_default(|(peers, _)| peers);
        peers.into_iter().filter(|peer| peer.open).map(|peer| peer.node).collect()
    }

    /// Fails unless the peer is a full member. A mirror must not see the log.
    async fn check_member(&self, peer: NodeId) -> io::Result<()> {
        match self.handles.node.standing(peer).await.map_err(io::Error::other)? {
            Some(State::Active) => Ok(()),
            _ => Err(io::ErrorKind::PermissionDenied.into()),
        }
    }

    async fn initiate(&self, peer: NodeId, summary: &(Day, Summary)) -> io::Result<()> {
        self.check_member(peer).await?;
        let contacts = self.handles.node.contacts().await.map_err(io::Error::other)?;
        let contact = contacts.into_iter().find(|contact| contact.node == peer);
        let address = contact.ok_or_else(|| io::Error::other("its address is unknown"))?.address;
        let mut stream =
            BufReader::new(self.streams.open(&format!("{address}/{ROOM}"), peer).await?);
        lines::write(&mut stream, summary).await?;
        let theirs: Ids = receive(&mut stream).await?;
        if !theirs.is_empty() {
            let (lacking, wanted) = self.known.lock().await.0.compare(&theirs);
            lines::write(&mut stream, &wanted).await?;
            self.send_records(&mut stream, lacking).await?;
            self.receive_records(&mut stream).await?;
        }
        stream.shutdown().await
    }

    async fn accept(self: Arc<Self>) {
        let (mut incoming, mut serving) = (self.streams.listen(ROOM), JoinSet::new());
        while let Some((peer, stream)) = incoming.next().await {
            while serving.try_join_next().is_some() {}
            if serving.len() >= MAX_SERVING {
                serving.join_next().await;
            }
            let this = Arc::clone(&self);
            serving.spawn(task::boxed(async move {
                let _ = timeout(EXCHANGE_TIMEOUT, this.respond(peer, BufReader::new(stream))).await;
            }));
        }
    }

    async fn respond(&self, peer: NodeId, mut stream: Connection) -> io::Result<()> {
        self.check_member(peer).await?;
        let (their_horizon, summary): (Day, Summary) = receive(&mut stream).await?;
        let horizon = self.refresh().await?.0.max(their_horizon);
        let differing = self.known.lock().await.0.differing(&summary, horizon);
        lines::write(&mut stream, &differing).await?;
        if !differing.is_empty() {
            let wanted: Ids = receive(&mut stream).await?;
            self.receive_records(&mut stream).await?;
            self.send_records(&mut stream, wanted).await?;
        }
        stream.shutdown().await
    }

    /// Sends records in batches, followed by an empty one.
    async fn send_records(&self, to: &mut Connection, ids: Ids) -> io::Result<()> {
        for (day, ids) in ids {
            let records = self.find(day, &ids).await?;
            for batch in records.chunks(BATCH) {
                lines::write(to, &batch).await?;
            }
        }
        lines::write(to, &[0; 0]).await
    }

    async fn receive_records(&self, from: &mut Connection) -> io::Result<()> {
        loop {
            let mut batch: Vec<AuditRecord> = receive(from).await?;
            if batch.is_empty() {
                return Ok(());
            }
            let (index, read) = &mut *self.known.lock().await;
            batch.retain(|it| id_of(it).is_some_and(|id| index.insert(it.at_ms / DAY_MS, id)));
            let files = self.files.clone();
            let days: BTreeSet<Day> = batch.iter().map(|it| it.at_ms / DAY_MS).collect();
            // The next refresh corrects the index if the write fails.
            let sizes: Vec<_> =
                days.into_iter().map(|day| (day, read.insert(day, 0).unwrap_or(0))).collect();
            blocking(move || files.append(&batch)).await?;
            read.extend(sizes);
        }
    }
}
