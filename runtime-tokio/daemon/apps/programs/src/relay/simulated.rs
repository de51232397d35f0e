//! The sockets of a simulated machine, which has one address and no containers.

use std::io;
use std::net::{IpAddr, SocketAddr};

use tokio::net::TcpStream;

pub(crate) fn own_address(_: IpAddr) -> io::Result<Option<IpAddr>> {
    Ok(None)
}

pub(super) async fn connect_from(_: IpAddr, to: SocketAddr) -> io::Result<TcpStream> {
    TcpStream::connect(to).await
}

pub mod published {
    use quorate_core::apps::definition::ingress::published::PublishedPort;

    use super::{IpAddr, SocketAddr, TcpStream, io};

    #[derive(Debug)]
    pub enum Listeners {}

    impl Listeners {
        pub fn open(_: &PublishedPort) -> io::Result<Listeners> {
            Err(io::ErrorKind::Unsupported.into())
        }

        pub fn port(&self) -> u16 {
            match *self {}
        }

        pub async fn accept(&self) -> io::Result<(TcpStream, SocketAddr)> {
            match *self {}
        }
    }

    pub async fn connect(_: IpAddr, _: &[IpAddr], _: u16) -> io::Result<TcpStream> {
        Err(io::ErrorKind::Unsupported.into())
    }

    pub fn reset(_: &TcpStream) {}
}
