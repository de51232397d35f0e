//! Forwards a point-in-time restore to the node that can perform it, and performs those of other nodes.
//!
//! Each message is one line of JSON: the server's greeting, the request, and the outcome. The node that
//! received the command writes the audit record. A forwarded restore is never forwarded again.

use std::io;
use std::time::Duration;

use futures_util::StreamExt;
use quorate_app_host::Source;
use quorate_core::apps::data::replicas::Replicas;
use quorate_core::apps::record::View;
use quorate_core::apps::values::Name;
use quorate_core::machine::NodeId;
use quorate_core::procedures::{Error, Refusal};
use quorate_runtime_tokio::net::streams::Stream;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::time::timeout;
use tracing::{info, warn};

use super::Apps;
use super::restore::Answer;
use crate::boxed::boxed;
use crate::declaration::Context;
use crate::handles::NodeHandles;
use crate::lines;
use crate::protocol::Failure;
use crate::protocol::app::DoneDoc;

const ROOM: &str = "restore";
/// Maximum number of other nodes' restores in progress. Further ones wait.
const MAX_SERVED: usize = 16;
/// Timeout of the connection, the greeting and the request.
const OPENING_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout of a forwarded restore's requests to the registry.
const REGISTRY_TIMEOUT: Duration = Duration::from_secs(10);

/// Whether the server takes the request. Until the client has sent it, nothing can have changed.
type Greeting = Result<(), String>;
type Outcome = Result<Answer, Failure>;

/// A restore to a time. A file is never forwarded, because its path names a file of one machine.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct TimedRestore {
    pub(crate) name: Name,
    pub(crate) database: Option<Name>,
    pub(crate) at_ms: u64,
    pub(crate) yes: bool,
}

impl TimedRestore {
    /// Returns the node to which the restore goes, after its plan has failed on `me` with `error`.
    pub(crate) fn site(&self, view: &View, me: NodeId, error: &Error<Failure>) -> Option<NodeId> {
        let app = view.app(&self.name)?;
        let database = self.database.as_ref().or(app.definition.copy_order().next())?;
        let replicas = Replicas::of(view, &self.name, database);
        let mut holders = view.reports(&self.name).filter(|(_, it)| it.token.is_some());
        let runs_on = holders.next().map(|(node, _)| node).filter(|_| !app.stopped);
        let replica = replicas.in_sync().find(|node| *node != me && view.is_up(*node));
        match error {
            Error::Refused(Refusal::RunsOn(node) | Refusal::LacksDatabase(_, node)) => Some(*node),
            // That node would refuse while the program runs on a third.
            Error::Refused(Refusal::ExactStateIsOn(node)) => {
                runs_on.is_none_or(|it| it == *node).then_some(*node)
            }
            Error::Refused(Refusal::NotEligible { .. }) => replica,
            // A replica reports the gaps in its own history, so that the operator chooses another.
            Error::Host(_) if runs_on.is_none() && !replicas.is_in_sync(me) => replica,
            _ => None,
        }
    }

    /// Has `node`, which is called `node_name`, perform the restore.
    pub(crate) async fn forward(
        &self,
        handles: &NodeHandles,
        node: NodeId,
        node_name: &str,
    ) -> Outcome {
        let name = &self.name;
        let opened = timeout(OPENING_TIMEOUT, open(handles, node)).await;
        let mut stream = opened.unwrap_or_else(|late| Err(late.into())).map_err(|error| {
            Failure::unreachable(format!(
                "`{name}` must be restored on {node_name}, which did not take the request ({error}). \
                 Nothing was changed: try again, or run the command there if it has an older version"
            ))
        })?;
        let outcome = self.exchange(&mut stream).await.map_err(|error| {
            let lost = format!("the connection to {node_name} was lost ({error})");
            if !self.yes {
                return Failure::unreachable(format!("{lost}: try again"));
            }
            let message = format!(
                "{lost}, so `{name}` may or may not be restored: check `quorate app status {name}` and the data"
            );
            Failure::unreachable(message).with("outcome", "unknown")
        })?;
        // The other node's texts say "this node".
        let located = |text: String| format!("on {node_name}: {text}");
        match outcome {
            Ok(Answer::Done(done)) => {
                Ok(Answer::Done(DoneDoc { note: done.note.map(located), ..done }))
            }
            Ok(preview) => Ok(preview),
            Err(failure) => Err(Failure { message: located(failure.message), ..failure }),
        }
    }

    async fn exchange(&self, stream: &mut BufReader<Stream>) -> io::Result<Outcome> {
        lines::write(stream, self).await?;
        stream.flush().await?;
        lines::read(stream).await?.ok_or_else(|| io::ErrorKind::UnexpectedEof.into())
    }

    async fn perform(self, handles: &NodeHandles) -> Outcome {
        let apps = Apps::new(Context { handles, timeout: REGISTRY_TIMEOUT });
        let source = Source::Time(self.at_ms);
        apps.restore_here(&self.name, self.database.as_ref(), source, self.yes).await
    }
}

async fn open(handles: &NodeHandles, node: NodeId) -> io::Result<BufReader<Stream>> {
    let joining = handles.joining.as_ref();
    let streams = joining.ok_or_else(|| io::Error::other("this node is not running"))?.streams();
    let contacts = handles.node.contacts().await.map_err(io::Error::other)?;
    let contact = contacts.into_iter().find(|contact| contact.node == node);
    let address = contact.ok_or_else(|| io::Error::other("its address is unknown"))?.address;
    let mut stream = BufReader::new(streams.open(&format!("{address}/{ROOM}"), node).await?);
    let greeting: Option<Greeting> = lines::read(&mut stream).await?;
    greeting.unwrap_or_else(|| Err("it closed the connection".into())).map_err(io::Error::other)?;
    Ok(stream)
}

/// Performs the restores that other members of the cluster forward, until it is dropped.
pub async fn serve(handles: NodeHandles) {
    let Some(mut incoming) = handles.joining.as_ref().map(|it| it.streams().listen(ROOM)) else {
        return;
    };
    let requests = futures_util::stream::unfold(&mut incoming, |incoming| async {
        incoming.next().await.map(|request| (request, incoming))
    });
    let handles = &handles;
    let answer = |(peer, stream): (NodeId, Stream)| async move {
        if let Err(error) = boxed(|| serve_one(handles, peer, stream)).await {
            warn!(peer = %peer.short(), %error, "cannot answer a forwarded restore");
        }
    };
    requests.for_each_concurrent(MAX_SERVED, answer).await;
}

async fn serve_one(handles: &NodeHandles, peer: NodeId, stream: Stream) -> io::Result<()> {
    let mut stream = BufReader::new(stream);
    // Cluster members can already run any program on this node. Other members of the mesh cannot.
    let cluster = handles.node.cluster().status().await.map_err(io::Error::other)?;
    if !cluster.members.iter().any(|member| member.node == peer) {
        let refusal: Greeting = Err("this node is not a member of its cluster".into());
        lines::write(&mut stream, &refusal).await?;
        return stream.shutdown().await;
    }
    lines::write(&mut stream, &Greeting::Ok(())).await?;
    stream.flush().await?;
    let request: Option<TimedRestore> =
        timeout(OPENING_TIMEOUT, lines::read(&mut stream)).await??;
    let request = request.ok_or(io::ErrorKind::UnexpectedEof)?;
    if request.yes {
        info!(peer = %peer.short(), app = %request.name, "restoring at another node's request");
    }
    let outcome = tokio::select! {
        outcome = request.perform(handles) => outcome,
        // An interrupted command cancels the restore, as it does on this node.
        closed = stream.fill_buf() => return closed.map(drop),
    };
    lines::write(&mut stream, &outcome).await?;
    stream.shutdown().await
}
