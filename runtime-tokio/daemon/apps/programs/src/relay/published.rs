//! The sockets of a stack's published TCP port.

use std::future::poll_fn;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::task::Poll;
use std::time::Duration;

use quorate_core::apps::definition::ingress::published::{Origin, PUBLIC_CLIENT, PublishedPort};
use quorate_runtime_tokio::net::with_backlog;
use socket2::{Domain, SockRef, Socket, TcpKeepalive, Type};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use super::{connect_as, own_address};

/// Time after which a silent client is probed, so that one which has vanished does not keep its connection.
const KEEPALIVE: Duration = Duration::from_secs(60);
/// Time after which a container's next address is tried.
const NEXT_ADDRESS: Duration = Duration::from_millis(250);

/// One port of the machine, on each address family.
#[derive(Debug)]
pub struct Listeners {
    port: u16,
    sockets: Vec<TcpListener>,
}

fn listen(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = Socket::new(Domain::for_address(address), Type::STREAM, None)?;
    if address.is_ipv6() {
        socket.set_only_v6(true)?;
    }
    socket.set_reuse_address(true)?;
    socket.set_nonblocking(true)?;
    socket.bind(&address.into())?;
    TcpListener::from_std(with_backlog(socket)?.into())
}

impl Listeners {
    /// Opens the first free port of its range.
    pub fn open(published: &PublishedPort) -> io::Result<Listeners> {
        let mut opened = Err(io::ErrorKind::InvalidInput.into());
        for port in published.first..=published.last {
            opened = Listeners::at(published.ip, port);
            if !opened.as_ref().is_err_and(|it| it.kind() == io::ErrorKind::AddrInUse) {
                break;
            }
        }
        opened
    }

    fn at(ip: Option<IpAddr>, port: u16) -> io::Result<Listeners> {
        let first = listen(SocketAddr::new(ip.unwrap_or(Ipv4Addr::UNSPECIFIED.into()), port))?;
        let port = first.local_addr()?.port();
        let mut sockets = vec![first];
        match ip.is_none().then(|| listen((Ipv6Addr::UNSPECIFIED, port).into())) {
            Some(Ok(socket)) => sockets.push(socket),
            Some(Err(error)) if error.kind() == io::ErrorKind::AddrInUse => return Err(error),
            // The machine may have no IPv6.
            Some(Err(_)) | None => {}
        }
        Ok(Listeners { port, sockets })
    }

    pub fn port(&self) -> u16 {
        self.port
    }

    /// Returns the next client, and its address.
    pub async fn accept(&self) -> io::Result<(TcpStream, SocketAddr)> {
        let (client, peer) = poll_fn(|cx| {
            let mut polled = self.sockets.iter().map(|it| it.poll_accept(cx));
            polled.find(Poll::is_ready).unwrap_or(Poll::Pending)
        })
        .await?;
        client.set_nodelay(true)?;
        SockRef::from(&client).set_tcp_keepalive(&TcpKeepalive::new().with_time(KEEPALIVE))?;
        Ok((client, peer))
    }
}

/// Connects to a container for a client at `peer`.
pub async fn connect(peer: IpAddr, addresses: &[IpAddr], port: u16) -> io::Result<TcpStream> {
    let origin = Origin::of(peer);
    let from = match origin {
        Origin::Gateway => None,
        Origin::Machine => own_address(Ipv4Addr::LOCALHOST.into())?.filter(|it| !it.is_loopback()),
        Origin::Public => Some(PUBLIC_CLIENT.into()),
    };
    match connect_to_any(from, addresses, port).await {
        Err(error)
            if origin == Origin::Public && error.kind() == io::ErrorKind::AddrNotAvailable =>
        {
            spawn_blocking(|| crate::address::route_locally(PUBLIC_CLIENT)).await??;
            connect_to_any(from, addresses, port).await
        }
        connected => connected,
    }
}

async fn connect_to_any(
    from: Option<IpAddr>,
    addresses: &[IpAddr],
    port: u16,
) -> io::Result<TcpStream> {
    let (last, others) = addresses.split_last().ok_or(io::ErrorKind::ConnectionRefused)?;
    let connect = async |ip: &IpAddr| {
        let stream = connect_as(from, SocketAddr::new(*ip, port)).await?;
        stream.set_nodelay(true).map(|()| stream)
    };
    // With strict reverse path filtering, only the network that has the container's default route answers.
    for ip in others {
        if let Ok(Ok(stream)) = timeout(NEXT_ADDRESS, connect(ip)).await {
            return Ok(stream);
        }
    }
    connect(last).await
}

/// Makes a connection end with an error, since some protocols take an orderly end for an acknowledgement.
pub fn reset(client: &TcpStream) {
    // The client may be gone.
    let _ = SockRef::from(client).set_linger(Some(Duration::ZERO));
}
