//! Finds the user at the other end of a local TCP connection.
//!
//! This never grants access. It withholds it where a protocol has no credential: an etcd listener that
//! trusts its clients, and the ingress's trust in a load balancer's address.
//!
//! TCP carries no peer credentials, but the kernel knows each socket's user, and a `sock_diag(7)`
//! query returns it in microseconds. The fallback is the kernel's table of all connections, which
//! takes milliseconds to read even when it is nearly empty.
//!
//! The query also returns the socket's type of service, with which a node marks the connections that it
//! opens for others. Every node on the machine sees that mark, whatever its user or sandbox.

use std::fmt::Write;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::AsFd;
use std::sync::atomic::{AtomicU16, Ordering};

use crate::socket::sock_diag;

/// `SOCK_DIAG_BY_FAMILY`: the netlink message type of a socket query and of its response.
const BY_FAMILY: u16 = 20;
const NLM_F_REQUEST: u16 = 1;
/// The length of a netlink header, in bytes. The constants that follow are the offsets of the
/// connection's endpoints, user and inode in the response.
const HEADER: usize = 16;
const ENDS_AT: usize = HEADER + 4;
const USER_AT: usize = ENDS_AT + 48 + 12;
const INODE_AT: usize = USER_AT + 4;
const ATTRIBUTES_AT: usize = INODE_AT + 4;
/// `INET_DIAG_TOS`: the attribute that has the type of service.
const TOS_ATTRIBUTE: u16 = 5;
/// The type of service of a relayed connection: a code point that RFC 2474 reserves for local use.
const RELAYED: u8 = 0b00_0011 << 2;

/// For each local port, the port to which this process has last relayed from it. It stands in for a mark
/// that cannot be read.
static RELAYED_TO: [AtomicU16; 1 << 16] = [const { AtomicU16::new(0) }; 1 << 16];

/// The client's end of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Socket {
    /// The user who opened it.
    pub user: u32,
    /// The socket's inode, or zero once the client has closed it. The kernel may then report user 0
    /// regardless of who opened it.
    pub inode: u64,
    /// Its type of service, if the kernel has reported that.
    tos: Option<u8>,
}

/// Marks a connection that this process has opened for somebody else, if it stays on this machine. Call
/// it before anything is sent.
///
/// # Errors
///
/// Fails if the mark cannot be set.
pub fn mark_relayed(socket: &impl AsFd, local: SocketAddr, remote: SocketAddr) -> io::Result<()> {
    if !is_local(local, remote) {
        return Ok(());
    }
    RELAYED_TO[usize::from(local.port())].store(remote.port(), Ordering::SeqCst);
    // An IPv6 socket has this option too.
    #[cfg(target_os = "linux")]
    nix::sys::socket::setsockopt(socket, nix::sys::socket::sockopt::Ipv4Tos, &RELAYED.into())?;
    #[cfg(not(target_os = "linux"))]
    let _ = socket;
    Ok(())
}

/// Returns whether a node may have [relayed](mark_relayed) the connection from `peer` that was accepted
/// at `here`. Call it after something has arrived. The portable variant knows only this process's.
#[must_use]
pub fn is_relayed(peer: SocketAddr, here: SocketAddr) -> bool {
    if cfg!(madsim) || !is_local(peer, here) {
        return false;
    }
    match query_sock_diag(peer, here) {
        // A closed socket may have lost its mark.
        Some(Socket { inode: 0, .. }) => true,
        Some(Socket { tos: Some(tos), .. }) => tos == RELAYED,
        _ => RELAYED_TO[usize::from(peer.port())].load(Ordering::SeqCst) == here.port(),
    }
}

fn is_local(client: SocketAddr, server: SocketAddr) -> bool {
    let [client, server] = [client, server].map(|end| end.ip().to_canonical());
    client.is_loopback() || server.is_loopback() || client == server
}

/// Returns the socket at the `local` end of a connection to `remote`, if a process has it open.
#[must_use]
pub fn open_socket(local: SocketAddr, remote: SocketAddr) -> Option<Socket> {
    query_sock_diag(local, remote)
        .or_else(|| search_proc_net(local, remote))
        .filter(|socket| socket.inode != 0)
}

/// Looks up a connection's socket with a `sock_diag` netlink query.
fn query_sock_diag(local: SocketAddr, remote: SocketAddr) -> Option<Socket> {
    let netlink = sock_diag()?;
    let ends = ends(local, remote)?;
    netlink.send(&diag_request(local.ip().to_canonical().is_ipv4(), &ends)).ok()?;
    let mut answer = [0; 1024];
    let length = netlink.recv(&mut answer).ok()?;
    let answer = &answer[..length];
    // Compare the endpoints: if the connection does not exist, the kernel returns the port's
    // listening socket instead.
    let is_it = answer.get(4..6)? == BY_FAMILY.to_ne_bytes()
        && answer.get(ENDS_AT..ENDS_AT + ends.len())? == ends;
    let number = |at: usize| Some(u32::from_ne_bytes(*answer.get(at..)?.first_chunk()?));
    let tos = answer.get(ATTRIBUTES_AT..).and_then(type_of_service);
    is_it.then_some(Socket { user: number(USER_AT)?, inode: number(INODE_AT)?.into(), tos })
}

/// Searches netlink attributes, each of which has a length, a type and a value, padded to four bytes.
fn type_of_service(mut attributes: &[u8]) -> Option<u8> {
    loop {
        let [a, b, c, d, value] = *attributes.first_chunk()?;
        if u16::from_ne_bytes([c, d]) == TOS_ATTRIBUTE {
            // The lowest two bits are for congestion notices.
            return Some(value & !0b11);
        }
        let length = usize::from(u16::from_ne_bytes([a, b])).max(4);
        attributes = attributes.get(length.next_multiple_of(4)..)?;
    }
}

/// Builds a `struct inet_diag_req_v2` request with its netlink header.
fn diag_request(is_v4: bool, ends: &[u8]) -> Vec<u8> {
    const TCP: u8 = 6;
    const ANY_STATE: u32 = u32::MAX;
    let (inet, inet6) = (2, 10);
    let mut message = Vec::from([0; 4]);
    message.extend([BY_FAMILY.to_ne_bytes(), NLM_F_REQUEST.to_ne_bytes()].concat());
    // The sequence number and the sender's port id.
    message.extend([0; 8]);
    message.extend([if is_v4 { inet } else { inet6 }, TCP, 1 << (TOS_ATTRIBUTE - 1), 0]);
    message.extend(ANY_STATE.to_ne_bytes());
    message.extend(ends);
    // Match any interface and any socket cookie.
    message.extend([0; 4]);
    message.extend([u8::MAX; 8]);
    let length = u32::try_from(message.len()).expect("the message is less than 100 bytes long");
    message[..4].copy_from_slice(&length.to_ne_bytes());
    message
}

/// Encodes both ports and both addresses as in `struct inet_diag_sockid`.
fn ends(local: SocketAddr, remote: SocketAddr) -> Option<Vec<u8>> {
    let mut ends = [local.port().to_be_bytes(), remote.port().to_be_bytes()].concat();
    let both = [local.ip().to_canonical(), remote.ip().to_canonical()];
    if both[0].is_ipv4() != both[1].is_ipv4() {
        return None;
    }
    for ip in both {
        match ip {
            IpAddr::V4(ip) => ends.extend([&ip.octets()[..], &[0; 12]].concat()),
            IpAddr::V6(ip) => ends.extend(ip.octets()),
        }
    }
    Some(ends)
}

/// Looks up a connection's socket in `/proc/net/tcp` and `/proc/net/tcp6`.
fn search_proc_net(local: SocketAddr, remote: SocketAddr) -> Option<Socket> {
    ["/proc/net/tcp", "/proc/net/tcp6"].iter().find_map(|table| {
        let table = std::fs::read_to_string(table).ok()?;
        let ends = [local, remote].map(spelled);
        table.lines().skip(1).find_map(|line| parse_line(line, &ends))
    })
}

/// Parses one line of a `/proc/net/tcp` table, returning its socket if the line describes this
/// connection.
fn parse_line(line: &str, ends: &[Vec<String>; 2]) -> Option<Socket> {
    let mut fields = line.split_ascii_whitespace().skip(1);
    let (local, remote) = (fields.next()?, fields.next()?);
    let same = ends[0].iter().any(|end| end == local) && ends[1].iter().any(|end| end == remote);
    // Skipped: state, queues, timer and retransmissions; then the timeout.
    same.then(|| {
        let user = fields.nth(4)?.parse().ok()?;
        Some(Socket { user, inode: fields.nth(1)?.parse().ok()?, tos: None })
    })?
}

/// Returns the possible spellings of an address in the `/proc/net` tables, which print each 32-bit
/// word in native byte order.
fn spelled(end: SocketAddr) -> Vec<String> {
    let words = |bytes: &[u8]| {
        let mut text = String::new();
        for word in bytes.as_chunks::<4>().0 {
            let word = u32::from_ne_bytes(*word);
            write!(text, "{word:08X}").expect("writing to a String cannot fail");
        }
        write!(text, ":{:04X}", end.port()).expect("writing to a String cannot fail");
        text
    };
    match end.ip() {
        IpAddr::V4(ip) => vec![words(&ip.octets()), words(&ip.to_ipv6_mapped().octets())],
        IpAddr::V6(ip) => {
            let mut all = vec![words(&ip.octets())];
            all.extend(ip.to_ipv4_mapped().map(|ip| words(&ip.octets())));
            all
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use super::*;

    #[test]
    fn only_a_marked_connection_is_relayed() {
        let _no_children = crate::tests::exclude_children();
        for at in ["127.0.0.1:0", "[::1]:0"] {
            let Ok(listener) = TcpListener::bind(at) else { continue };
            let here = listener.local_addr().unwrap();
            let [direct, relay] = [(); 2].map(|()| TcpStream::connect(here).unwrap());
            let peer = relay.local_addr().unwrap();
            mark_relayed(&relay, peer, here).unwrap();
            assert!(is_relayed(peer, here) && !is_relayed(direct.local_addr().unwrap(), here));
            // This is all that another process can see.
            assert!(query_sock_diag(peer, here).is_none_or(|found| found.tos == Some(RELAYED)));
            drop(relay);
            assert!(is_relayed(peer, here), "its request may still be unread");
        }
    }

    #[test]
    fn both_lookups_find_an_open_socket_only() {
        let _no_children = crate::tests::exclude_children();
        for at in ["127.0.0.1:0", "[::1]:0"].into_iter().filter(|_| !crate::is_portable()) {
            let Ok(listener) = TcpListener::bind(at) else { continue };
            let here = listener.local_addr().unwrap();
            let client = TcpStream::connect(here).unwrap();
            let peer = client.local_addr().unwrap();
            let socket = search_proc_net(peer, here).unwrap();
            assert_eq!(socket.user, nix::unistd::geteuid().as_raw());
            // The kernel may not support `sock_diag`. If it does, both lookups must agree.
            let queried = query_sock_diag(peer, here);
            assert!(queried.is_none_or(|found| Socket { tos: None, ..found } == socket));
            // This connection does not exist, although its local port has a listener.
            assert_eq!(query_sock_diag(here, "127.0.0.1:9".parse().unwrap()), None);
            drop(client);
            assert_eq!(open_socket(peer, here), None);
        }
    }
}
