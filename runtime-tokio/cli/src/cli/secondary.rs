//! Control sockets for a running node's secondary stores. Like the main store, each has a socket in
//! its own directory.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use quorate_runtime_tokio::Node;
use quorate_runtime_tokio::node::Progress;
use quorate_runtime_tokio::node::stores::{CLOSED_FILE, FIRST, Opened, Stores};
use tokio_util::sync::CancellationToken;
use tracing::{info_span, warn};

use quorate_control::handles::{NodeHandles, Provers};
use quorate_control::protocol::Failure;
use quorate_control::server::Server;

/// Serves a control socket in each secondary store's directory for as long as that store is open.
pub(super) async fn serve_secondary_stores(
    stores: Stores,
    provers: Provers,
    stop: CancellationToken,
) {
    let (mut opened, first) = (stores.opened(), stores.get(FIRST));
    drop(stores);
    let mut served = BTreeMap::<PathBuf, (Node, Server)>::new();
    loop {
        let now = opened.borrow_and_update().clone();
        let dirs: BTreeSet<PathBuf> = now.values().map(|store| store.data.clone()).collect();
        let is_over = |data: &PathBuf, (node, _): &mut (Node, Server)| {
            !dirs.contains(data) || node.has_stopped()
        };
        for (data, (_, server)) in served.extract_if(.., is_over) {
            let why = std::fs::read_to_string(data.join(CLOSED_FILE)).ok();
            server.stop(why.map(Failure::unreachable)).await;
        }
        for (name, Opened { node, data }) in now {
            if served.contains_key(&data) {
                continue;
            }
            let span = info_span!("store", store = name);
            match span.in_scope(|| Server::open(&data, Progress::default())) {
                Ok(server) => {
                    let handles = NodeHandles::further(node.clone(), data.clone(), first.clone());
                    server.serve(handles.with_provers(&provers));
                    served.insert(data, (node, server));
                }
                Err(error) => {
                    warn!(data = %data.display(), %error, "cannot open the control socket of a store");
                }
            }
        }
        if stop.run_until_cancelled(opened.changed()).await.is_none_or(|it| it.is_err()) {
            break;
        }
    }
    for (_, server) in served.into_values() {
        server.stop(None).await;
    }
}
