//! Listens on the applications' TCP ports, and records this node's listeners in the registry.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use quorate_core::apps::definition::ingress::Destination;
use quorate_core::apps::record::deployment::{IngressNode, ingress_key};
use quorate_core::apps::record::{View, encode};
use quorate_core::machine::NodeId;
use quorate_core::membership::State;
use quorate_runtime_tokio::net::with_backlog;
use quorate_runtime_tokio::node::cluster::{ClusterError, Read, WriteOptions};
use quorate_runtime_tokio::task;
use tokio::io::copy_bidirectional;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tokio_util::task::AbortOnDropHandle;
use tracing::debug;

use crate::Shared;
use crate::connections::{Accepted, accept};
use crate::forward::Search;

/// Interval at which a port that is taken is tried again, and the record is checked.
const INTERVAL: Duration = Duration::from_secs(1);
/// Interval at which the records of removed nodes are looked for.
const FORGET_INTERVAL: Duration = Duration::from_secs(10);

pub(crate) async fn maintain(shared: &Arc<Shared>, ip: IpAddr, record: IngressNode) {
    let (record, mut changes) = watch::channel(record);
    let mut routes = shared.routes.subscribe();
    let listen = async {
        let mut listeners = BTreeMap::new();
        loop {
            let ports: Vec<u16> = routes.borrow_and_update().ports.keys().copied().collect();
            listeners.retain(|port, _| ports.contains(port));
            let mut unavailable = BTreeMap::new();
            for port in ports {
                if listeners.contains_key(&port) {
                    continue;
                }
                match TcpListener::bind((ip, port)).await.and_then(with_backlog) {
                    Ok(socket) => {
                        let serving = task::spawn(serve(Arc::clone(shared), socket, port));
                        listeners.insert(port, AbortOnDropHandle::new(serving));
                    }
                    Err(error) => drop(unavailable.insert(port, error.to_string())),
                }
            }
            record.send_if_modified(|it| {
                std::mem::replace(&mut it.unavailable, unavailable) != it.unavailable
            });
            let _ = timeout(INTERVAL, routes.changed()).await;
        }
    };
    // The listeners do not wait for a quorum.
    let publish = async {
        loop {
            let value = encode(&*changes.borrow_and_update());
            if let Err(error) = write(shared, value).await {
                debug!(%error, "cannot record the ingress yet");
            }
            let _ = timeout(INTERVAL, changes.changed()).await;
        }
    };
    tokio::join!(listen, publish);
}

async fn write(shared: &Shared, value: Vec<u8>) -> Result<(), ClusterError> {
    let cluster = shared.node.cluster();
    let key = ingress_key(shared.node.id());
    if cluster.get(key.clone(), Read::Local).await?.1.is_none_or(|item| item.value != value) {
        cluster.put(key, value, WriteOptions::default()).await?;
    }
    Ok(())
}

/// Deletes the records of removed nodes, which cannot do that themselves. They would keep their
/// warnings, and their ACME directory.
pub(crate) async fn forget_removed(shared: &Shared, view: watch::Receiver<View>) {
    loop {
        let nodes: Vec<NodeId> = view.borrow().deployments().ingress.keys().copied().collect();
        for node in nodes {
            if matches!(shared.node.standing(node).await, Ok(Some(State::Removed)))
                && let Err(error) =
                    shared.node.cluster().delete(ingress_key(node), WriteOptions::default()).await
            {
                debug!(%error, "cannot delete the record of a removed ingress yet");
            }
        }
        sleep(FORGET_INTERVAL).await;
    }
}

async fn serve(shared: Arc<Shared>, socket: TcpListener, port: u16) {
    while let Some((client, _)) = accept(&shared, &socket).await {
        let own = Arc::clone(&shared);
        shared.tasks.spawn(task::boxed(async move {
            own.closing.run_until_cancelled(forward(&own, client, port)).await;
        }));
    }
}

async fn forward(shared: &Shared, mut client: Accepted, port: u16) -> Option<()> {
    let route = {
        let routes = shared.routes.borrow();
        Arc::clone(routes.apps.get(routes.ports.get(&port)?)?)
    };
    let destination = Destination::Tcp(port);
    let mut search = Search::new(shared, &route, &destination);
    while let Ok(used) = search.next().await {
        if let Some((mut program, _guard)) = search.connect(&used.0, false).await {
            let copy = copy_bidirectional(&mut client, &mut program);
            return used.0.lost.run_until_cancelled(copy).await.map(drop);
        }
    }
    route.traffic.failed.fetch_add(1, Ordering::Relaxed);
    None
}
