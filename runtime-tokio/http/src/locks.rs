//! Locks and leaders for programs that have no library of ours: a script with `curl` holds one so.
//!
//! It is granted a lease, and campaigns for a name with it. The answer comes once it holds the name, with the fencing
//! token. From then on it keeps the lease alive, every third of its time, and gives the name back by the token. What it
//! writes meanwhile it writes with `?fence=NAME:TOKEN`, so that nothing of it counts once the name is another's.

use std::time::Duration;

use axum::Extension;
use axum::body::Body;
use axum::extract::State;
use axum::response::Response;
use bytes::Bytes;
use quorate_runtime_tokio::node::cluster::{Happened, Target, WatchUpdate};
use serde::Deserialize;
use tokio::time::sleep;

use super::Front;
use super::access::Caller;
use super::hangup::Waiting;
use super::keys::document;
use super::place::{Besides, Key, Last};
use super::problem::Problem;
use super::registry::{ask, note_owner, said};
use quorate_control::protocol::cluster::{Answer, Ask};
use quorate_control::protocol::{Blob, Code, Failure};

/// The longest that a request waits for a name; who wants to wait longer asks again, and keeps its place.
const MAX_WAIT_MS: u64 = 10 * 60 * 1_000;
/// Unless it says for how long.
const WAIT_MS: u64 = 30_000;
/// Where no watch tells when a name changes hands, it is asked for so often.
const LOOK_AGAIN: Duration = Duration::from_secs(1);

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Grant {
    ttl_ms: u64,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Campaign {
    lease: u64,
    #[serde(default)]
    priority: u8,
    /// For whoever looks up the holder.
    #[serde(default)]
    value: Blob,
    wait_ms: Option<u64>,
}

/// By what a name is given back: the token of who holds it, or the lease of who waits for it.
#[derive(Debug, Deserialize)]
pub(super) struct By {
    token: Option<u64>,
    lease: Option<u64>,
}

/// A new lease.
pub(super) async fn grant(
    State(front): State<Front>,
    caller: Caller,
    body: Body,
) -> Result<Response, Problem> {
    let Grant { ttl_ms } = document(body).await?;
    let answer = ask(&front, &caller, Ask::Grant { ttl_ms }).await?;
    if let Answer::Granted { lease, .. } = answer {
        note_owner(&front, &caller, lease).await?;
    }
    Ok(said(answer))
}

/// A lease goes on for its time once more.
pub(super) async fn keep_alive(
    State(front): State<Front>,
    caller: Caller,
    lease: Last,
) -> Result<Response, Problem> {
    ask(&front, &caller, Ask::KeepAlive { lease: number(&lease)? }).await.map(said)
}

/// A lease ends, and with it what hangs on it: its keys go, and its names are the next one's.
pub(super) async fn revoke(
    State(front): State<Front>,
    caller: Caller,
    lease: Last,
) -> Result<Response, Problem> {
    ask(&front, &caller, Ask::Revoke { lease: number(&lease)? }).await.map(said)
}

/// Who holds a name.
pub(super) async fn holder(
    State(front): State<Front>,
    caller: Caller,
    name: Key,
) -> Result<Response, Problem> {
    ask(&front, &caller, Ask::Name { name: name.blob() }).await.map(said)
}

/// Waits until the name is the lease's, which goes on as long as whoever asks is there. It is a failure if the name is
/// still another's then: a script that goes on regardless must not take it for its own.
pub(super) async fn campaign(
    State(front): State<Front>,
    Extension(waiting): Extension<Waiting>,
    caller: Caller,
    name: Key,
    body: Body,
) -> Result<Response, Problem> {
    let Campaign { lease, priority, value, wait_ms } = document(body).await?;
    let wait_ms = wait_ms.unwrap_or(WAIT_MS);
    if wait_ms > MAX_WAIT_MS {
        let message =
            format!("`wait_ms` is {MAX_WAIT_MS} at most; asked again, a lease keeps its place");
        return Err(Problem::usage(message));
    }
    // Asked again, it changes nothing and says how things are.
    let campaign = Ask::Campaign { name: name.blob(), lease, priority, value };
    let mut stand = ask(&front, &caller, campaign.clone()).await?;
    let held = async {
        while let Answer::Queued { revision, .. } = stand {
            waiting.set(true);
            changes_hands(&front, &name, lease, revision + 1).await;
            stand = ask(&front, &caller, campaign.clone()).await?;
        }
        Ok(said(stand))
    };
    tokio::select! {
        biased;
        held = held => held,
        lost = keep(&front, &caller, lease) => Err(lost),
        () = sleep(Duration::from_millis(wait_ms)) => {
            let name = String::from_utf8_lossy(&name.0);
            let message = format!(
                "`{name}` is still another's after {wait_ms} ms; the lease {lease} keeps its place until it ends"
            );
            Err(Failure::new(Code::TimedOut, message).into())
        }
    }
}

/// Gives a name back, or waits for it no longer.
pub(super) async fn resign(
    State(front): State<Front>,
    caller: Caller,
    name: Key,
    Besides(by): Besides<By>,
) -> Result<Response, Problem> {
    let name = name.blob();
    let resign = match (by.token, by.lease) {
        (Some(token), None) => Ask::Release { name, token },
        (None, Some(lease)) => Ask::Withdraw { name, lease },
        _ => {
            let message =
                "who holds a name gives it back with `?token=`, who waits for it with `?lease=`";
            return Err(Problem::usage(message));
        }
    };
    ask(&front, &caller, resign).await.map(said)
}

/// Waits until the name is the lease's, from a revision on; or for a moment, where that cannot be watched.
async fn changes_hands(front: &Front, name: &Key, lease: u64, from: u64) {
    let is_its = |change: &Happened| matches!(change, Happened::Name { holder: Some(holder), .. } if holder.lease == lease);
    let name = Target::Name(Bytes::from(name.0.clone()));
    if let Ok(mut watch) = front.hosted.node.cluster().watch(name, Some(from)).await {
        loop {
            match watch.next().await {
                Ok(WatchUpdate::Changed { changes, .. }) if changes.iter().any(is_its) => return,
                Ok(WatchUpdate::Began { .. } | WatchUpdate::Changed { .. }) => {}
                Ok(WatchUpdate::Compacted { .. } | WatchUpdate::Ended(_)) | Err(_) => break,
            }
        }
    }
    sleep(LOOK_AGAIN).await;
}

/// Keeps a lease alive until that fails, or its caller may no more.
async fn keep(front: &Front, caller: &Caller, lease: u64) -> Problem {
    loop {
        if let Err(problem) = caller.lasts(front).await {
            return problem;
        }
        match ask(front, caller, Ask::KeepAlive { lease }).await {
            Ok(Answer::Renewed { ttl_ms, .. }) => sleep(Duration::from_millis(ttl_ms / 3)).await,
            Ok(other) => unreachable!("not what a renewal answers: {other:?}"),
            Err(problem) => return problem,
        }
    }
}

fn number(Last(lease): &Last) -> Result<u64, Problem> {
    lease.parse().map_err(|_| Problem::usage("a lease is a number"))
}
