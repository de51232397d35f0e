//! Whether a connection from this machine is that of the user to whom the node belongs.
//!
//! Who can read the data directory can do anything to the node, by its control socket. Over a port the system does
//! not say who is at the other end, but it knows each connection's user: asked for one (`sock_diag(7)`) it answers in
//! some microseconds. Where it does not, its table of all connections has it, which takes milliseconds to read however
//! few there are.

use std::fmt::Write;
use std::net::{IpAddr, SocketAddr};
use std::os::unix::net::UnixDatagram;

use nix::sys::socket::{AddressFamily, SockFlag, SockProtocol, SockType, socket};
use nix::unistd::geteuid;

use super::proxies::{Process, process_of};

/// `SOCK_DIAG_BY_FAMILY`: a question about one connection, and the answer to it.
const BY_FAMILY: u16 = 20;
const NLM_F_REQUEST: u16 = 1;
/// What a message begins with, and where in the answer the ends of the connection and its user stand.
const HEADER: usize = 16;
const ENDS_AT: usize = HEADER + 4;
const USER_AT: usize = ENDS_AT + 48 + 12;
const INODE_AT: usize = USER_AT + 4;

/// The client's end of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Socket {
    user: u32,
    /// Zero once the client has closed it. The kernel may then report user 0, whoever opened it.
    inode: u64,
}

/// The process at the other end, `peer`, of a connection that was accepted at `here`, if it runs on this machine as
/// this process's user or as root. Blocks while it reads `/proc`.
pub(super) fn owners_process(peer: SocketAddr, here: SocketAddr) -> Option<Process> {
    if !peer.ip().to_canonical().is_loopback() || !here.ip().to_canonical().is_loopback() {
        return None;
    }
    let is_owners = |socket: &Socket| socket.user == 0 || socket.user == geteuid().as_raw();
    let socket = open_socket(peer, here).filter(is_owners)?;
    let process = process_of(socket.inode, socket.user, here.port());
    // A relay that closed the socket or exited during the search must not pass for something else.
    (open_socket(peer, here) == Some(socket)).then_some(process)
}

/// The end `local` of a connection to `remote`, while a process has it open.
fn open_socket(local: SocketAddr, remote: SocketAddr) -> Option<Socket> {
    told(local, remote).or_else(|| listed(local, remote)).filter(|socket| socket.inode != 0)
}

/// What the system says when it is asked for this connection.
fn told(local: SocketAddr, remote: SocketAddr) -> Option<Socket> {
    let (family, kind) = (AddressFamily::Netlink, SockType::Datagram);
    let flags = SockFlag::SOCK_CLOEXEC | SockFlag::SOCK_NONBLOCK;
    // The standard library sends and receives on any datagram socket.
    let netlink =
        UnixDatagram::from(socket(family, kind, flags, SockProtocol::NetlinkSockDiag).ok()?);
    let ends = ends(local, remote)?;
    netlink.send(&question(local.ip().to_canonical().is_ipv4(), &ends)).ok()?;
    let mut answer = [0; 1024];
    let length = netlink.recv(&mut answer).ok()?;
    let answer = &answer[..length];
    // Where there is no such connection, a socket that waits for one on the port would do for the system.
    let is_it = answer.get(4..6)? == BY_FAMILY.to_ne_bytes()
        && answer.get(ENDS_AT..ENDS_AT + ends.len())? == ends;
    let number = |at: usize| Some(u32::from_ne_bytes(*answer.get(at..)?.first_chunk()?));
    is_it.then_some(Socket { user: number(USER_AT)?, inode: number(INODE_AT)?.into() })
}

/// `struct inet_diag_req_v2`, with the header of its message.
fn question(is_v4: bool, ends: &[u8]) -> Vec<u8> {
    const TCP: u8 = 6;
    const ANY_STATE: u32 = u32::MAX;
    let (inet, inet6) = (2, 10);
    let mut message = Vec::from([0; 4]);
    message.extend([BY_FAMILY.to_ne_bytes(), NLM_F_REQUEST.to_ne_bytes()].concat());
    // Its number, and the sender's.
    message.extend([0; 8]);
    message.extend([if is_v4 { inet } else { inet6 }, TCP, 0, 0]);
    message.extend(ANY_STATE.to_ne_bytes());
    message.extend(ends);
    // On any interface, and whatever its cookie.
    message.extend([0; 4]);
    message.extend([u8::MAX; 8]);
    let length = u32::try_from(message.len()).expect("some dozens of bytes");
    message[..4].copy_from_slice(&length.to_ne_bytes());
    message
}

/// Both ports and addresses, as the system writes them.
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

/// What the table of all connections says.
fn listed(local: SocketAddr, remote: SocketAddr) -> Option<Socket> {
    ["/proc/net/tcp", "/proc/net/tcp6"].iter().find_map(|table| {
        let table = std::fs::read_to_string(table).ok()?;
        let ends = [local, remote].map(spelled);
        table.lines().skip(1).find_map(|line| found(line, &ends))
    })
}

/// The socket in a line of the table, if it is about this connection.
fn found(line: &str, ends: &[Vec<String>; 2]) -> Option<Socket> {
    let mut fields = line.split_ascii_whitespace().skip(1);
    let (local, remote) = (fields.next()?, fields.next()?);
    let same = ends[0].iter().any(|end| end == local) && ends[1].iter().any(|end| end == remote);
    // Skipped: state, queues, timer and retransmissions; then the timeout.
    same.then(|| {
        Some(Socket { user: fields.nth(4)?.parse().ok()?, inode: fields.nth(1)?.parse().ok()? })
    })?
}

/// How the tables may spell an address: each word of 32 bits in the machine's own order.
fn spelled(end: SocketAddr) -> Vec<String> {
    let words = |bytes: &[u8]| {
        let mut text = String::new();
        for word in bytes.chunks_exact(4) {
            let word = u32::from_ne_bytes(word.try_into().expect("four bytes"));
            write!(text, "{word:08X}").expect("a string takes everything");
        }
        write!(text, ":{:04X}", end.port()).expect("a string takes everything");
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
    fn a_connection_of_ones_own_is_known() {
        for at in ["127.0.0.1:0", "[::1]:0"] {
            let Ok(listener) = TcpListener::bind(at) else { continue };
            let client = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
            let (accepted, peer) = listener.accept().unwrap();
            let here = accepted.local_addr().unwrap();
            assert_eq!(owners_process(peer, here), Some(Process::Client));
            let socket = listed(peer, here).unwrap();
            assert_eq!(socket.user, geteuid().as_raw());
            // A system that does not answer is none of ours to mend; one that does says the same.
            assert!(told(peer, here).is_none_or(|told| told == socket));
            // Nobody has connected from here, though somebody listens.
            let (listens, other) = (listener.local_addr().unwrap(), "127.0.0.1:9".parse().unwrap());
            assert_eq!(told(listens, other), None);
            assert_eq!(peer, client.local_addr().unwrap());
            drop(client);
            assert_eq!(owners_process(peer, here), None, "a closed socket has no user");
        }
    }

    #[test]
    fn nobody_is_taken_for_another() {
        let nobody = "127.0.0.1:1".parse().unwrap();
        let here = "127.0.0.1:2".parse().unwrap();
        assert_eq!(owners_process(nobody, here), None);
        assert_eq!(owners_process("192.0.2.1:9".parse().unwrap(), here), None);
    }
}
