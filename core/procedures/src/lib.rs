//! Procedures: changes to an application that take several steps, whose order guards its data.
//!
//! A procedure is an `async` function. It reaches the registry and the clock through a
//! [`Connection`](quorate_cluster::client::Connection), and files and programs through a small trait of
//! its own, whose methods decide nothing. So it performs no I/O, and needs no executor. The simulator
//! interleaves several procedures, fails any of their steps, and drops them at any `await`, as a crash does.
//!
//! - [`Registry`] reads and writes the records of applications.
//! - [`lifecycle`] starts and stops an application, and [`start`] decides whether a stopped one may start.
//! - [`restore`] replaces its databases, while a [`restore_marker`] keeps it from starting.
//! - [`backup`] ships its snapshots and increments, and deletes the expired ones.
//! - [`release`] runs its release command, [`undo`] takes back one that has failed, and [`jobs`] runs its scheduled commands.
//! - [`certificates`] orders the ingress's certificates, and [`secrets`] passes secrets on to other nodes.
//! - [`notifications`] reports failing checks to webhooks, and [`dns`] takes dead servers out of DNS.
//! - [`zones`] links the application to other clusters, and unlinks it.
//! - [`take_over`] admits data that a node already has, and [`artifacts`] prunes old versions.
//! - [`history`] confirms a restore point, and [`barrier`] holds replies until a volume is synced.
//!
//! This package is internal, and its interface may change in any version.
#![no_std]
#![deny(missing_docs)]
#![expect(async_fn_in_trait, reason = "callers know the types, and the simulator's are not `Send`")]

extern crate alloc;
#[macro_use]
extern crate quorate_machine;

pub mod artifacts;
pub mod backup;
pub mod barrier;
pub mod certificates;
pub mod dns;
mod error;
pub mod history;
pub mod jobs;
mod keys;
pub mod lifecycle;
pub mod notifications;
pub mod planted;
mod registry;
pub mod release;
pub mod restore;
pub mod restore_marker;
pub mod secrets;
pub mod start;
pub mod take_over;
pub mod undo;
pub mod zones;

pub use error::{Error, Naming, Refusal, RefusalKind, ShortIds, explain_unfinished_restore};
pub use registry::Registry;

/// Delay before the registry is tried again, in milliseconds.
const RETRY_MS: u64 = 1_000;
