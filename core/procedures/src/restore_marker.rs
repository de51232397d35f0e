//! Marks an application in the registry while a restore replaces its databases one by one. No supervisor
//! starts a marked application, so no program sees a mix of restored and current databases.

use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;

use quorate_apps::record::deployment::restoring_key;
use quorate_apps::values::Name;
use quorate_cluster::client::{ClusterError, Connection};
use quorate_cluster::cluster::Read;

use crate::keys::{Condition, Keys, Written, conflict};
use crate::{Error, RETRY_MS};

/// Maximum number of attempts to remove a mark. An election must not undo a restore that is complete.
const MAX_ATTEMPTS: u32 = 10;

/// Returns whether a restore of the application has begun, and has not ended.
pub async fn is_marked(
    cluster: &impl Connection,
    name: &Name,
    read: Read,
) -> Result<bool, ClusterError> {
    Ok(cluster.get_key(&restoring_key(name), read).await?.1.is_some())
}

/// How a restore has failed.
#[derive(Debug)]
pub(crate) enum Failed<E> {
    /// Every database is known to be as it was.
    Unchanged(Error<E>),
    /// Some may have been replaced.
    Halfway(Error<E>),
}

/// One restore's mark. The key outlasts this value, and the node.
#[derive(Debug)]
pub(crate) struct Mark {
    key: String,
    written: Written,
}

impl Mark {
    pub(crate) async fn set(cluster: &impl Connection, name: &Name) -> Result<Mark, ClusterError> {
        let key = restoring_key(name);
        let written = cluster.put_key(&key, Vec::new(), Condition::Always).await?;
        Ok(Mark { key, written })
    }

    /// Removes the mark unless the databases may be mixed, and returns the restore's result.
    pub(crate) async fn end<E>(
        self,
        cluster: &impl Connection,
        result: Result<(), Failed<E>>,
    ) -> Result<(), Error<E>> {
        let unfinished = |error| Error::Unfinished(Box::new(error));
        // A mark that this restore has found says that an earlier one has left them mixed.
        let was_whole = self.written.is_new_key;
        bug!(earlier_mark_is_abandoned => let was_whole = true);
        let result = match result {
            Ok(()) => Ok(()),
            Err(Failed::Unchanged(error)) if was_whole => Err(error),
            Err(Failed::Unchanged(error) | Failed::Halfway(error)) => {
                return Err(unfinished(error));
            }
        };
        self.remove(cluster).await.map_err(|error| unfinished(error.into()))?;
        result
    }

    /// Fails if another restore has begun since, because only that one knows when it is complete.
    async fn remove(&self, cluster: &impl Connection) -> Result<(), ClusterError> {
        let mut attempts = 0;
        loop {
            let own = Condition::Revision(self.written.revision);
            let Err(error) = cluster.delete_key(&self.key, own).await else { return Ok(()) };
            attempts += 1;
            match conflict(&error) {
                // The answer to an earlier attempt was lost.
                Some(0) => return Ok(()),
                None if attempts < MAX_ATTEMPTS => cluster.sleep(RETRY_MS).await,
                _ => return Err(error),
            }
        }
    }
}
