//! The runtime's handle. There is only one runtime, the simulation's.

// Only `main` functions build a runtime, and the simulation does not call them.
pub use tokio::runtime::{Builder, Runtime};

use crate::task::JoinHandle;

#[derive(Clone, Debug)]
pub struct Handle;

impl Handle {
    pub fn current() -> Handle {
        Handle
    }

    pub fn try_current() -> Result<Handle, impl std::fmt::Debug> {
        madsim::runtime::Handle::try_current().map(|_| Handle).map_err(|_| "no simulation runs")
    }

    pub fn spawn<F: Future<Output: Send> + Send + 'static>(
        &self,
        task: F,
    ) -> JoinHandle<F::Output> {
        crate::spawn(task)
    }

    pub fn block_on<F: Future>(&self, future: F) -> F::Output {
        crate::thread::block_on(future)
    }
}
