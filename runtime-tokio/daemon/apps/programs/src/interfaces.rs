//! Reads the addresses that the kernel lists for network interfaces.

use std::net::IpAddr;

use nix::sys::socket::SockaddrStorage;

/// Returns the IP address of a socket address, if it has one.
pub(crate) fn ip(address: &SockaddrStorage) -> Option<IpAddr> {
    let v4 = address.as_sockaddr_in().map(|address| address.ip().into());
    v4.or_else(|| address.as_sockaddr_in6().map(|address| address.ip().into()))
}
