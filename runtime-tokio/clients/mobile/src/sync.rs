//! Joining, syncing, and recovering from a restore. Each continues in the next session if the
//! network changes.

use std::sync::Arc;
use std::time::Duration;

use quorate_core::membership::State;
use quorate_core::node::JoinError;
use quorate_core::node::fence::{Obstacle, Survey};
use quorate_core::ticket::Ticket;
use quorate_runtime_tokio::node::stores::FIRST;
use quorate_runtime_tokio::node::{Node, NodeError};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until};

use crate::demand::{Demand, Mode};
use crate::engine::Engine;
use crate::error::{QuorateError, Result};
use crate::session::{Session, TRANSFER_BYTES, save_fence};
use crate::types::{StoreSync, SyncReport};
use crate::writes;

/// Interval between checks for a connection, or for the end of decryption.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(25);
/// A blob upload counts as finished after this long without a transfer. Peers start to pull within
/// half a second of receiving the entry, and do not report when they are done.
const UPLOAD_QUIET: Duration = Duration::from_secs(2);

const NO_ADDRESSES: &str = "no member's address is known, so none can confirm this node's latest \
    write: add one to `peers` in the configuration, or join again with an empty directory";

/// Runs the requested background syncs until the node is shut down. A failed one is not repeated
/// until the next request, because retries would keep the radio awake.
pub(crate) async fn in_background(engine: Arc<Engine>) {
    let is_due = |demand: &Demand| demand.sync_requested && demand.has_peers && !demand.suspended;
    loop {
        engine.wait_until(|demand| demand.closed || is_due(demand)).await;
        if engine.check(Mode::Local).is_err() {
            return;
        }
        engine.demand.send_modify(|demand| demand.sync_requested = false);
        // The outcome is visible in the node's status.
        let _ = sync(&engine, Instant::now() + engine.settings.network_timeout).await;
    }
}

pub(crate) async fn sync(engine: &Arc<Engine>, deadline: Instant) -> Result<SyncReport> {
    let Demand { written, synced, .. } = engine.demand.borrow().clone();
    let has_new_blobs = written.blobs > synced.unwrap_or_default().blobs;
    loop {
        let session = engine.acquire(Mode::Online).await?;
        let attempt = sync_session(&session, has_new_blobs, deadline);
        let Some(report) = session.closing.run_until_cancelled(attempt).await else { continue };
        let report = report?;
        if report.complete {
            engine.demand.send_modify(|demand| {
                demand.synced = demand.synced.max(Some(written));
                demand.last_failure = None;
            });
        }
        return Ok(report);
    }
}

async fn sync_session(
    session: &Session,
    has_new_blobs: bool,
    deadline: Instant,
) -> Result<SyncReport> {
    let main = &session.main.node;
    if main.contacts().await?.is_empty() {
        let message = "this node has no peers to sync with: join a mesh with a ticket first";
        return Err(QuorateError::NotMember(message.to_owned()));
    }
    let (synced, mut problem) = sync_store(FIRST.to_owned(), main.clone(), deadline).await?;
    let mut stores = vec![synced];
    if problem.is_none() {
        session.refresh().await?;
        let mut syncs = JoinSet::new();
        for declared in session.declared().await? {
            match session.store(&declared.name).await {
                Ok(store) => drop(syncs.spawn(sync_store(declared.name, store.node, deadline))),
                Err(error) => problem = Some(format!("store `{}`: {error}", declared.name)),
            }
        }
        while let Some(result) = syncs.join_next().await {
            let (synced, store_problem) = result??;
            stores.push(synced);
            problem = problem.or(store_problem);
        }
        stores[1..].sort_by(|one, other| one.name.cmp(&other.name));
    }
    if problem.is_none() && has_new_blobs && !wait_for_uploads(session, deadline).await {
        problem = Some("a blob may still be uploading: sync again, with more time".to_owned());
    }
    Ok(SyncReport { complete: problem.is_none(), stores, problem })
}

/// Syncs until a peer has the same entries. Also returns the problem, if none has by the deadline.
async fn sync_store(
    name: String,
    node: Node,
    deadline: Instant,
) -> Result<(StoreSync, Option<String>)> {
    let mut peers = Vec::new();
    while peers.is_empty() && Instant::now() < deadline {
        if node.is_said_to_be_removed().await? {
            return Err(quorate_core::store::WriteError::Removed.into());
        }
        if is_connected(&node).await? {
            let synced =
                node.sync(None, deadline.saturating_duration_since(Instant::now())).await?;
            peers.extend(synced.iter().filter(|one| one.in_sync).map(|one| one.peer.to_string()));
        }
        if peers.is_empty() {
            sleep(POLL_INTERVAL).await;
        }
    }
    let left = deadline.saturating_duration_since(Instant::now());
    let problem = if peers.is_empty() {
        Some(why_not_synced(&node).await?)
    } else if node.wait_for_blob_copies(None, left).await?.is_late {
        Some("blobs are still being copied".to_owned())
    } else if !wait_for_decryption(&node, deadline).await? {
        Some("entries are still being decrypted".to_owned())
    } else {
        None
    };
    let problem = problem.map(|problem| format!("store `{name}`: {problem}"));
    Ok((StoreSync { name, peers }, problem))
}

pub(crate) async fn is_connected(node: &Node) -> Result<bool> {
    Ok(node.peers().await?.0.iter().any(|peer| peer.open))
}

async fn why_not_synced(node: &Node) -> Result<String> {
    let (peers, metrics) = node.peers().await?;
    if peers.iter().any(|peer| peer.open) {
        return Ok("a peer is connected, but the sync did not finish in time".to_owned());
    }
    let unreached = metrics.unreached.iter().find(|target| !target.addr.is_empty());
    Ok(match unreached {
        Some(target) => format!("cannot reach {}: {}", target.addr, target.error),
        None => "no peer accepted a connection in time".to_owned(),
    })
}

async fn wait_for_decryption(node: &Node, deadline: Instant) -> Result<bool> {
    while node.sealing().await?.is_some_and(|sealing| sealing.opening > 0) {
        if Instant::now() >= deadline {
            return Ok(false);
        }
        sleep(POLL_INTERVAL).await;
    }
    Ok(true)
}

/// Returns whether the transfers ended before the deadline.
async fn wait_for_uploads(session: &Session, deadline: Instant) -> bool {
    while Instant::now() + UPLOAD_QUIET <= deadline {
        let before = session.traffic_bytes().await;
        sleep(UPLOAD_QUIET).await;
        if session.traffic_bytes().await.saturating_sub(before) < TRANSFER_BYTES {
            return true;
        }
    }
    sleep_until(deadline).await;
    false
}

pub(crate) async fn join(engine: &Arc<Engine>, ticket: Ticket, deadline: Instant) -> Result<()> {
    let joined = engine.acquire(Mode::Online).await?.main.node.join(ticket).await;
    match joined {
        // An app that was killed while joining repeats the call.
        Ok(_) | Err(NodeError::Join(JoinError::AlreadyJoined)) => {}
        Err(error) => return Err(error.into()),
    }
    engine.demand.send_modify(|demand| demand.has_peers = true);
    match sync(engine, deadline).await?.problem {
        None => Ok(()),
        Some(problem) => Err(QuorateError::Unavailable(format!(
            "the ticket is saved, but the first sync is incomplete ({problem}): sync again later"
        ))),
    }
}

/// Lifts the write fence of each store, once every member with an address has been synced with it.
pub(crate) async fn recover(engine: &Arc<Engine>, deadline: Instant) -> Result<()> {
    loop {
        let session = engine.acquire(Mode::Online).await?;
        let attempt = async {
            recover_store(&session, FIRST, deadline).await?;
            for declared in session.declared().await? {
                recover_store(&session, &declared.name, deadline).await?;
            }
            Ok(())
        };
        if let Some(result) = session.closing.run_until_cancelled(attempt).await {
            return result;
        }
    }
}

async fn recover_store(session: &Session, name: &str, deadline: Instant) -> Result<()> {
    let store = session.store(name).await?;
    let declared = session.declared().await?.into_iter().find(|store| store.name == name);
    while store.node.was_suspect() && !store.node.quick_status().await?.node.writable {
        let limit = deadline.saturating_duration_since(Instant::now());
        let synced = store.node.sync(None, limit).await?;
        let in_sync: Vec<_> = synced.iter().filter(|it| it.in_sync).map(|it| it.peer).collect();
        let survey = Survey {
            me: store.node.id(),
            contacts: &session.main.node.contacts().await?,
            has_other_members: has_other_members(&session.main.node).await?,
            in_sync: &in_sync,
        };
        let contact =
            match survey.obstacle(|node| declared.as_ref().is_none_or(|it| it.is_for(node))) {
                Some(Obstacle::NotSynced(contact)) => contact,
                Some(Obstacle::NoAddresses) => {
                    return Err(QuorateError::WriteFenced(NO_ADDRESSES.to_owned()));
                }
                None => {
                    store.node.trust_disk().await?;
                    break;
                }
            };
        if Instant::now() >= deadline {
            return Err(QuorateError::Unavailable(format!(
                "store `{name}` stays read-only: {} at {} may have newer writes of this node and \
                 was not synced; try again when it is reachable, or remove it from the mesh",
                contact.node.short(),
                contact.address
            )));
        }
        sleep(POLL_INTERVAL).await;
    }
    save_fence(&store).await?;
    match writes::refusal(&store.node).await? {
        // A damaged entry that no peer has keeps the fence in place.
        Some(error @ QuorateError::WriteFenced(_)) => Err(error),
        _ => Ok(()),
    }
}

async fn has_other_members(node: &Node) -> Result<bool> {
    let members = node.quick_status().await?.members;
    Ok(members.iter().any(|member| member.node != node.id() && member.state != State::Removed))
}
