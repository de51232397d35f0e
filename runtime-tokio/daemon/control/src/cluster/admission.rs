//! The checks that every cluster request passes before its handler. Its [`Properties`] say which apply.

use std::time::Duration;

use quorate_core::apps::record::{APPS, NODES, PLACER};
use quorate_core::apps::service::SERVICES;

use super::call::Call;
use super::{LEASES, condition, has_leader, incomplete};
use crate::declaration::Context;
use crate::handles::NodeHandles;
use crate::joining_state::Joining;
use crate::protocol::cluster::ReadDoc;
use crate::protocol::properties::{KeyChange, Properties, RegistryRead};
use crate::protocol::{Blob, Failure};
use crate::token::is_reserved;

/// How long a local read waits for the first leader after a start.
const ELECTION_WAIT: Duration = Duration::from_secs(2);

/// Refuses a request that must wait until the node has joined.
pub(crate) fn check_joined(joining: &Joining, properties: &Properties<'_>) -> Result<(), Failure> {
    if properties.founds_cluster && joining.is_etcd_member() {
        let message = "an etcd member founds a cluster only at its first start, or its clients \
                       could get a second one: see `quorate doctor`";
        return Err(Failure::refused(message));
    }

    let is_blocked = match properties.founds_cluster {
        // A node that is still joining may found a cluster only if no seed can have one.
        true => !joining.may_found_cluster(),
        // Lists and watches get the refusal that other families get.
        false => properties.is_pipelined && joining.is_alone(),
    };
    if is_blocked && let Some(progress) = joining.progress() {
        let message = format!("this node has not finished joining. It is {progress}");
        return Err(Failure::unreachable(message));
    }
    Ok(())
}

/// Refuses a change of a reserved key, new data on a full disk, what an external registry cannot do, and a
/// read that would mislead.
///
/// It never waits for a write, so pipelined writes keep their order.
pub(crate) async fn check(
    handles: &NodeHandles,
    timeout: Duration,
    properties: &Properties<'_>,
) -> Result<(), Failure> {
    let mut changes = properties.registry_changes.iter();
    if let Some((own, _)) = changes.find(|(key, change)| is_internal_change(&key.0, *change)) {
        return Err(refused(own));
    }
    if properties.registry_changes.iter().any(|(_, change)| *change == KeyChange::Set)
        && !handles.node.cluster().is_external()
    {
        handles.node.check_disk_space()?;
    }
    if let Err(instead) = properties.external_support
        && handles.node.cluster().is_external()
    {
        let message = format!("this node's registry is in etcd, so {instead}");
        return Err(Failure::refused(message).with("reason", "external_registry"));
    }

    match properties.registry_read {
        // Boxed, because every request of every family would otherwise have room for it.
        Some(read) => Box::pin(check_read(Context { handles, timeout }, read)).await,
        None => Ok(()),
    }
}

async fn check_read(context: Context<'_>, read: RegistryRead<'_>) -> Result<(), Failure> {
    check_replayed(context.handles, read.consistency).await?;

    let Some(prefix) = read.listed else { return Ok(()) };
    let call = Call::new(context);
    incomplete::check_listable(&call.cluster, prefix, read.consistency, |it| call.failed(&it)).await
}

/// Refuses a local read of a registry that is empty only because the log has not been applied yet.
pub(super) async fn check_replayed(handles: &NodeHandles, read: ReadDoc) -> Result<(), Failure> {
    let is_blank = |it: quorate_core::cluster::Status| it.awaits_replay() && it.keys == 0;
    if matches!(read, ReadDoc::Local)
        && handles.node.cluster().volatile_status().await.is_ok_and(is_blank)
        && !has_leader(handles, ELECTION_WAIT).await
    {
        return Err(Failure::unreachable(condition::NOT_REPLAYED));
    }
    Ok(())
}

/// Returns whether only Quorate itself may make this change to `key`. Clients may still delete
/// reserved keys that Quorate does not use, which earlier versions allowed them to write.
fn is_internal_change(key: &[u8], change: KeyChange) -> bool {
    let is_known = |own: &str| key.starts_with(own.as_bytes());
    [APPS, NODES, PLACER, SERVICES, LEASES].into_iter().any(is_known)
        || (change == KeyChange::Set && is_reserved(key))
}

fn refused(key: &Blob) -> Failure {
    let key = String::from_utf8_lossy(&key.0);
    let message = format!(
        "`{key}` is reserved, like all keys and lock names that begin with `.quorate/`: use \
         `quorate app`, `quorate node` or `quorate service` to change them"
    );
    Failure::refused(message)
}
