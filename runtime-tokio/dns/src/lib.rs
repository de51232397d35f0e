//! The services of a cluster by DNS, for whatever finds others by name and cannot be changed.
//!
//! A question is answered from what this node knows, without asking anybody ([`mod@answer`]); which names there are is in
//! `names`. Over UDP an answer has the length that whoever asks can take, and says so if that is not all: over TCP it
//! is whole. This server knows its own names alone, and refuses all others, so a resolver has to be told to ask here for
//! them and for nothing else.
//!
//! By the same packets, sent to everybody on a LAN, nodes of one mesh find each other ([`lan`]).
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
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::sync::{Semaphore, watch};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tracing::{debug, warn};

use answer::{Over, answer_with_nodes};
pub use names::Nodes;

/// What is known; nothing as long as the node does not know.
pub type Known = watch::Receiver<Option<Catalog>>;

/// What queries are answered from.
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

/// Connections at once; others are closed.
const MAX_CONNECTIONS: usize = 256;
/// A connection on which nothing is asked, or read, for so long is closed.
const IDLE: Duration = Duration::from_secs(10);
/// The longest question that is read, in bytes: one name with its options.
const MAX_ASKED_BYTES: usize = 4_096;
/// Where the system chooses a port it may be free for TCP alone: so often another is tried.
const PORTS: usize = 16;

/// An open server.
#[derive(Debug)]
pub struct Server {
    /// Where it listens, over UDP and TCP.
    pub address: SocketAddr,
    stop: CancellationToken,
    tasks: TaskTracker,
}

impl Server {
    /// Listens, and answers from what is `known`.
    ///
    /// # Errors
    ///
    /// The address is not to be had.
    pub async fn open(address: &str, known: Known) -> io::Result<Server> {
        Server::open_with_nodes(address, known, watch::channel(Nodes::new()).1).await
    }

    /// Like [`Server::open`], and also answers `NAME.node.quorate` from `nodes`.
    ///
    /// # Errors
    ///
    /// The address is not available.
    pub async fn open_with_nodes(
        address: &str,
        known: Known,
        nodes: watch::Receiver<Nodes>,
    ) -> io::Result<Server> {
        let (datagrams, connections) = listen(address).await?;
        let address = datagrams.local_addr()?;
        let datagrams = udp::Socket::new(datagrams)?;
        let known = Sources { services: known, nodes };
        let server = Server { address, stop: CancellationToken::new(), tasks: TaskTracker::new() };
        let (stop, tasks) = (server.stop.clone(), server.tasks.clone());
        let told = known.clone();
        server.tasks.spawn(async move {
            stop.run_until_cancelled(answer_datagrams(&datagrams, &told)).await;
        });
        let stop = server.stop.clone();
        server.tasks.spawn(async move {
            stop.run_until_cancelled(accept_all(&connections, &known, &tasks, &stop)).await;
        });
        Ok(server)
    }

    /// Answers no more.
    pub async fn close(self) {
        self.stop.cancel();
        self.tasks.close();
        self.tasks.wait().await;
    }
}

/// Both at the same port.
async fn listen(address: &str) -> io::Result<(UdpSocket, TcpListener)> {
    let mut tries = PORTS;
    loop {
        let connections = TcpListener::bind(address).await?;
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

async fn answer_datagrams(socket: &udp::Socket, known: &Sources) {
    let mut asked = [0; MAX_ASKED_BYTES];
    loop {
        let (length, route) = match socket.receive(&mut asked).await {
            Ok(received) => received,
            Err(error) => {
                debug!(%error, "a question by DNS did not arrive");
                sleep(Duration::from_millis(1)).await;
                continue;
            }
        };
        let told = known.answer(&asked[..length], Over::Udp);
        if let Some(told) = told
            && let Err(error) = socket.reply(&told, &route).await
        {
            debug!(from = %route.client, %error, "an answer by DNS was not sent");
        }
    }
}

async fn accept_all(
    listener: &TcpListener,
    known: &Sources,
    tasks: &TaskTracker,
    stop: &CancellationToken,
) {
    let room = Arc::new(Semaphore::new(MAX_CONNECTIONS));
    loop {
        let stream = match listener.accept().await {
            Ok((stream, _)) => stream,
            Err(error) => {
                warn!(%error, "cannot accept a connection for DNS");
                sleep(Duration::from_millis(100)).await;
                continue;
            }
        };
        // Whoever finds no room tries again, as it does with a server that has just started.
        let Ok(place) = Arc::clone(&room).try_acquire_owned() else { continue };
        let (known, stop) = (known.clone(), stop.clone());
        tasks.spawn(async move {
            let served = stop.run_until_cancelled(answer_connection(stream, &known)).await;
            if let Some(Err(error)) = served {
                debug!(%error, "a connection for DNS ended early");
            }
            drop(place);
        });
    }
}

/// Answers one question after the other, each with its length before it.
async fn answer_connection(mut stream: TcpStream, known: &Sources) -> io::Result<()> {
    loop {
        let asked = timeout(IDLE, async {
            let length = usize::from(stream.read_u16().await?);
            if length > MAX_ASKED_BYTES {
                return Err(io::Error::other("a question is too long"));
            }
            let mut asked = vec![0; length];
            stream.read_exact(&mut asked).await?;
            Ok(asked)
        });
        let asked = match asked.await {
            Ok(Ok(asked)) => asked,
            Ok(Err(error)) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(()),
            Ok(Err(error)) => return Err(error),
            Err(_) => return Ok(()),
        };
        let told = known.answer(&asked, Over::Tcp);
        let Some(told) = told else { return Ok(()) };
        let length = u16::try_from(told.len()).map_err(io::Error::other)?;
        let whole = [&length.to_be_bytes()[..], &told].concat();
        timeout(IDLE, stream.write_all(&whole)).await??;
    }
}
