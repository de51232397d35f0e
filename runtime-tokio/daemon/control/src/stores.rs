//! Iteration over all stores of a node. Every node-level procedure and report goes through [`visit_all`] or
//! [`visit_secondary`], so that none covers only the main store, only the stores that opened, or only a running node.

mod disks;
mod sync;
mod trust;
mod writability;

use std::collections::BTreeSet;

use futures_util::future::join_all;
use quorate_core::machine::NodeId;
use quorate_core::membership::State;
use quorate_core::node::secondary::is_kept;
use quorate_runtime_tokio::Node;
use quorate_runtime_tokio::node::Options;
use quorate_runtime_tokio::node::data_dir::{DataDir, distrust_log};
use quorate_runtime_tokio::node::stores::declared::{self, Declared};
use quorate_runtime_tokio::node::stores::{FIRST, Opened, StoreStatus, directory, opened_before};

use super::failures::{data_dir_failure, host_code};
use super::handles::NodeHandles;
use super::protocol::{Failure, StatusDoc, StoreStatusDoc};
use super::report;
use crate::boxed::boxed;

pub use disks::{check_all_disks, check_disk, unless_disk_stalls};
pub(super) use sync::{hand_over, sync_blobs, sync_secondary};
pub(super) use trust::trust_disk;
pub use writability::{Cause, Writability};

/// One store of a node, open for the duration of a visit.
#[derive(Clone, Debug)]
pub struct Store {
    /// The handle that serves requests for this store only.
    pub handles: NodeHandles,
    /// The store's declaration, or `None` for the store that the request addressed.
    pub declared: Option<Declared>,
    /// The error with which the store recently stopped, if any.
    recent_failure: Option<String>,
}

impl Store {
    /// Wraps the store that a request addressed.
    #[must_use]
    pub fn addressed(handles: &NodeHandles) -> Store {
        Store { handles: handles.clone(), declared: None, recent_failure: None }
    }

    /// Returns the other active mesh members that should have this store.
    async fn other_members(&self) -> Result<BTreeSet<NodeId>, Failure> {
        let main = self.handles.first.as_ref().unwrap_or(&self.handles.node);
        let members = main.quick_status().await?.members;
        let active =
            members.iter().filter(|member| member.state == State::Active).map(|member| member.node);
        let is_for =
            |node: &NodeId| self.declared.as_ref().is_none_or(|declared| declared.is_for(node));
        Ok(active.filter(|node| *node != main.id() && is_for(node)).collect())
    }
}

/// A store's name and the result of visiting it. The result is a failure if the store cannot be
/// opened.
pub type Visited<T> = (String, Result<T, Failure>);

/// Visits the store that `handles` serves, and then its secondary stores.
pub async fn visit_all<T, F>(
    handles: &NodeHandles,
    visit: impl Fn(Store) -> F,
) -> Result<Vec<Visited<T>>, Failure>
where
    F: Future<Output = Result<T, Failure>>,
{
    let mut all = vec![(FIRST.to_owned(), visit(Store::addressed(handles)).await)];
    all.extend(visit_secondary(handles, visit).await?);
    Ok(all)
}

/// Visits every secondary store that the node should have open: concurrently if the node is
/// running, otherwise by opening one directory at a time. Visits nothing if `handles` is itself a
/// secondary store.
pub async fn visit_secondary<T, F>(
    handles: &NodeHandles,
    visit: impl Fn(Store) -> F,
) -> Result<Vec<Visited<T>>, Failure>
where
    F: Future<Output = Result<T, Failure>>,
{
    if handles.running {
        let status = handles.stores.as_ref().map_or_default(|stores| stores.kept());
        let mut visits = Vec::new();
        for status in status {
            let (name, store) = (status.declared.name.clone(), running(handles, status));
            let visiting = store.map(&visit);
            visits.push(async move {
                match visiting {
                    Ok(visiting) => (name, visiting.await),
                    Err(failure) => (name, Err(failure)),
                }
            });
        }
        return Ok(join_all(visits).await);
    }
    let mut visited = Vec::new();
    for declared in stores_on_disk(handles).await? {
        let name = declared.name.clone();
        visited.push((name, visit_stopped(handles, declared, &visit).await));
    }
    Ok(visited)
}

fn running(main: &NodeHandles, status: StoreStatus) -> Result<Store, Failure> {
    let recent_failure = status.recent_failure().map(str::to_owned);
    let Opened { node, data } = status.opened.map_err(Failure::storage)?;
    let handles = NodeHandles::further(node, data, Some(main.node.clone()));
    Ok(Store { handles, declared: Some(status.declared), recent_failure })
}

/// Returns the secondary stores of a stopped node, excluding those that are declared but have never
/// been on this node.
async fn stores_on_disk(main: &NodeHandles) -> Result<Vec<Declared>, Failure> {
    let me = main.node.id();
    let state = main.node.standing(me).await?;
    let opened = opened_before(&main.data).map_err(|error| Failure::storage(error.to_string()))?;
    let mut all = declared::all(&main.node).await?;
    all.retain(|store| {
        let was_here = store.founding.founder == me
            || opened.contains(&store.founding.store().to_string())
            || directory(&main.data, store).exists();
        was_here && is_kept(state, store.archived, store.is_for(&me))
    });
    Ok(all)
}

/// Opens a store that no running node has open, for one visit.
pub(super) async fn visit_stopped<T, F>(
    main: &NodeHandles,
    declared: Declared,
    visit: &impl Fn(Store) -> F,
) -> Result<T, Failure>
where
    F: Future<Output = Result<T, Failure>>,
{
    let data = directory(&main.data, &declared);
    if !data.exists() {
        let message = "its directory is missing: `quorate up` fetches it from the other members";
        return Err(Failure::storage(message));
    }
    let opened = DataDir::open(&data, false).map_err(|error| data_dir_failure(&error))?;
    let (node, running) = boxed(|| Node::start(opened, Options::offline())).await?;
    if node.was_suspect() {
        distrust_log(&data).map_err(|error| data_dir_failure(&error))?;
    }
    let handles =
        NodeHandles { running: false, ..NodeHandles::further(node, data, Some(main.node.clone())) };
    let result = visit(Store { handles, declared: Some(declared), recent_failure: None }).await;
    running.stop().await.map_err(|error| Failure::new(host_code(&error), error.to_string()))?;
    result
}

/// Returns whether each store accepts writes, starting with the addressed store.
pub async fn writability(handles: &NodeHandles) -> Result<Vec<(String, Writability)>, Failure> {
    let all = visit_all(handles, |store| async move { store.writability().await }).await?;
    let judged = |(name, result): Visited<Writability>| {
        (name, result.unwrap_or_else(Writability::unavailable))
    };
    Ok(all.into_iter().map(judged).collect())
}

/// Leaves out the connections whose peers do not answer.
pub async fn count_links(handles: &NodeHandles, doc: &mut StatusDoc) -> Result<(), Failure> {
    let (peers, metrics) = handles.node.peers().await?;
    let silent = peers.iter().filter(|it| !it.open && metrics.links.contains_key(&it.node));
    doc.links = metrics.links.len().saturating_sub(silent.count()) as u64;
    Ok(())
}

/// Returns the status of the addressed store, with a summary of each secondary store.
pub(super) async fn status(handles: &NodeHandles, quick: bool) -> Result<StatusDoc, Failure> {
    let status =
        if quick { handles.node.quick_status().await } else { handles.node.status().await };
    let mut doc = report::status(handles, status?);
    super::key_status::annotate(handles, &mut doc).await?;
    count_links(handles, &mut doc).await?;
    doc.write_refusal = Store::addressed(handles).writability().await?.refusal();
    doc.writable &= doc.write_refusal.is_none();
    if handles.running {
        let counters = handles.node.counters().await?;
        doc.deduplication = Some(report::deduplication(&counters));
    }
    if quick && !handles.running {
        // Skip the summaries: on a stopped node they would require opening every store.
        return Ok(doc);
    }
    let summary = |store: Store| async move {
        let entries = store.handles.node.quick_status().await?.node.held;
        Ok((Some(entries), store.writability().await?))
    };
    for (name, result) in visit_secondary(handles, summary).await? {
        let (entries, writability) =
            result.unwrap_or_else(|why| (None, Writability::unavailable(why)));
        doc.stores.push(StoreStatusDoc { name, entries, write_refusal: writability.refusal() });
    }
    Ok(doc)
}
