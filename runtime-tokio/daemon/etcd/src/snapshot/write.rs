//! Streams one revision of the registry as a snapshot. It has no history, as after a compaction.

use std::collections::BinaryHeap;
use std::io::{self, Write};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::{self, StreamExt};
use prost::Message;
use quorate_control::access::Permission;
use quorate_control::cluster::incomplete;
use quorate_core::machine::WallTime;
use quorate_core::registry::{LeaseView, Query, Registry, Reply as RegistryReply};
use quorate_etcd_admin::users::Users;
use quorate_runtime_tokio::host::wall;
use quorate_runtime_tokio::node::cluster::{Item, RegistrySnapshot, kv};
use sha2::{Digest, Sha256};
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, mpsc};
use tokio::task::spawn_blocking;
use tokio::time::timeout;
use tonic::Status;

use super::pages::{Layout, Writer};
use super::{
    AUTH, AUTH_ENABLED, COMPACTED, KEYS, LEASES, META, ROLES, SAVED_AT, StoredLease, StoredRole,
    StoredUser, USERS,
};
use crate::call::Call;
use crate::kv::key_value;
use crate::proto::{Empty, KeyValue, SnapshotResponse, UserOptions};
use crate::reply::Reply;
use crate::users::permissions;
use crate::{errors, records};

/// Each snapshot takes a thread, and keeps the values that are replaced meanwhile in memory.
static IN_PROGRESS: Semaphore = Semaphore::const_new(2);

/// Size of the file's part in one response, in bytes.
const CHUNK_BYTES: usize = 32 << 10;
/// Maximum number of responses that wait for the client.
const MAX_QUEUED_CHUNKS: usize = 16;
/// Time after which a client that reads nothing loses its snapshot.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);
/// Number of keys that one pass over the registry sorts by revision. Each takes 40 bytes.
const KEYS_PER_PASS: usize = 1 << 19;

/// Sends the bytes that are written to it as responses.
struct Sender {
    chunks: mpsc::Sender<SnapshotResponse>,
    runtime: Handle,
    hasher: Sha256,
    buffer: Vec<u8>,
    remaining_bytes: u64,
}

impl Write for Sender {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let taken = &bytes[..bytes.len().min(CHUNK_BYTES - self.buffer.len())];
        self.hasher.update(taken);
        self.buffer.extend_from_slice(taken);
        self.remaining_bytes -= taken.len() as u64;
        if self.buffer.len() == CHUNK_BYTES {
            self.flush()?;
        }
        Ok(taken.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        let blob = std::mem::replace(&mut self.buffer, Vec::with_capacity(CHUNK_BYTES)).into();
        let chunk = SnapshotResponse { remaining_bytes: self.remaining_bytes, blob };
        let send = async { timeout(STALL_TIMEOUT, self.chunks.send(chunk)).await };
        self.runtime.block_on(send)?.map_err(|_| io::ErrorKind::BrokenPipe.into())
    }
}

pub(crate) async fn snapshot(mut call: Call) -> Result<Reply, Status> {
    let _: Empty = call.request().await?;
    let backend = Arc::clone(&call.backend);
    // Like etcd, a member without a quorum still gives what it has, which is when it is needed most.
    let state = backend.read(backend.best_read()).await?;
    // The file has no place for a mark. With this code, clients do not retry.
    if let Some(why) = incomplete::of_snapshot(&state) {
        return Err(Status::failed_precondition(format!("quorate: {why}")));
    }
    let users = backend.users.get(&state)?;
    // The file has the hashes of their passwords.
    if !users.users.is_empty() {
        call.access.check(Permission::Owner, &[])?;
    }
    let permit = IN_PROGRESS.try_acquire().map_err(|_| errors::too_many_requests())?;
    let subject = format!("revision {}", state.revision());
    call.access.administer(&backend, "save etcd snapshot", subject, async { Ok(()) }).await?;
    let (chunks, queue) = mpsc::channel(MAX_QUEUED_CHUNKS);
    let runtime = Handle::current();
    let writer = spawn_blocking(move || {
        let _permit = permit;
        send(&state, &users, chunks, runtime)
    });
    let responses = stream::try_unfold((call, queue, writer), async |(call, mut queue, writer)| {
        // Unlike the endless streams, it may finish while the listener closes.
        let Some(chunk) = queue.recv().await else {
            let written = writer.await.map_err(|_| errors::stopped())?;
            return written
                .map(|()| None)
                .map_err(|why| Status::aborted(format!("quorate: {why}")));
        };
        call.access.revalidate(&call.backend).await?;
        Ok(Some((call.format.streamed(&chunk), (call, queue, writer))))
    });
    Ok(Reply::Chunks(responses.boxed()))
}

fn send(
    state: &RegistrySnapshot,
    users: &Users,
    chunks: mpsc::Sender<SnapshotResponse>,
    runtime: Handle,
) -> io::Result<()> {
    let now = wall();
    let layout = write(state, users, now, Writer::new(&mut io::sink(), Layout::default())?)?;
    let remaining_bytes = layout.bytes();
    let mut out =
        Sender { chunks, runtime, hasher: Sha256::new(), buffer: Vec::new(), remaining_bytes };
    let written = write(state, users, now, Writer::new(&mut out, layout)?)?;
    assert_eq!(written, layout, "both passes write the same pages");
    if !out.buffer.is_empty() {
        out.flush()?;
    }
    out.buffer = std::mem::take(&mut out.hasher).finalize().to_vec();
    out.flush()
}

fn revision_key(revision: u64, within: u64) -> Vec<u8> {
    [&revision.to_be_bytes()[..], b"_", &within.to_be_bytes()].concat()
}

/// Quorate's own leases have small numbers, which clients may have chosen too.
fn etcd_lease(id: u64) -> i64 {
    id.checked_sub(kv::CHOSEN_LEASES).unwrap_or(id | 1 << 61).cast_signed()
}

fn write(
    state: &RegistrySnapshot,
    users: &Users,
    now: WallTime,
    mut writer: Writer<'_>,
) -> io::Result<Layout> {
    let mut last = (0, 0);
    let keys = by_revision(state).filter_map(|key| records::item(state, key)).map(|item| {
        last = (item.mod_revision, if item.mod_revision == last.0 { last.1 + 1 } else { 0 });
        let lease = item.lease.map_or(0, etcd_lease);
        (revision_key(last.0, last.1), KeyValue { lease, ..key_value(item) }.encode_to_vec())
    });
    // etcd's tools take the last record's revision for the snapshot's, and bump from there. They too
    // use a record without a key to raise it.
    let revision = state.revision();
    let is_current = |item: &Item| item.mod_revision == revision && is_visible(item);
    let needs_marker = revision > 1 && !state.items().any(|item| is_current(&item));
    let marker = needs_marker.then(|| (revision_key(revision, 0), Vec::new()));
    writer.bucket(KEYS, &mut keys.chain(marker))?;
    let mut leases = leases(state.registry())
        .into_iter()
        .map(|(id, ttl)| (id.to_be_bytes().to_vec(), StoredLease { id, ttl }.encode_to_vec()));
    writer.bucket(LEASES, &mut leases)?;
    let meta = [
        (b"consistent_index".to_vec(), revision.to_be_bytes().to_vec()),
        (COMPACTED.to_vec(), revision_key(revision, 0)),
        (SAVED_AT.to_vec(), now.0.to_be_bytes().to_vec()),
        (b"scheduledCompactRev".to_vec(), revision_key(revision, 0)),
        (b"term".to_vec(), 1_u64.to_be_bytes().to_vec()),
    ];
    writer.bucket(META, &mut meta.into_iter())?;
    write_users(users, &mut writer)?;
    for name in ["alarm", "cluster", "members", "members_removed"] {
        writer.bucket(name.as_bytes(), &mut std::iter::empty())?;
    }
    writer.finish()
}

fn write_users(all: &Users, writer: &mut Writer<'_>) -> io::Result<()> {
    let auth = [
        (AUTH_ENABLED.to_vec(), vec![all.is_enabled.into()]),
        (b"authRevision".to_vec(), (all.revision + 1).to_be_bytes().to_vec()),
    ];
    writer.bucket(AUTH, &mut auth.into_iter())?;
    let mut users = all.users.iter().map(|(name, user)| {
        let stored = StoredUser {
            name: name.clone(),
            password: user.password_hash.clone().unwrap_or_default().into(),
            roles: user.roles.iter().cloned().collect(),
            options: Some(UserOptions { no_password: user.password_hash.is_none() }),
        };
        (name.clone().into_bytes(), stored.encode_to_vec())
    });
    writer.bucket(USERS, &mut users)?;
    let mut roles = all.roles.iter().map(|(name, role)| {
        let stored = StoredRole { name: name.clone(), permissions: permissions(role) };
        (name.clone().into_bytes(), stored.encode_to_vec())
    });
    writer.bucket(ROLES, &mut roles)
}

fn is_visible(item: &Item) -> bool {
    !item.key.starts_with(kv::RESERVED_PREFIX)
}

/// Iterates over the keys that clients can see, in the order in which they were last modified.
fn by_revision(state: &RegistrySnapshot) -> impl Iterator<Item = Bytes> {
    let mut after = None;
    let passes = std::iter::from_fn(move || {
        let visible = state.items().filter(is_visible);
        let all = visible.map(|item| (item.mod_revision, item.key));
        let mut lowest = BinaryHeap::new();
        for entry in all.filter(|entry| after.as_ref().is_none_or(|after| entry > after)) {
            if lowest.len() < KEYS_PER_PASS {
                lowest.push(entry);
            } else if let Some(mut highest) = lowest.peek_mut().filter(|highest| entry < **highest)
            {
                *highest = entry;
            }
        }
        after = Some(lowest.peek()?.clone());
        Some(lowest.into_sorted_vec())
    });
    passes.flatten().map(|(_, key)| key)
}

/// Returns the ids and the TTLs in seconds of etcd's leases, and of others that have visible keys.
fn leases(registry: &Registry) -> Vec<(i64, i64)> {
    let is_visible = |lease: &&LeaseView| {
        let mut keys = registry.lease_keys(lease.lease);
        lease.lease > kv::CHOSEN_LEASES || keys.any(|key| !key.starts_with(kv::RESERVED_PREFIX))
    };
    let mut all = Vec::new();
    let mut after = 0;
    while let Ok(RegistryReply::Leases { leases: page, .. }) =
        registry.query(&Query::Leases { after, limit: u32::MAX })
        && let Some(last) = page.last()
    {
        after = last.lease;
        let visible = page.iter().filter(is_visible);
        all.extend(
            visible.map(|it| (etcd_lease(it.lease), it.ttl_ms.div_ceil(1_000).cast_signed())),
        );
    }
    all.sort_unstable();
    all.dedup_by_key(|(id, _)| *id);
    all
}
