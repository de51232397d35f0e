//! Handles `quorate store` requests: pruning, encryption, and creating, listing and archiving
//! stores.

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_core::machine::NodeId;
use quorate_core::membership::State;
use quorate_core::node::{PeerStatus, Proposal};
use quorate_core::store::Change;
use quorate_runtime_tokio::Node;
use quorate_runtime_tokio::node::NodeError;
use quorate_runtime_tokio::node::stores::{FIRST, Stores, StoresError};

use super::failures::{node_failure, write_failure};
use super::handles::{NodeHandles, Replies, send};
use super::nodes::resolve;
use super::protocol::store::{PlanDoc, StoreAnswer, StoreDoc, StoreRequest};
use super::protocol::{Code, Failure, Reply};

/// Maximum time to wait for connected members to confirm a checkpoint. They normally confirm
/// immediately.
const CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(10);
/// Initial wait for confirmations, after which the node checks whether the missing members are
/// connected at all.
const INITIAL_WAIT: Duration = Duration::from_secs(1);

pub(super) async fn answer(
    handles: &NodeHandles,
    request: StoreRequest,
    replies: &Replies,
) -> Result<(), Failure> {
    let node = &handles.node;
    let change = match request {
        StoreRequest::Seal { newcomers_read } => Change::Seal { newcomers: newcomers_read.into() },
        StoreRequest::RotateKey => Change::RotateKey,
        StoreRequest::Prune { dry_run, absent_after_ms, older_than_ms } => {
            let plan = node.prune_older(older_than_ms, absent_after_ms, !dry_run).await?;
            let (done, missing) = match dry_run {
                true => (false, plan.missing.clone()),
                false => match confirmed(node).await? {
                    Proposal::Settled => (true, Vec::new()),
                    Proposal::Open(missing) => (false, missing),
                    Proposal::Dropped => {
                        let message = "another member pruned concurrently, and its checkpoint covers less \
                             than this one: run the command again";
                        return Err(Failure::failed(message));
                    }
                },
            };
            let plan = quorate_core::node::Plan { missing, ..plan };
            let answer = StoreAnswer::Pruned(PlanDoc::new(plan, dry_run, done));
            return send(replies, Reply::Store(answer)).await;
        }
        StoreRequest::Status => {
            let status = node.status().await?;
            let store = status.founding.map(|founding| founding.store().to_string());
            let sealing = status.node.sealing.map(Into::into);
            return send(replies, Reply::Store(StoreAnswer::Status { store, sealing })).await;
        }
        StoreRequest::Create { name, only_for } => {
            let mut nodes = BTreeSet::new();
            for node in &only_for {
                let id = resolve(&handles.node, node).await?;
                let why = match handles.node.standing(id).await? {
                    Some(State::Active) => {
                        nodes.insert(id);
                        continue;
                    }
                    Some(State::Removed) => "was removed from the mesh: choose another node",
                    _ => "is not a member: invite it first",
                };
                return Err(Failure::not_found(format!("{id} {why}")));
            }
            let only_for = Some(nodes).filter(|nodes| !nodes.is_empty());
            let made = stores(handles)?.create(&name, only_for).await.map_err(stores_failure)?;
            let founding = made.status().await?.founding;
            let store = founding.map_or_else(String::new, |of| of.store().to_string());
            return send(replies, Reply::Store(StoreAnswer::Created { name, store })).await;
        }
        StoreRequest::Archive { name } => {
            let store = stores(handles)?.archive(&name).await.map_err(stores_failure)?.to_string();
            return send(replies, Reply::Store(StoreAnswer::Archived { name, store })).await;
        }
        StoreRequest::List => return list(handles, replies).await,
    };
    let before = node.status().await?.node;
    node.write(vec![change]).await.map_err(|error| write_failure(handles, error))?;
    let answer = match request {
        StoreRequest::Seal { .. } => {
            let entries = if before.sealing.is_some() { 0 } else { before.held };
            StoreAnswer::Sealed { entries }
        }
        _ => StoreAnswer::Rotated,
    };
    send(replies, Reply::Store(answer)).await
}

/// Waits for the connected members to confirm the proposed checkpoint, and returns the proposal's
/// state.
async fn confirmed(node: &Node) -> Result<Proposal, NodeError> {
    let soon = node.pruned(INITIAL_WAIT).await?;
    let Proposal::Open(missing) = &soon else { return Ok(soon) };
    let (peers, _) = node.peers().await?;
    let is_there = |peer: &PeerStatus| peer.open && missing.contains(&peer.node);
    // In a large mesh a member may confirm without being directly connected.
    if peers.iter().any(is_there) || node.status().await?.node.large {
        return node.pruned(CONFIRMATION_TIMEOUT).await;
    }
    Ok(soon)
}

fn stores(handles: &NodeHandles) -> Result<&Stores, Failure> {
    handles.stores.as_ref().ok_or_else(|| match handles.running {
        true => Failure::usage("secondary stores are managed through the main store: omit --store"),
        false => Failure::unreachable("secondary stores require a running node: `quorate up`"),
    })
}

async fn list(handles: &NodeHandles, replies: &Replies) -> Result<(), Failure> {
    let stores = stores(handles)?;
    let first = handles.node.quick_status().await?;
    let mut all = vec![StoreDoc {
        name: FIRST.to_owned(),
        store: first.founding.map_or_else(String::new, |of| of.store().to_string()),
        made_by: None,
        made_ms: None,
        only_for: None,
        archived: false,
        entries: Some(first.node.held),
    }];
    for declared in stores.list().await.map_err(stores_failure)? {
        let entries = match stores.get(&declared.name) {
            Some(node) => Some(node.quick_status().await?.node.held),
            None => None,
        };
        let ids = |nodes: BTreeSet<NodeId>| nodes.iter().map(ToString::to_string).collect();
        all.push(StoreDoc {
            store: declared.founding.store().to_string(),
            name: declared.name,
            made_by: Some(declared.by.to_string()),
            made_ms: Some(declared.made_ms),
            only_for: declared.only_for.map(ids),
            archived: declared.archived,
            entries,
        });
    }
    for store in all {
        send(replies, Reply::Store(StoreAnswer::Listed(store))).await?;
    }
    Ok(())
}

fn stores_failure(error: StoresError) -> Failure {
    let code = match error {
        StoresError::Node(error) => return node_failure(*error),
        StoresError::BadName(_) => Code::Usage,
        StoresError::Taken(_) | StoresError::TooMany | StoresError::First => Code::Refused,
        StoresError::Unknown(_) => Code::NotFound,
        StoresError::DataDir(_) | StoresError::Io { .. } => Code::Storage,
    };
    Failure::new(code, error.to_string())
}
