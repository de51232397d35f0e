//! The control socket, which carries commands from a node's owner to the running node. If no node
//! is running, the same commands operate directly on the data directory.
#![forbid(unsafe_code)]
// The print macros panic if their output stream is closed.
#![warn(clippy::print_stderr, clippy::print_stdout)]

// The simulated operator runs this package on simulated sockets, threads and processes.
#[cfg(madsim)]
extern crate quorate_madsim_tokio as tokio;
#[cfg(madsim)]
extern crate quorate_madsim_tokio as tokio_util;

#[doc(hidden)]
pub mod access;
pub mod address;
pub mod announcement;
mod app;
mod artifacts;
pub mod audit;
pub mod backup;
pub mod backup_state;
pub mod blob_stream;
mod boxed;
pub mod client;
pub mod cluster;
pub mod date;
pub mod declaration;
#[doc(hidden)]
pub mod dev;
pub mod dns;
mod doctor;
pub mod event;
pub mod execute;
#[doc(hidden)]
pub mod exposition;
pub mod failures;
pub mod handles;
mod ids;
mod import;
pub mod joining;
mod joining_state;
mod key_status;
pub mod keys;
pub mod lines;
pub mod mirror;
pub mod mounts;
pub mod names;
mod nodes;
pub mod notifications;
pub mod notifier;
pub mod operations;
pub mod owner;
mod peer_reports;
mod pipeline;
#[doc(hidden)]
pub mod planted;
mod proof;
pub mod protocol;
pub mod reading;
mod recorder;
#[doc(hidden)]
pub mod redaction;
mod refusals;
pub mod report;
pub mod rollout;
pub mod scrub;
mod scrub_state;
pub mod server;
pub mod service;
pub mod session;
pub mod socket;
pub mod stores;
pub mod token;
pub mod traces;
mod volumes;
pub mod writing;
mod zone;

#[doc(hidden)]
pub use app::remote_restore::serve as serve_restores;
#[doc(hidden)]
pub use doctor::peers::serve as serve_health;
