//! A gate for a process that the host did not start, such as a container's. The process installs
//! the filter itself, and passes the listener to the host over a Unix socket.
//!
//! The host sends the page sizes as a bit mask, the process replies with the listener, and the host
//! confirms with one byte.

use std::fs;
use std::io::{self, IoSlice, IoSliceMut, Read, Write};
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd, RawFd};
use std::os::unix::net::UnixStream;

use nix::sys::socket::sockopt::PeerCredentials;
use nix::sys::socket::{
    ControlMessage, ControlMessageOwned, MsgFlags, getsockopt, recvmsg, sendmsg,
};

use crate::commits::{CommitGate, Databases};
use crate::system::Gate;

/// Puts the calling thread behind the gate of the host at the other end of `stream`, together with
/// all threads and processes that it starts or executes from now on.
///
/// # Errors
///
/// Fails if the kernel does not allow the filter, or the host does not take the listener. Writes
/// and fsyncs may fail afterwards.
pub fn enter(mut stream: &UnixStream) -> io::Result<()> {
    let mut mask = [0; 4];
    stream.read_exact(&mut mask)?;
    let is_used = |size: &u32| u32::from_le_bytes(mask) & size != 0;
    let page_sizes: Vec<u32> = (9..=16).map(|power| 1 << power).filter(is_used).collect();
    let gate = Gate::for_pages(&page_sizes)?;
    let listener = [gate.listener().as_raw_fd()];
    let (data, rights) = ([IoSlice::new(&[0])], [ControlMessage::ScmRights(&listener)]);
    sendmsg::<()>(stream.as_raw_fd(), &data, &rights, MsgFlags::MSG_NOSIGNAL, None)?;
    // Without our own descriptor, blocked calls fail when the host dies.
    drop(gate);
    stream.read_exact(&mut [0])
}

/// Returns the user and group IDs of the process at the other end of `stream`.
///
/// # Errors
///
/// Fails if this process may not inspect that one, so that the gate would see only its fsyncs.
pub fn inspect_peer(stream: &UnixStream) -> io::Result<(u32, u32)> {
    let peer = getsockopt(stream, PeerCredentials)?;
    fs::metadata(format!("/proc/{}/exe", peer.pid()))?;
    Ok((peer.uid(), peer.gid()))
}

impl CommitGate {
    /// Becomes the host of a process that calls [`enter`] at the other end of `stream`. That process
    /// must be trusted with the databases.
    ///
    /// # Errors
    ///
    /// Fails if the process does not send a listener.
    pub fn receive(mut stream: &UnixStream, databases: Databases) -> io::Result<CommitGate> {
        let mask = databases.page_sizes().iter().fold(0, |mask, size| mask | size);
        stream.write_all(&mask.to_le_bytes())?;
        let (mut byte, mut space) = ([0], nix::cmsg_space!(RawFd));
        let (mut data, flags) = ([IoSliceMut::new(&mut byte)], MsgFlags::MSG_CMSG_CLOEXEC);
        let message = recvmsg::<()>(stream.as_raw_fd(), &mut data, Some(&mut space), flags)?;
        let mut received = Vec::new();
        for control in message.cmsgs()? {
            if let ControlMessageOwned::ScmRights(descriptors) = control {
                // SAFETY: the kernel has just opened these descriptors, and they have no other owner.
                received.extend(descriptors.iter().map(|it| unsafe { OwnedFd::from_raw_fd(*it) }));
            }
        }
        let listener = received.pop().ok_or(io::ErrorKind::UnexpectedEof)?;
        stream.write_all(&[0])?;
        Ok(CommitGate::new(Gate::from_listener(listener), databases))
    }
}
