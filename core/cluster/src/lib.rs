//! Majority consensus for a cluster of nodes.
//!
//! [`log`] elects at most one leader at a time and replicates its log. [`registry`] is the state
//! machine that applies the log: keys, leases and locks. [`cluster`] serves client requests against
//! the registry, and [`client`] is the client side of leases and locks. [`hooks`] runs an
//! application's actions when it becomes active or passive. `journal` decides what is kept of a
//! damaged journal, and whether the voter can trust it.
#![no_std]
#![deny(missing_docs, clippy::missing_errors_doc)]
// Replicas must compute bit-identical results, so only integer arithmetic is allowed.
#![cfg_attr(not(test), deny(clippy::float_arithmetic))]

extern crate alloc;
#[macro_use]
extern crate quorate_machine;

pub mod client;
pub mod cluster;
pub mod hooks;
#[doc(hidden)]
pub mod journal;
pub mod log;
pub mod planted;
pub mod registry;
