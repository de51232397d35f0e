//! Watches a store over server-sent events. Each event's id is a bookmark, from which any node of
//! the mesh can resume the watch.

use axum::http::HeaderMap;
use axum::response::Response;
use quorate_runtime_tokio::node::read::Item;
use quorate_runtime_tokio::node::reader::{Position, Reader, ReaderUpdate};
use quorate_runtime_tokio::node::watch::Update;
use quorate_runtime_tokio::task;
use tokio::time::sleep;
use tracing::debug;

use super::ApiState;
use super::events::{Disconnected, Events, KEEP_ALIVE_INTERVAL, WatchTarget, last_id, unknown_id};
use super::problem::Problem;
use quorate_control::protocol::{Reply, UpdateDoc};
use quorate_control::reading::check_complete;

/// Maximum length of an event id, in bytes. The client sends it back as one header line, which
/// nginx and Apache limit to 8 KB.
const MAX_ID_BYTES: usize = 8_000;
/// A position without a bookmark: every node answers it with `reset` and a full listing.
const START_OVER: &str = "AAAAAAAA";

/// Streams the current values, then `live`, then every change. With `Last-Event-ID`, streams the
/// changes since that event instead. A `reset` event means that those changes are no longer known,
/// and that a full listing follows.
pub(super) async fn watch(
    state: ApiState,
    watched: WatchTarget,
    headers: HeaderMap,
) -> Result<Response, Problem> {
    let from = last_id(&headers)?.map(str::parse).transpose().map_err(|_| unknown_id())?;
    check_complete(&state.handles.node).await?;
    let reader = state.handles.node.read_on(watched.pattern.clone(), from).await?;
    let (events, response) = Events::open(state, watched.caller.clone());
    drop(task::spawn(stream_updates(reader, watched, events)));
    Ok(response)
}

async fn stream_updates(
    mut reader: Reader,
    watched: WatchTarget,
    mut events: Events,
) -> Result<(), Disconnected> {
    loop {
        let news = tokio::select! {
            () = events.closed() => return Err(Disconnected),
            news = reader.next() => news,
            () = sleep(KEEP_ALIVE_INTERVAL) => {
                events.keep_alive(reader.position().as_ref().map(event_id)).await?;
                continue;
            }
        };
        let ReaderUpdate { update, position } = match news {
            Ok(news) => news,
            Err(error) => {
                // End the stream. The client reconnects, to this node or another, and receives the
                // error or resumes.
                debug!(%error, "a watch ended");
                return Ok(());
            }
        };
        let id = position.as_ref().map(event_id);
        match &update {
            Update::Lagged => events.reset(id).await?,
            Update::Now(Item { key, .. }) | Update::Changed { key, .. } if !watched.shows(key) => {}
            _ => {
                let reply = Reply::Document(Box::new(UpdateDoc::from(update)));
                events.send_reply(&reply, id).await?;
            }
        }
    }
}

fn event_id(position: &Position) -> String {
    bounded(position.to_string())
}

/// Replaces an overlong event id with `START_OVER`. A browser's `EventSource` gives up permanently
/// if its id is refused on reconnection.
fn bounded(id: String) -> String {
    if id.len() <= MAX_ID_BYTES { id } else { START_OVER.to_owned() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_overlong_id_becomes_a_valid_short_one() {
        let id = bounded("A".repeat(MAX_ID_BYTES + 1));
        assert!(id.len() < 16 && id.parse::<Position>().is_ok(), "{id}");
        assert_eq!(bounded("A".repeat(MAX_ID_BYTES)).len(), MAX_ID_BYTES);
    }
}
