//! Unattended joining (`quorate up --join`): carries out what [`quorate_core::bootstrap`] decides.
//!
//! `client` sends this node's requests to the seeds, `seeds` checks them afterwards, `server` admits
//! other nodes, and `tokens` reads join tokens. `own_name` names a node that joins with a ticket.
//! `expulsion` removes the members that only a lost founder could.

mod client;
pub(crate) mod expulsion;
mod objections;
pub(crate) mod own_name;
mod seeds;
mod server;
mod state;
pub(crate) mod tokens;
mod wire;

use std::sync::Arc;

pub use crate::joining_state::{JoinConfig, JoinPolicy, Joining, Secret};
pub use state::open;

use crate::handles::NodeHandles;
use crate::protocol::Failure;

/// Joins the mesh if necessary, admits other nodes, and helps a mirror's owners to rejoin their
/// stores. Returns only if this node cannot join.
pub async fn run(handles: NodeHandles, joining: Joining) -> Failure {
    let handles = Arc::new(handles);
    let join = async {
        client::run(&handles, &joining).await?;
        tokio::join!(seeds::verify(&handles, &joining), crate::mirror::recovery::serve(&handles));
        Ok(())
    };
    tokio::select! {
        Err(failure) = join => failure,
        never = server::run(&handles, &joining) => match never {},
        never = expulsion::follow(&handles) => match never {},
        never = objections::run(&handles, &joining) => match never {},
        never = own_name::run(&handles, &joining) => match never {},
    }
}
