//! LAN discovery: members find each other by mDNS (RFC 6762), without any configured address.
//! [`quorate_core::lan`] decides what to send and when; this module encodes and decodes the
//! packets.
//!
//! A query asks for a service whose name changes every day, and a response gives the port. The host
//! is taken from the packet's source address, which is the one that other nodes can reach. Only
//! addresses on the machine's own networks are trusted.

use std::io;
use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4};
use std::time::{Duration, Instant, SystemTime};

use nix::ifaddrs::getifaddrs;
use nix::net::if_::InterfaceFlags;
use quorate_core::hash::Hash;
use quorate_core::lan::{Lan, LanPacket, days, tag};
use quorate_core::machine::{Time, WallTime};
use quorate_runtime_tokio::Node;
use quorate_runtime_tokio::node::NodeError;
use simple_dns::rdata::{A, PTR, RData, SRV, TXT};
use simple_dns::{
    CLASS, Name, Packet, PacketFlag, ParsingOptions, QTYPE, Question, ResourceRecord, TYPE,
};
use socket2::{Domain, Protocol, SockRef, Socket, Type};
use tokio::net::UdpSocket;
use tokio::time::{sleep, sleep_until};
use tracing::{debug, info};

/// The mDNS multicast group and port.
const GROUP: SocketAddrV4 = SocketAddrV4::new(Ipv4Addr::new(224, 0, 0, 251), 5353);
/// The service suffix that follows a mesh's daily name.
const SERVICE: &str = "_quorate._tcp.local";
/// Interval between checks for missing members and for changes to the machine's networks.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum size of a received packet, in bytes.
const MAX_PACKET_BYTES: usize = 9_000;
/// TTL of the records in a response, in seconds.
const TTL_S: u32 = 120;

/// A node's mDNS socket for LAN discovery.
#[derive(Debug)]
pub struct LanDiscovery {
    socket: UdpSocket,
    /// The query ID that distinguishes this node's queries from other nodes'.
    query_id: u16,
    /// The address that the node listens on, unless it listens on all.
    only: Option<Ipv4Addr>,
    /// The port that the node listens on.
    port: u16,
}

/// An IPv4 network that this machine is attached to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Network {
    address: Ipv4Addr,
    mask: Ipv4Addr,
}

impl LanDiscovery {
    /// Opens the mDNS socket for a node that listens on `listens`.
    ///
    /// # Errors
    ///
    /// Fails if the node listens on a loopback or IPv6 address, or the mDNS port cannot be bound.
    pub fn open(listens: &str) -> io::Result<LanDiscovery> {
        let listens: SocketAddr = listens.parse().map_err(io::Error::other)?;
        let only = match listens.ip() {
            ip if ip.is_loopback() => {
                return Err(io::Error::other(format!(
                    "{listens} is reachable only from this machine"
                )));
            }
            ip if ip.is_unspecified() => None,
            ip => match ip.to_canonical() {
                std::net::IpAddr::V4(ip) => Some(ip),
                std::net::IpAddr::V6(_) => {
                    return Err(io::Error::other(format!(
                        "{listens} is an IPv6 address, but LAN discovery supports only IPv4"
                    )));
                }
            },
        };
        let socket = Socket::new(Domain::IPV4, Type::DGRAM, Some(Protocol::UDP))?;
        // Other mDNS responders on this machine use the same port.
        socket.set_reuse_address(true)?;
        socket.set_reuse_port(true)?;
        socket.set_nonblocking(true)?;
        socket.set_multicast_ttl_v4(255)?;
        // Bind to the group address, so that the socket does not take unicast packets meant for
        // another responder (RFC 6762, 15.1).
        socket.bind(&GROUP.into())?;
        let own = getrandom::u32().map_err(io::Error::other)? as u16;
        let socket = UdpSocket::from_std(socket.into())?;
        Ok(LanDiscovery { socket, query_id: own, only, port: listens.port() })
    }

    /// Discovers members for `node` and answers other members' queries, until the node stops.
    pub async fn serve(self, node: Node) {
        let (started_at, mut lan, mut networks) = (Instant::now(), Lan::default(), Vec::new());
        let now = || Time(u64::try_from(started_at.elapsed().as_micros()).unwrap_or(u64::MAX));
        let (mut store, mut look_at, mut packet) = (None, started_at, [0; MAX_PACKET_BYTES]);
        loop {
            let deadline = lan.deadline().map(|at| started_at + Duration::from_micros(at.0));
            let wake = deadline.map_or(look_at, |deadline| deadline.min(look_at));
            tokio::select! {
                heard = self.socket.recv_from(&mut packet) => match heard {
                    Ok((length, from)) => {
                        let Some(store) = &store else { continue };
                        let said = self.read(&packet[..length], from, (store, &networks));
                        let Some((message, port)) = said else { continue };
                        lan.hear(message, now(), random_u64());
                        if let Some(port) = port && node.found_at(port.to_string()).await.is_err() {
                            return;
                        }
                    }
                    Err(error) => {
                        debug!(%error, "cannot receive an mDNS packet");
                        sleep(Duration::from_millis(10)).await;
                    }
                },
                () = sleep_until(wake.into()) => {}
            }
            if look_at <= Instant::now() {
                look_at = Instant::now() + POLL_INTERVAL;
                let lacks = match node.lacks_members().await {
                    Ok((of, lacks)) => {
                        store = of;
                        lacks
                    }
                    Err(NodeError::Stopped) => return,
                    Err(_) => false,
                };
                lan.lacks(lacks && store.is_some(), now(), random_u64());
                self.join(&mut networks);
            }
            if let (Some(message), Some(store)) = (lan.due(now(), random_u64()), &store) {
                self.send(message, store, &networks).await;
            }
        }
    }

    /// Joins the multicast group on every network that this machine is currently attached to.
    fn join(&self, networks: &mut Vec<Network>) {
        let found = local_networks(self.only);
        for network in found.iter().filter(|network| !networks.contains(network)) {
            // This fails if the interface has already joined under another address.
            let joined = self.socket.join_multicast_v4(*GROUP.ip(), network.address);
            info!(address = %network.address, joined = joined.is_ok(), "discovering members on this network");
        }
        *networks = found;
    }

    async fn send(&self, message: LanPacket, store: &Hash, networks: &[Network]) {
        let tag = tag(store, days(wall())[0]);
        for network in networks {
            let Ok(packet) = self.packet(message, &tag, network.address) else { return };
            let selected = SockRef::from(&self.socket).set_multicast_if_v4(&network.address);
            let sent = match selected {
                Ok(()) => self.socket.send_to(&packet, GROUP).await.map(drop),
                Err(error) => Err(error),
            };
            if let Err(error) = sent {
                debug!(%error, address = %network.address, "cannot send an mDNS packet on this network");
            }
        }
    }

    fn packet(
        &self,
        message: LanPacket,
        tag: &str,
        address: Ipv4Addr,
    ) -> simple_dns::Result<Vec<u8>> {
        let name = format!("{tag}.{SERVICE}");
        let name = Name::new(&name)?;
        let host = format!("quorate-{:08x}.local", address.to_bits());
        let packet = match message {
            LanPacket::Who => {
                let mut packet = Packet::new_query(self.query_id);
                let (kind, class) = (QTYPE::TYPE(TYPE::SRV), CLASS::IN.into());
                packet.questions.push(Question::new(name, kind, class, false));
                packet
            }
            LanPacket::Here => {
                // A multicast response has the id zero (RFC 6762, 18.1).
                let mut packet = Packet::new_reply(0);
                packet.set_flags(PacketFlag::AUTHORITATIVE_ANSWER);
                let host = Name::new(&host)?;
                let srv = SRV { priority: 0, weight: 0, port: self.port, target: host.clone() };
                let record = |name, data| ResourceRecord::new(name, CLASS::IN, TTL_S, data);
                packet.answers.push(record(name.clone(), RData::SRV(srv)));
                // The remaining records of a DNS-SD instance (RFC 6763).
                packet.answers.push(record(Name::new(SERVICE)?, RData::PTR(PTR(name.clone()))));
                packet
                    .additional_records
                    .push(record(name, RData::TXT(TXT::new().with_string("")?)));
                packet.additional_records.push(record(host, RData::A(A::from(address))));
                packet
            }
        };
        packet.build_bytes_vec()
    }

    /// Parses a packet from another member of `store`, and returns its message and, for a response,
    /// its listen address. Returns `None` for all other mDNS traffic.
    fn read(
        &self,
        packet: &[u8],
        from: SocketAddr,
        (store, networks): (&Hash, &[Network]),
    ) -> Option<(LanPacket, Option<SocketAddr>)> {
        let SocketAddr::V4(from) = from else { return None };
        let is_own = networks.iter().any(|network| network.address == *from.ip());
        let packet = Packet::parse_with(packet, ParsingOptions::new().mdns(true)).ok()?;
        if !networks.iter().any(|it| it.has(*from.ip())) {
            return None;
        }
        let days = days(wall());
        let is_ours = |name: &Name<'_>| {
            let name = name.to_string();
            let queried_tag = name.strip_suffix(SERVICE).and_then(|name| name.strip_suffix('.'));
            queried_tag
                .is_some_and(|queried_tag| days.iter().any(|day| tag(store, *day) == queried_tag))
        };
        if !packet.has_flags(PacketFlag::RESPONSE) {
            let asks = packet.questions.iter().any(|question| is_ours(&question.qname));
            let is_echo = is_own && packet.id() == self.query_id;
            return (asks && !is_echo).then_some((LanPacket::Who, None));
        }
        let answer = packet.answers.iter().find(|answer| is_ours(&answer.name))?;
        let RData::SRV(srv) = &answer.rdata else { return None };
        let at = SocketAddr::from((*from.ip(), srv.port));
        let is_echo = is_own && srv.port == self.port;
        (srv.port > 0 && !is_echo).then_some((LanPacket::Here, Some(at)))
    }
}

impl Network {
    fn has(self, address: Ipv4Addr) -> bool {
        (address.to_bits() ^ self.address.to_bits()) & self.mask.to_bits() == 0
    }
}

/// Returns the networks that this machine is attached to. If the node listens on `only` one
/// address, returns just that address's network.
fn local_networks(only: Option<Ipv4Addr>) -> Vec<Network> {
    let wanted = InterfaceFlags::IFF_UP | InterfaceFlags::IFF_MULTICAST;
    let interfaces = getifaddrs().into_iter().flatten();
    let networks = interfaces.filter(|interface| {
        interface.flags.contains(wanted) && !interface.flags.contains(InterfaceFlags::IFF_LOOPBACK)
    });
    let networks = networks.filter_map(|interface| {
        let address = interface.address?.as_sockaddr_in()?.ip();
        let mask = interface.netmask?.as_sockaddr_in()?.ip();
        Some(Network { address, mask })
    });
    networks.filter(|network| only.is_none_or(|only| only == network.address)).collect()
}

fn wall() -> WallTime {
    let since = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    WallTime(u64::try_from(since.as_millis()).unwrap_or(u64::MAX))
}

fn random_u64() -> u64 {
    getrandom::u64().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    const NEAR: Network =
        Network { address: Ipv4Addr::new(10, 7, 0, 1), mask: Ipv4Addr::new(255, 255, 255, 0) };

    const FAR: Ipv4Addr = Ipv4Addr::new(10, 7, 0, 9);

    fn discovery(own: u16) -> LanDiscovery {
        let socket = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
        socket.set_nonblocking(true).unwrap();
        LanDiscovery {
            socket: UdpSocket::from_std(socket).unwrap(),
            query_id: own,
            only: None,
            port: 4470,
        }
    }

    #[tokio::test]
    async fn only_members_of_the_same_mesh_accept_packets() {
        let (me, other) = (discovery(1), discovery(2));
        let (store, today) = (Hash::of(b"ours"), days(wall())[0]);
        let read = |packet: &[u8], from: [u8; 4], store: &Hash| {
            me.read(packet, SocketAddr::from((from, 5353)), (store, &[NEAR]))
        };
        let who = other.packet(LanPacket::Who, &tag(&store, today), FAR).unwrap();
        let here = other.packet(LanPacket::Here, &tag(&store, today), FAR).unwrap();
        assert_eq!(read(&who, [10, 7, 0, 9], &store), Some((LanPacket::Who, None)));
        let at = SocketAddr::from(([10, 7, 0, 9], 4470));
        assert_eq!(read(&here, [10, 7, 0, 9], &store), Some((LanPacket::Here, Some(at))));
        // Packets from another mesh, from another network, and from this node itself are ignored.
        assert_eq!(read(&here, [10, 7, 0, 9], &Hash::of(b"theirs")), None);
        assert_eq!(read(&here, [192, 0, 2, 9], &store), None);
        for message in [LanPacket::Who, LanPacket::Here] {
            let own = me.packet(message, &tag(&store, today), NEAR.address).unwrap();
            assert_eq!(read(&own, [10, 7, 0, 1], &store), None);
        }
        // Other mDNS implementations can resolve the response.
        let response = Packet::parse(&here).unwrap();
        let RData::SRV(srv) = &response.answers[0].rdata else { panic!("{response:?}") };
        let host = response.additional_records.iter().find(|record| record.name == srv.target);
        assert_eq!((response.id(), &host.unwrap().rdata), (0, &RData::A(A::from(FAR))));
        // Truncated packets are ignored.
        for end in 0..here.len() {
            assert_eq!(read(&here[..end], [10, 7, 0, 9], &store), None);
        }
    }

    #[tokio::test]
    async fn a_loopback_listener_is_rejected() {
        let refused = LanDiscovery::open("127.0.0.1:4470").unwrap_err().to_string();
        assert!(refused.contains("only from this machine"), "{refused}");
    }
}
