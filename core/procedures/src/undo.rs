//! Takes back the changes of a release command that has failed or was interrupted, before any program starts.
//! [`quorate_apps::restore::undo`] has the rules.
//!
//! The attempt stays open until every in-sync replica has the restored data. After a crash or a failover in the
//! middle, the next start therefore restores all of it again.

use alloc::string::String;
use alloc::vec::Vec;

use quorate_apps::data::replicas::Replicas;
use quorate_apps::definition::release::Releases;
use quorate_apps::definition::release::undo::{Attempt, Obstacle, Stage};
use quorate_apps::record::Key;
use quorate_apps::record::deployment::release_key;
use quorate_apps::values::Name;
use quorate_cluster::client::{ClusterError, Connection};
use quorate_cluster::registry::Fence;

use crate::Registry;

/// This node's replicas of one application.
pub trait Parts {
    /// Why a step has failed.
    type Error: From<ClusterError>;
    /// An earlier state beside the current one. Dropping it deletes it.
    type Staged;

    /// Returns the names of those that are open.
    fn names(&self) -> Vec<Name>;
    /// Adds the current state of each to this node's history, once that has every acknowledged commit.
    async fn record_restore_point(&self) -> Result<(), Self::Error>;
    /// Prepares the state at a time, or returns the reason why it cannot.
    async fn stage(&self, part: &Name, at_ms: u64) -> Result<Self::Staged, String>;
    /// Puts it in place, as the primary under the fencing `token`.
    async fn swap(&self, staged: Self::Staged, token: u64) -> Result<(), Self::Error>;
    /// Waits until the in-sync replicas have every change. Fails once this node is not the primary.
    async fn replicated(&self, part: &Name) -> Result<(), Self::Error>;
}

/// Returns the fence of the application's lock.
pub(crate) fn fence(name: &Name, token: u64) -> Fence {
    Fence { name: Key::App(name.clone()).text().into(), token }
}

/// Gives a standby the means to undo the attempt that has begun at `began_ms`.
pub async fn prepare<C: Connection, P: Parts>(
    registry: &Registry<C>,
    parts: &P,
    name: &Name,
    began_ms: u64,
) -> Result<(), P::Error> {
    parts.record_restore_point().await?;
    let cluster = registry.cluster();
    let now_ms = cluster.wall().0;
    let add = |all: &mut Releases| {
        if let Some(attempt) = all.attempt.as_mut().filter(|it| it.began_ms == began_ms) {
            attempt.add_point(cluster.me(), &parts.names(), now_ms);
        }
    };
    Ok(registry.update(&release_key(name), add).await?)
}

/// Ends an open attempt, and returns how. The holder of the lock calls this before it lends any data to a program.
pub async fn settle<C: Connection, P: Parts>(
    registry: &Registry<C>,
    parts: &P,
    name: &Name,
    token: u64,
) -> Result<Option<Stage>, P::Error> {
    let key = release_key(name);
    let open = |all: &mut Releases| all.attempt.clone().filter(Attempt::is_open);
    // A standby may add its point meanwhile, and a delayed write of this node may let the command count as begun.
    while let Some(attempt) = registry.update(&key, open).await? {
        let obstacle = restore(registry, parts, (name, token), &attempt).await?.err();
        let end = |all: &mut Releases| {
            all.attempt.as_ref().filter(|it| **it == attempt)?;
            match obstacle.clone() {
                Some(why) => all.keep_changes(why),
                None => all.on_undone(),
            }
            all.attempt.as_ref().map(|it| it.stage.clone())
        };
        if let Some(stage) = registry.update_fenced(&key, Some(&fence(name, token)), end).await? {
            return Ok(Some(stage));
        }
    }
    Ok(None)
}

/// Changes nothing if there is an obstacle.
async fn restore<C: Connection, P: Parts>(
    registry: &Registry<C>,
    parts: &P,
    (name, token): (&Name, u64),
    attempt: &Attempt,
) -> Result<Result<(), Obstacle>, P::Error> {
    let me = registry.cluster().me();
    let view = registry.view_of(name).await?;
    let Some(app) = view.app(name) else { return Ok(Err(Obstacle::Stopped)) };
    // An operator's restore takes the replicas in this order too, so that neither waits for the other.
    let mut open = parts.names();
    let order = Vec::from_iter(app.definition.copy_order());
    open.sort_by_key(|part| order.iter().rev().position(|it| *it == part));
    let (at_ms, changed) = match attempt.plan(app, open.iter(), me) {
        Ok(plan) => plan,
        Err(obstacle) => return Ok(Err(obstacle)),
    };

    let mut all = Vec::new();
    for part in &changed {
        match parts.stage(part, at_ms).await {
            Ok(staged) => all.push(staged),
            Err(why) => return Ok(Err(Obstacle::Unreadable(why))),
        }
    }
    for staged in all {
        parts.swap(staged, token).await?;
    }

    bug!(undo_ends_before_replication => return Ok(Ok(())));
    let view = registry.view_of(name).await?;
    for part in changed {
        // A single replica's commits may wait for others that are not there.
        if Replicas::of(&view, name, part).in_sync().any(|node| node != me) {
            parts.replicated(part).await?;
        }
    }
    Ok(Ok(()))
}
