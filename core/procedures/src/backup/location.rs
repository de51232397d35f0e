//! Reads and prunes the location of an application's snapshots, while other nodes may be adding to it.

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;

use quorate_apps::definition::snapshots::{Pruning, Snapshots, Stored};
use quorate_repository::{Standing, expired};

/// A repository with snapshots and their increments.
pub trait Location {
    /// Why a request has failed.
    type Error;
    /// Describes a snapshot.
    type Manifest;
    /// The result of deleting snapshots.
    type Deleted;

    /// Returns what a manifest says, which includes nothing about increments.
    fn summary(manifest: &Self::Manifest) -> Stored;
    /// Returns the readable manifests and the ids of the damaged ones, each in the order of the ids.
    async fn list(&self) -> Result<(Vec<Self::Manifest>, Vec<String>), Self::Error>;
    /// Returns the number of the last increment, by the id of each snapshot that has one.
    async fn last_increments(&self) -> Result<BTreeMap<String, u64>, Self::Error>;
    /// Returns the time of an increment, unless it is damaged or missing.
    async fn increment_ms(&self, id: &str, number: u64) -> Result<Option<u64>, Self::Error>;
    /// Compares each snapshot with `own`, and looks for its chunks.
    async fn standings(
        &self,
        all: &[Self::Manifest],
        own: &Self::Manifest,
    ) -> Result<Vec<Standing>, Self::Error>;
    /// Deletes the increments of these snapshots, the last one first.
    async fn delete_increments(&self, ids: &[String]) -> Result<(), Self::Error>;
    /// Deletes these snapshots with their increments.
    async fn delete(&self, ids: Vec<String>) -> Result<Self::Deleted, Self::Error>;
}

/// Deletes expired snapshots and unneeded increments, now that the caller has stored `latest`.
/// Returns `None` if no snapshot has expired.
pub async fn prune<L: Location>(
    location: &L,
    settings: &Snapshots,
    latest: &Stored,
) -> Result<Option<L::Deleted>, L::Error> {
    // A snapshot precedes its increments. So in this order, one that is not listed has been deleted.
    let shipped = location.last_increments().await?;
    let (manifests, damaged) = location.list().await?;
    bug!(increments_are_listed_last => let shipped = location.last_increments().await?);
    let all: Vec<Stored> = manifests.iter().map(L::summary).collect();
    let position = |id: &String| all.iter().position(|it| it.id == *id);
    // A later snapshot's retention may have deleted it.
    let Some(own) = position(&latest.id) else { return Ok(None) };
    let standings = location.standings(&manifests, &manifests[own]).await?;
    // The policy proposes, but only what `latest` replaces is deleted.
    let select = |kind: fn(Pruning) -> Vec<String>| -> Vec<String> {
        let policy = |some: &[usize]| {
            let some: Vec<Stored> = some.iter().map(|at| all[*at].clone()).collect();
            let ids = kind(settings.prune(latest, [], (&some, &[])));
            ids.iter().filter_map(position).collect()
        };
        expired(&standings, own, policy).into_iter().map(|at| all[at].id.clone()).collect()
    };
    let mut increments = settings.prune(latest, shipped.into_keys(), (&all, &damaged)).increments;
    // Of these, only the orphans need no replacement.
    increments.retain(|id| position(id).is_none());
    increments.extend(select(|it| it.increments));
    let snapshots = select(|it| it.snapshots);
    location.delete_increments(&increments).await?;
    if snapshots.is_empty() {
        return Ok(None);
    }
    location.delete(snapshots).await.map(Some)
}

/// Returns the summary of each snapshot with the time of its last increment, and their number.
pub async fn describe_chains<L: Location>(
    location: &L,
    manifests: &[L::Manifest],
) -> Result<Vec<(Stored, u64)>, L::Error> {
    let last = location.last_increments().await?;
    let mut chains = Vec::new();
    for manifest in manifests {
        let mut stored = L::summary(manifest);
        let count = last.get(&stored.id).copied();
        if let Some(count) = count {
            // A restore reports a damaged increment, and must not prefer an older snapshot instead.
            let at_ms = location.increment_ms(&stored.id, count).await?;
            stored.shipped_ms = Some(at_ms.unwrap_or(stored.created_ms));
        }
        chains.push((stored, count.unwrap_or(0)));
    }
    Ok(chains)
}

/// Where the newest data at a location is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Newest {
    /// There is no snapshot.
    Nowhere,
    /// This snapshot and its increments have it.
    In(Stored),
    /// The snapshot with this id may have it, but cannot be read.
    Damaged(String),
}

/// Finds the snapshot of any mesh whose data reaches the latest time.
pub async fn find_newest<L: Location>(location: &L) -> Result<Newest, L::Error> {
    let (manifests, mut damaged) = location.list().await?;
    let last_readable = manifests.last().map(|it| L::summary(it).id);
    if let Some(id) = damaged.pop().filter(|id| Some(id) > last_readable.as_ref()) {
        return Ok(Newest::Damaged(id));
    }
    let chains = describe_chains(location, &manifests).await?;
    let mut all = chains.into_iter().map(|(stored, _)| stored);
    bug!(last_snapshot_counts_as_newest => return Ok(all.next_back().map_or(Newest::Nowhere, Newest::In)));
    Ok(all.max_by_key(Stored::reaches_ms).map_or(Newest::Nowhere, Newest::In))
}
