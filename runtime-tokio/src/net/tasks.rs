//! Task spawning. A host's tasks end with the host, and other tasks end with their connection.

use std::pin::Pin;

use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tracing::{Instrument, Span};

use crate::task;

/// The tasks of one host, all of which end when its token is cancelled.
#[derive(Clone, Debug)]
pub(crate) struct Tasks {
    tracker: TaskTracker,
    pub(crate) stop: CancellationToken,
    span: Span,
}

impl Tasks {
    pub(crate) fn new(span: Span) -> Self {
        Self { tracker: TaskTracker::new(), stop: CancellationToken::new(), span }
    }

    /// Spawns `task`, which is cancelled when the host stops.
    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        let task = self.stop.clone().run_until_cancelled_owned(task);
        self.spawn_to_end(async {
            let _ = task.await;
        });
    }

    /// Spawns `task`, which must handle the host's shutdown itself.
    pub(crate) fn spawn_to_end(&self, task: impl Future<Output = ()> + Send + 'static) {
        // Boxing gives all tasks one type, so that tokio's task code is compiled only once.
        let task: Pin<Box<dyn Future<Output = ()> + Send>> = Box::pin(task);
        let task = self.tracker.track_future(task).instrument(self.span.clone());
        drop(task::spawn(task));
    }

    pub(crate) async fn finish(&self) {
        self.stop.cancel();
        self.tracker.close();
        self.tracker.wait().await;
    }
}

/// Spawns `task`, which ends with its connection.
pub(crate) fn spawn(task: impl Future<Output = ()> + Send + 'static) {
    // Boxing gives all tasks one type, so that tokio's task code is compiled only once.
    let task: Pin<Box<dyn Future<Output = ()> + Send>> = Box::pin(task);
    task::spawn(task.in_current_span());
}
