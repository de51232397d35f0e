//! Locks and leader election over HTTP, for programs without a Quorate client library, such as a
//! script with `curl`.
//!
//! The client obtains a lease and uses it to campaign for a lock. The response arrives, with the
//! fencing token, once the client holds the lock. The client then renews the lease every third of
//! its TTL, and releases the lock with the token. It adds `?fence=NAME:TOKEN` to its writes, so
//! that they are rejected once the lock has another holder.

use std::time::Duration;

use axum::Extension;
use axum::body::Body;
use axum::response::Response;
use bytes::Bytes;
use quorate_runtime_tokio::node::cluster::{Happened, Target, WatchUpdate};
use schemars::JsonSchema;
use serde::Deserialize;
use tokio::time::sleep;

use super::ApiState;
use super::access::Caller;
use super::extract::{Key, LastSegment, QueryParams};
use super::half_close::Waiting;
use super::keys::document;
use super::problem::Problem;
use super::registry::{authorized_request, json_response, note_owner};
use quorate_control::operations::registry::{
    self, CampaignReply, KeepAlive, Name, QueuedDoc, Release, Revoke, Withdraw,
};
use quorate_control::protocol::{Blob, Code, Failure};

/// Maximum time a request waits for a lock, in milliseconds. A client can repeat the request
/// without losing its position in the queue.
const MAX_WAIT_MS: u64 = 10 * 60 * 1_000;
/// Default time a request waits for a lock, in milliseconds.
const DEFAULT_WAIT_MS: u64 = 30_000;
/// Interval between polls of a lock when it cannot be watched.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Grant {
    ttl_ms: u64,
}

#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Campaign {
    lease: u64,
    #[serde(default)]
    priority: u8,
    /// A value that is shown to clients that query the lock's holder.
    #[serde(default)]
    value: Blob,
    #[schemars(range(max = MAX_WAIT_MS))]
    wait_ms: Option<u64>,
}

/// The query of a lock release: the holder's fencing token, or a waiting candidate's lease.
#[derive(Debug, Deserialize)]
pub(super) struct ReleaseQuery {
    token: Option<u64>,
    lease: Option<u64>,
}

/// Grants a new lease.
pub(super) async fn grant(
    state: ApiState,
    caller: Caller,
    body: Body,
) -> Result<Response, Problem> {
    let Grant { ttl_ms } = document(body).await?;
    let granted = authorized_request(&state, &caller, registry::Grant { ttl_ms }).await?;
    note_owner(&state, &caller, granted.lease).await?;
    Ok(json_response(granted))
}

/// Renews a lease for its full TTL.
pub(super) async fn keep_alive(
    state: ApiState,
    caller: Caller,
    lease: LastSegment,
) -> Result<Response, Problem> {
    authorized_request(&state, &caller, KeepAlive { lease: number(&lease)? })
        .await
        .map(json_response)
}

/// Revokes a lease. Its keys are deleted, and its locks pass to the next candidates.
pub(super) async fn revoke(
    state: ApiState,
    caller: Caller,
    lease: LastSegment,
) -> Result<Response, Problem> {
    authorized_request(&state, &caller, Revoke { lease: number(&lease)? }).await.map(json_response)
}

/// Returns the holder of a lock.
pub(super) async fn holder(
    state: ApiState,
    caller: Caller,
    name: Key,
) -> Result<Response, Problem> {
    authorized_request(&state, &caller, Name { name: name.blob() }).await.map(json_response)
}

/// Waits until the lease holds the lock, renewing the lease for as long as the client stays
/// connected. A timeout is an error response, so that a script cannot mistake it for acquiring the
/// lock.
pub(super) async fn campaign(
    state: ApiState,
    Extension(waiting): Extension<Waiting>,
    caller: Caller,
    name: Key,
    body: Body,
) -> Result<Response, Problem> {
    let Campaign { lease, priority, value, wait_ms } = document(body).await?;
    let wait_ms = wait_ms.unwrap_or(DEFAULT_WAIT_MS);
    if wait_ms > MAX_WAIT_MS {
        let message = format!(
            "`wait_ms` must be at most {MAX_WAIT_MS}; repeat the request to wait longer, and \
                 the lease keeps its position in the queue"
        );
        return Err(Problem::usage(message));
    }
    // Campaigning is idempotent: repeating it only returns the current state.
    let campaign = registry::Campaign { name: name.blob(), lease, priority, value };
    let mut answer = authorized_request(&state, &caller, campaign.clone()).await?;
    let acquired = async {
        while let CampaignReply::Queued(QueuedDoc { revision, .. }) = answer {
            waiting.set(true);
            caller.while_valid(&state, wait_for_grant(&state, &name, lease, revision + 1)).await?;
            answer = authorized_request(&state, &caller, campaign.clone()).await?;
        }
        Ok(json_response(answer))
    };
    tokio::select! {
        biased;
        acquired = acquired => acquired,
        lost = renew_until_failure(&state, &caller, lease) => Err(lost),
        () = sleep(Duration::from_millis(wait_ms)) => {
            let name = String::from_utf8_lossy(&name.0);
            let message = format!(
                "`{name}` still has another holder after {wait_ms} ms; lease {lease} stays in the \
                 queue until it expires or is revoked"
            );
            Err(Failure::new(Code::TimedOut, message).into())
        }
    }
}

/// Releases a lock, or withdraws from its queue.
pub(super) async fn resign(
    state: ApiState,
    caller: Caller,
    name: Key,
    QueryParams(by): QueryParams<ReleaseQuery>,
) -> Result<Response, Problem> {
    let name = name.blob();
    let done = match (by.token, by.lease) {
        (Some(token), None) => authorized_request(&state, &caller, Release { name, token }).await,
        (None, Some(lease)) => authorized_request(&state, &caller, Withdraw { name, lease }).await,
        _ => {
            let message =
                "specify either `?token=` to release a lock, or `?lease=` to leave its queue";
            return Err(Problem::usage(message));
        }
    };
    done.map(json_response)
}

/// Watches from revision `from` until the lock is granted to the lease. If the lock cannot be
/// watched, sleeps for one poll interval instead.
async fn wait_for_grant(state: &ApiState, name: &Key, lease: u64, from: u64) {
    let is_its = |change: &Happened| matches!(change, Happened::Name { holder: Some(holder), .. } if holder.lease == lease);
    let name = Target::Name(Bytes::from(name.0.clone()));
    if let Ok(mut watch) = state.handles.node.cluster().watch(name, Some(from)).await {
        loop {
            match watch.next().await {
                Ok(WatchUpdate::Changed { changes, .. }) if changes.iter().any(is_its) => return,
                Ok(WatchUpdate::Began { .. } | WatchUpdate::Changed { .. }) => {}
                Ok(WatchUpdate::Compacted { .. } | WatchUpdate::Ended(_)) | Err(_) => break,
            }
        }
    }
    sleep(POLL_INTERVAL).await;
}

/// Renews a lease until a renewal fails or the caller's token becomes invalid, and returns that
/// error.
async fn renew_until_failure(state: &ApiState, caller: &Caller, lease: u64) -> Problem {
    loop {
        if let Err(problem) = caller.revalidate(state).await {
            return problem;
        }
        match authorized_request(state, caller, KeepAlive { lease }).await {
            Ok(renewed) => sleep(Duration::from_millis(renewed.ttl_ms / 3)).await,
            Err(problem) => return problem,
        }
    }
}

fn number(LastSegment(lease): &LastSegment) -> Result<u64, Problem> {
    lease.parse().map_err(|_| Problem::usage("a lease id must be a number"))
}
