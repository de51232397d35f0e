//! Sends and receives the [requests between zones](quorate_core::supervisor::protocol). Each
//! has its own stream to an endpoint of the other node.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use quorate_core::apps::service::Origin;
use quorate_core::apps::values::{Id, Name};
use quorate_core::apps::zone::{Gate, Zone};
use quorate_core::machine::NodeId;
use quorate_core::supervisor::Output;
use quorate_core::supervisor::protocol::{
    REQUEST_TIMEOUT_MS, RequestKind, Trailer, ZoneRequest, ZoneResponse,
};
use quorate_programs::relay;
use quorate_runtime_tokio::net::messages::{read_message, read_with_trailer, write_messages};
use quorate_runtime_tokio::net::streams::{Stream, Streams};
use quorate_runtime_tokio::task;
use tokio::io::{AsyncWriteExt, copy, split};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::time::timeout;
use tokio_util::task::AbortOnDropHandle;
use tracing::debug;

use crate::databases::Database;

/// The endpoint for requests between zones.
const ROOM: &str = "zones";
/// The endpoint for their calls to services.
const TUNNEL_ROOM: &str = "zone-calls";
/// Maximum size of a message, in bytes. It must fit the largest possible definition.
const MAX_MESSAGE_BYTES: usize = 1 << 20;
/// Maximum number of streams served concurrently. Further ones are closed.
const MAX_STREAMS: usize = 64;
/// Maximum number of other zones' calls that a node relays at a time. They have their own limit, so
/// that they cannot crowd out lease renewals.
const MAX_TUNNELS: usize = 1_024;
const REQUEST_TIMEOUT: Duration = Duration::from_millis(REQUEST_TIMEOUT_MS);
/// Time without progress after which a transfer of pages from another zone fails.
pub(super) const PAGES_TIMEOUT: Duration = Duration::from_secs(3_600);

/// Why no node of another zone has granted a request. An address is that of the last one tried.
#[derive(Debug, thiserror::Error)]
pub enum ZoneError {
    /// The other zone's reason.
    #[error("{0}")]
    Refused(String),
    #[error("its zone has no endpoints")]
    NoEndpoints,
    #[error("{0} sent an unexpected answer")]
    Unexpected(String),
    #[error("cannot reach its zone at {0}: {1}")]
    Unreachable(String, io::Error),
    #[error("the ticket lists no node")]
    EmptyTicket,
    #[error("the node sent an unexpected answer")]
    IssuerUnexpected,
    #[error("{0}: {1}")]
    IssuerUnreachable(String, io::Error),
}

/// The stream of a request that waits for its answer.
#[derive(Debug)]
pub struct IncomingRequest {
    stream: Stream,
    permit: OwnedSemaphorePermit,
}

type Received = (NodeId, Box<ZoneRequest>, IncomingRequest);

/// Receives requests, each with its sender, until the returned handle is dropped.
pub fn listen(streams: &Streams) -> (mpsc::Receiver<Received>, AbortOnDropHandle<()>) {
    let (sender, requests) = mpsc::channel(MAX_STREAMS);
    let accept = |room, limit| {
        let mut incoming = streams.listen(room);
        let sender = sender.clone();
        let permits = Arc::new(Semaphore::new(limit));
        async move {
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
        }
    };

    let control = accept(ROOM, MAX_STREAMS);
    let tunnels = accept(TUNNEL_ROOM, MAX_TUNNELS);
    (
        requests,
        AbortOnDropHandle::new(task::spawn(async {
            tokio::join!(control, tunnels);
        })),
    )
}

fn spawn_logged(serve: impl Future<Output = io::Result<()>> + Send + 'static) {
    task::spawn(async move {
        if let Err(error) = serve.await {
            debug!(%error, "cannot answer a node of another zone");
        }
    });
}

impl IncomingRequest {
    pub fn respond(self, response: ZoneResponse, trailer: Option<Trailer>) {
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

    /// Relays the stream to a local program, until either side closes it.
    pub fn tunnel(self, address: String) {
        spawn_logged(async move {
            let IncomingRequest { mut stream, permit: _permit } = self;
            let program = match timeout(REQUEST_TIMEOUT, relay::connect(&address)).await? {
                Ok(program) => program,
                Err(error) => {
                    return write_messages(
                        &mut stream,
                        &[ZoneResponse::Refused(error.to_string())],
                    )
                    .await;
                }
            };

            program.set_nodelay(true)?;
            write_messages(&mut stream, &[ZoneResponse::Connected]).await?;

            let (mut request, mut to_caller) = split(stream);
            let (mut response, mut to_program) = split(program);
            tokio::select! {
                copied = copy(&mut response, &mut to_caller) => drop(copied?),
                // After a write error, the program may still have sent an early response.
                Ok(_) = copy(&mut request, &mut to_program) => {}
            }
            to_caller.shutdown().await
        });
    }

    pub fn send_pages(self, database: Database) {
        spawn_logged(async move {
            let IncomingRequest { mut stream, permit: _permit } = self;
            write_messages(&mut stream, &[ZoneResponse::Pages]).await?;
            database.send_pages(stream).await
        });
    }
}

/// Returns whether a node of another zone accepts a connection within `limit`.
pub async fn is_reachable(streams: &Streams, gate: &Gate, limit: Duration) -> bool {
    let room = format!("{}/{ROOM}", gate.address);
    matches!(timeout(limit, streams.open(&room, gate.node.0)).await, Ok(Ok(_)))
}

/// Connects to an imported instance, preferably through its own `node`.
pub async fn open_tunnel(
    streams: &Streams,
    zone: &Zone,
    service: &Name,
    node: Id,
    origin: &Origin,
) -> Result<Stream, ZoneError> {
    let what = RequestKind::Connect(service.clone(), origin.id.clone());
    let request = ZoneRequest { app: origin.link.clone(), secret: zone.secret.clone(), what };
    let mut endpoints = zone.gates.get(&origin.zone).cloned().unwrap_or_default();
    endpoints.sort_by_key(|it| it.node != node);
    let mut last = ZoneError::NoEndpoints;
    for endpoint in &endpoints {
        match exchange(streams, endpoint, &request).await {
            Ok((ZoneResponse::Connected, _, stream)) => return Ok(stream),
            Ok((ZoneResponse::Refused(why), ..)) => return Err(ZoneError::Refused(why)),
            Ok(_) => last = ZoneError::Unexpected(endpoint.address.clone()),
            Err(error) => last = ZoneError::Unreachable(endpoint.address.clone(), error),
        }
    }
    Err(last)
}

/// Performs a [`Task::Send`](quorate_core::supervisor::Task::Send).
pub async fn send(streams: Streams, gate: Gate, request: Box<ZoneRequest>) -> io::Result<Output> {
    let (response, trailer, _) = exchange(&streams, &gate, &request).await?;
    Ok(Output::Response(Box::new(response), trailer))
}

/// Sends a request to a node of another zone. Returns the response, its trailer, and the stream for
/// any data that follows.
pub(super) async fn exchange(
    streams: &Streams,
    gate: &Gate,
    request: &ZoneRequest,
) -> io::Result<(ZoneResponse, Option<Trailer>, Stream)> {
    let room = if matches!(request.what, RequestKind::Connect(..)) { TUNNEL_ROOM } else { ROOM };
    let room = format!("{}/{room}", gate.address);
    let exchange = async {
        let mut stream = streams.open(&room, gate.node.0).await?;
        write_messages(&mut stream, std::slice::from_ref(request)).await?;
        let (response, trailer) = read_with_trailer(&mut stream, MAX_MESSAGE_BYTES).await?;
        Ok((response, trailer, stream))
    };
    timeout(REQUEST_TIMEOUT, exchange).await?
}

#[cfg(test)]
mod tests {
    use quorate_core::apps::zone::ZoneId;

    use super::*;
    use quorate_runtime_tokio::net::messages::decode;

    #[test]
    fn a_vote_has_the_encoding_of_earlier_versions() {
        let announcement = Box::new(Zone::new(ZoneId([1; 16]), String::new()).says(Vec::new()));
        let released = postcard::to_vec(&(4_u8, &announcement, true)).unwrap();
        let vote = ZoneResponse::Voted { announcement, granted: true };
        assert_eq!(postcard::to_vec(&vote).unwrap(), released);
        assert_eq!(decode::<ZoneResponse, Trailer>(&released).unwrap().0, vote);
    }

    #[test]
    fn a_trailer_is_read_with_and_without_its_token() {
        type Earlier = (bool, Vec<u8>, bool, Vec<u8>);
        let fields: Earlier = (true, Vec::new(), false, b"{}".to_vec());
        let earlier = postcard::to_vec(&(ZoneResponse::Pages, &fields)).unwrap();
        let trailer = decode::<ZoneResponse, Trailer>(&earlier).unwrap().1.unwrap();
        assert_eq!((trailer.is_confirmed, trailer.token), (true, None));

        let trailer = Trailer { token: Some(300), ..trailer };
        let new = postcard::to_vec(&(ZoneResponse::Pages, &trailer)).unwrap();
        assert_eq!(decode::<ZoneResponse, Trailer>(&new).unwrap().1, Some(trailer));
        assert_eq!(decode::<ZoneResponse, Earlier>(&new).unwrap().1, Some(fields));
    }

    #[test]
    fn earlier_versions_ignore_the_trailer_and_are_recognised_by_its_absence() {
        let announcement = Box::new(Zone::new(ZoneId([1; 16]), String::new()).says(Vec::new()));
        let answer =
            ZoneResponse::Status { announcement, positions: None, given: None, idle: None };
        let trailer = Trailer { is_confirmed: true, ..Trailer::default() };
        let new = postcard::to_vec(&(&answer, &trailer)).unwrap();
        assert!(matches!(postcard::from_bytes(&new), Ok(ZoneResponse::Status { .. })));
        assert_eq!(decode::<ZoneResponse, Trailer>(&new).unwrap().1, Some(trailer));
        assert_eq!(
            decode::<ZoneResponse, Trailer>(&postcard::to_vec(&answer).unwrap()).unwrap().1,
            None
        );
    }
}
