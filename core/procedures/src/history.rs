//! Decides whether a replica's state may go into its point-in-time history as the present one.

use quorate_apps::record::Synced;
use quorate_apps::values::Id;
use quorate_cluster::client::Connection;
use quorate_cluster::cluster::Read;

use crate::keys::Keys;

/// Returns the replica's position if it has every commit that was acknowledged before this call.
///
/// `key` is that of the in-sync set. `position` returns the replica's position if it takes itself for a member.
pub async fn current_position<P, F: Future<Output = Option<P>>>(
    cluster: &impl Connection,
    key: &str,
    position: impl Fn() -> F,
) -> Option<P> {
    // This only saves the read.
    position().await?;
    // A replica that is cut off does not learn that it was removed from the set, and neither does its node.
    let read = Read::Linearizable;
    bug!(history_trusts_the_local_registry => let read = Read::Local);
    let (_, item) = cluster.get_key(key, read).await.ok()?;
    let set: Synced = serde_json::from_slice(&item?.value).ok()?;
    // The replica may have caught up and joined the set since the first look, so its position is read again.
    position().await.filter(|_| set.members.contains(&Id(cluster.me())))
}
