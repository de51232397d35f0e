//! DNS service discovery for a cluster, for unmodified programs that find each other by name.
//!
//! Queries are answered from this node's catalogue, without contacting other nodes
//! ([`mod@answer`]). `names` defines the available names. Over UDP, a response is limited to the
//! size that the client accepts, and is flagged as truncated if necessary. Over TCP it is complete.
//! The server is authoritative only for its own names and refuses all others, so a resolver must be
//! configured to forward only those names to it.
//!
//! The nodes of a mesh also find each other on a LAN with multicast DNS packets ([`lan`]).
#![forbid(unsafe_code)]

pub mod answer;
mod edns;
pub mod lan;
mod names;
mod udp;

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use quorate_core::apps::service::catalog::Catalog;
use quorate_runtime_tokio::net::with_backlog;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::sync::{Semaphore, watch};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tracing::{debug, warn};

use answer::{Over, answer_with_nodes};
pub use names::Nodes;

/// The node's service catalogue, or `None` while it is unavailable.
pub type Known = watch::Receiver<Option<Catalog>>;

/// The data from which queries are answered.
#[derive(Clone, Debug)]
struct Sources {
    services: Known,
    nodes: watch::Receiver<Nodes>,
}

impl Sources {
    fn answer(&self, query: &[u8], over: Over) -> Option<Vec<u8>> {
        answer_with_nodes(query, self.services.borrow().as_ref(), &self.nodes.borrow(), over)
    }
}

/// Maximum number of concurrent TCP connections. Further ones are closed.
const MAX_CONNECTIONS: u64 = 256;
/// They also take at most the limit on open files divided by this number.
const FILES_DIVISOR: u64 = 16;
/// A TCP connection is closed after this long without a query, or without the client reading its
/// response.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum size of a query in bytes, which is enough for one name with its options.
const MAX_QUERY_BYTES: usize = 4_096;
/// Number of attempts to find an ephemeral port that is free for both TCP and UDP.
const PORT_ATTEMPTS: usize = 16;

/// A running DNS server.
#[derive(Debug)]
pub struct Server {
    /// The address on which the server listens, over both UDP and TCP.
    pub address: SocketAddr,
    stop: CancellationToken,
    tasks: TaskTracker,
}

impl Server {
    /// Starts a server on `address` that answers from the catalogue `services`.
    ///
    /// # Errors
    ///
    /// Fails if the address cannot be bound.
    pub async fn open(address: &str, services: Known) -> io::Result<Server> {
        Server::open_with_nodes(address, services, watch::channel(Nodes::new()).1).await
    }

    /// Like [`Server::open`], and also answers `NAME.node.quorate` from `nodes`.
    ///
    /// # Errors
    ///
    /// Fails if the address cannot be bound.
    pub async fn open_with_nodes(
        address: &str,
        sources: Known,
        nodes: watch::Receiver<Nodes>,
    ) -> io::Result<Server> {
        let (datagrams, connections) = listen(address).await?;
        let address = datagrams.local_addr()?;
        let datagrams = udp::Socket::new(datagrams)?;
        let sources = Sources { services: sources, nodes };
        let server = Server { address, stop: CancellationToken::new(), tasks: TaskTracker::new() };
        let (stop, tasks) = (server.stop.clone(), server.tasks.clone());
        let udp_sources = sources.clone();
        server.tasks.spawn(async move {
            stop.run_until_cancelled(answer_datagrams(&datagrams, &udp_sources)).await;
        });
        let stop = server.stop.clone();
        server.tasks.spawn(async move {
            stop.run_until_cancelled(accept_all(&connections, &sources, &tasks, &stop)).await;
        });
        Ok(server)
    }

    /// Stops the server and waits for its tasks to exit.
    pub async fn close(self) {
        self.stop.cancel();
        self.tasks.close();
        self.tasks.wait().await;
    }
}

/// Binds a UDP socket and a TCP listener to the same port.
async fn listen(address: &str) -> io::Result<(UdpSocket, TcpListener)> {
    let mut tries = PORT_ATTEMPTS;
    loop {
        let connections = TcpListener::bind(address).await.and_then(with_backlog)?;
        let chosen = connections.local_addr()?;
        tries -= 1;
        match UdpSocket::bind(chosen).await {
            Err(error) if error.kind() == io::ErrorKind::AddrInUse && tries > 0 => {
                let asked_for = address.rsplit(':').next() != Some("0");
                if asked_for {
                    return Err(error);
                }
            }
            datagrams => return Ok((datagrams?, connections)),
        }
    }
}

async fn answer_datagrams(socket: &udp::Socket, sources: &Sources) {
    let mut query = [0; MAX_QUERY_BYTES];
    loop {
        let (length, route) = match socket.receive(&mut query).await {
            Ok(received) => received,
            Err(error) => {
                debug!(%error, "cannot receive a DNS query");
                sleep(Duration::from_millis(1)).await;
                continue;
            }
        };
        let response = sources.answer(&query[..length], Over::Udp);
        if let Some(response) = response
            && let Err(error) = socket.reply(&response, &route).await
        {
            debug!(from = %route.client, %error, "cannot send a DNS response");
        }
    }
}

async fn accept_all(
    listener: &TcpListener,
    sources: &Sources,
    tasks: &TaskTracker,
    stop: &CancellationToken,
) {
    let files = quorate_platform::limits::open_files_limit().unwrap_or(u64::MAX);
    let room = Arc::new(Semaphore::new(MAX_CONNECTIONS.min(files / FILES_DIVISOR) as usize));
    loop {
        let stream = match listener.accept().await {
            Ok((stream, _)) => stream,
            Err(error) => {
                warn!(%error, "cannot accept a DNS connection");
                sleep(Duration::from_millis(100)).await;
                continue;
            }
        };
        // A client that is rejected at the limit retries, as it would with a server that has just
        // started.
        let Ok(permit) = Arc::clone(&room).try_acquire_owned() else { continue };
        let (sources, stop) = (sources.clone(), stop.clone());
        tasks.spawn(async move {
            let served = stop.run_until_cancelled(answer_connection(stream, &sources)).await;
            if let Some(Err(error)) = served {
                debug!(%error, "a DNS connection failed");
            }
            drop(permit);
        });
    }
}

/// Answers the length-prefixed queries on a TCP connection, one at a time.
async fn answer_connection(mut stream: TcpStream, sources: &Sources) -> io::Result<()> {
    loop {
        let query = timeout(IDLE_TIMEOUT, async {
            let length = usize::from(stream.read_u16().await?);
            if length > MAX_QUERY_BYTES {
                return Err(io::Error::other("a DNS query is too long"));
            }
            let mut query = vec![0; length];
            stream.read_exact(&mut query).await?;
            Ok(query)
        });
        let query = match query.await {
            Ok(Ok(query)) => query,
            Ok(Err(error)) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(()),
            Ok(Err(error)) => return Err(error),
            Err(_) => return Ok(()),
        };
        let response = sources.answer(&query, Over::Tcp);
        let Some(response) = response else { return Ok(()) };
        let length = u16::try_from(response.len()).map_err(io::Error::other)?;
        let whole = [&length.to_be_bytes()[..], &response].concat();
        timeout(IDLE_TIMEOUT, stream.write_all(&whole)).await??;
    }
}
