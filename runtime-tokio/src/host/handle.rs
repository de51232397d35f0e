//! The handle through which the rest of a process communicates with a host.

use std::{fmt, io};

use quorate_capsule::Capture;
use quorate_machine::Machine;
use tokio::sync::{mpsc, oneshot};
use tokio::task::spawn_blocking;

use crate::disk::storage::StorageError;
use crate::host::delegate::{Actions, Delegate};
use crate::net::frame::WireError;
pub use crate::net::metrics::{
    ConnectionMetrics, LinkMetrics, Metrics, Offence, Traffic, Unreached,
};

/// Capacity of the host's request queue. When it is full, callers wait.
pub const INBOX_REQUESTS: usize = 1024;

/// A handle to a running host. Clones refer to the same host.
pub struct Handle<E: Delegate> {
    requests: mpsc::Sender<Request<E>>,
}

/// The host has stopped. The request may or may not have been executed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the host has stopped")]
pub struct Stopped;

/// Why a host failed to start, or stopped.
#[derive(Debug, thiserror::Error)]
pub enum HostError {
    /// The record log failed. [`StorageError::Corrupted`] identifies a corrupt record that is not
    /// at the end of the log.
    #[error(transparent)]
    Storage(#[from] StorageError),
    /// A stored record is intact, but this state machine's codec cannot decode it.
    #[error("the record at log position {position} is {error}; was it written by another version?")]
    Undecodable {
        /// The record's position in the log.
        position: u64,
        /// The codec's error.
        error: WireError,
    },
    /// The listen address could not be bound.
    #[error("cannot listen on {addr}: {error}")]
    Bind {
        /// The requested listen address.
        addr: String,
        /// The operating system's error.
        error: io::Error,
    },
    /// The state machine, the delegate or the host violated an internal invariant and panicked.
    #[error("the host panicked: {0}")]
    Panicked(String),
}

/// A deferred reply to a query. Calling it sends the reply.
pub(crate) type DeferredReply = Box<dyn FnOnce() + Send>;
type Query<E> = Box<dyn FnOnce(&<E as Delegate>::Machine, &mut E) -> DeferredReply + Send>;
type WithDelegate<E> = Box<dyn FnOnce(&mut E, &mut Actions<'_, <E as Delegate>::Machine>) + Send>;

pub(crate) enum Request<E: Delegate> {
    Command(<E::Machine as Machine>::Command),
    Query(Query<E>),
    WithDelegate(WithDelegate<E>),
    Metrics(oneshot::Sender<Metrics>),
    Capture(oneshot::Sender<Option<Capture>>),
}

impl<E: Delegate> Handle<E> {
    pub(crate) fn new() -> (Self, mpsc::Receiver<Request<E>>) {
        let (requests, receiver) = mpsc::channel(INBOX_REQUESTS);
        (Self { requests }, receiver)
    }

    /// Sends a command to the state machine. Returns once the command is queued, possibly before it
    /// is processed.
    pub async fn command(&self, command: <E::Machine as Machine>::Command) -> Result<(), Stopped> {
        self.requests.send(Request::Command(command)).await.map_err(|_| Stopped)
    }

    /// Runs `f` in the host's task, after all commands that this caller sent earlier. Returns the
    /// result once every record that the machine had persisted by then is durable. `f` must not
    /// block.
    pub async fn query<T: Send + 'static>(
        &self,
        f: impl FnOnce(&E::Machine, &mut E) -> T + Send + 'static,
    ) -> Result<T, Stopped> {
        let (sender, receiver) = oneshot::channel();
        let query: Query<E> = Box::new(move |machine, delegate| {
            let answer = f(machine, delegate);
            Box::new(move || drop(sender.send(answer)))
        });
        self.call(Request::Query(query), receiver).await
    }

    /// Like [`query`](Self::query), but returns immediately, so the state that `f` sees can still
    /// be lost in a power failure. Use the result only for internal comparisons; do not report it.
    pub(crate) async fn peek<T: Send + 'static>(
        &self,
        f: impl FnOnce(&E::Machine) -> T + Send + 'static,
    ) -> Result<T, Stopped> {
        let (sender, receiver) = oneshot::channel();
        let query: Query<E> = Box::new(move |machine, _| {
            drop(sender.send(f(machine)));
            Box::new(|| ())
        });
        self.call(Request::Query(query), receiver).await
    }

    /// Runs `f` in the host's task and returns its result immediately, without waiting for
    /// durability. `f` must not block.
    pub async fn with_delegate<T: Send + 'static>(
        &self,
        f: impl FnOnce(&mut E, &mut Actions<'_, E::Machine>) -> T + Send + 'static,
    ) -> Result<T, Stopped> {
        let (sender, receiver) = oneshot::channel();
        let run: WithDelegate<E> =
            Box::new(move |delegate, actions| drop(sender.send(f(delegate, actions))));
        self.call(Request::WithDelegate(run), receiver).await
    }

    /// Queues `f` to run in the host's task without waiting for it; `f` must send any reply itself.
    /// Cancel safe: if the future is dropped before it completes, `f` never runs. `f` must not
    /// block.
    pub async fn tell_delegate(
        &self,
        f: impl FnOnce(&mut E, &mut Actions<'_, E::Machine>) + Send + 'static,
    ) -> Result<(), Stopped> {
        self.requests.send(Request::WithDelegate(Box::new(f))).await.map_err(|_| Stopped)
    }

    /// Returns the host's current metrics.
    pub async fn metrics(&self) -> Result<Metrics, Stopped> {
        let (sender, receiver) = oneshot::channel();
        self.call(Request::Metrics(sender), receiver).await
    }

    /// Returns a capsule of the machine's recent steps, or `None` if the host has no flight
    /// recorder. The host keeps running while another thread encodes it.
    ///
    /// # Errors
    ///
    /// If the host has stopped.
    pub async fn capture(&self) -> Result<Option<Vec<u8>>, Stopped> {
        let (sender, receiver) = oneshot::channel();
        match self.call(Request::Capture(sender), receiver).await? {
            Some(capture) => spawn_blocking(capture).await.map(Some).map_err(|_| Stopped),
            None => Ok(None),
        }
    }

    /// Returns whether the host no longer accepts requests, because it has stopped or is stopping.
    #[must_use]
    pub fn is_closed(&self) -> bool {
        self.requests.is_closed()
    }

    async fn call<T>(
        &self,
        request: Request<E>,
        receiver: oneshot::Receiver<T>,
    ) -> Result<T, Stopped> {
        self.requests.send(request).await.map_err(|_| Stopped)?;
        receiver.await.map_err(|_| Stopped)
    }
}

impl<E: Delegate> Clone for Handle<E> {
    fn clone(&self) -> Self {
        Self { requests: self.requests.clone() }
    }
}

impl<E: Delegate> fmt::Debug for Handle<E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Handle").finish_non_exhaustive()
    }
}
