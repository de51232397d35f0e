//! The runtime on which exported calls run. Running each as a task makes it independent of the
//! calling thread, and turns a panic into an error.

use std::sync::LazyLock;

use tokio::runtime::{Builder, Runtime};
use tokio_util::task::AbortOnDropHandle;

use crate::error::{QuorateError, Result};

const WORKER_THREADS: usize = 2;

/// Its threads sleep without a timeout while no call or session is active.
static CALLS: LazyLock<Result<Runtime>> = LazyLock::new(|| new_runtime("quorate-call"));

pub(crate) fn new_runtime(thread_name: &str) -> Result<Runtime> {
    let mut builder = Builder::new_multi_thread();
    builder.worker_threads(WORKER_THREADS).thread_name(thread_name).enable_all();
    builder
        .build()
        .map_err(|error| QuorateError::Unavailable(format!("cannot start threads: {error}")))
}

/// Runs `call`, and aborts it if the caller is cancelled.
pub(crate) async fn cancellable<T: Send + 'static>(
    call: impl Future<Output = Result<T>> + Send + 'static,
) -> Result<T> {
    AbortOnDropHandle::new(CALLS.as_ref().map_err(Clone::clone)?.spawn(call)).await?
}

/// Runs `call` to its end, even if the caller is cancelled.
pub(crate) async fn to_completion<T: Send + 'static>(
    call: impl Future<Output = Result<T>> + Send + 'static,
) -> Result<T> {
    CALLS.as_ref().map_err(Clone::clone)?.spawn(call).await?
}
