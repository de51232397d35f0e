//! Decides which node backs up what, while the cluster's backups are on.

use alloc::collections::BTreeSet;

use quorate_apps::data::replicas::Replicas;
use quorate_apps::record::{RESTORING, State, View};
use quorate_apps::values::Name;
use quorate_cluster::client::{ClusterError, Connection};
use quorate_cluster::cluster::Read;
use quorate_machine::NodeId;

use crate::keys::Keys;
use crate::start::hold_key;

/// The lock whose holder backs up everything but the applications' data.
pub const LOCK: &str = ".quorate/backups/writer";
/// How long an application may be [unready](Duty::Unready) before its replica is read. Most are only
/// being deployed or moved, and their next primary takes a snapshot anyway.
pub const UNREADY_GRACE_MS: u64 = 30_000;

/// How a node backs up an application's data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Duty {
    /// It is the ready primary, and [ships](super::shipping) each change.
    Ship,
    /// The application is stopped, so one snapshot lasts.
    Stopped,
    /// The application is not ready anywhere, but may still write.
    Unready,
}

/// Returns whether every member takes backups, and so needs every secret. Otherwise only the nodes that
/// run applications do, which have the secrets anyway.
#[must_use]
pub fn falls_to_all(view: &View) -> bool {
    view.apps().next().is_none() && !view.has_running_nodes()
}

/// Returns whether this cluster has data of the application: it has databases, has run, and is not
/// another zone's.
#[must_use]
pub fn has_data(view: &View, name: &Name) -> bool {
    let Some(app) = view.app(name) else { return false };
    app.zone.as_ref().is_none_or(|zone| zone.owns())
        && app.definition.copy_order().any(|database| view.synced(name, database).is_some())
}

/// Returns the applications that are held or half restored. Their data must not become the latest backup.
pub async fn withheld(
    cluster: &impl Connection,
    read: Read,
) -> Result<BTreeSet<Name>, ClusterError> {
    let mut names = BTreeSet::new();
    for prefix in [RESTORING, &hold_key("")] {
        let (_, items) = cluster.list_keys(prefix, read).await?;
        let texts =
            items.iter().filter_map(|it| core::str::from_utf8(&it.key[prefix.len()..]).ok());
        names.extend(texts.filter_map(|it| it.parse::<Name>().ok()));
    }
    Ok(names)
}

/// Returns what `me` does for an application that is not [`withheld`]. It needs no lock: two snapshots
/// at once do no harm.
#[must_use]
pub fn of(view: &View, name: &Name, me: NodeId, is_ready_here: bool) -> Option<Duty> {
    let app = view.app(name).filter(|_| has_data(view, name))?;
    if is_ready_here {
        return Some(Duty::Ship);
    }
    if view.reports(name).any(|(_, report)| report.state == State::Ready) {
        return None;
    }

    let database = app.definition.copy_order().find(|it| view.synced(name, it).is_some())?;
    let replicas = Replicas::of(view, name, database);
    let mut candidates = replicas.primary().into_iter().chain(replicas.in_sync());
    if candidates.find(|node| view.is_up(*node)) != Some(me) {
        return None;
    }
    let is_at_rest = app.stopped && !view.reports(name).any(|(_, report)| report.is_at_work());
    Some(if is_at_rest { Duty::Stopped } else { Duty::Unready })
}
