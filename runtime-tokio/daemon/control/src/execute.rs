//! Executes requests against a node: the checks that all of them pass, the handler, and the audit line. The same
//! code serves the control socket, the listeners, and commands that open the data directory directly.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::mpsc;

use super::declaration::{Operation, Request};
use super::handles::{NodeHandles, REPLY_QUEUE, ReplySender};
use super::protocol::properties::Effect;
use super::protocol::{Failure, Family, Reply};
use super::{audit, cluster, redaction, writing};

/// The future of a request in progress.
pub type Executing = Pin<Box<dyn Future<Output = ()> + Send>>;

/// Executes `request`. The last reply is always [`Reply::End`] or [`Reply::Failure`].
pub fn execute(handles: Arc<NodeHandles>, request: Request, replies: ReplySender) -> Executing {
    let work = async move {
        let done = perform(&handles, request, replies.clone()).await;
        // Sending fails only if the client has disconnected.
        let _ = replies.send(done.map_or_else(Reply::Failure, |()| Reply::End)).await;
    };
    // The future may be moved to another task.
    Box::pin(redaction::scope(redaction::is_concealed(), audit::inherit(work)))
}

/// Executes `request`, and returns its replies and how it has ended.
pub async fn collect(handles: &NodeHandles, request: Request) -> (Vec<Reply>, Result<(), Failure>) {
    let (sender, mut receiver) = mpsc::channel(REPLY_QUEUE);
    let mut replies = Vec::new();
    let gather = async { while receiver.recv_many(&mut replies, REPLY_QUEUE).await > 0 {} };
    let (done, ()) = tokio::join!(biased; perform(handles, request, sender), gather);
    (replies, done)
}

/// Executes an operation, and returns its last reply. `timeout` limits each request that it makes to the cluster.
///
/// # Panics
///
/// Panics if the operation succeeds without a reply.
pub async fn call<O: Operation>(
    handles: &NodeHandles,
    timeout: Duration,
    operation: O,
) -> Result<O::Reply, Failure> {
    let (mut replies, done) = collect(handles, Request::within(timeout, operation)).await;
    done.map(|()| replies.pop().and_then(Reply::take).expect("the operation always replies"))
}

async fn perform(
    handles: &NodeHandles,
    request: Request,
    replies: ReplySender,
) -> Result<(), Failure> {
    let audited = request.properties().audit;
    let work = async {
        admit(handles, &request).await?;
        request.run(handles, replies).await
    };
    audit::around(handles, audited, work).await.map_err(redaction::filter)
}

/// Refuses a request that the node or the store cannot take now.
async fn admit(handles: &NodeHandles, request: &Request) -> Result<(), Failure> {
    let (family, properties) = (request.family(), request.properties());
    let is_change = properties.effect != Effect::Read;
    if let Some(joining) = &handles.joining {
        if is_change || properties.needs_running_node {
            joining.wait_after_start().await;
        }
        if family == Family::Cluster {
            cluster::admission::check_joined(joining, &properties)?;
        }
    }
    if is_change || matches!(family, Family::Cluster | Family::App) {
        writing::check_has_joined(handles)?;
    }

    if family == Family::Cluster {
        cluster::admission::check(handles, request.timeout(), &properties).await?;
    }
    if properties.effect == Effect::StoreWrite {
        writing::check_not_closed(handles)?;
    }
    Ok(())
}
