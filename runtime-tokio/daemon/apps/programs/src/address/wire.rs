//! Raw sockets that probe for an address on a link, announce it, and detect other machines that
//! claim it.

use std::io::{self, ErrorKind};
use std::net::IpAddr;
use std::os::fd::{AsRawFd, OwnedFd};

use nix::errno::Errno;
use nix::sys::socket::{LinkAddr, MsgFlags, SockaddrStorage, recvfrom, sendto};
use socket2::{Domain, Protocol, Socket, Type};
use tokio::io::Interest;
use tokio::net::UdpSocket;

use super::frames::{MacAddress, announcement, claimant_v4, claimant_v6, probe};

const ARP: u16 = 0x0806;
/// Maximum size of a received ARP or neighbour discovery packet, in bytes.
const MAX_BYTES: usize = 1_500;

/// The sockets that send and receive packets about one address.
pub(super) struct LinkSockets {
    ip: IpAddr,
    sender: Socket,
    receiver: UdpSocket,
}

impl LinkSockets {
    /// Opens the sockets and starts listening. Requires `CAP_NET_RAW`.
    pub(super) fn open(ip: IpAddr) -> io::Result<LinkSockets> {
        let arp = Protocol::from(i32::from(ARP.to_be()));
        let sender = Socket::new(Domain::PACKET, Type::RAW, None)?;
        // A packet socket for IPv6 would receive all of this machine's IPv6 traffic.
        let hears = match ip {
            IpAddr::V4(_) => Socket::new(Domain::PACKET, Type::RAW, Some(arp))?,
            IpAddr::V6(_) => Socket::new(Domain::IPV6, Type::RAW, Some(Protocol::ICMPV6))?,
        };
        hears.set_nonblocking(true)?;
        sender.set_nonblocking(true)?;
        // This is not a UDP socket, but wrapping it in one lets Tokio poll it.
        Ok(LinkSockets { ip, sender, receiver: UdpSocket::from_std(OwnedFd::from(hears).into())? })
    }

    /// Probes the link for a machine that has the address.
    pub(super) fn send_probe(&self, link: &LinkAddr, from: MacAddress) -> Result<(), Errno> {
        self.send(&probe(self.ip, from), link)
    }

    /// Announces to the link that this machine has the address.
    pub(super) fn announce(&self, link: &LinkAddr, from: MacAddress) -> Result<(), Errno> {
        self.send(&announcement(self.ip, from), link)
    }

    fn send(&self, frame: &[u8], link: &LinkAddr) -> Result<(), Errno> {
        match sendto(self.sender.as_raw_fd(), frame, link, MsgFlags::empty()) {
            // These packets can be lost anyway, and are sent repeatedly.
            Ok(_) | Err(Errno::ENETDOWN | Errno::ENOBUFS | Errno::EAGAIN | Errno::ENXIO) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Waits until another machine on the interface's link claims the address, and returns its MAC
    /// address. Cancel-safe.
    pub(super) async fn wait_for_claim(&self, link: &LinkAddr) -> MacAddress {
        let socket = self.receiver.as_raw_fd();
        loop {
            let receive = self.receiver.async_io(Interest::READABLE, || {
                let mut bytes = [0; MAX_BYTES];
                let (length, from) = recvfrom::<SockaddrStorage>(socket, &mut bytes)?;
                let elsewhere = from.and_then(|from| Some(from.as_link_addr()?.ifindex()));
                let claimant = match self.ip {
                    IpAddr::V4(ip) => claimant_v4(&bytes[..length], ip),
                    IpAddr::V6(ip) => claimant_v6(&bytes[..length], ip),
                };
                Ok(claimant.filter(|_| elsewhere.is_none_or(|index| index == link.ifindex())))
            });
            match receive.await {
                Ok(Some(who)) if Some(who) != link.addr() => return who,
                Ok(_) => {}
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                // Reads fail while the interface is down.
                Err(_) => tokio::time::sleep(super::RETRY_DELAY).await,
            }
        }
    }
}
