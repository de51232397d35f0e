//! Restores a whole backup into a running cluster that has nothing yet.
//!
//! 1. The revisions jump above those of the lost cluster, so that its fencing tokens are stale.
//! 2. The stores, the registry's keys and the secrets are written.
//! 3. Each application [arrives](super::new_app) and starts. One that fails does not keep the others down.
//! 4. Backups continue. Until then the location has none of this cluster, so that a second attempt on other
//!    servers still finds the original's.
//!
//! The [`Restoration`] in the registry lets a repeated restore do what is left. It never returns to step 2, whose
//! keys the applications may have changed.

use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;

use quorate_apps::record::encode;
use quorate_apps::values::{Id, Name};
use quorate_cluster::client::{ClusterError, Connection};
use quorate_cluster::cluster::{self, Read, Request};
use quorate_cluster::registry::{Command, Level, Refusal, Reply, kv};
use quorate_machine::NodeId;
use serde::{Deserialize, Serialize};

use super::new_app::{self, Arrival, SavedApps, other_owner};
use crate::keys::{Condition, Keys};
use crate::{Error, RETRY_MS, Registry};

/// The key of the [`Restoration`].
const KEY: &str = ".quorate/restored/cluster";
/// Maximum time for which this node may lag behind the leader's feature level, in milliseconds.
const LEVEL_TIMEOUT_MS: u64 = 10_000;

/// Identifies what is restored.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Source {
    /// The mesh that has made the backup.
    pub mesh: String,
    /// When it did.
    pub created_ms: u64,
    /// The time to which the applications' data goes back, unless it is the latest.
    pub at_ms: Option<u64>,
}

/// What a restore does next.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Stage {
    /// It writes the stores, keys and secrets.
    Contents,
    /// It brings the applications.
    Applications,
    /// Nothing but the applications that have failed.
    Finished,
}

/// The restore that has filled this cluster, or is filling it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Restoration {
    /// What it restores.
    pub source: Source,
    /// The node that performs it.
    pub node: Id,
    /// How far it is.
    pub stage: Stage,
}

/// A backup, and the cluster's stores.
pub trait SavedCluster: SavedApps {
    /// Identifies the backup.
    fn source(&self) -> Source;
    /// Returns a revision that no cluster with backups at the location has reached.
    fn first_revision(&self) -> u64;
    /// Returns the backup's applications.
    fn apps(&self) -> Vec<Name>;

    /// Fails if a store or the registry has users' keys.
    async fn check_no_keys(&self) -> Result<(), Self::Error>;
    /// Marks the main store as half restored, and writes the stores, keys and secrets. It can be repeated.
    async fn write_contents(&self) -> Result<(), Self::Error>;
    /// Removes that mark.
    async fn unmark(&self) -> Result<(), Self::Error>;
    /// Turns this cluster's backups on.
    async fn continue_backups(&self) -> Result<(), Self::Error>;
}

/// Why a restore has stopped. `E` is the error of its host.
#[derive(Debug)]
pub enum Obstacle<E> {
    /// The cluster has this application.
    HasApp(Name),
    /// The cluster is being restored from something else, or was.
    OtherRestore(Restoration),
    /// The restore has begun on this other member.
    ContinuesOn(NodeId),
    /// The registry cannot have revisions above the lost cluster's.
    RevisionIsTooHigh,
    /// A request to the registry has failed.
    Registry(ClusterError),
    /// A step of the host has failed.
    Host(E),
}

impl<E> From<ClusterError> for Obstacle<E> {
    fn from(error: ClusterError) -> Obstacle<E> {
        Obstacle::Registry(error)
    }
}

/// The result of each application's restore.
pub type Outcomes<E> = Vec<(Name, Result<Arrival, Error<E>>)>;

/// Returns the cluster's restoration with its revision, if it has one.
pub async fn load(cluster: &impl Connection) -> Result<Option<(Restoration, u64)>, ClusterError> {
    let Some(item) = cluster.get_key(KEY, Read::Linearizable).await?.1 else { return Ok(None) };
    let restoration = serde_json::from_slice(&item.value).map_err(|_| ClusterError::BadReply)?;
    Ok(Some((restoration, item.mod_revision)))
}

/// Returns the restoration that one of `source` would continue, or `None` if the cluster has no application.
pub async fn admit<C: Connection, E>(
    registry: &Registry<C>,
    source: &Source,
) -> Result<Option<(Restoration, u64)>, Obstacle<E>> {
    if let Some((begun, revision)) = load(registry.cluster()).await? {
        // Retention may have deleted the backup since, and any other of its mesh has the applications.
        let is_alike = begun.source.mesh == source.mesh && begun.source.at_ms == source.at_ms;
        return match begun.source == *source || is_alike && begun.stage != Stage::Contents {
            true => Ok(Some((begun, revision))),
            false => Err(Obstacle::OtherRestore(begun)),
        };
    }

    let view = registry.view().await?;
    let first = view.apps().map(|(name, _)| name).chain(view.unread()).next().cloned();
    first.map_or(Ok(None), |name| Err(Obstacle::HasApp(name)))
}

/// Restores the backup, or does what is left of that. The host must run one at a time on each node.
pub async fn restore<C: Connection, S: SavedCluster>(
    registry: &Registry<C>,
    saved: &S,
) -> Result<Outcomes<S::Error>, Obstacle<S::Error>> {
    let cluster = registry.cluster();
    let (mut own, mut revision) = begin(registry, saved).await?;

    let has_contents = own.stage != Stage::Contents;
    bug!(repeated_restore_rewrites_the_keys => let has_contents = own.stage == Stage::Finished);
    if !has_contents {
        saved.write_contents().await.map_err(Obstacle::Host)?;
        own.stage = Stage::Applications;
        revision = write(cluster, &own, revision).await?;
    }

    let mut outcomes = Vec::new();
    for name in saved.apps() {
        let outcome = new_app::restore(registry, saved, &name).await;
        outcomes.push((name, outcome));
    }

    if own.stage != Stage::Finished {
        saved.unmark().await.map_err(Obstacle::Host)?;
        saved.continue_backups().await.map_err(Obstacle::Host)?;
        own.stage = Stage::Finished;
        write(cluster, &own, revision).await?;
    }
    Ok(outcomes)
}

/// Makes this node the one that restores. Returns the restoration and its revision.
async fn begin<C: Connection, S: SavedCluster>(
    registry: &Registry<C>,
    saved: &S,
) -> Result<(Restoration, u64), Obstacle<S::Error>> {
    let cluster = registry.cluster();
    let node = Id(cluster.me());
    let (own, revision) = match admit::<C, S::Error>(registry, &saved.source()).await? {
        Some((done, revision)) if done.stage == Stage::Finished => return Ok((done, revision)),
        Some((begun, revision)) => {
            let other = other_owner(saved, node.0, Some(begun.node)).await;
            if let Some(other) = other.map_err(Obstacle::Host)? {
                return Err(Obstacle::ContinuesOn(other));
            }
            (Restoration { node, ..begun }, revision)
        }
        None => {
            saved.check_no_keys().await.map_err(Obstacle::Host)?;
            advance::<C, S::Error>(cluster, saved.first_revision()).await?;
            (Restoration { source: saved.source(), node, stage: Stage::Contents }, 0)
        }
    };
    let revision = write(cluster, &own, revision).await?;
    Ok((own, revision))
}

/// Raises the revisions, and so all later fencing tokens, to at least `first`.
async fn advance<C: Connection, E>(cluster: &C, first: u64) -> Result<(), Obstacle<E>> {
    bug!(restored_tokens_start_again => return Ok(()));
    cluster.request(Request::Upgrade { level: Level::V5.number() }).await?;
    let mut waited_ms = 0;
    loop {
        let advance = Command::Kv(Box::new(kv::Command::Advance(first)));
        match cluster.request(Request::Change(advance)).await {
            // The reply to such a command does not say whether it was refused, but its revision does.
            Ok(Reply::Done { revision }) if revision >= first => return Ok(()),
            Ok(_) => return Err(Obstacle::RevisionIsTooHigh),
            // A follower learns of the new level after the leader has answered.
            Err(ClusterError::Refused(cluster::Error::Refused(Refusal::Undecodable)))
                if waited_ms < LEVEL_TIMEOUT_MS =>
            {
                cluster.sleep(RETRY_MS).await;
                waited_ms += RETRY_MS;
            }
            Err(error) => return Err(error.into()),
        }
    }
}

async fn write(
    cluster: &impl Connection,
    restoration: &Restoration,
    previous: u64,
) -> Result<u64, ClusterError> {
    Ok(cluster.put_key(KEY, encode(restoration), Condition::Revision(previous)).await?.revision)
}
