//! The address from which the node connects to a program that listens on loopback.

use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::{Mutex, MutexGuard, PoisonError};

use nix::ifaddrs::getifaddrs;
use nix::net::if_::InterfaceFlags;
use tokio::net::{TcpSocket, TcpStream};

use crate::interfaces::ip;

/// For a machine with only IPv6. Linux has it without any setup, and it is at least not 127.0.0.1.
const OTHER_LOOPBACK: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 2);

/// The machine's addresses, or none if they must be listed again, which is slow with many containers.
static ADDRESSES: Mutex<Vec<IpAddr>> = Mutex::new(Vec::new());

/// A machine has no address from which to reach `::1` as a remote client.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the program listens only on ::1, where every client would seem local, because this machine has no other \
     IPv6 address: make it listen on 127.0.0.1"
)]
struct OnlyLoopback;

fn addresses() -> MutexGuard<'static, Vec<IpAddr>> {
    ADDRESSES.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Returns the addresses at which other machines may reach this one, in the order of its interfaces.
fn list() -> io::Result<Vec<IpAddr>> {
    let up = getifaddrs()?.filter(|it| it.flags.contains(InterfaceFlags::IFF_UP));
    let is_usable = |ip: &IpAddr| match ip {
        IpAddr::V4(ip) => !ip.is_loopback(),
        IpAddr::V6(ip) => !ip.is_loopback() && !ip.is_unicast_link_local(),
    };
    Ok(up.filter_map(|it| ip(&it.address?)).filter(is_usable).collect())
}

/// The first address is the one that lasts: virtual IPs and containers' bridges are added later.
fn choose(own: &[IpAddr], is_v4: bool) -> Result<Option<IpAddr>, OnlyLoopback> {
    match own.iter().find(|it| it.is_ipv4() == is_v4) {
        Some(first) => Ok(Some(*first)),
        // Without any address, a machine has no remote client.
        None if own.is_empty() => Ok(None),
        None if is_v4 => Ok(Some(OTHER_LOOPBACK.into())),
        None => Err(OnlyLoopback),
    }
}

/// Returns the source of a client's connection to `to`, unless the kernel's choice will do.
pub(crate) fn own_address(to: IpAddr) -> io::Result<Option<IpAddr>> {
    // The kernel takes the unspecified address for loopback.
    if !to.to_canonical().is_loopback() && !to.to_canonical().is_unspecified() {
        return Ok(None);
    }
    let is_v4 = to.to_canonical().is_ipv4();
    let mut own = addresses();
    if own.iter().all(|it| it.is_ipv4() != is_v4) {
        *own = list()?;
    }
    choose(&own, is_v4).map_err(io::Error::other)
}

pub(super) async fn connect_from(from: IpAddr, to: SocketAddr) -> io::Result<TcpStream> {
    let connect = async {
        let socket = if from.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
        // Otherwise each closed connection would block its port for a minute, for every destination.
        #[cfg(target_os = "linux")]
        nix::sys::socket::setsockopt(
            &socket,
            nix::sys::socket::sockopt::IpBindAddressNoPort,
            &true,
        )?;
        socket.bind(SocketAddr::new(from, 0))?;
        socket.connect(SocketAddr::new(to.ip().to_canonical(), to.port())).await
    };
    connect.await.inspect_err(|error: &io::Error| {
        // The machine may have lost the address.
        if error.kind() != io::ErrorKind::ConnectionRefused {
            addresses().clear();
        }
    })
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;

    #[test]
    fn the_source_is_never_the_address_that_programs_trust() {
        let [v4, later, v6] = ["10.1.2.3", "172.17.0.1", "fd00::3"].map(|it| it.parse().unwrap());
        assert_eq!(choose(&[v6, v4, later], true), Ok(Some(v4)));
        assert_eq!(choose(&[v4, v6], false), Ok(Some(v6)));
        assert_eq!(choose(&[v6], true), Ok(Some(OTHER_LOOPBACK.into())));
        assert_eq!(choose(&[v4], false), Err(OnlyLoopback));
        assert_eq!(choose(&[], true), Ok(None));
    }

    #[tokio::test]
    async fn a_client_reaches_loopback_from_another_address() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let here = listener.local_addr().unwrap();
        let _client = crate::relay::connect(here).await.unwrap();
        let (_stream, peer) = listener.accept().await.unwrap();
        assert_eq!(peer.ip() == here.ip(), list().unwrap().is_empty(), "{peer}");
    }
}
