//! Determines whether a local TCP connection was opened by the user who owns the node.
//!
//! A user who can read the data directory already has full control through the control socket. The
//! portable variant asks `lsof`, which is slow and sees only the processes of this user.

use std::net::SocketAddr;

use nix::unistd::geteuid;
use quorate_platform::is_portable;
use quorate_platform::peer::{Socket, is_relayed, open_socket};
use quorate_platform::socket::{Holder, holders};

use super::proxies::{Process, process_named, process_of};

/// Returns the process at the `peer` end of a connection accepted at `here`, if it runs on this
/// machine as this process's user or as root, and has not connected for a node's client. Blocks during
/// the lookup.
pub(super) fn owners_process(peer: SocketAddr, here: SocketAddr) -> Option<Process> {
    if !peer.ip().to_canonical().is_loopback() || !here.ip().to_canonical().is_loopback() {
        return None;
    }
    if is_relayed(peer, here) {
        return None;
    }
    if is_portable() {
        return owners_process_among(&holders(peer, here));
    }
    let is_owners = |socket: &Socket| socket.user == 0 || socket.user == geteuid().as_raw();
    let socket = open_socket(peer, here).filter(is_owners)?;
    let process = process_of(socket.inode, socket.user, here.port());
    // Check again: a proxy that closed the socket or exited during the search must not be mistaken
    // for a direct client.
    (open_socket(peer, here) == Some(socket)).then_some(process)
}

/// Classifies the processes that share a socket. Returns `None` unless there is one, and all of them
/// belong to this process's user or to root.
fn owners_process_among(holders: &[Holder]) -> Option<Process> {
    let is_owners = |user: u32| user == 0 || user == geteuid().as_raw();
    if holders.is_empty() || !holders.iter().all(|holder| holder.user.is_some_and(is_owners)) {
        return None;
    }
    let mut kinds = holders.iter().map(|holder| process_named(&holder.name));
    Some(kinds.find(|kind| *kind != Process::Client).unwrap_or(Process::Client))
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use super::*;

    #[test]
    fn the_owners_connection_is_recognized() {
        for at in ["127.0.0.1:0", "[::1]:0"] {
            let Ok(listener) = TcpListener::bind(at) else { continue };
            let client = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
            let (accepted, peer) = listener.accept().unwrap();
            let here = accepted.local_addr().unwrap();
            assert_eq!(owners_process(peer, here), Some(Process::Client));
            assert_eq!(peer, client.local_addr().unwrap());
            drop(client);
            assert_eq!(owners_process(peer, here), None, "a closed socket has no user");
        }
    }

    #[test]
    fn every_holder_of_a_socket_must_be_the_owner() {
        let holder = |user, name: &str| Holder { user, name: name.to_owned() };
        let me = geteuid().as_raw();
        let beside_curl = |other| owners_process_among(&[holder(Some(me), "curl"), other]);
        assert_eq!(beside_curl(holder(Some(0), "sh")), Some(Process::Client));
        assert_eq!(beside_curl(holder(Some(me), "ssh")), Some(Process::Relay));
        assert_eq!(beside_curl(holder(Some(me + 1), "sh")), None);
        assert_eq!(beside_curl(holder(None, "sh")), None);
        assert_eq!(owners_process_among(&[]), None);
    }

    #[test]
    fn an_unknown_connection_has_no_owner() {
        let unknown = "127.0.0.1:1".parse().unwrap();
        let here = "127.0.0.1:2".parse().unwrap();
        assert_eq!(owners_process(unknown, here), None);
        assert_eq!(owners_process("192.0.2.1:9".parse().unwrap(), here), None);
    }
}
