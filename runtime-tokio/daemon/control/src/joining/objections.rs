//! Keeps a member that has lost its disk from founding a second cluster. The first member of a
//! `kubeadm` cluster lists only itself, so it cannot ask the others. They tell it instead.

use std::convert::Infallible;
use std::io;
use std::time::Duration;

use futures_util::future::join_all;
use quorate_core::bootstrap::{OBJECTION_INTERVAL_MS, Request};
use tokio::time::{sleep, timeout};
use tracing::trace;

use super::client;
use super::wire::{self, ROOM, SignedRequest, SignedResponse};
use crate::handles::NodeHandles;
use crate::joining_state::Joining;

/// Shorter than TCP's first retransmission, so that a machine that has just booted is reached soon.
const TIMEOUT: Duration = Duration::from_millis(700);

pub(super) async fn run(handles: &NodeHandles, joining: &Joining) -> Infallible {
    while let Some(policy) = &joining.config().policy {
        sleep(Duration::from_millis(OBJECTION_INTERVAL_MS)).await;
        let mut addresses = unreachable(handles).await.unwrap_or_default();
        // This fails on a node outside a cluster, which has no members to expect.
        addresses.extend(policy.awaited(&handles.node).await.unwrap_or_default());
        let attempts = addresses.iter().map(|it| timeout(TIMEOUT, object(handles, joining, it)));
        for error in join_all(attempts).await.into_iter().flatten().filter_map(Result::err) {
            trace!(%error, "no node answers at an unreachable member's address");
        }
    }
    std::future::pending().await
}

/// Returns the addresses of the cluster's unreachable members, or `None` if this node is stopping.
async fn unreachable(handles: &NodeHandles) -> Option<Vec<String>> {
    let mut members = handles.node.cluster().volatile_status().await.ok()?.members;
    members.retain(|member| !member.reachable);
    if members.is_empty() {
        return Some(Vec::new());
    }
    let mut contacts = handles.node.contacts().await.ok()?;
    contacts.retain(|contact| members.iter().any(|member| member.node == contact.node));
    Some(contacts.into_iter().map(|contact| contact.address).collect())
}

async fn object(handles: &NodeHandles, joining: &Joining, address: &str) -> io::Result<()> {
    let opened = joining.streams().open_any(&format!("{address}/{ROOM}")).await?;
    let Some((found, mut stream)) = opened else { return Ok(()) };
    if handles.node.standing(found).await.map_err(io::Error::other)?.is_some() {
        return Ok(());
    }
    let probe = client::sign(handles, joining, found, Request::Probe).await?;
    wire::write(&mut stream, &SignedRequest { is_objection: true, ..probe }).await?;
    wire::read::<SignedResponse>(&mut stream).await.map(drop)
}
