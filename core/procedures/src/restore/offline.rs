//! Replaces one database while the application runs nowhere.
//!
//! This node holds the application's lock, installs the new file, and then makes itself the only member of the
//! in-sync set. The other replicas quarantine their files, and copy the new one.

use quorate_apps::record::{Key, Synced, encode};
use quorate_apps::values::{Id, Name};
use quorate_cluster::client::{ClusterError, Connection};
use quorate_cluster::registry::Fence;

use super::admission::check_other_databases;
use crate::keys::{Condition, Keys};
use crate::{Error, Refusal, Registry};

/// One replica, and the application's lock that this node has taken for it.
pub trait LockedReplica {
    /// Why a step has failed.
    type Error;
    /// The new contents.
    type Prepared;

    /// Returns the lock's name and fencing token, if its lease is still valid.
    fn held_lock(&self) -> Option<Fence>;
    /// Writes the new contents beside the current ones, which may take long.
    async fn prepare(&mut self) -> Result<Self::Prepared, Self::Error>;
    /// Deletes them.
    fn discard(&mut self, prepared: Self::Prepared);
    /// Puts them in place. The replica then counts as lost, unless it is the only member of the in-sync set.
    async fn install(&mut self, prepared: Self::Prepared, token: u64) -> Result<(), Self::Error>;
}

/// Replaces `database`. It is unchanged after any error but [`Error::Unfinished`].
pub async fn replace<C: Connection, R: LockedReplica>(
    registry: &Registry<C>,
    name: &Name,
    database: &Name,
    replica: &mut R,
) -> Result<(), Error<R::Error>> {
    let me = registry.cluster().me();
    // This was checked before, but only the lock keeps a restore on another node from changing the answer.
    check_other_databases(&registry.view().await?, name, database, me)?;
    let prepared = replica.prepare().await.map_err(Error::Host)?;
    // Otherwise the program may have started, and may need this replica as it is.
    let Some(fence) = replica.held_lock() else {
        replica.discard(prepared);
        return Err(Refusal::LockLost.into());
    };
    let unfinished = |error: Error<R::Error>| Error::Unfinished(error.into());
    // The file comes first. Until the set is written, a crash loses only this replica.
    let installed = replica.install(prepared, fence.token).await;
    installed.map_err(|error| unfinished(Error::Host(error)))?;
    let written = become_only_replica(registry, name, database, fence).await;
    written.map_err(|error| unfinished(error.into()))
}

/// Makes this node the only member of the in-sync set, because no other has the database's new contents. The
/// application then starts nowhere else. `fence` is that of its lock.
pub async fn become_only_replica<C: Connection>(
    registry: &Registry<C>,
    name: &Name,
    database: &Name,
    fence: Fence,
) -> Result<(), ClusterError> {
    let me = Id(registry.cluster().me());
    let set = Synced::new(fence.token, me, [me].into());
    let key = Key::Database(name.clone(), database.clone()).text();
    let condition = Condition::Fence(fence);
    bug!(offline_restore_is_not_fenced => let condition = Condition::Always);
    registry.cluster().put_key(&key, encode(&set), condition).await.map(drop)
}
