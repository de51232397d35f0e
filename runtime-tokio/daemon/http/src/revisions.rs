//! Watches the registry over server-sent events. An event's id is the revision of its change. If a
//! revision has several changes, those after the first are numbered: `57`, `57.2`. The ids are the
//! same on every node of the cluster.

use std::sync::Arc;
use std::time::Duration;

use axum::http::HeaderMap;
use axum::response::Response;
use quorate_core::watch::Pattern;
use quorate_runtime_tokio::task;
use serde::Deserialize;
use tokio::sync::mpsc;
use tokio::time::sleep;
use tokio_util::task::AbortOnDropHandle;
use tracing::debug;

use super::ApiState;
use super::events::{
    Disconnected, Events, KEEP_ALIVE_INTERVAL, QUEUE, WatchTarget, last_id, unknown_id,
};
use super::extract::QueryParams;
use super::problem::Problem;
use quorate_control::declaration::Request;
use quorate_control::execute::execute;
use quorate_control::operations::registry::Watch;
use quorate_control::protocol::cluster::{ChangeDoc, TargetDoc};
use quorate_control::protocol::{Blob, Code, Failure, Reply};

/// Timeout of the quorum read of the initial state.
const QUORUM_TIMEOUT: Duration = Duration::from_secs(5);

/// A client's position in a registry watch: it has the first `changes` changes of `revision`, and
/// all earlier revisions. Zero while the initial state is being sent.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct WatchPosition {
    revision: u64,
    changes: u64,
}

impl WatchPosition {
    fn read(id: &str) -> Option<WatchPosition> {
        let (revision, changes) = id.split_once('.').unwrap_or((id, "1"));
        Some(WatchPosition { revision: revision.parse().ok()?, changes: changes.parse().ok()? })
    }

    fn id(self) -> String {
        match self {
            WatchPosition { revision: 0, .. } => "0".to_owned(),
            WatchPosition { revision, changes: 1 } => revision.to_string(),
            WatchPosition { revision, changes } => format!("{revision}.{changes}"),
        }
    }

    /// Returns the position after one more change of `revision`.
    fn after(self, revision: u64) -> WatchPosition {
        let changes = if self.revision == revision { self.changes + 1 } else { 1 };
        WatchPosition { revision, changes }
    }
}

#[derive(Debug, Deserialize)]
pub(super) struct Since {
    from: Option<u64>,
}

/// Streams the current keys, then `live`, then every change. With `Last-Event-ID` or `from`,
/// streams the changes from that position instead. A `reset` event means that those changes are no
/// longer known, and that a full listing follows.
pub(super) async fn watch(
    state: ApiState,
    watched: WatchTarget,
    QueryParams(Since { from }): QueryParams<Since>,
    headers: HeaderMap,
) -> Result<Response, Problem> {
    let position = match last_id(&headers)? {
        Some(id) => Some(WatchPosition::read(id).ok_or_else(unknown_id)?),
        None => None,
    };
    let target = match &watched.pattern {
        Pattern::Key(key) => TargetDoc::Key(Blob(key.to_vec())),
        Pattern::Prefix(prefix) | Pattern::Glob(prefix) => TargetDoc::Prefix(Blob(prefix.to_vec())),
    };
    // On reconnection `Last-Event-ID` takes precedence over the original `from`.
    let start_revision = position.map(|position| position.revision).or(from);
    let mut changes = Changes::begin(&state, target, start_revision);
    let first = changes.next().await;
    let first = match first {
        Some(Reply::Failure(failure)) if !(position.is_some() && is_unknown(&failure)) => {
            return Err(failure.into());
        }
        first => first,
    };
    let (events, response) = Events::open(state, watched.caller.clone());
    drop(task::spawn(stream_changes((changes, first), position, (watched, events))));
    Ok(response)
}

/// Returns whether a watch failed because its starting revision was compacted or does not exist
/// yet.
fn is_unknown(failure: &Failure) -> bool {
    matches!(failure.code, Code::Stale | Code::NotFound)
}

/// A registry watch, received as control protocol replies.
struct Changes {
    api: ApiState,
    target: TargetDoc,
    replies: mpsc::Receiver<Reply>,
    _work: AbortOnDropHandle<()>,
}

impl Changes {
    fn begin(state: &ApiState, target: TargetDoc, from: Option<u64>) -> Changes {
        let (sender, replies) = mpsc::channel(QUEUE);
        let request = Request::within(QUORUM_TIMEOUT, Watch { target: target.clone(), from });
        let work = task::spawn(execute(Arc::clone(&state.handles), request, sender));
        Changes { api: state.clone(), target, replies, _work: AbortOnDropHandle::new(work) }
    }

    async fn next(&mut self) -> Option<Reply> {
        self.replies.recv().await
    }
}

async fn stream_changes(
    (mut changes, first): (Changes, Option<Reply>),
    resume_at: Option<WatchPosition>,
    (watched, mut events): (WatchTarget, Events),
) -> Result<(), Disconnected> {
    let (mut next, mut position) = (first, WatchPosition::default());
    let mut resume_at = resume_at.unwrap_or_default();
    loop {
        match next {
            Some(ref reply) if let Some(change) = reply.get::<ChangeDoc>() => {
                let id = match change {
                    ChangeDoc::Now(_) => Some(position),
                    // A reconnecting client keeps its position until the next change.
                    ChangeDoc::Live { .. } if resume_at.revision > 0 => None,
                    ChangeDoc::Live { from } => Some(WatchPosition { revision: *from, changes: 0 }),
                    ChangeDoc::Put { revision, .. }
                    | ChangeDoc::Deleted { revision, .. }
                    | ChangeDoc::Name { revision, .. } => Some(position.after(*revision)),
                };
                position = id.unwrap_or(position);
                let has = position.revision > 0
                    && position.revision == resume_at.revision
                    && position.changes <= resume_at.changes;
                let key = match change {
                    ChangeDoc::Now(item) | ChangeDoc::Put { item, .. } => Some(&item.key),
                    ChangeDoc::Deleted { key, .. } => Some(key),
                    ChangeDoc::Live { .. } | ChangeDoc::Name { .. } => None,
                };
                if !has && key.is_none_or(|key| watched.shows(&key.0)) {
                    events.send_reply(reply, id.map(WatchPosition::id)).await?;
                }
            }
            Some(Reply::Failure(failure)) if is_unknown(&failure) => {
                (position, resume_at) = (WatchPosition::default(), WatchPosition::default());
                events.reset(Some(position.id())).await?;
                changes = Changes::begin(&changes.api, changes.target.clone(), None);
            }
            // End the stream. The client reconnects, to this node or another, and receives the
            // error or resumes.
            end => {
                debug!(?end, "a registry watch ended");
                return Ok(());
            }
        }
        next = loop {
            tokio::select! {
                () = events.closed() => return Err(Disconnected),
                next = changes.next() => break next,
                () = sleep(KEEP_ALIVE_INTERVAL) => events.keep_alive(None).await?,
            }
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_id_is_a_revision_and_which_of_its_changes() {
        let first = WatchPosition::default().after(57);
        let second = first.after(57);
        assert_eq!([first, second, second.after(58)].map(WatchPosition::id), ["57", "57.2", "58"]);
        for position in [WatchPosition { revision: 9, changes: 0 }, first, second] {
            assert_eq!(WatchPosition::read(&position.id()), Some(position));
        }
        assert_eq!(WatchPosition::read("57.x"), None);
    }
}
