//! Spawning tasks without compiling tokio's task machinery again for each of them.
//!
//! Tokio instantiates about a hundred functions for each type of future that it spawns. Boxed
//! futures with the same output share one instance, for one more allocation per task.

use std::pin::Pin;

use tokio::task::JoinHandle;

/// Erases a future's type, for `JoinSet::spawn` and `TaskTracker::spawn`.
pub fn boxed<T>(
    future: impl Future<Output = T> + Send + 'static,
) -> Pin<Box<dyn Future<Output = T> + Send>> {
    Box::pin(future)
}

/// Like `tokio::spawn`.
#[track_caller]
pub fn spawn<T: Send + 'static>(future: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
    tokio::spawn(boxed(future))
}
