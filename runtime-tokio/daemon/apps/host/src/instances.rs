//! Reaches an application's instance on any node: to connect to its port (`tunnel`), to run a command
//! beside it (`exec`), to read its `usage`, or to have the node fetch an artifact or an image.
//!
//! Each stream begins with a request and its verdict. Nothing reaches the program before that.

pub mod access_log;
mod artifact_key;
pub mod exec;
mod image;
pub mod ingresses;
mod migrate;
mod survey;
pub mod traffic;
pub mod tunnel;
mod usage;

use std::io;
use std::sync::Arc;
use std::time::Duration;

use quorate_core::apps::definition::ingress::Destination;
use quorate_core::apps::definition::{ARTIFACT_TIMEOUT_MS, Definition, MAX_WORDS_BYTES};
use quorate_core::apps::image::Presence;
use quorate_core::apps::record::{APPS, View, encode};
use quorate_core::apps::values::Name;
use quorate_core::machine::NodeId;
use quorate_core::membership::State;
use quorate_programs::images::Need;
use quorate_runtime_tokio::net::messages::{read_message, write_messages};
use quorate_runtime_tokio::net::streams::{Stream, Streams};
use quorate_runtime_tokio::node::follow::{Update, follow};
use quorate_runtime_tokio::node::peers;
use quorate_runtime_tokio::{Node, task};
use serde::{Deserialize, Serialize};
use tokio::sync::{Semaphore, watch};
use tokio::task::JoinSet;
use tokio::task::spawn_blocking;
use tokio::time::timeout;
use tokio_util::task::AbortOnDropHandle;
use tracing::debug;

use crate::Apps;
use crate::inspection::Inspector;
use crate::provision::Purpose;

const ROOM: &str = "app-instances";
/// Timeout for a request to arrive, and for a verdict that needs no work.
const TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum size of a message, in bytes.
const MAX_MESSAGE_BYTES: usize = 8 * MAX_WORDS_BYTES;
/// Maximum number of streams that a node serves. It is half of what one connection carries, which leaves
/// room for replication.
const MAX_STREAMS: usize = 4_096;

#[derive(Debug, Serialize, Deserialize)]
enum Request {
    /// Connect to the port for the ingress's TCP port, or else for HTTP.
    Connect(Name, Option<u16>),
    Exec(Name, Vec<String>),
    /// Extract and check the artifact of this definition in JSON, and fetch its image.
    Stage(Vec<u8>),
    /// Look up this image, after fetching it if the flag is set. Its [`Presence`] follows the verdict,
    /// with a trailer that has its details.
    Image(String, bool),
    Usage(Name),
    /// Check that a program can have a host name. Only nodes with that feature are asked.
    HostNames,
    /// Like `Connect`, and with the flag for requests that change nothing. Only volumes and routes need it.
    ConnectTo(Name, Destination, bool),
    /// Ask the registry for this digest. Only nodes that transfer images are asked.
    ConfirmImage(String),
    /// Like `Usage`, for each service of a stack.
    ServiceUsage(Name),
    /// Like `Exec`, with a terminal. Only nodes that run commands with every backend are asked.
    ExecInTerminal(Name, Vec<String>),
    /// Answer this inquiry about a stack's next version. Both are in JSON. Only nodes that know plans are asked.
    Survey(Vec<u8>),
    /// Send the value of this secret, which must be an artifact's key. It follows the verdict.
    ArtifactKey(String),
}

/// Why a request to a node failed. Nothing was sent to the program, so a retry is safe.
#[derive(Debug, Serialize, Deserialize, thiserror::Error)]
#[non_exhaustive]
pub enum Refusal {
    /// The application is not ready there.
    #[error("it is not ready on that node")]
    NotReady,
    /// The node cannot be reached.
    #[error("the node cannot be reached: {0}")]
    Unreachable(String),
    /// The node has tried and failed.
    #[error("{0}")]
    Failed(String),
    /// The node has no container engine, so it will not run the application until it gets one.
    #[error("{0}")]
    NoEngine(String),
}

impl From<io::Error> for Refusal {
    fn from(error: io::Error) -> Refusal {
        Refusal::Unreachable(error.to_string())
    }
}

/// Handle to the instances on all nodes. Clones share the same state.
#[derive(Clone, Debug)]
pub struct Instances {
    node: Node,
    streams: Streams,
    apps: Option<Apps>,
    inputs: exec::Inputs,
    /// What this node's ingress counts, if it has one.
    pub traffic: Arc<traffic::Traffic>,
    _server: Option<Arc<AbortOnDropHandle<()>>>,
}

impl Instances {
    /// Creates the handle. With `apps`, it serves this node's instances until the last clone is dropped.
    #[must_use]
    pub fn start(node: Node, streams: Streams, apps: Option<Apps>) -> Instances {
        let local = Instances::client(node, streams, apps);
        let server = local.apps.clone().map(|apps| task::spawn(local.clone().run(apps)));
        Instances { _server: server.map(|it| Arc::new(AbortOnDropHandle::new(it))), ..local }
    }

    /// Creates a handle that serves no other node.
    pub(crate) fn client(node: Node, streams: Streams, apps: Option<Apps>) -> Instances {
        let inputs = exec::Inputs::default();
        Instances { node, streams, apps, inputs, traffic: Arc::default(), _server: None }
    }

    /// Keeps `view` up to date with the applications in this node's replica of the registry, until the node
    /// stops.
    pub async fn follow(&self, view: &watch::Sender<View>) {
        let apply = |update| {
            view.send_modify(|view| {
                if !matches!(update, Update::Changed(..)) {
                    *view = View::default();
                }
                if let Update::Loaded(_, entries) | Update::Changed(_, entries) = update {
                    entries.iter().for_each(|(key, value)| view.take(key, value.as_deref()));
                }
            });
        };
        follow(self.node.cluster(), APPS, apply).await;
    }

    /// Has `node` fetch, extract and check the artifact of `definition`, or fetch its pinned image.
    pub async fn stage(&self, node: NodeId, definition: &Definition) -> Result<(), Refusal> {
        if node == self.node.id() {
            return stage(self.apps.as_ref().ok_or(Refusal::NotReady)?, definition).await;
        }
        let within = Duration::from_millis(ARTIFACT_TIMEOUT_MS);
        self.request(node, Request::Stage(encode(definition)), within).await.map(drop)
    }

    /// Checks that `node` can give a program a host name.
    #[doc(hidden)]
    pub async fn check_host_names(&self, node: NodeId) -> Result<(), Refusal> {
        if node == self.node.id() {
            return check_host_names(self.apps.as_ref().ok_or(Refusal::NotReady)?).await;
        }
        self.request(node, Request::HostNames, 3 * TIMEOUT).await.map(drop)
    }

    /// Returns what `node` has under the name `image`. With `pulls` it first pulls a tag, or a digest
    /// that it is missing.
    pub async fn image(&self, node: NodeId, image: &str, pulls: bool) -> Result<Presence, Refusal> {
        Ok(self.find_image(node, image, pulls).await?.presence)
    }

    async fn request(
        &self,
        node: NodeId,
        request: Request,
        within: Duration,
    ) -> Result<Stream, Refusal> {
        let exchange = async {
            let mut stream = peers::open(&self.node, &self.streams, node, ROOM).await?;
            write_messages(&mut stream, &[request]).await?;
            read_message::<Result<(), Refusal>>(&mut stream, MAX_MESSAGE_BYTES)
                .await?
                .map(|()| stream)
        };
        timeout(within, exchange).await.map_err(io::Error::from)?
    }

    async fn run(self, apps: Apps) {
        let images = apps.local.provisions.images.clone();
        tokio::join!(self.serve(apps), images.run());
    }

    async fn serve(self, apps: Apps) {
        let mut incoming = self.streams.listen(ROOM);
        let permits = Arc::new(Semaphore::new(MAX_STREAMS));
        let mut tasks = JoinSet::new();
        while let Some((peer, stream)) = incoming.next().await {
            while tasks.try_join_next().is_some() {}
            let Ok(permit) = Arc::clone(&permits).try_acquire_owned() else { continue };
            let this = self.clone();
            let apps = apps.clone();
            tasks.spawn(task::boxed(async move {
                if let Err(error) = this.answer(&apps, peer, stream).await {
                    debug!(peer = %peer.short(), %error, "a stream to an instance has failed");
                }
                drop(permit);
            }));
        }
    }

    async fn answer(&self, apps: &Apps, peer: NodeId, mut stream: Stream) -> io::Result<()> {
        if self.node.standing(peer).await.map_err(io::Error::other)? != Some(State::Active) {
            return Err(io::ErrorKind::PermissionDenied.into());
        }
        match timeout(TIMEOUT, read_message(&mut stream, MAX_MESSAGE_BYTES)).await?? {
            Request::Connect(app, listen) => {
                let to = listen.map_or(Destination::Http, Destination::Tcp);
                tunnel::serve(apps, &app, &to, false, stream).await
            }
            Request::ConnectTo(app, to, is_read_only) => {
                tunnel::serve(apps, &app, &to, is_read_only, stream).await
            }
            _ if !peers::may_run_commands(&self.node, peer).await => {
                let why = "only a member of the cluster can do that".to_owned();
                send_verdict(&mut stream, Err(&Refusal::Failed(why))).await
            }
            Request::Exec(app, run) => exec::serve(apps, &app, run, false, stream).await,
            Request::ExecInTerminal(app, run) => exec::serve(apps, &app, run, true, stream).await,
            Request::Usage(app) => usage::serve(apps, &app, stream).await,
            Request::ServiceUsage(app) => usage::serve_services(apps, &app, stream).await,
            Request::HostNames => {
                send_verdict(&mut stream, check_host_names(apps).await.as_ref().copied()).await
            }
            Request::Image(name, fetches) => image::serve(apps, &name, fetches, stream).await,
            Request::ConfirmImage(pin) => {
                send_verdict(&mut stream, image::confirm(&pin).await.as_ref().copied()).await
            }
            Request::Survey(inquiry) => survey::serve(apps, &inquiry, stream).await,
            Request::ArtifactKey(name) => artifact_key::serve(&self.node, &name, stream).await,
            Request::Stage(definition) => {
                let definition: Definition = serde_json::from_slice(&definition)?;
                definition.check().map_err(io::Error::other)?;
                let staged = stage(apps, &definition).await;
                send_verdict(&mut stream, staged.as_ref().copied()).await
            }
        }
    }
}

async fn stage(apps: &Apps, definition: &Definition) -> Result<(), Refusal> {
    let provisions = &apps.local.provisions;
    let staged = provisions.stage(definition, Purpose::Deploy).await;
    staged.map_err(|error| Refusal::Failed(error.to_string()))?;
    for image in definition.images() {
        match provisions.images.provide(image, Need::Pending).await.map_err(image::refusal) {
            // It would keep a replica, and could never take over.
            Err(Refusal::NoEngine(why)) if definition.stack.is_some() => {
                let remedy = "or keep the stack off this node with `place` under `x-quorate`";
                return Err(Refusal::Failed(format!("{why}; {remedy}")));
            }
            provided => provided?,
        }
    }
    // Simulated programs are not files.
    if cfg!(madsim) {
        return Ok(());
    }
    provisions.stage_stack(definition).await.map_err(|error| Refusal::Failed(error.to_string()))?;
    let unsealed = provisions.unseal(definition).await;
    let unsealed = unsealed.map_err(|error| Refusal::Failed(error.to_string()))?;
    let inspector = Inspector {
        definition: provisions.locate(&unsealed),
        folder: provisions.folder.clone(),
        me: provisions.node.id(),
        provisions: provisions.clone(),
    };
    let checked =
        spawn_blocking(move || inspector.check_own_commands().map_err(|it| it.to_string())).await;
    checked.unwrap_or_else(|error| Err(error.to_string())).map_err(Refusal::Failed)
}

async fn check_host_names(apps: &Apps) -> Result<(), Refusal> {
    let checked = apps.local.provisions.check_host_names().await;
    checked.map_err(|error| Refusal::Failed(error.to_string()))
}

async fn send_verdict(stream: &mut Stream, verdict: Result<(), &Refusal>) -> io::Result<()> {
    write_messages(stream, &[verdict]).await
}
