//! Reads the [usage](crate::usage) of an instance on any node.

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use quorate_core::apps::values::Name;
use quorate_core::machine::NodeId;
use quorate_runtime_tokio::net::messages::{read_message, write_messages};
use quorate_runtime_tokio::net::streams::Stream;
use tokio::time::timeout;

use super::{Instances, MAX_MESSAGE_BYTES, Refusal, Request, send_verdict};
use crate::usage::Sample;
use crate::{Apps, Database};

/// How long another node may take to answer.
const TIMEOUT: Duration = Duration::from_secs(2);

impl Instances {
    /// Returns the history of the instance on `node`, oldest first, and its databases' count of commits.
    pub async fn usage(
        &self,
        node: NodeId,
        app: &Name,
    ) -> Result<(Vec<Sample>, Option<u64>), Refusal> {
        if node == self.node.id() {
            return Ok(read(self.apps.as_ref().ok_or(Refusal::NotReady)?, app).await);
        }
        let mut stream = self.request(node, Request::Usage(app.clone()), TIMEOUT).await?;
        let samples = timeout(TIMEOUT, read_message(&mut stream, MAX_MESSAGE_BYTES)).await;
        Ok(samples.map_err(io::Error::from)??)
    }

    /// Returns the history of each service of the stack on `node`.
    pub async fn service_usage(
        &self,
        node: NodeId,
        app: &Name,
    ) -> Result<BTreeMap<String, Vec<Sample>>, Refusal> {
        if node == self.node.id() {
            return Ok(self.apps.as_ref().ok_or(Refusal::NotReady)?.service_usage(app));
        }
        let mut stream = self.request(node, Request::ServiceUsage(app.clone()), TIMEOUT).await?;
        let samples = timeout(TIMEOUT, read_message(&mut stream, MAX_MESSAGE_BYTES)).await;
        Ok(samples.map_err(io::Error::from)??)
    }
}

impl Apps {
    /// Returns the history of this node's instance, oldest first. It is empty unless that is ready.
    #[must_use]
    pub fn usage(&self, app: &Name) -> Vec<Sample> {
        let served = self.local.serving.get(app);
        served.map_or_default(|(it, _)| it.usage.borrow().total.clone().into())
    }

    /// Returns the same for each service of a stack.
    #[must_use]
    pub fn service_usage(&self, app: &Name) -> BTreeMap<String, Vec<Sample>> {
        let Some((served, _)) = self.local.serving.get(app) else { return BTreeMap::new() };
        let usage = served.usage.borrow();
        usage.services.iter().map(|(name, it)| (name.clone(), it.clone().into())).collect()
    }
}

async fn read(apps: &Apps, app: &Name) -> (Vec<Sample>, Option<u64>) {
    let positions = timeout(TIMEOUT / 2, Database::positions(&apps.databases(app))).await;
    let commits = positions.ok().flatten().map(|all| all.values().map(|(txid, _)| txid).sum());
    (apps.usage(app), commits)
}

pub(super) async fn serve(apps: &Apps, app: &Name, mut stream: Stream) -> io::Result<()> {
    send_verdict(&mut stream, Ok(())).await?;
    write_messages(&mut stream, &[read(apps, app).await]).await
}

pub(super) async fn serve_services(apps: &Apps, app: &Name, mut stream: Stream) -> io::Result<()> {
    send_verdict(&mut stream, Ok(())).await?;
    write_messages(&mut stream, &[apps.service_usage(app)]).await
}
