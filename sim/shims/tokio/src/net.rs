//! Listeners and connections. None of them reaches a real network.

use std::future::poll_fn;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

pub use madsim::net::{ToSocketAddrs, lookup_host};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf, ReadHalf, WriteHalf};
pub use tokio::net::{UdpSocket, UnixDatagram};
use tokio::sync::{Mutex, mpsc};

use crate::links;
use crate::os::{Process, kernel};
use crate::pipe::Stream;
pub use crate::pipe::Stream as TcpStream;

const FIRST_EPHEMERAL_PORT: u16 = 32_768;

pub mod unix {
    pub type OwnedReadHalf = tokio::io::ReadHalf<super::UnixStream>;
    pub type OwnedWriteHalf = tokio::io::WriteHalf<super::UnixStream>;
}

fn ephemeral_port() -> u16 {
    kernel(|kernel| {
        kernel.last_port = kernel.last_port.wrapping_add(1).max(FIRST_EPHEMERAL_PORT);
        kernel.last_port
    })
}

/// Resolves an address. The wildcard and loopback addresses stand for the caller's machine.
async fn resolve(address: impl ToSocketAddrs) -> io::Result<(IpAddr, SocketAddr)> {
    let address = lookup_host(address).await?.next().ok_or(io::ErrorKind::NotFound)?;
    Ok((Process::current().machine, on_network(address)))
}

fn on_network(mut address: SocketAddr) -> SocketAddr {
    if address.ip().is_unspecified() || address.ip().is_loopback() {
        address.set_ip(Process::current().machine);
    }
    address
}

impl TcpStream {
    pub async fn connect<A: ToSocketAddrs>(address: A) -> io::Result<TcpStream> {
        let (machine, to) = resolve(address).await?;
        poll_fn(|cx| {
            let blocked = |from, to| links::is_blocked(from, to, cx.waker());
            match blocked(machine, to.ip()) || blocked(to.ip(), machine) {
                true => Poll::Pending,
                false => Poll::Ready(()),
            }
        })
        .await;
        madsim::time::sleep(Duration::from_millis(1)).await;
        let (ours, theirs) = Stream::pair(SocketAddr::new(machine, ephemeral_port()), to);
        let listener = kernel(|kernel| kernel.tcp.get(&to).cloned());
        let accepted = listener.is_some_and(|listener| listener.send(theirs).is_ok());
        if accepted { Ok(ours) } else { Err(io::ErrorKind::ConnectionRefused.into()) }
    }
}

#[derive(Debug)]
struct Backlog(Mutex<mpsc::UnboundedReceiver<Stream>>);

impl Backlog {
    async fn next(&self) -> io::Result<Stream> {
        self.0.lock().await.recv().await.ok_or_else(|| io::ErrorKind::NotConnected.into())
    }
}

#[derive(Debug)]
pub struct TcpListener {
    address: SocketAddr,
    backlog: Backlog,
}

impl TcpListener {
    pub async fn bind<A: ToSocketAddrs>(address: A) -> io::Result<TcpListener> {
        TcpListener::open(resolve(address).await?.1)
    }

    fn open(mut address: SocketAddr) -> io::Result<TcpListener> {
        if address.port() == 0 {
            address.set_port(ephemeral_port());
        }
        if kernel(|kernel| kernel.tcp.get(&address).is_some_and(|other| !other.is_closed())) {
            return Err(io::ErrorKind::AddrInUse.into());
        }
        let (sender, backlog) = mpsc::unbounded_channel();
        drop(kernel(|kernel| kernel.tcp.insert(address, sender)));
        Ok(TcpListener { address, backlog: Backlog(Mutex::new(backlog)) })
    }

    pub async fn accept(&self) -> io::Result<(TcpStream, SocketAddr)> {
        let stream = self.backlog.next().await?;
        let peer = stream.peer;
        Ok((stream, peer))
    }

    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(self.address)
    }
}

/// A socket that does not listen yet. Its port is not reserved until it does.
#[derive(Debug, Default)]
pub struct TcpSocket(std::sync::OnceLock<SocketAddr>);

impl TcpSocket {
    pub fn new_v4() -> io::Result<TcpSocket> {
        Ok(TcpSocket::default())
    }

    pub fn new_v6() -> io::Result<TcpSocket> {
        Err(io::ErrorKind::Unsupported.into())
    }

    pub fn set_reuseaddr(&self, _: bool) -> io::Result<()> {
        Ok(())
    }

    pub fn bind(&self, address: SocketAddr) -> io::Result<()> {
        self.0.set(address).map_err(|_| io::ErrorKind::InvalidInput.into())
    }

    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        self.0.get().copied().ok_or_else(|| io::ErrorKind::NotConnected.into())
    }

    pub fn listen(self, _backlog: u32) -> io::Result<TcpListener> {
        TcpListener::open(on_network(self.local_addr()?))
    }
}

/// A Unix listener. It also binds a real socket, so that the file exists, and so that a client's
/// blocking `connect` succeeds exactly while the listener is open.
#[derive(Debug)]
pub struct UnixListener {
    backlog: Backlog,
}

impl UnixListener {
    pub fn bind(path: impl AsRef<Path>) -> io::Result<UnixListener> {
        let real = std::os::unix::net::UnixListener::bind(path)?;
        real.set_nonblocking(true)?;
        let (sender, backlog) = mpsc::unbounded_channel();
        kernel(|kernel| kernel.unix.push((real, sender)));
        Ok(UnixListener { backlog: Backlog(Mutex::new(backlog)) })
    }

    pub async fn accept(&self) -> io::Result<(UnixStream, ())> {
        Ok((UnixStream(self.backlog.next().await?), ()))
    }
}

impl Drop for UnixListener {
    fn drop(&mut self) {
        self.backlog.0.get_mut().close();
        kernel(|kernel| kernel.unix.retain(|(_, sender)| !sender.is_closed()));
    }
}

#[derive(Debug)]
pub struct UnixStream(Stream);

/// The credentials of a peer. All simulated processes have one user.
pub struct Credentials(u32);

impl Credentials {
    pub fn uid(&self) -> u32 {
        self.0
    }
}

impl UnixStream {
    pub async fn connect(path: impl AsRef<Path>) -> io::Result<UnixStream> {
        UnixStream::from_std(std::os::unix::net::UnixStream::connect(path)?)
    }

    /// Replaces a real socket with a simulated one. A socket whose peer has no path leads to the
    /// child process that was started last.
    pub fn from_std(real: std::os::unix::net::UnixStream) -> io::Result<UnixStream> {
        if real.peer_addr()?.is_unnamed() {
            let socket = kernel(|kernel| kernel.child_socket.take());
            return socket.map(UnixStream).ok_or_else(|| io::ErrorKind::NotConnected.into());
        }
        let sender = kernel(|kernel| {
            let listener = kernel.unix.iter().find(|(real, _)| real.accept().is_ok());
            listener.map(|(_, sender)| sender.clone())
        });
        let sender = sender.ok_or(io::ErrorKind::ConnectionRefused)?;
        let (ours, theirs) = Stream::local_pair();
        sender.send(theirs).map_err(|_| io::ErrorKind::ConnectionRefused)?;
        Ok(UnixStream(ours))
    }

    pub fn peer_cred(&self) -> io::Result<Credentials> {
        Ok(Credentials(std::fs::metadata("/proc/self")?.uid()))
    }

    pub fn into_split(self) -> (ReadHalf<UnixStream>, WriteHalf<UnixStream>) {
        tokio::io::split(self)
    }

    pub fn split(&mut self) -> (ReadHalf<&mut UnixStream>, WriteHalf<&mut UnixStream>) {
        tokio::io::split(self)
    }
}

impl AsyncRead for UnixStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(cx, buffer)
    }
}

impl AsyncWrite for UnixStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(cx)
    }
}
