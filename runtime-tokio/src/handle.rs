//! The handle: how the rest of a process talks to a host.

use std::{fmt, io};

use quorate_core::machine::Machine;
use tokio::sync::{mpsc, oneshot};

use crate::edge::{Actions, Edge};
use crate::frame::WireError;
pub use crate::metrics::{ConnectionMetrics, LinkMetrics, Metrics, Offence, Traffic, Unreached};
use crate::storage::StorageError;

/// Requests that may wait for the host; further callers wait for room.
pub const INBOX_REQUESTS: usize = 1024;

/// Talks to a running host. Clones talk to the same one.
pub struct Handle<E: Edge> {
    requests: mpsc::Sender<Request<E>>,
}

/// The host has stopped; what was asked of it may or may not have been done.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the host has stopped")]
pub struct Stopped;

/// Why a host could not start, or stopped.
#[derive(Debug, thiserror::Error)]
pub enum HostError {
    /// The log failed. [`StorageError::Corrupted`] names a record that is not at the log's end.
    #[error(transparent)]
    Storage(#[from] StorageError),
    /// A stored record is intact but not one of this machine's.
    #[error("the record at log position {position} is {error}; was it written by another version?")]
    Undecodable {
        /// Its place in the log.
        position: u64,
        /// What the codec found.
        error: WireError,
    },
    /// The address to listen on is not available.
    #[error("cannot listen on {addr}: {error}")]
    Bind {
        /// The address asked for.
        addr: String,
        /// What the system said.
        error: io::Error,
    },
    /// The machine, the edge or the host broke one of its own invariants.
    #[error("the host panicked: {0}")]
    Panicked(String),
}

/// An answer on its way out.
pub(crate) type Answer = Box<dyn FnOnce() + Send>;
type Query<E> = Box<dyn FnOnce(&<E as Edge>::Machine, &mut E) -> Answer + Send>;
type WithEdge<E> = Box<dyn FnOnce(&mut E, &mut Actions<'_, <E as Edge>::Machine>) + Send>;

pub(crate) enum Request<E: Edge> {
    Command(<E::Machine as Machine>::Command),
    Query(Query<E>),
    WithEdge(WithEdge<E>),
    Metrics(oneshot::Sender<Metrics>),
}

impl<E: Edge> Handle<E> {
    pub(crate) fn new() -> (Self, mpsc::Receiver<Request<E>>) {
        let (requests, receiver) = mpsc::channel(INBOX_REQUESTS);
        (Self { requests }, receiver)
    }

    /// Gives the machine a command. Returns once the host will feed it, not once it has.
    pub async fn command(&self, command: <E::Machine as Machine>::Command) -> Result<(), Stopped> {
        self.requests.send(Request::Command(command)).await.map_err(|_| Stopped)
    }

    /// Runs `f` in the host's task, after every command given before by this caller. The answer is
    /// released once every record the machine had persisted by then is durable. `f` must not block.
    pub async fn query<T: Send + 'static>(
        &self,
        f: impl FnOnce(&E::Machine, &mut E) -> T + Send + 'static,
    ) -> Result<T, Stopped> {
        let (give, take) = oneshot::channel();
        let query: Query<E> = Box::new(move |machine, edge| {
            let answer = f(machine, edge);
            Box::new(move || drop(give.send(answer)))
        });
        self.ask(Request::Query(query), take).await
    }

    /// As [`query`](Self::query), but answers at once: what `f` sees may still be lost with the power. For what is
    /// compared, not told.
    pub(crate) async fn peek<T: Send + 'static>(
        &self,
        f: impl FnOnce(&E::Machine) -> T + Send + 'static,
    ) -> Result<T, Stopped> {
        let (give, take) = oneshot::channel();
        let query: Query<E> = Box::new(move |machine, _| {
            drop(give.send(f(machine)));
            Box::new(|| ())
        });
        self.ask(Request::Query(query), take).await
    }

    /// Runs `f` in the host's task and returns its answer at once, whatever is durable by then. `f`
    /// must not block.
    pub async fn with_edge<T: Send + 'static>(
        &self,
        f: impl FnOnce(&mut E, &mut Actions<'_, E::Machine>) -> T + Send + 'static,
    ) -> Result<T, Stopped> {
        let (give, take) = oneshot::channel();
        let run: WithEdge<E> = Box::new(move |edge, actions| drop(give.send(f(edge, actions))));
        self.ask(Request::WithEdge(run), take).await
    }

    /// Runs `f` in the host's task and waits for nothing: what there is to answer, `f` answers itself.
    /// May be dropped at any await; then `f` has not run and never will. `f` must not block.
    pub async fn tell_edge(
        &self,
        f: impl FnOnce(&mut E, &mut Actions<'_, E::Machine>) + Send + 'static,
    ) -> Result<(), Stopped> {
        self.requests.send(Request::WithEdge(Box::new(f))).await.map_err(|_| Stopped)
    }

    /// What the host has counted so far.
    pub async fn metrics(&self) -> Result<Metrics, Stopped> {
        let (give, take) = oneshot::channel();
        self.ask(Request::Metrics(give), take).await
    }

    /// Whether the host takes no more requests: it has stopped, or is about to.
    #[must_use]
    pub fn is_closed(&self) -> bool {
        self.requests.is_closed()
    }

    async fn ask<T>(&self, request: Request<E>, take: oneshot::Receiver<T>) -> Result<T, Stopped> {
        self.requests.send(request).await.map_err(|_| Stopped)?;
        take.await.map_err(|_| Stopped)
    }
}

impl<E: Edge> Clone for Handle<E> {
    fn clone(&self) -> Self {
        Self { requests: self.requests.clone() }
    }
}

impl<E: Edge> fmt::Debug for Handle<E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Handle").finish_non_exhaustive()
    }
}
