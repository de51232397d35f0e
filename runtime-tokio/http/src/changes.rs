//! What changes in a store. An event's id is its reader's place in the store, from which any node of the mesh goes on.

use axum::extract::State;
use axum::http::HeaderMap;
use axum::response::Response;
use quorate_runtime_tokio::node::read::Item;
use quorate_runtime_tokio::node::reader::{News, Position, Reader};
use quorate_runtime_tokio::node::watch::Update;
use tokio::time::sleep;
use tracing::debug;

use super::Front;
use super::events::{Events, Gone, QUIET, Watched, last_id, unknown_id};
use super::problem::Problem;
use quorate_control::failures::node_failure;
use quorate_control::protocol::Reply;

/// The longest event id. It comes back as one header line, of which nginx and Apache accept 8 KB.
const MAX_ID_BYTES: usize = 8_000;
/// A position without a bookmark: every node answers it with `reset` and a full listing.
const START_OVER: &str = "AAAAAAAA";

/// What stands there, `live`, and then every change; or what changed since the reader was last told. `reset` says that
/// this is not known any more, and that all that stands there follows.
pub(super) async fn watch(
    State(front): State<Front>,
    watched: Watched,
    headers: HeaderMap,
) -> Result<Response, Problem> {
    let from = last_id(&headers)?.map(str::parse).transpose().map_err(|_| unknown_id())?;
    let reader = front.hosted.node.read_on(watched.pattern.clone(), from).await;
    let reader = reader.map_err(node_failure)?;
    let (events, response) = Events::open(front, watched.caller.clone());
    drop(tokio::spawn(tell(reader, watched, events)));
    Ok(response)
}

async fn tell(mut reader: Reader, watched: Watched, mut events: Events) -> Result<(), Gone> {
    loop {
        let news = tokio::select! {
            () = events.closed() => return Err(Gone),
            news = reader.next() => news,
            () = sleep(QUIET) => {
                events.quiet(reader.position().as_ref().map(event_id)).await?;
                continue;
            }
        };
        let News { update, position } = match news {
            Ok(news) => news,
            Err(error) => {
                // The reader comes back, here or elsewhere, and is told more.
                debug!(%error, "a watch ends");
                return Ok(());
            }
        };
        let id = position.as_ref().map(event_id);
        match &update {
            Update::Lagged => events.reset(id).await?,
            Update::Now(Item { key, .. }) | Update::Changed { key, .. } if !watched.shows(key) => {}
            _ => events.tell(&Reply::Update(update.into()), id).await?,
        }
    }
}

fn event_id(position: &Position) -> String {
    bounded(position.to_string())
}

/// An id that is refused on reconnection ends a browser's `EventSource` for good, so a long one is replaced.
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
