//! The host's network. This file defines its abstraction: byte streams to and from addresses in
//! text form. The submodules authenticate, multiplex and frame those streams.
//!
//! The host is generic over [`Net`], so tests can supply simulated sockets without a feature flag.
//! Production code uses [`TokioNet`].
//!
//! A host name may resolve to several addresses, any of which may be unresponsive. All outbound
//! connections (to peers, relays and servers) therefore follow RFC 8305, Happy Eyeballs: each
//! address is tried 250 ms after the previous one.

pub(crate) mod accept;
pub(crate) mod closing;
pub(crate) mod connect;
pub(crate) mod dial;
pub mod frame;
pub(crate) mod handshakes;
pub(crate) mod interfaces;
pub mod link;
#[doc(hidden)]
pub mod messages;
pub(crate) mod metrics;
pub(crate) mod mux;
pub(crate) mod peer_keys;
pub(crate) mod relay;
pub mod shared_listener;
pub mod streams;
pub(crate) mod tasks;
pub mod tls;
pub(crate) mod traffic;
pub(crate) mod upload;

use std::fmt::Debug;
use std::future::{Future, poll_fn, ready};
use std::io;
use std::net::SocketAddr;
use std::task::Poll;
use std::time::Duration;

#[doc(inline)]
pub use quorate_mesh::class;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream, ToSocketAddrs, lookup_host};
use tokio::time::timeout;

/// Default timeout for establishing a link: from the first byte of an inbound connection, or for
/// connecting and completing the handshake on an outbound one.
pub const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);

/// Default interval between keepalive frames on an idle link.
pub const KEEPALIVE: Duration = Duration::from_secs(5);

/// Default time without received data after which a link is closed.
pub const IDLE_TIMEOUT: Duration = Duration::from_secs(20);

/// Delay before the next address is tried in parallel with one that has not answered.
const ATTEMPT_DELAY: Duration = Duration::from_millis(250);

/// A network on which a host can listen and connect.
pub trait Net: Clone + Debug + Send + Sync + 'static {
    /// A reliable, ordered stream of bytes.
    type Stream: AsyncRead + AsyncWrite + Send + Unpin + 'static;
    /// The listener that accepts inbound streams.
    type Listener: Listener<Stream = Self::Stream>;

    /// Listens on `addr`, such as `0.0.0.0:7400`; port 0 lets the system choose.
    fn bind(&self, addr: &str) -> impl Future<Output = io::Result<Self::Listener>> + Send;

    /// Connects to `addr`, such as `db1.example:7400`. The caller applies the timeout.
    fn connect(&self, addr: &str) -> impl Future<Output = io::Result<Self::Stream>> + Send;

    /// Resolves `addr` to a list of addresses, in the order in which to try them.
    fn resolve(&self, addr: &str) -> impl Future<Output = io::Result<Vec<String>>> + Send {
        ready(Ok(vec![addr.to_owned()]))
    }

    /// If `listens` is a wildcard address, returns the best current guess of the address at which
    /// peers can reach it. Called periodically, because a machine's addresses can change.
    fn outward(&self, listens: &str) -> Option<String> {
        let _ = listens;
        None
    }
}

/// Accepts inbound streams.
pub trait Listener: Send + 'static {
    /// See [`Net::Stream`].
    type Stream;

    /// Returns the next stream and its remote address. The address must have the form `ip:port`,
    /// because concurrent handshakes are limited per IP address. Must be cancel safe.
    fn accept(&mut self) -> impl Future<Output = io::Result<(Self::Stream, String)>> + Send;

    /// Returns the bound address, including the port that was assigned.
    fn local_addr(&self) -> io::Result<String>;
}

/// The keepalive interval and the idle timeout of a connection.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Liveness {
    pub(crate) keepalive: Duration,
    pub(crate) idle: Duration,
}

/// Limit on unsent bytes in the kernel's send buffer (`TCP_NOTSENT_LOWAT`). Urgent frames would
/// have to wait behind them.
#[cfg(all(target_os = "linux", not(madsim)))]
const UNSENT_BYTES: u32 = 16 << 10;

/// Configures a socket for low latency: disables Nagle's algorithm, since frames are already
/// batched, and limits the unsent data in the kernel.
fn set_low_latency(stream: &TcpStream) -> io::Result<()> {
    stream.set_nodelay(true)?;
    #[cfg(all(target_os = "linux", not(madsim)))]
    socket2::SockRef::from(stream).set_tcp_notsent_lowat(UNSENT_BYTES)?;
    Ok(())
}

/// Maximum number of clients' connections that wait to be accepted. After a failover all clients
/// connect at once, and with the usual 128 the kernel delays some by seconds and then resets them.
pub const BACKLOG: u16 = 4_096;

/// Gives a listener for clients a queue of [`BACKLOG`] connections.
#[cfg(not(madsim))]
pub fn with_backlog<L: std::os::fd::AsFd>(listener: L) -> io::Result<L> {
    socket2::SockRef::from(&listener).listen(BACKLOG.into())?;
    Ok(listener)
}

/// A simulated listener has no queue to size.
#[cfg(madsim)]
pub fn with_backlog<L>(listener: L) -> io::Result<L> {
    Ok(listener)
}

/// The real network: TCP through tokio.
#[derive(Clone, Copy, Debug, Default)]
pub struct TokioNet;

impl Net for TokioNet {
    type Stream = TcpStream;
    type Listener = TcpListener;

    async fn bind(&self, addr: &str) -> io::Result<TcpListener> {
        TcpListener::bind(addr).await
    }

    async fn connect(&self, addr: &str) -> io::Result<TcpStream> {
        let stream = connect(addr).await?;
        set_low_latency(&stream)?;
        Ok(stream)
    }

    async fn resolve(&self, addr: &str) -> io::Result<Vec<String>> {
        let found = interleave_families(lookup_host(addr).await?.collect());
        Ok(found.iter().map(ToString::to_string).collect())
    }

    fn outward(&self, listens: &str) -> Option<String> {
        crate::net::interfaces::advertised_addr(listens)
    }
}

/// Connects to the first address of `to` that answers. The caller applies the timeout.
pub(crate) async fn connect(to: impl ToSocketAddrs) -> io::Result<TcpStream> {
    let found = interleave_families(lookup_host(to).await?.collect());
    let connected = first_of(found, TcpStream::connect::<SocketAddr>).await;
    connected.unwrap_or_else(|| Err(no_address()))
}

/// Returns the error for a host name that resolves to no address.
pub(crate) fn no_address() -> io::Error {
    io::Error::new(io::ErrorKind::NotFound, "the host name resolves to no address")
}

/// Tries `candidates` in order and returns the first success, or the last failure if none succeeds.
/// A slow attempt keeps running while the next one starts in parallel. A failure starts the next
/// one immediately.
pub(crate) async fn first_of<C, T, E, F: Future<Output = Result<T, E>>>(
    candidates: Vec<C>,
    attempt: impl Fn(C) -> F,
) -> Option<Result<T, E>> {
    let (mut candidates, mut under_way) = (candidates.into_iter(), Vec::new());
    let mut failure = None;
    loop {
        under_way.extend(candidates.next().map(|next| Box::pin(attempt(next))));
        if under_way.is_empty() {
            return failure;
        }
        let ended = poll_fn(|cx| {
            for n in 0..under_way.len() {
                if let Poll::Ready(result) = under_way[n].as_mut().poll(cx) {
                    drop(under_way.swap_remove(n));
                    return Poll::Ready(result);
                }
            }
            Poll::Pending
        });
        let ended = match candidates.len() {
            0 => Ok(ended.await),
            _ => timeout(ATTEMPT_DELAY, ended).await,
        };
        match ended {
            Ok(Ok(done)) => return Some(Ok(done)),
            Ok(failed) => failure = Some(failed),
            Err(_) => {}
        }
    }
}

/// Interleaves IPv4 and IPv6 addresses, so that a machine on which one family is broken soon tries
/// the other.
fn interleave_families(found: Vec<SocketAddr>) -> Vec<SocketAddr> {
    let first = found.first().map(SocketAddr::is_ipv4);
    let (one, other): (Vec<_>, Vec<_>) =
        found.into_iter().partition(|addr| Some(addr.is_ipv4()) == first);
    let turns = (0..one.len().max(other.len())).flat_map(|n| [one.get(n), other.get(n)]);
    turns.flatten().copied().collect()
}

impl Listener for TcpListener {
    type Stream = TcpStream;

    async fn accept(&mut self) -> io::Result<(TcpStream, String)> {
        let (stream, addr) = TcpListener::accept(self).await?;
        // On macOS this fails if the peer has already reset the connection. The first read reports
        // that, without pausing the listener.
        let _ = set_low_latency(&stream);
        Ok((stream, addr.to_string()))
    }

    fn local_addr(&self) -> io::Result<String> {
        TcpListener::local_addr(self).map(|addr| addr.to_string())
    }
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use tokio::net::TcpSocket;
    use tokio::time::Instant;

    use super::*;

    /// Creates a listener whose accept queue is full, so that further connection attempts get no
    /// response.
    async fn silent() -> (TcpListener, SocketAddr, TcpStream) {
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let listener = socket.listen(0).unwrap();
        let addr = listener.local_addr().unwrap();
        let last = TcpStream::connect(addr).await.unwrap();
        (listener, addr, last)
    }

    #[tokio::test]
    async fn the_second_address_is_reached_while_the_first_is_silent() {
        let (_listener, silent, _last) = silent().await;
        let there = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let there = there.local_addr().unwrap();
        let stream = connect(&[silent, silent, there][..]).await.unwrap();
        assert_eq!(stream.peer_addr().unwrap(), there);
    }

    /// Time is paused, and advances only to the next timer.
    #[tokio::test(start_paused = true)]
    async fn the_next_begins_after_a_quarter_second_or_a_failure() {
        let start = Instant::now();
        let started = AtomicUsize::new(0);
        let attempt = |after_ms: u64| {
            started.fetch_add(1, Ordering::Relaxed);
            async move {
                tokio::time::sleep(Duration::from_millis(after_ms)).await;
                if after_ms == 10 { Err(after_ms) } else { Ok(after_ms) }
            }
        };
        let first = first_of(vec![10, 10_000, 400, 300, 1], attempt).await;
        // Attempts start at 0, 10, 260 and 510 ms. The third succeeds at 660 ms, before the fifth
        // starts.
        assert_eq!((first, start.elapsed().as_millis()), (Some(Ok(400)), 660));
        assert_eq!(started.load(Ordering::Relaxed), 4);
        assert_eq!(first_of(vec![10, 10], attempt).await, Some(Err(10)));
        assert_eq!(first_of(Vec::new(), attempt).await, None);
    }

    #[test]
    fn address_families_are_interleaved() {
        let addrs = |text: &str| -> Vec<SocketAddr> {
            text.split(' ').map(|addr| addr.parse().unwrap()).collect()
        };
        let found = addrs("[::1]:1 [::2]:1 [::3]:1 1.1.1.1:1 2.2.2.2:1");
        assert_eq!(
            interleave_families(found),
            addrs("[::1]:1 1.1.1.1:1 [::2]:1 2.2.2.2:1 [::3]:1")
        );
    }
}
