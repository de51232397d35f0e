//! This machine's network addresses: which are local, and which one peers can reach.

use std::net::{IpAddr, SocketAddr, UdpSocket};

use nix::net::if_::InterfaceFlags;

/// Returns whether the remote address `at` belongs to this machine.
pub(crate) fn is_local(at: &str) -> bool {
    let ip = at.parse::<SocketAddr>().map(|at| at.ip().to_canonical());
    // Only a local address can be bound.
    ip.is_ok_and(|ip| ip.is_loopback() || UdpSocket::bind((ip, 0)).is_ok())
}

/// Returns the address at which peers can reach a listener bound to a wildcard address. This is the
/// source address for outbound connections or, if there is no default route, the first interface
/// address. Sends no packets.
pub(crate) fn advertised_addr(listens: &str) -> Option<String> {
    let listens: SocketAddr =
        listens.parse().ok().filter(|it: &SocketAddr| it.ip().is_unspecified())?;
    let (v4, v6) = (("0.0.0.0:0", "192.0.2.1:9"), ("[::]:0", "[2001:db8::1]:9"));
    // An IPv6 listener also accepts IPv4.
    let families = if listens.is_ipv4() { &[v4][..] } else { &[v6, v4] };
    let calls_from = families.iter().find_map(|(from, to)| {
        let socket = UdpSocket::bind(from).ok()?;
        socket.connect(to).ok()?;
        Some(socket.local_addr().ok()?.ip())
    });
    let ip = calls_from.or_else(|| first_interface_addr(listens.is_ipv4()));
    let loopback: IpAddr =
        if listens.is_ipv4() { [127, 0, 0, 1].into() } else { [0, 0, 0, 0, 0, 0, 0, 1].into() };
    Some(SocketAddr::new(ip.unwrap_or(loopback), listens.port()).to_string())
}

/// Returns the first address of an active interface that is neither loopback nor link-local,
/// preferring IPv4.
fn first_interface_addr(only_v4: bool) -> Option<IpAddr> {
    let interfaces = nix::ifaddrs::getifaddrs().ok()?;
    let up = interfaces.filter(|interface| interface.flags.contains(InterfaceFlags::IFF_UP));
    let ips = up.filter_map(|interface| {
        let address = interface.address?;
        let v4 = address.as_sockaddr_in().map(|v4| IpAddr::V4(v4.ip()));
        v4.or_else(|| Some(IpAddr::V6(address.as_sockaddr_in6()?.ip())))
    });
    let mut ips: Vec<IpAddr> = ips
        .filter(|ip| match ip {
            IpAddr::V4(ip) => !ip.is_loopback() && !ip.is_link_local(),
            IpAddr::V6(ip) => !only_v4 && !ip.is_loopback() && !ip.is_unicast_link_local(),
        })
        .collect();
    ips.sort_by_key(IpAddr::is_ipv6);
    ips.first().copied()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_wildcard_listener_gets_an_advertised_address() {
        assert_eq!(advertised_addr("127.0.0.1:4470"), None);
        assert_eq!(advertised_addr("192.0.2.7:4470"), None);
        for everywhere in ["0.0.0.0:4470", "[::]:4470"] {
            let address: SocketAddr = advertised_addr(everywhere).unwrap().parse().unwrap();
            assert!(!address.ip().is_unspecified() && address.port() == 4470, "{address}");
        }
    }

    #[test]
    fn local_and_remote_addresses_are_distinguished() {
        assert!(is_local("127.0.0.1:1") && is_local("[::1]:1") && is_local("[::ffff:127.0.0.1]:1"));
        assert!(!is_local("192.0.2.1:1") && !is_local("db1.example:1"));
    }
}
