//! Bulk transfer of keys between a node and a command.
//!
//! [`lines`] formats the output of a listing on the node, where the values are, so that the client
//! does not have to decode and re-encode them. An import sends a [`page`] of rows, which are parsed
//! without copying. [`required_changes`] skips the rows that the store already has.
//!
//! This is a separate package because stores have millions of keys. It is compiled for run-time
//! speed, while the control socket and the commands around it are compiled for short build times.
#![forbid(unsafe_code)]

// The simulated operator runs this package on simulated sockets, threads and processes.
#[cfg(madsim)]
extern crate quorate_madsim_tokio as tokio;

pub mod lines;
pub mod page;
pub mod required_changes;
