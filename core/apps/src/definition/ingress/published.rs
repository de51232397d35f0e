//! The ports that a stack publishes on the machine that runs it.

use alloc::string::String;
use core::fmt;
use core::net::{IpAddr, Ipv4Addr, SocketAddr};

use serde::{Deserialize, Serialize};

/// The address that a service sees for every client from the internet. RFC 7600 reserves it as a stand-in, so
/// no list of trusted networks has it.
pub const PUBLIC_CLIENT: Ipv4Addr = Ipv4Addr::new(192, 0, 0, 8);

/// The address from which the node connects to a service for a client.
///
/// A service may trust its own network, as a mail server does, or all private ones. So a client never seems
/// closer than it is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin {
    /// The gateway of the stack's network, as under Compose.
    Gateway,
    /// The machine's own address.
    Machine,
    /// [`PUBLIC_CLIENT`].
    Public,
}

impl Origin {
    /// Returns the one for a client at this address.
    #[must_use]
    pub fn of(client: IpAddr) -> Origin {
        let client = client.to_canonical();
        let is_private = match client {
            // Tailscale and others use the shared range, 100.64.0.0/10.
            IpAddr::V4(ip) => {
                ip.is_private() || ip.is_link_local() || matches!(ip.octets(), [100, 64..=127, ..])
            }
            IpAddr::V6(ip) => ip.is_unique_local() || ip.is_unicast_link_local(),
        };
        match (client.is_loopback(), is_private) {
            (true, _) => Origin::Gateway,
            (false, true) => Origin::Machine,
            (false, false) => Origin::Public,
        }
    }
}

/// A TCP port that the node opens in the engine's place, so that the replies on it wait for the replicas.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct PublishedPort {
    /// The service that gets its connections.
    pub service: String,
    /// The port in that service's containers.
    pub target: u16,
    /// The machine's address, or `None` for all of them.
    pub ip: Option<IpAddr>,
    /// The first of the machine's ports that may be opened. Zero lets the kernel choose.
    pub first: u16,
    /// The last of them. The lowest that is free is opened.
    pub last: u16,
}

impl fmt::Display for PublishedPort {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.ip {
            Some(ip) => write!(f, "{}", SocketAddr::new(ip, self.first))?,
            None => write!(f, "{}", self.first)?,
        }
        if self.first < self.last {
            write!(f, "-{}", self.last)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::Origin;

    #[test]
    fn a_client_never_seems_closer_than_it_is() {
        for (clients, origin) in [
            ("127.0.0.1 ::1 ::ffff:127.0.0.1", Origin::Gateway),
            (
                "10.1.2.3 172.31.0.1 192.168.0.9 100.100.1.1 fd00::1 ::ffff:10.0.0.1",
                Origin::Machine,
            ),
            ("172.32.0.1 100.128.0.1 198.51.100.7 2001:db8::1 ::ffff:198.51.100.7", Origin::Public),
        ] {
            for client in clients.split(' ') {
                assert_eq!(Origin::of(client.parse().unwrap()), origin, "{client}");
            }
        }
    }
}
