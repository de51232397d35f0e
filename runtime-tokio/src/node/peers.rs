//! Streams to other nodes, and what those may ask of this one.

use std::io;

use quorate_machine::NodeId;

use crate::Node;
use crate::net::streams::{Stream, Streams};
use crate::node::cluster::MemberRole;

/// Opens a stream to the endpoint `room` of `peer`.
pub async fn open(node: &Node, streams: &Streams, peer: NodeId, room: &str) -> io::Result<Stream> {
    let contacts = node.contacts().await.map_err(io::Error::other)?;
    let contact = contacts.into_iter().find(|contact| contact.node == peer);
    let contact = contact.ok_or_else(|| io::Error::other("its address is unknown"))?;
    streams.open(&format!("{}/{room}", contact.address), peer).await
}

/// Returns whether `peer` could define an application, and so run any command here anyway.
pub async fn may_run_commands(node: &Node, peer: NodeId) -> bool {
    let status = node.cluster().status().await;
    let members = status.map_or_default(|status| status.members);
    members.iter().any(|member| member.node == peer && member.seat != MemberRole::Witness)
}
