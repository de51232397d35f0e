//! Performs the calls of the [lease clients](quorate_cluster::client) on an embedded node.

use quorate_cluster::client::{Call, Response};
use quorate_cluster::cluster::{ClientRequest, WatchUpdate};
use quorate_machine::sorted::SortedMap;
use tokio::sync::{mpsc, oneshot};

use super::cluster::{Cluster, ClusterWatch};
use crate::host::handle::Stopped;
use crate::task;

/// Maximum number of responses that wait for [`Calls::next`]. Beyond it, watches are paused.
const MAX_RESPONSES: usize = 16;

type Responses = mpsc::Sender<Result<Response, Stopped>>;

/// The calls in flight of one [`Port`](quorate_cluster::client::Port). Dropping it cancels
/// its watches. Requests that were already performed are still sent.
#[derive(Debug)]
pub struct Calls {
    /// Bounded by the clients, which wait for an answer before they repeat a request.
    calls: mpsc::UnboundedSender<Call>,
    responses: mpsc::Receiver<Result<Response, Stopped>>,
    has_stopped: bool,
}

impl Calls {
    /// Connects to `cluster`.
    ///
    /// # Panics
    ///
    /// If called outside a Tokio runtime.
    #[must_use]
    pub fn new(cluster: Cluster) -> Calls {
        let (calls, queued) = mpsc::unbounded_channel();
        let (sender, responses) = mpsc::channel(MAX_RESPONSES);
        drop(task::spawn(async move {
            if let Err(stopped) = submit(&cluster, queued, &sender).await {
                let _ = sender.send(Err(stopped)).await;
            }
        }));
        Calls { calls, responses, has_stopped: false }
    }

    /// Starts `call`. Requests reach the node in the order of these calls.
    pub fn perform(&mut self, call: Call) {
        // This fails only if the node has stopped, which `next` reports.
        let _ = self.calls.send(call);
    }

    /// Returns the next response, and is pending while no call is in flight. Cancel safe.
    ///
    /// # Errors
    ///
    /// Fails once a call has found that the node has stopped, and from then on.
    pub async fn next(&mut self) -> Result<Response, Stopped> {
        if self.has_stopped {
            return Err(Stopped);
        }
        let response = self.responses.recv().await.unwrap_or(Err(Stopped));
        self.has_stopped = response.is_err();
        response
    }
}

/// Passes calls to the node one at a time, and leaves the wait for each response to a task.
async fn submit(
    cluster: &Cluster,
    mut calls: mpsc::UnboundedReceiver<Call>,
    responses: &Responses,
) -> Result<(), Stopped> {
    // Dropping a sender cancels its watch.
    let mut watches = SortedMap::<u64, oneshot::Sender<()>>::new();
    while let Some(call) = calls.recv().await {
        let responses = responses.clone();
        match call {
            Call::Ask(ClientRequest { ticket, timeout_ms, request }) => {
                let answer = cluster
                    .enqueue(request, move |_| timeout_ms, None)
                    .await
                    .map_err(|_| Stopped)?;
                drop(task::spawn(async move {
                    let answer = answer.await.map(|result| Response::Answer(ticket, result));
                    let _ = responses.send(answer.map_err(|_| Stopped)).await;
                }));
            }
            Call::Watch { watch, target, from } => {
                let updates = cluster.watch(target, from).await.map_err(|_| Stopped)?;
                let (cancel, cancelled) = oneshot::channel();
                watches.retain(|_, cancel| !cancel.is_closed());
                watches.insert(watch, cancel);
                drop(task::spawn(async move {
                    tokio::select! {
                        biased;
                        _ = cancelled => {}
                        () = forward(watch, updates, responses) => {}
                    }
                }));
            }
            Call::Unwatch(watch) => drop(watches.remove(&watch)),
        }
    }
    Ok(())
}

/// Forwards the updates of a watch until it ends.
async fn forward(watch: u64, mut updates: ClusterWatch, responses: Responses) {
    loop {
        let update = updates.next().await.map_err(|_| Stopped);
        let continues =
            matches!(update, Ok(WatchUpdate::Began { .. } | WatchUpdate::Changed { .. }));
        let sent = responses.send(update.map(|update| Response::Watched(watch, update))).await;
        if sent.is_err() || !continues {
            return;
        }
    }
}
