//! High availability for applications: places external programs on eligible nodes and fails them
//! over when a machine dies.
//!
//! An operator describes an application in a [`definition`]. The cluster's registry stores the
//! definitions together with the status that nodes report ([`record`]). Everything else is derived
//! from the registry. A module depends only on those above it in this table:
//!
//! | module | subject |
//! |---|---|
//! | [`values`] | validated names, labels and durations |
//! | [`zone`] | which cluster takes over when an entire site is lost |
//! | [`event`] | delivery of published events to their subscribers |
//! | [`service`] | service discovery, health checks and calls |
//! | [`image`] | which version of a container image is used |
//! | [`stack`] | a Compose project as one application |
//! | [`activation`] | the steps that start a program, and stop it in reverse order |
//! | [`definition`] | an application's settings |
//! | [`record`] | the records in the registry, and a node's view of them |
//! | [`zone_events`] | which events zones exchange |
//! | [`update`] | the trial of a new version, and the version to roll back to |
//! | [`ring`] | the partitions of a key space, and their owners |
//! | [`routing`] | where the ingress sends a request |
//! | [`program`] | how a program runs: its backend, artifact, user and secrets |
//! | [`placement`] | which nodes run each application; one node at a time decides |
//! | [`data`] | which replicas are in sync, and what would lose data |
//! | [`lifecycle`] | a node's agent, which campaigns for locks, and starts, restarts and stops programs |
//! | [`deploy`] | the admission and the steps of each change of a definition |
//! | [`restore`] | restoring an application from a backup |
//!
//! The package `quorate-supervisor` connects the [agent](lifecycle::agent) to the cluster, the
//! databases and the zones.
#![no_std]
#![deny(missing_docs, clippy::missing_errors_doc)]
// All nodes must compute bit-identical results, so decisions use integer arithmetic only.
#![cfg_attr(not(test), deny(clippy::float_arithmetic))]

extern crate alloc;
#[macro_use]
extern crate quorate_machine;

pub mod activation;
pub mod data;
pub mod definition;
pub mod deploy;
pub mod event;
#[doc(hidden)]
pub mod image;
pub mod lifecycle;
pub mod placement;
pub mod planted;
pub mod program;
pub mod record;
pub mod restore;
pub mod ring;
pub mod routing;
#[cfg(feature = "schema")]
mod schema;
pub mod service;
pub mod stack;
pub mod update;
pub mod values;
pub mod zone;
pub mod zone_events;
