//! Sends and receives the [requests between zones](quorate_core::supervisor::protocol). Each
//! has its own stream to an endpoint of the other node.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use quorate_core::apps::zone::Gate;
use quorate_core::machine::NodeId;
use quorate_core::supervisor::Output;
use quorate_core::supervisor::protocol::{REQUEST_TIMEOUT_MS, Trailer, ZoneRequest, ZoneResponse};
use quorate_runtime_tokio::net::streams::{Stream, Streams};
use tokio::io::AsyncReadExt;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::time::timeout;
use tokio_util::task::AbortOnDropHandle;
use tracing::debug;

use crate::databases::Database;
use crate::framing::{read_message, write_messages};

/// The endpoint for requests between zones.
const ROOM: &str = "zones";
/// Maximum size of a message, in bytes. It must fit the largest possible definition.
const MAX_MESSAGE_BYTES: usize = 1 << 20;
/// Maximum number of streams served concurrently. Further ones are closed.
const MAX_STREAMS: usize = 64;
const REQUEST_TIMEOUT: Duration = Duration::from_millis(REQUEST_TIMEOUT_MS);
/// Timeout for transferring a database's pages between zones.
pub(super) const PAGES_TIMEOUT: Duration = Duration::from_secs(3_600);

/// The stream of a request that waits for its answer.
#[derive(Debug)]
pub(crate) struct IncomingRequest {
    stream: Stream,
    permit: OwnedSemaphorePermit,
}

type Received = (NodeId, Box<ZoneRequest>, IncomingRequest);

/// Receives requests, each with its sender, until the returned handle is dropped.
pub(crate) fn listen(streams: &Streams) -> (mpsc::Receiver<Received>, AbortOnDropHandle<()>) {
    let (mut incoming, (sender, requests)) = (streams.listen(ROOM), mpsc::channel(MAX_STREAMS));
    let permits = Arc::new(Semaphore::new(MAX_STREAMS));
    let accept = async move {
        while let Some((peer, mut stream)) = incoming.next().await {
            let Ok(permit) = Arc::clone(&permits).try_acquire_owned() else { continue };
            let sender = sender.clone();
            spawn_logged(async move {
                let read = read_message(&mut stream, MAX_MESSAGE_BYTES);
                let request = timeout(REQUEST_TIMEOUT, read).await??;
                let _ = sender.send((peer, request, IncomingRequest { stream, permit })).await;
                Ok(())
            });
        }
    };
    (requests, AbortOnDropHandle::new(tokio::spawn(accept)))
}

fn spawn_logged(serve: impl Future<Output = io::Result<()>> + Send + 'static) {
    tokio::spawn(async move {
        if let Err(error) = serve.await {
            debug!(%error, "cannot answer a node of another zone");
        }
    });
}

impl IncomingRequest {
    pub(crate) fn respond(self, response: ZoneResponse, trailer: Option<Trailer>) {
        spawn_logged(async move {
            let IncomingRequest { mut stream, permit: _permit } = self;
            let write = async {
                match trailer {
                    Some(trailer) => write_messages(&mut stream, &[(response, trailer)]).await,
                    None => write_messages(&mut stream, &[response]).await,
                }
            };
            timeout(REQUEST_TIMEOUT, write).await?
        });
    }

    pub(crate) fn send_pages(self, database: Database) {
        spawn_logged(async move {
            let IncomingRequest { mut stream, permit: _permit } = self;
            write_messages(&mut stream, &[ZoneResponse::Pages]).await?;
            timeout(PAGES_TIMEOUT, database.send_pages(stream)).await?
        });
    }
}

/// Performs a [`Task::Send`](quorate_core::supervisor::Task::Send).
pub(crate) async fn send(
    streams: Streams,
    gate: Gate,
    request: Box<ZoneRequest>,
) -> Result<Output, String> {
    let exchanged = exchange(&streams, &gate, &request).await;
    let (response, trailer, _) = exchanged.map_err(|error| error.to_string())?;
    Ok(Output::Response(Box::new(response), trailer))
}

/// Sends a request to a node of another zone. Returns the response, its trailer, and the stream for
/// any data that follows.
pub(super) async fn exchange(
    streams: &Streams,
    gate: &Gate,
    request: &ZoneRequest,
) -> io::Result<(ZoneResponse, Option<Trailer>, Stream)> {
    let room = format!("{}/{ROOM}", gate.address);
    let exchange = async {
        let mut stream = streams.open(&room, gate.node.0).await?;
        write_messages(&mut stream, std::slice::from_ref(request)).await?;
        let length = stream.read_u32_le().await? as usize;
        if length > MAX_MESSAGE_BYTES {
            return Err(io::Error::other(format!("an answer of {length} bytes is too long")));
        }
        let mut frame = vec![0; length];
        stream.read_exact(&mut frame).await?;
        let (response, trailer) = decode(&frame).map_err(io::Error::other)?;
        Ok((response, trailer, stream))
    };
    timeout(REQUEST_TIMEOUT, exchange).await?
}

fn decode(frame: &[u8]) -> postcard::Result<(ZoneResponse, Option<Trailer>)> {
    let (response, rest) = postcard::take_from_bytes(frame)?;
    let trailer = (!rest.is_empty()).then(|| postcard::from_bytes(rest)).transpose()?;
    Ok((response, trailer))
}

#[cfg(test)]
mod tests {
    use quorate_core::apps::zone::{Zone, ZoneId};

    use super::*;

    #[test]
    fn earlier_versions_ignore_the_trailer_and_are_recognised_by_its_absence() {
        let announcement = Box::new(Zone::new(ZoneId([1; 16]), String::new()).says(Vec::new()));
        let answer =
            ZoneResponse::Status { announcement, positions: None, given: None, idle: None };
        let trailer = Trailer { is_confirmed: true, ..Trailer::default() };
        let new = postcard::to_allocvec(&(&answer, &trailer)).unwrap();
        assert!(matches!(postcard::from_bytes(&new), Ok(ZoneResponse::Status { .. })));
        assert_eq!(decode(&new).unwrap().1, Some(trailer));
        assert_eq!(decode(&postcard::to_allocvec(&answer).unwrap()).unwrap().1, None);
    }
}
