//! Connections that the node opens on behalf of others: the clients of the ingress, calls, tunnels from other
//! zones, and health checks.
//!
//! Their target comes from a definition or a service's registration, and may be one of the listeners that
//! trust local clients. So each is [marked](quorate_platform::peer::mark_relayed).

use std::io;

use tokio::net::{TcpStream, ToSocketAddrs};

/// Opens a connection that no node takes for its owner's.
///
/// # Errors
///
/// Fails if the connection cannot be opened or marked.
pub async fn connect(address: impl ToSocketAddrs) -> io::Result<TcpStream> {
    let stream = TcpStream::connect(address).await?;
    // Simulated sockets are not the kernel's.
    #[cfg(not(madsim))]
    quorate_platform::peer::mark_relayed(&stream, stream.local_addr()?, stream.peer_addr()?)?;
    Ok(stream)
}
