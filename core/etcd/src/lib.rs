//! The registry's keys, leases and locks in an external etcd cluster.
//!
//! [`Backend`] answers the same requests and watches as a member of a Quorate cluster, and turns them
//! into the etcd calls of [`api`]. `docs/protocols/etcd-backend.md` explains why that is safe.
//!
//! The state is stored as etcd's own keys and leases, so a renewal writes nothing and `etcdctl` can
//! read it. With etcd as the consensus log, every renewal would grow its history. The cost is that
//! the registry has only the features of level 1.
//!
//! - `records` and `keyspace`: what is stored under which key, and queries of it.
//! - `job`: the calls that make up each request.
//! - `connection`: which etcd member to use. `session`: fencing of writes whose response was lost.
//! - `mirror` and `watches`: the local copy, for local reads and watches.
#![no_std]
#![deny(missing_docs, clippy::missing_errors_doc)]

extern crate alloc;
#[macro_use]
extern crate quorate_machine;

pub mod api;
mod backend;
mod connection;
mod job;
mod keyspace;
mod message;
mod mirror;
pub mod planted;
mod records;
mod session;
mod watches;

pub use backend::Backend;
pub use message::{Command, Config, Event, Problem, Report};
