//! Connections that the node opens on behalf of others: the clients of the ingress, calls, tunnels from other
//! zones, and health checks.
//!
//! Many programs trust local clients, so a client's connection to a loopback address comes from the machine's own
//! address.

#[cfg(not(madsim))]
pub mod published;
#[cfg_attr(madsim, path = "relay/simulated.rs")]
mod source;

use std::io;
use std::net::{IpAddr, SocketAddr};

use tokio::net::{TcpStream, ToSocketAddrs, lookup_host};

use self::source::connect_from;
pub(crate) use self::source::own_address;
#[cfg(madsim)]
pub use self::source::published;

/// Opens a connection for a client, which a program does not take for a local one.
///
/// # Errors
///
/// Fails if the connection cannot be opened.
pub async fn connect(address: impl ToSocketAddrs) -> io::Result<TcpStream> {
    let mut first = None;
    for to in lookup_host(address).await? {
        match async { connect_as(own_address(to.ip())?, to).await }.await {
            Ok(stream) => return Ok(stream),
            Err(error) => drop(first.get_or_insert(error)),
        }
    }
    Err(first.unwrap_or_else(|| io::ErrorKind::AddrNotAvailable.into()))
}

/// Opens a connection from an address of this machine, or from the one that the kernel chooses.
///
/// # Errors
///
/// Fails if the connection cannot be opened.
pub async fn connect_as(from: Option<IpAddr>, to: SocketAddr) -> io::Result<TcpStream> {
    match from {
        Some(from) => connect_from(from, to).await,
        None => TcpStream::connect(to).await,
    }
}
