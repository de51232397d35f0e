//! Kernel requests for a network interface and its addresses: a state query and four rtnetlink(7)
//! messages.
//!
//! Each request can block while another process changes the network configuration, so run them on a
//! blocking thread.

use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::os::fd::AsRawFd;

use nix::errno::Errno;
use nix::ifaddrs::getifaddrs;
use nix::net::if_::InterfaceFlags;
use nix::sys::socket::{
    AddressFamily, LinkAddr, MsgFlags, NetlinkAddr, SockFlag, SockProtocol, SockType, recv, sendto,
    socket,
};
use quorate_core::apps::definition::address::{Address, Ip};
use quorate_core::apps::lifecycle::virtual_ip::Seen;
use tracing::warn;

use crate::interfaces::ip;

const SET_LINK: u16 = 19;
const NEW_ADDRESS: u16 = 20;
const DELETE_ADDRESS: u16 = 21;
const NEW_ROUTE: u16 = 24;
/// `RT_TABLE_LOCAL`, `RTPROT_STATIC`, `RT_SCOPE_HOST` and `RTN_LOCAL`: a route to the machine itself.
const LOCAL_ROUTE: [u8; 4] = [255, 4, 254, 2];
/// Attribute types of a route message (`RTA_*`).
const DESTINATION: u16 = 1;
const INTERFACE: u16 = 4;
const LOOPBACK_INDEX: u32 = 1;
/// `NLM_F_REQUEST | NLM_F_ACK`: a request that the kernel must acknowledge.
const REQUEST_WITH_ACK: u16 = 0x01 | 0x04;
/// `NLM_F_REPLACE | NLM_F_CREATE`: replace the address if it exists, else create it.
const CREATE_OR_REPLACE: u16 = 0x100 | 0x400;
const ACK: u16 = 2;
/// Attribute types of an address message (`IFA_*`).
const ADDRESS: u16 = 1;
const LOCAL: u16 = 2;
const LIFETIMES: u16 = 6;
const FLAGS: u16 = 8;
/// `IFA_F_NODAD`: an IPv6 address is usable immediately. The node has already probed for
/// duplicates.
const NO_DAD: u32 = 0x02;
/// The nested attributes `IFLA_AF_SPEC`, `AF_INET`, `IFLA_INET_CONF` and `IPV4_DEVCONF_PROMOTE_SECONDARIES`.
const PROMOTE_SECONDARIES: [u16; 4] = [26, 2, 1, 20];
const ETHERNET: u16 = 1;

/// A network interface.
#[derive(Clone, Copy, Debug)]
pub(super) struct Interface {
    /// The interface's index and MAC address.
    pub(super) link: LinkAddr,
    pub(super) seen: Seen,
}

impl Interface {
    /// Reads the state of the interface that is configured for `address`.
    pub(super) fn query(address: &Address) -> Result<Interface, AddressError> {
        let all = getifaddrs().map_err(AddressError::List)?;
        let (mut link, mut is_assigned) = (None, false);
        for one in all {
            let Some(at) = one.address else { continue };
            is_assigned |= ip(&at) == Some(address.ip.address);
            if let Some(at) = at.as_link_addr().filter(|_| one.interface_name == address.interface)
            {
                link = Some((*at, one.flags.contains(InterfaceFlags::IFF_RUNNING)));
            }
        }
        let (link, is_linked) = link.ok_or(AddressError::NoInterface)?;
        Ok(Interface { link, seen: Seen { link: is_linked, there: is_assigned } })
    }

    /// Returns the interface's MAC address, if it is an Ethernet interface.
    pub(super) fn hardware(&self) -> Option<[u8; 6]> {
        self.link.addr().filter(|_| self.link.hatype() == ETHERNET)
    }

    fn index(&self) -> u32 {
        u32::try_from(self.link.ifindex()).unwrap_or(0)
    }

    /// Assigns `ip` to the interface with a lifetime of `for_s` seconds, or renews the lifetime.
    pub(super) fn assign(&self, ip: Ip, for_s: u32) -> Result<(), Errno> {
        // A preferred lifetime of zero keeps outgoing connections from using an IPv6 address that
        // may move.
        let preferred_s = if ip.address.is_ipv6() { 0 } else { for_s };
        let lifetimes = [preferred_s, for_s, 0, 0].map(u32::to_ne_bytes).concat();
        let flags = if ip.address.is_ipv6() { NO_DAD } else { 0 };
        let more = [(LIFETIMES, lifetimes), (FLAGS, flags.to_ne_bytes().to_vec())];
        netlink_request(&message(
            NEW_ADDRESS,
            REQUEST_WITH_ACK | CREATE_OR_REPLACE,
            self.index(),
            ip,
            &more,
        ))
    }

    /// Turns on `promote_secondaries` for the interface. Without it, removing the first IPv4 address of a subnet, or its
    /// expiry, also removes all later ones. Netlink works where `/proc/sys` is read-only, as under the packaged unit.
    pub(super) fn protect_other_addresses(&self, ip: Ip) {
        if ip.address.is_ipv6() || ip.prefix == 32 {
            return;
        }
        let on = 1_u32.to_ne_bytes().to_vec();
        let setting = PROMOTE_SECONDARIES.iter().rfold(on, |inner, name| attribute(*name, &inner));
        let link = [&[0; 4][..], &self.index().to_ne_bytes(), &[0; 8], &setting].concat();
        if let Err(error) = netlink_request(&with_header(SET_LINK, REQUEST_WITH_ACK, &link)) {
            warn!(%ip, %error, "cannot set promote_secondaries: other addresses of the subnet may be removed with this one");
        }
    }

    /// Removes `ip` from the interface, if it is assigned.
    pub(super) fn remove(&self, ip: Ip) -> Result<(), Errno> {
        if self.seen.there {
            self.protect_other_addresses(ip);
        }
        match netlink_request(&message(DELETE_ADDRESS, REQUEST_WITH_ACK, self.index(), ip, &[])) {
            Err(Errno::EADDRNOTAVAIL | Errno::ENODEV) => Ok(()),
            done => done,
        }
    }
}

/// Lets this machine's sockets use `ip`, without assigning it to an interface, where programs would take it for
/// one at which others reach the machine.
///
/// # Errors
///
/// Fails without `CAP_NET_ADMIN`.
pub fn route_locally(ip: Ipv4Addr) -> io::Result<()> {
    let route = [
        &[AddressFamily::Inet as u8, 32, 0, 0][..],
        &LOCAL_ROUTE,
        &[0; 4],
        &attribute(DESTINATION, &ip.octets()),
        &attribute(INTERFACE, &LOOPBACK_INDEX.to_ne_bytes()),
    ];
    Ok(netlink_request(&with_header(
        NEW_ROUTE,
        REQUEST_WITH_ACK | CREATE_OR_REPLACE,
        &route.concat(),
    ))?)
}

/// Builds an rtnetlink address message: the header, the address, and the extra attributes `more`.
fn message(kind: u16, flags: u16, index: u32, ip: Ip, more: &[(u16, Vec<u8>)]) -> Vec<u8> {
    let (family, bytes) = match ip.address {
        IpAddr::V4(ip) => (AddressFamily::Inet, ip.octets().to_vec()),
        IpAddr::V6(ip) => (AddressFamily::Inet6, ip.octets().to_vec()),
    };
    let family = u8::try_from(family as i32).expect("both address families fit in a byte");
    let mut body = vec![family, ip.prefix, 0, 0];
    body.extend(index.to_ne_bytes());
    let own = [(ADDRESS, bytes.clone()), (LOCAL, bytes)];
    for (name, value) in own.iter().chain(more) {
        body.extend(attribute(*name, value));
    }
    with_header(kind, flags, &body)
}

/// Encodes a netlink attribute. Every value used here is a multiple of four bytes long, so none
/// needs padding.
fn attribute(name: u16, value: &[u8]) -> Vec<u8> {
    let length =
        u16::try_from(4 + value.len()).expect("the message is short enough for its length field");
    [&length.to_ne_bytes()[..], &name.to_ne_bytes(), value].concat()
}

fn with_header(kind: u16, flags: u16, body: &[u8]) -> Vec<u8> {
    let length =
        u32::try_from(16 + body.len()).expect("the message is short enough for its length field");
    let (kind, flags) = (kind.to_ne_bytes(), flags.to_ne_bytes());
    [&length.to_ne_bytes()[..], &kind, &flags, &[0; 8], body].concat()
}

/// Sends a netlink request to the kernel and reads the acknowledgement, which arrives immediately.
fn netlink_request(message: &[u8]) -> Result<(), Errno> {
    let (family, protocol) = (AddressFamily::Netlink, SockProtocol::NetlinkRoute);
    let socket = socket(family, SockType::Raw, SockFlag::SOCK_CLOEXEC, protocol)?;
    sendto(socket.as_raw_fd(), message, &NetlinkAddr::new(0, 0), MsgFlags::empty())?;
    let mut answer = [0; 1_024];
    let length = recv(socket.as_raw_fd(), &mut answer, MsgFlags::empty())?;
    let error = answer[..length].get(16..20).filter(|_| answer[4..6] == ACK.to_ne_bytes());
    let error = error.and_then(|error| error.try_into().ok()).map(i32::from_ne_bytes);
    match error {
        Some(0) => Ok(()),
        Some(error) => Err(Errno::from_raw(-error)),
        None => Err(Errno::EPROTO),
    }
}

/// Why an address cannot be assigned or removed.
#[derive(Debug, thiserror::Error)]
pub(super) enum AddressError {
    #[error("cannot list the network interfaces: {0}")]
    List(Errno),
    #[error("there is no such interface on this machine: `ip link` lists the interfaces")]
    NoInterface,
    #[error(
        "this node is not permitted to change addresses (CAP_NET_ADMIN, CAP_NET_RAW): grant them \
         with `systemctl edit quorate`, as the applications guide shows"
    )]
    Denied,
    #[error("cannot change the address: {0}")]
    Change(io::Error),
    #[error("the lease ran out before the address could be assigned")]
    LeaseExpired,
    #[error(transparent)]
    Task(#[from] tokio::task::JoinError),
}

impl From<Errno> for AddressError {
    fn from(error: Errno) -> AddressError {
        match error {
            // A service's sandbox can also forbid the socket's address family.
            Errno::EPERM | Errno::EACCES | Errno::EAFNOSUPPORT => AddressError::Denied,
            error => AddressError::Change(error.into()),
        }
    }
}
