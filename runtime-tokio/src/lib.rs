//! A thin host that runs any [`Machine`](quorate_machine::Machine) on real sockets and a real
//! disk. The crates below this one do not use tokio, sockets or files.
//!
//! - [`host`]: one task that owns a state machine, and holds back its effects until the records
//!   that they depend on are durable. [`host::start`] is the entry point.
//! - [`net`]: authenticated connections, and the links that deliver messages to a host.
//! - [`disk`]: the files that make its records durable.
//! - [`node`]: Quorate's own node on such a host, with an async API.
//! - [`mirror`] and `rollout`: two optional services of a node, each with a host of its own.
//! - [`trace`]: spans that follow a request across nodes.
#![deny(missing_docs)]

// The simulated operator runs this package on simulated sockets, threads and processes.
#[cfg(madsim)]
extern crate quorate_madsim_tokio as tokio;
#[cfg(madsim)]
extern crate quorate_madsim_tokio as tokio_util;

pub mod clock;
pub mod disk;
pub mod durations;
pub mod host;
pub mod keys;
pub mod mirror;
pub mod net;
pub mod node;
#[cfg(test)]
#[path = "../../tests/harness/not_run.rs"]
mod not_run;
mod planted;
#[cfg(feature = "rollout")]
pub mod rollout;
pub mod scrub;
pub mod task;
pub mod trace;
#[cfg(feature = "rollout")]
pub mod web;

pub use node::Node;

/// Compiles and runs the examples of the library guide as doctests.
#[cfg(all(doctest, not(madsim)))]
#[doc = include_str!("../../docs/guides/library.md")]
struct Guide;
