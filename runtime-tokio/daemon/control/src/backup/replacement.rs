//! Maps the nodes of a restored backup to their replacements, by node alias.
//!
//! Labels, placement constraints and restricted stores refer to node ids, and a restored mesh has
//! new ids. The settings of a node that has no replacement yet are stored at `.quorate/former/ID`
//! until `quorate name` assigns its alias to a new node.

use std::collections::BTreeSet;

use quorate_app_host::registry::Registry;
use quorate_core::apps::record::Card;
use quorate_core::apps::restore::replace_nodes;
use quorate_core::apps::values::{Id, Name};
use quorate_core::machine::NodeId;
use quorate_core::store::Change;
use quorate_runtime_tokio::node::read::Value;
use serde::{Deserialize, Serialize};

use super::support::{cluster_failure, malformed, refused};
use crate::failures::node_failure;
use crate::handles::NodeHandles;
use crate::names::{self, NAMES};
use crate::protocol::{CheckDoc, Failure};

pub(super) const FORMER: &str = ".quorate/former/";

/// What the replacement of a node inherits.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Inheritance {
    pub(super) card: Option<Card>,
    /// Whether an application is pinned to the old node.
    pub(super) pinned: bool,
    /// The restricted stores of which the old node was a member.
    pub(super) stores: BTreeSet<String>,
}

/// If `old` is a node from a restored backup, transfers its settings to `new` and releases its
/// alias. Returns whether `old` was such a node.
pub(crate) async fn take_over(
    handles: &NodeHandles,
    old: &str,
    new: &str,
) -> Result<bool, Failure> {
    let (Ok(old), Ok(new)) = (old.parse::<Id>(), new.parse::<Id>()) else { return Ok(false) };
    let key = format!("{FORMER}{old}");
    let item = handles.node.get(key.as_bytes()).await.map_err(node_failure)?;
    let Some(Value::Register(json)) = item.map(|item| item.value) else { return Ok(false) };
    let inheritance: Inheritance = serde_json::from_slice(&json).map_err(|_| malformed(&key))?;
    let elsewhere = || {
        refused(
            "this name belongs to a node from the restored backup: assign it on the node that ran \
             the restore, while that node is running",
        )
    };
    if inheritance.card.is_some() || inheritance.pinned {
        if !handles.running || !handles.node.quick_status().await.map_err(node_failure)?.in_cluster
        {
            return Err(elsewhere());
        }
        in_registry(handles, inheritance.card, old, new).await?;
    }
    for name in &inheritance.stores {
        let stores = handles.stores.as_ref().ok_or_else(elsewhere)?;
        stores.add_member(name, new.0).await.map_err(|error| refused(error.to_string()))?;
    }
    let delete = |key: String| Change::Delete { key: key.into() };
    let freed = handles.node.write(vec![delete(key), delete(format!("{NAMES}{old}"))]).await;
    freed.map(|_| true).map_err(node_failure)
}

/// Warns of members that asked for the alias of a node from a restored backup when they joined.
/// They do not get it automatically, because it also grants that node's restricted stores.
pub(crate) async fn examine(handles: &NodeHandles) -> Result<Option<CheckDoc>, Failure> {
    let names = names::all(&handles.node).await?;
    let mut commands = Vec::new();
    for (new, given) in &names {
        let suffix = format!("-{}", new.get(..4).unwrap_or_default());
        let Some(wanted) = given.strip_suffix(&suffix) else { continue };
        let Some((old, _)) = names.iter().find(|(_, name)| *name == wanted) else { continue };
        let snapshot = handles.node.snapshot_at_once().await.map_err(node_failure)?;
        let key = format!("{FORMER}{old}");
        if snapshot.get(key.as_bytes()).await.map_err(node_failure)?.is_some() {
            commands.push(format!("`quorate name {given} {wanted}`"));
        }
    }
    Ok((!commands.is_empty()).then(|| {
        let finding = format!(
            "nodes from the restored backup still have their names, and with them their labels, \
             pinned applications and stores. To pass these on, run on the node that did the \
             restore: {}",
            commands.join(", ")
        );
        CheckDoc::warn("names", finding)
    }))
}

async fn in_registry(
    handles: &NodeHandles,
    card: Option<Card>,
    old: Id,
    new: Id,
) -> Result<(), Failure> {
    let registry = Registry::new(handles.node.cluster());
    let failed = |error| cluster_failure(handles, &error);
    if let Some(card) = card {
        let node: NodeId = new.0;
        registry.change_card(node, |own| *own = card).await.map_err(failed)?;
    }
    let view = registry.view().await.map_err(failed)?;
    let names: Vec<Name> = view.apps().map(|(name, _)| name.clone()).collect();
    for name in names {
        if let (Some(mut app), previous, _) = registry.app(&name).await.map_err(failed)?
            && replace_nodes(&mut app, &[(old, new)].into())
        {
            registry.put_app(&app, previous).await.map_err(failed)?;
        }
    }
    Ok(())
}
