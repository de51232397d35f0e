//! A UDP socket that replies from the address to which the query was sent (RFC 2181, 4.1). On a
//! wildcard socket the kernel would otherwise choose the source address by its routes, and clients
//! drop such replies.

use std::io::{self, IoSlice, IoSliceMut};
use std::os::fd::AsRawFd;

use nix::errno::Errno;
use nix::libc::{in_pktinfo, in6_pktinfo};
use nix::sys::socket::{
    ControlMessage, ControlMessageOwned, MsgFlags, SockaddrStorage, recvmsg, sendmsg, setsockopt,
    sockopt,
};
use tokio::io::Interest;
use tokio::net::UdpSocket;

/// A socket that learns the destination address of each datagram.
#[derive(Debug)]
pub(crate) struct Socket(UdpSocket);

/// The source and destination addresses of a received datagram.
#[derive(Debug)]
pub(crate) struct Route {
    pub(crate) client: SockaddrStorage,
    local: Option<Local>,
}

#[derive(Debug)]
enum Local {
    V4(in_pktinfo),
    /// Also for IPv4 on a dual-stack socket, with a mapped address.
    V6(in6_pktinfo),
}

impl Socket {
    pub(crate) fn new(socket: UdpSocket) -> io::Result<Socket> {
        if socket.local_addr()?.is_ipv4() {
            setsockopt(&socket, sockopt::Ipv4PacketInfo, &true)?;
        } else {
            setsockopt(&socket, sockopt::Ipv6RecvPacketInfo, &true)?;
        }
        Ok(Socket(socket))
    }

    pub(crate) async fn receive(&self, buffer: &mut [u8]) -> io::Result<(usize, Route)> {
        let mut control = nix::cmsg_space!(in6_pktinfo);
        let receive = || {
            let mut slices = [IoSliceMut::new(buffer)];
            let (fd, flags) = (self.0.as_raw_fd(), MsgFlags::empty());
            let message = recvmsg::<SockaddrStorage>(fd, &mut slices, Some(&mut control), flags)?;
            // Clear the interface index, because the reply may have to leave through another
            // interface.
            let local = message.cmsgs()?.find_map(|control| match control {
                ControlMessageOwned::Ipv4PacketInfo(info) => {
                    // macOS reports only the header's destination address.
                    let is_known = info.ipi_spec_dst.s_addr != 0;
                    let ipi_spec_dst = if is_known { info.ipi_spec_dst } else { info.ipi_addr };
                    Some(Local::V4(in_pktinfo { ipi_ifindex: 0, ipi_spec_dst, ..info }))
                }
                ControlMessageOwned::Ipv6PacketInfo(info) => {
                    let is_link_local =
                        std::net::Ipv6Addr::from(info.ipi6_addr.s6_addr).is_unicast_link_local();
                    let ipi6_ifindex = if is_link_local { info.ipi6_ifindex } else { 0 };
                    Some(Local::V6(in6_pktinfo { ipi6_ifindex, ..info }))
                }
                _ => None,
            });
            let client = message.address.ok_or(io::ErrorKind::InvalidData)?;
            Ok((message.bytes, Route { client, local }))
        };
        self.0.async_io(Interest::READABLE, receive).await
    }

    pub(crate) async fn reply(&self, bytes: &[u8], route: &Route) -> io::Result<()> {
        let send = || {
            let control = route.local.as_ref().map(|local| match local {
                Local::V4(info) => ControlMessage::Ipv4PacketInfo(info),
                Local::V6(info) => ControlMessage::Ipv6PacketInfo(info),
            });
            let (fd, slices) = (self.0.as_raw_fd(), [IoSlice::new(bytes)]);
            let send_with = |control: &[ControlMessage<'_>]| {
                sendmsg(fd, &slices, control, MsgFlags::empty(), Some(&route.client))
            };
            match send_with(control.as_slice()) {
                // A system may reject a mapped address as the source. Let it choose one then.
                Err(Errno::EINVAL | Errno::EADDRNOTAVAIL) => send_with(&[])?,
                sent => sent?,
            };
            Ok(())
        };
        self.0.async_io(Interest::WRITABLE, send).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_reply_comes_from_the_queried_address() {
        // Only Linux has several loopback addresses by default.
        let host = if cfg!(target_os = "linux") { 2 } else { 1 };
        for wildcard in ["0.0.0.0:0", "[::]:0"] {
            // The machine may not support IPv6.
            let Ok(socket) = UdpSocket::bind(wildcard).await else { continue };
            let server_addr = std::net::SocketAddr::from((
                [127, 0, 0, host],
                socket.local_addr().unwrap().port(),
            ));
            let server = Socket::new(socket).unwrap();
            let client = UdpSocket::bind("127.0.0.1:0").await.unwrap();
            client.send_to(b"?", server_addr).await.unwrap();
            let (length, route) = server.receive(&mut [0; 8]).await.unwrap();
            server.reply(b"!!", &route).await.unwrap();
            assert_eq!(
                (length, client.recv_from(&mut [0; 8]).await.unwrap()),
                (1, (2, server_addr))
            );
        }
    }
}
