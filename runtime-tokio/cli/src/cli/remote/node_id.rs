//! Asks a running node who it is, where its key file is out of reach.

use std::path::Path;

use quorate_control::keys::parse_node_id;
use quorate_control::operations::node::Status;
use quorate_control::protocol::Failure;
use quorate_control::session::Session;
use quorate_core::machine::NodeId;

/// Returns the id of the running node.
pub(crate) async fn ask_for_id(data: &Path) -> Result<NodeId, Failure> {
    let mut session = Session::open(data, true).await?;
    parse_node_id(&session.call(Status { quick: true }).await?.node)
}
