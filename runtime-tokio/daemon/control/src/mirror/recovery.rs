//! Lets a node that has only its key find its store on a mirror again.
//!
//! The mirror answers a connection to its endpoint with one line of JSON: the main stores on which the
//! authenticated peer has or had a lease.

use std::io;
use std::time::Duration;

use quorate_core::invitation::Invitation;
use quorate_core::machine::{NodeId, bug};
use quorate_core::mirror::Mirror as Machine;
use quorate_core::mirror::accounting::MirroredStore;
use quorate_core::node::{Contact, JoinError};
use quorate_core::store::Founding;
use quorate_core::ticket::Ticket;
use quorate_runtime_tokio::mirror::replica_address;
use quorate_runtime_tokio::net::shared_listener;
use quorate_runtime_tokio::node::NodeError;
use tokio::io::{AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::time::timeout;
use tracing::{debug, info};

use crate::failures::node_failure;
use crate::handles::NodeHandles;
use crate::lines;
use crate::protocol::Failure;

const ROOM: &str = "owned";
const TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum number of stores in an answer, and its size in bytes.
const MAX_STORES: usize = 16;
const MAX_BYTES: u64 = 16 << 10;

/// Answers owners until it is dropped.
pub(crate) async fn serve(handles: &NodeHandles) {
    let (Some(joining), Some(mirror)) = (&handles.joining, &handles.mirror) else { return };
    let mut incoming = joining.streams().listen(ROOM);
    while let Some((owner, mut stream)) = incoming.next().await {
        let owned = move |machine: &Machine| {
            // The members of a secondary store are at an endpoint behind their listeners. So are
            // the other mirrors of any store, and an owner may have no address.
            let is_main = |it: &MirroredStore| {
                it.contacts.iter().any(|at| shared_listener::split(&at.address).0 == at.address)
                    || it.contacts.iter().all(|at| at.node != owner)
            };
            let stores = machine
                .accounting()
                .into_iter()
                .flat_map(|accounting| accounting.stores())
                .map(|(_, it)| it);
            let owned = stores
                .filter(|it| it.leases.contains_key(&owner) && it.leaving.is_none() && is_main(it));
            owned.take(MAX_STORES).map(|it| it.founding).collect::<Vec<Founding>>()
        };
        let answer = async {
            lines::write(&mut stream, &mirror.look(owned).await.map_err(io::Error::other)?).await?;
            stream.shutdown().await
        };
        if let Err(error) = timeout(TIMEOUT, answer).await.map_err(io::Error::from).flatten() {
            debug!(%error, "cannot tell an owner its stores");
        }
    }
}

/// If this node's store is still empty and the mirror has an earlier one of this node, joins that.
/// Returns whether the store is yet to come from the mirror.
pub(crate) async fn rejoin(
    handles: &NodeHandles,
    mirror: NodeId,
    address: &str,
) -> Result<bool, Failure> {
    bug!(empty_owner_keeps_its_new_store => return Ok(false));
    let status = handles.node.quick_status().await?;
    let is_new = status.node.held == 0;
    let Some(joining) = handles.joining.as_ref().filter(|_| is_new) else { return Ok(false) };
    let ask = async {
        let stream = joining.streams().open(&format!("{address}/{ROOM}"), mirror).await?;
        lines::read::<Vec<Founding>>(&mut BufReader::new(stream.take(MAX_BYTES))).await
    };
    let owned = match timeout(TIMEOUT, ask).await.map_err(io::Error::from).flatten() {
        Ok(owned) => owned.unwrap_or_default(),
        // An earlier version has no such endpoint.
        Err(error) => {
            debug!(%error, "cannot ask a mirror for this node's earlier stores");
            return Ok(false);
        }
    };
    if let Some(founding) = status.founding.filter(|it| it.founder != handles.node.id()) {
        if owned.is_empty() || owned.contains(&founding) {
            return Ok(!owned.is_empty());
        }
        let message = "the mirror has an earlier store of this key, but this data directory was created for \
            another store. To recover the earlier one, start in an empty directory that contains only `identity.key`";
        return Err(Failure::refused(message));
    }
    let ticket = |founding: Founding| {
        let contact =
            Contact { node: mirror, address: replica_address(address, &founding.store()) };
        Ticket { founding, contacts: vec![contact], invitation: Invitation::default() }
    };
    let has_this_store = status.founding.is_some_and(|it| owned.contains(&it));
    let mut tickets: Vec<Ticket> =
        owned.into_iter().filter(|it| Some(*it) != status.founding).map(ticket).collect();
    if tickets.len() > 1 {
        let choice = |it: &Ticket| {
            format!("\n  store {:.10}: quorate join {it}", it.founding.store().to_string())
        };
        let choices: String = tickets.iter().map(choice).collect();
        let message = format!(
            "the mirror has several earlier stores of this node. Join one, and repeat this command:{choices}"
        );
        return Err(Failure::refused(message));
    }
    let Some(ticket) = tickets.pop() else { return Ok(has_this_store) };
    match handles.node.join(ticket).await {
        Ok(store) => info!(%store, "recovering this node's store from its mirror"),
        Err(NodeError::Join(JoinError::AlreadyJoined)) => {}
        Err(error) => return Err(node_failure(error)),
    }
    Ok(true)
}
