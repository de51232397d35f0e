//! The write path: validation, the write fence, and scheduling the sync that follows.

use std::sync::Arc;
use std::time::Duration;

use quorate_core::content::layout::GROUP_BYTES;
use quorate_core::entry::{MAX_BODY_BYTES, MAX_KEY_BYTES};
use quorate_core::store::{self, WriteError};
use quorate_runtime_tokio::node::stores::Opened;
use quorate_runtime_tokio::node::{Node, NodeError};
use tokio::time::{Instant, sleep};

use crate::demand::Mode;
use crate::engine::{Engine, SessionGuard};
use crate::error::{QuorateError, Result};
use crate::types::{Change, RESERVED_PREFIX, is_reserved};

/// Interval at which a waiting write checks the write fence.
const FENCE_POLL: Duration = Duration::from_millis(25);

const FENCED: &str = "the data directory was restored from a backup or is damaged, and a write \
    could fork this node's chain: call recover() while the other members are reachable";

pub(crate) fn check_key(key: &str) -> Result<()> {
    let problem = if key.is_empty() {
        "a key must not be empty".to_owned()
    } else if key.len() > MAX_KEY_BYTES {
        format!("a key may have at most {MAX_KEY_BYTES} bytes, but this one has {}", key.len())
    } else if is_reserved(key.as_bytes()) {
        format!("keys that start with `{RESERVED_PREFIX}` are reserved for Quorate")
    } else {
        return Ok(());
    };
    Err(QuorateError::InvalidArgument(problem))
}

pub(crate) fn convert(change: Change) -> Result<store::Change> {
    let checked = |key: String| check_key(&key).map(|()| key.into());
    Ok(match change {
        Change::Put { key, value } => {
            store::Change::Put { key: checked(key)?, value: value.into() }
        }
        Change::Delete { key } => store::Change::Delete { key: checked(key)? },
        Change::Increment { key, delta } => store::Change::Add { key: checked(key)?, delta },
        Change::AddMember { key, member } => {
            store::Change::SetAdd { key: checked(key)?, member: member.into() }
        }
        Change::RemoveMember { key, member } => {
            store::Change::SetRemove { key: checked(key)?, member: member.into() }
        }
    })
}

/// Returns the error with which `node` would refuse any write now.
pub(crate) async fn refusal(node: &Node) -> Result<Option<QuorateError>> {
    Ok(node.write_refusal().await?.map(|error| classify(node, error)))
}

fn classify(node: &Node, error: NodeError) -> QuorateError {
    match error {
        NodeError::Write(WriteError::CatchingUp) if node.was_suspect() => {
            QuorateError::WriteFenced(FENCED.to_owned())
        }
        error => error.into(),
    }
}

/// Returns a session in which a write to the store `name` does not wait for the network.
///
/// A node that goes online holds writes until its peers have confirmed its latest entry, in case
/// the disk was rolled back unnoticed. That is pointless once this process has extended the chain,
/// so later sessions skip the wait.
pub(crate) async fn prepare(
    engine: &Arc<Engine>,
    name: &str,
    mode: Mode,
) -> Result<(SessionGuard, Opened)> {
    let deadline = Instant::now() + engine.settings.network_timeout;
    loop {
        let session = engine.acquire(mode).await?;
        let store = session.store(name).await?;
        if session.writable.lock().await.contains(&store.data) {
            return Ok((session, store));
        }
        if engine.written.lock().await.contains(&store.data) && !store.node.was_suspect() {
            store.node.trust_disk().await?;
        }
        if store.node.quick_status().await?.node.writable {
            return Ok((session, store));
        }
        if let Some(error) = refusal(&store.node).await? {
            return Err(error);
        }
        if Instant::now() >= deadline {
            return Err(WriteError::CatchingUp.into());
        }
        sleep(FENCE_POLL).await;
    }
}

/// Writes `changes` atomically and durably.
pub(crate) async fn write(
    engine: &Arc<Engine>,
    name: &str,
    changes: Vec<store::Change>,
) -> Result<()> {
    let value_bytes = |change: &store::Change| match change {
        store::Change::Put { value, .. } => value.len(),
        _ => 0,
    };
    // The library decides which values become blobs. Guessing too many only prolongs a sync.
    let has_blob = changes.iter().map(value_bytes).sum::<usize>() > MAX_BODY_BYTES / 2
        && changes.iter().any(|change| value_bytes(change) as u64 > GROUP_BYTES);
    let (session, store) = prepare(engine, name, Mode::Local).await?;
    commit(engine, &session, &store, changes, has_blob).await
}

/// Writes to a store that [`prepare`] returned.
pub(crate) async fn commit(
    engine: &Engine,
    session: &SessionGuard,
    store: &Opened,
    changes: Vec<store::Change>,
    has_blob: bool,
) -> Result<()> {
    store.node.write(changes).await.map_err(|error| classify(&store.node, error))?;
    if session.writable.lock().await.insert(store.data.clone()) {
        engine.written.lock().await.insert(store.data.clone());
    }
    request_sync(engine, has_blob);
    Ok(())
}

/// Records a write that peers do not have yet.
pub(crate) fn request_sync(engine: &Engine, has_blob: bool) {
    engine.demand.send_modify(|demand| {
        demand.written.all += 1;
        demand.written.blobs += u64::from(has_blob);
        demand.sync_requested = engine.settings.auto_sync;
    });
}
