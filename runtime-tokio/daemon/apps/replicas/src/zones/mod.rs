//! The I/O of [zones](quorate_core::supervisor::zones): requests between clusters, and the files of
//! standby replicas.
//!
//! - `transport`: sends and receives requests, each on a stream of its own.
//! - `standby`: the standby replicas of each application; `file`: one of them.
//! - `ticket`: the line of text with which a cluster becomes a standby zone.
//! - `promote`: the host of a promotion.

mod file;
mod promote;
mod standby;
mod ticket;
mod transport;

use std::collections::BTreeMap;

pub use promote::promote;
use quorate_core::machine::NodeId;
pub use quorate_core::supervisor::protocol::{Met, STOPPED_THERE, VOID_TICKET};
use quorate_runtime_tokio::Node;
pub use standby::{StandbyScrubber, Standbys};
pub use ticket::ZoneTicket;
pub use transport::is_reachable;
pub use transport::{IncomingRequest, listen, open_tunnel, send};

/// Returns the addresses of this node and its peers.
pub async fn addresses(node: &Node) -> BTreeMap<NodeId, String> {
    let contacts = node.contacts().await.unwrap_or_default();
    let own = node.address().map(|address| (node.id(), address.to_owned()));
    contacts.into_iter().map(|contact| (contact.node, contact.address)).chain(own).collect()
}
