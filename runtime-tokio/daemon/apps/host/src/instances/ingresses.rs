//! Reads an application's traffic and its access log from the ingress of any node.

use std::io;
use std::path::PathBuf;
use std::time::Duration;

use quorate_core::apps::values::Name;
use quorate_core::machine::NodeId;
use quorate_runtime_tokio::net::messages::{read_message, write_messages};
use quorate_runtime_tokio::net::streams::Stream;
use quorate_runtime_tokio::node::peers;
use quorate_runtime_tokio::task;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::timeout;
use tracing::debug;

use super::access_log::{self, MAX_FILE_BYTES, Tail};
use super::traffic::Sample;
use super::{Instances, Refusal};

const ROOM: &str = "app-traffic";
/// Timeout for a node to accept a request. A dead one must not delay the answers of the others for long.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout for the rest of the exchange, which may carry a whole log.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum number of requests that a node serves at once.
const MAX_REQUESTS: usize = 32;
/// Maximum size of a request, in bytes. It may quote one entry.
const MAX_REQUEST_BYTES: usize = 64 << 10;
/// Maximum size of an answer, in bytes: both files of a log.
const MAX_ANSWER_BYTES: usize = 3 * MAX_FILE_BYTES as usize;

#[derive(Debug, Serialize, Deserialize)]
enum Request {
    Samples(Name),
    /// Up to this many of the last entries, and only those after the given one.
    Entries(Name, u64, Option<String>),
}

impl Instances {
    /// Returns what the ingress of `node` has counted for an application, oldest first.
    pub async fn traffic_samples(&self, node: NodeId, app: &Name) -> Result<Vec<Sample>, Refusal> {
        if node == self.node.id() {
            return Ok(self.own_samples(app));
        }
        self.ask_ingress(node, Request::Samples(app.clone())).await
    }

    /// Returns up to `count` of the last entries in an application's access log on `node`, and only those
    /// that follow the entry `after`.
    pub async fn access_log(
        &self,
        node: NodeId,
        app: &Name,
        count: u64,
        after: Option<String>,
    ) -> Result<Tail, Refusal> {
        if node == self.node.id() {
            return self.own_entries(app, count, after).await;
        }
        self.ask_ingress(node, Request::Entries(app.clone(), count, after)).await
    }

    /// Answers the other nodes' requests for this node's ingress, whose access logs are in `logs`.
    pub async fn serve_ingress(&self, logs: PathBuf) {
        self.traffic.logs.get_or_init(|| logs);
        let mut incoming = self.streams.listen(ROOM);
        let mut tasks = JoinSet::new();
        while let Some((peer, stream)) = incoming.next().await {
            while tasks.try_join_next().is_some() {}
            if tasks.len() >= MAX_REQUESTS {
                continue;
            }
            let this = self.clone();
            tasks.spawn(task::boxed(async move {
                let answered = timeout(ANSWER_TIMEOUT, this.answer_for_ingress(peer, stream)).await;
                if let Err(error) = answered.unwrap_or_else(|late| Err(late.into())) {
                    debug!(peer = %peer.short(), %error, "cannot send the ingress's records to a node");
                }
            }));
        }
        // The node is stopping, and the ingress still has requests to finish.
        std::future::pending::<()>().await;
    }

    async fn ask_ingress<T: DeserializeOwned>(
        &self,
        node: NodeId,
        request: Request,
    ) -> Result<T, Refusal> {
        let accepted = async {
            let mut stream = peers::open(&self.node, &self.streams, node, ROOM).await?;
            write_messages(&mut stream, &[request]).await?;
            read_message::<Result<(), Refusal>>(&mut stream, MAX_REQUEST_BYTES)
                .await?
                .map(|()| stream)
        };
        let mut stream = timeout(CONNECT_TIMEOUT, accepted).await.map_err(io::Error::from)??;
        let answer = timeout(ANSWER_TIMEOUT, read_message(&mut stream, MAX_ANSWER_BYTES)).await;
        answer.map_err(io::Error::from)??
    }

    async fn answer_for_ingress(&self, peer: NodeId, mut stream: Stream) -> io::Result<()> {
        let request = read_message(&mut stream, MAX_REQUEST_BYTES).await?;
        if !peers::may_run_commands(&self.node, peer).await {
            let why = Refusal::Failed("only a member of the cluster can do that".to_owned());
            return super::send_verdict(&mut stream, Err(&why)).await;
        }
        super::send_verdict(&mut stream, Ok(())).await?;
        match request {
            Request::Samples(app) => {
                write_messages(&mut stream, &[Ok::<_, Refusal>(self.own_samples(&app))]).await
            }
            Request::Entries(app, count, after) => {
                write_messages(&mut stream, &[self.own_entries(&app, count, after).await]).await
            }
        }
    }

    fn own_samples(&self, app: &Name) -> Vec<Sample> {
        self.traffic.apps().get(app).map_or_default(|it| it.samples())
    }

    async fn own_entries(
        &self,
        app: &Name,
        count: u64,
        after: Option<String>,
    ) -> Result<Tail, Refusal> {
        let logs = self.traffic.logs.get();
        let logs = logs.ok_or_else(|| Refusal::Failed("its ingress is not running".to_owned()))?;
        let folder = logs.join(app.as_str());
        let count = usize::try_from(count).unwrap_or(usize::MAX);
        let read = spawn_blocking(move || access_log::read(&folder, count, after.as_deref())).await;
        read.unwrap_or_else(|error| Err(io::Error::other(error)))
            .map_err(|error| Refusal::Failed(format!("its access log cannot be read: {error}")))
    }
}
