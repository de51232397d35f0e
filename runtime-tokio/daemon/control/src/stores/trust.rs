//! `quorate doctor --trust-disk`: the operator asserts that no data newer than this disk's exists.

use std::time::Duration;

use quorate_core::node::fence::{Declared, Trust};
use quorate_core::node::secondary::Recovery;
use quorate_runtime_tokio::node::data_dir::{trust_journal, trust_log, trust_replicas};

use super::{Store, visit_all};
use crate::failures::data_dir_failure;
use crate::handles::NodeHandles;
use crate::protocol::Failure;

/// Maximum time a suspect store may take to fetch entries from its connected peers.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(5);

/// Trusts the addressed store, and every secondary store that is not known to be incomplete.
/// Returns the names of the incomplete stores, which remain suspect.
pub(crate) async fn trust_disk(handles: &NodeHandles) -> Result<Vec<String>, Failure> {
    let mut visited = visit_all(handles, trust).await?.into_iter();
    visited.next().expect("the addressed store is visited first").1?;
    // A store that fails also remains suspect, and the subsequent checks report it.
    Ok(visited.filter(|(_, trusted)| matches!(trusted, Ok(false))).map(|(name, _)| name).collect())
}

async fn trust(store: Store) -> Result<bool, Failure> {
    let NodeHandles { node, data, .. } = &store.handles;
    let declared = match store.declared {
        None => Declared::Addressed,
        Some(_) => {
            let recovery = recovery(&store).await?;
            Declared::Secondary { was_suspect: node.was_suspect(), recovery }
        }
    };
    let Some(steps) = declared.trust_steps() else { return Ok(false) };
    let failed = |error| data_dir_failure(&error);
    for step in steps {
        match step {
            Trust::Replicas => trust_replicas(data).map_err(failed)?,
            Trust::Node => node.trust_disk().await?,
            Trust::Log => trust_log(data).map_err(failed)?,
            Trust::Journal => trust_journal(data).map_err(failed)?,
        }
    }
    Ok(true)
}

/// Returns the progress of a store that is under the write fence, after a last sync.
async fn recovery(store: &Store) -> Result<Option<Recovery>, Failure> {
    let node = &store.handles.node;
    let status = node.quick_status().await?;
    if !status.suspect || status.node.writable {
        return Ok(None);
    }
    if store.handles.running {
        node.sync(None, CATCH_UP_TIMEOUT).await?;
    }
    let (peers, _) = node.peers().await?;
    Ok(Some(Recovery {
        entries: node.quick_status().await?.node.held,
        is_shared: !store.other_members().await?.is_empty(),
        is_receiving: peers.iter().any(|peer| peer.open && !peer.abreast),
    }))
}
