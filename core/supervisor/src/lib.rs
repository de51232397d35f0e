//! The supervisor: one state machine that composes everything a node does for applications.
//!
//! The [agent](quorate_apps::lifecycle::agent) decides which programs should run, the
//! [cluster](quorate_cluster) grants locks, [replication](quorate_replication) makes commits durable,
//! and [zones](quorate_apps::zone) decide which site is the primary. Whether a program may write to
//! a database depends on all four, so their composition is a machine too. Its host starts processes,
//! opens files and sends requests, and decides nothing. The daemon and the whole-node scenarios run
//! the same code.
//!
//! - `mirror` feeds the registry's contents to the agent, and `placer` writes its placement.
//! - `application` holds the state of one application: its `election`, its `databases` with a
//!   `probe` of each, and its [`zones`].
//! - [`Promotion`] is the separate machine behind `quorate zone promote`, which needs no supervisor.
//! - [`restore`] chooses the times for `quorate app restore`.
//!
//! **Procedures.** Most parts are sequences of requests. Each is a value with a `poll` method, like
//! the [lease client](quorate_cluster::client): it takes the responses that it waits for, makes its
//! next requests, and returns `Some` when it has finished. Dropping a procedure abandons it. Each
//! application has its own range of tickets, so a response polls only that application.
//!
//! The supervisor persists nothing. After a crash the watchdogs have stopped the programs, and it
//! starts again from the registry.
#![no_std]
#![deny(missing_docs, clippy::missing_errors_doc)]
// All nodes must compute bit-identical results, so decisions use integer arithmetic only.
#![cfg_attr(not(test), deny(clippy::float_arithmetic))]

extern crate alloc;
#[macro_use]
extern crate quorate_machine;

mod application;
mod databases;
mod decoded;
mod deploys;
mod election;
mod io;
mod message;
mod mirror;
mod placer;
pub mod planted;
mod probe;
pub mod protocol;
pub mod registry;
pub mod restore;
pub mod ring;
mod stop_extension;
mod stops;
mod supervisor;
pub mod zones;

pub use message::{Command, Event, Notice, Output, ReplicaContext, Task, ZoneReply};
pub use supervisor::{Config, PRESENCE_TTL_MS, Supervisor};
pub use zones::promotion::Promotion;

/// Delay before a failed request is retried, in milliseconds.
const RETRY_MS: u64 = 200;
