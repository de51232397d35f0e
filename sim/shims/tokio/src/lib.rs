//! The parts of `tokio`, `tokio_util` and `hyper_util` that Quorate uses, on madsim.
//!
//! Under `cfg(madsim)` the runtime's packages import this one under those names. madsim supplies the
//! scheduler, the clocks and randomness. `os` adds machines and processes, which it lacks, and
//! `net` has its own sockets, because madsim's have no half-close and no Unix domain.
#![cfg(madsim)]

pub mod links;
pub mod net;
pub mod os;
mod pipe;
pub mod process;
pub mod rt;
pub mod runtime;
pub mod signal;
pub mod task;
pub mod thread;
pub mod time;

pub use hyper_util::server;
pub use madsim::task::spawn;
pub use tokio::{io, join, pin, select, task_local, try_join};
pub use tokio_util::either;

pub mod sync {
    pub use tokio::sync::*;
    pub use tokio_util::sync::{CancellationToken, DropGuard, WaitForCancellationFutureOwned};
}
