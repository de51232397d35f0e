//! Runs the [procedure](quorate_core::procedures::notifications) that reports failing checks to webhooks.

mod findings;

use std::time::Duration;

use quorate_app_host::registry::Registry;
use quorate_core::procedures::notifications::{
    Destination, INTERVAL_MS, Notifier, Observation, Payload, Site, Undelivered, Webhooks,
};
use quorate_runtime_tokio::node::cluster::{ClusterError, Read};
use quorate_runtime_tokio::web::webhook::WebhookError;
use quorate_secrets::Value;
use tokio::time::{Instant, sleep, timeout};

use crate::app::node_names;
use crate::handles::NodeHandles;
use crate::notifications::{self, Stored};

/// The time after which the checks count as not having run. It exceeds their own time limits.
const CHECKS_TIMEOUT: Duration = Duration::from_secs(15);

struct RunningNode {
    handles: NodeHandles,
    started: Instant,
}

/// Takes part in the notifications, until it is dropped.
pub async fn serve(handles: NodeHandles) {
    let registry = Registry::new(handles.node.cluster());
    let site = RunningNode { handles, started: Instant::now() };
    let mut notifier = Notifier::default();
    loop {
        sleep(Duration::from_millis(INTERVAL_MS)).await;
        Box::pin(notifier.round(&registry, &site)).await;
    }
}

impl Site for RunningNode {
    async fn name(&self) -> String {
        node_names(&self.handles).await.unwrap_or_default().node(self.handles.node.id())
    }

    async fn destinations(&self, read: Read) -> Result<Vec<Destination>, ClusterError> {
        let node = &self.handles.node;
        let stored = notifications::load(node, &node.cluster(), read).await?;
        Ok(stored.into_iter().map(Stored::destination).collect())
    }

    async fn observe(&self) -> Observation {
        timeout(CHECKS_TIMEOUT, Box::pin(findings::observe(&self.handles)))
            .await
            .unwrap_or_default()
    }
}

impl Webhooks for RunningNode {
    fn now_ms(&self) -> u64 {
        self.started.elapsed().as_millis() as u64
    }

    async fn post(&self, url: &Value, payload: Payload) -> Result<(), Undelivered> {
        notifications::post(url, payload).await.map_err(|error| {
            let delay_ms = match &error {
                WebhookError::Status { delay, .. } => delay.as_millis() as u64,
                _ => 0,
            };
            Undelivered { cause: error.to_string(), delay_ms }
        })
    }
}
