//! Decides whether an application that is not running may start.
//!
//! The restore of a backup *holds* an application whose data may be outdated or missing. The hold outlasts a
//! removal, as the data does, and ends when other data is restored or an operator accepts this.

use alloc::format;
use alloc::string::String;

use quorate_apps::definition::release::Releases;
use quorate_apps::definition::release::undo::Obstacle;
use quorate_apps::record::deployment::release_key;
use quorate_apps::values::Name;
use quorate_cluster::client::{ClusterError, Connection};
use quorate_cluster::cluster::Read;

use crate::keys::{Condition, Keys};
use crate::{Error, Refusal, Registry};

/// Returns the key of an application's hold. Its value is the reason, with what to do.
#[must_use]
pub fn hold_key(app: &str) -> String {
    format!(".quorate/held/{app}")
}

/// Returns the reason for which an application is held, if it is.
pub async fn hold(cluster: &impl Connection, name: &Name) -> Result<Option<String>, ClusterError> {
    let (_, item) = cluster.get_key(&hold_key(name.as_str()), Read::Linearizable).await?;
    Ok(item.map(|item| String::from_utf8_lossy(&item.value).into_owned()))
}

/// Holds an application for a `reason`, or else ends its hold.
pub async fn set_hold(
    cluster: &impl Connection,
    name: &Name,
    reason: Option<&str>,
) -> Result<(), ClusterError> {
    let key = hold_key(name.as_str());
    match reason {
        Some(reason) => cluster.put_key(&key, reason.into(), Condition::Always).await.map(drop),
        None => cluster.delete_key(&key, Condition::Always).await.map(drop),
    }
}

/// Precedes every write that makes a stopped or removed application run.
pub async fn admit<C: Connection, E>(registry: &Registry<C>, name: &Name) -> Result<(), Error<E>> {
    if registry.app(name).await?.0.is_some_and(|app| !app.stopped) {
        return Ok(());
    }
    if let Some(reason) = hold(registry.cluster(), name).await? {
        return Err(Refusal::Held(reason).into());
    }
    bug!(undo_outlives_a_stop => return Ok(()));
    let keep = |all: &mut Releases| all.keep_changes(Obstacle::Stopped);
    Ok(registry.update(&release_key(name), keep).await?)
}
