//! Runs the [procedures](quorate_core::procedures::dns) that keep host names pointing at working servers.

mod command;
pub(crate) mod provider;
pub(crate) mod setting;
pub(crate) mod site;
pub mod status;

use std::net::IpAddr;
use std::time::Duration;

use quorate_app_host::registry::Registry;
use quorate_core::procedures::dns::{INTERVAL_MS, Lookout, Runner, announce};
use tokio::time::sleep;
use tracing::debug;

use crate::handles::NodeHandles;
use site::RunningNode;

const INTERVAL: Duration = Duration::from_millis(INTERVAL_MS);

/// Takes part in them, until it is dropped. `ingress` is the address on which this node's ingress listens.
pub async fn serve(handles: NodeHandles, ingress: Option<IpAddr>) {
    let registry = Registry::new(handles.node.cluster());
    let site = RunningNode { handles: &handles, ingress };
    let announcing = async {
        loop {
            if let Err(error) = Box::pin(announce(&registry, &site)).await {
                debug!(%error, "cannot record this server's address now");
            }
            sleep(INTERVAL).await;
        }
    };
    let running = async {
        let mut runner = Runner::default();
        loop {
            Box::pin(runner.round(&registry, &site)).await;
            sleep(INTERVAL).await;
        }
    };
    let looking = async {
        let mut lookout = Lookout::default();
        loop {
            if let Err(error) = Box::pin(lookout.round(&registry, &site)).await {
                debug!(%error, "cannot look for names that lead to lost servers now");
            }
            sleep(INTERVAL).await;
        }
    };
    tokio::join!(announcing, running, looking);
}
