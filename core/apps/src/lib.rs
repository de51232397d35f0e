//! High availability for applications: places external programs on eligible nodes and fails them
//! over when a machine dies.
//!
//! An operator describes an application in a [`definition`]. The cluster's registry stores the
//! definitions together with the status that nodes report ([`record`]). Everything else is derived
//! from the registry:
//!
//! 1. One node at a time decides which nodes run each application ([`placement`]).
//! 2. Each node derives its desired state from the placement ([`duty`]) and, for a singleton,
//!    campaigns for the application's lock.
//! 3. The node starts the program step by step, and stops it in reverse order ([`activation`]).
//! 4. A program that exits is restarted with increasing backoff until the node gives up
//!    ([`health`]).
//! 5. A virtual IP ([`address`]) stays assigned while the lease is valid, with one state machine
//!    per address ([`holding`]).
//! 6. Clients discover the application through the [`service`]s that it registers.
//! 7. Instances that divide a key space are assigned partitions ([`ring`]).
//! 8. Events published to a subject are delivered to all its subscribers ([`event`]).
//! 9. Another cluster takes over when an entire site is lost ([`zone`]).
//! 10. Requests reach it through the [`ingress`] of any node. A [`deploy`] brings an [`artifact`], with
//!     [`secrets`], a [`release`] command and scheduled [`jobs`]. A Compose project is one
//!     application, a [`stack`].
//!
//! [`agent`] combines a node's part of steps 1 to 4 and 7 in one state machine. The package
//! `quorate-supervisor` connects it to the cluster, the databases and the zones. Each node also
//! records where applications have run, for operators ([`timeline`]).
#![no_std]
#![deny(missing_docs, clippy::missing_errors_doc)]
// All nodes must compute bit-identical results, so decisions use integer arithmetic only.
#![cfg_attr(not(test), deny(clippy::float_arithmetic))]

extern crate alloc;
#[macro_use]
extern crate quorate_machine;

pub mod activation;
pub mod address;
pub mod agent;
pub mod artifact;
pub mod backend;
pub mod change;
pub mod checks;
mod commands;
#[doc(hidden)]
pub mod commit_gate;
pub mod confinement;
#[doc(hidden)]
pub mod container_user;
pub mod copies;
#[doc(hidden)]
pub mod data_change;
#[doc(hidden)]
pub mod data_paths;
pub mod definition;
pub mod deploy;
pub mod duty;
pub mod event;
pub mod federation;
pub mod files;
pub mod first_start;
pub mod health;
pub mod history;
pub mod holding;
pub mod hooks;
#[doc(hidden)]
pub mod image;
#[doc(hidden)]
pub mod image_retention;
pub mod ingress;
pub mod jobs;
#[cfg(test)]
mod limits;
#[doc(hidden)]
pub mod loss;
#[doc(hidden)]
pub mod new_volume;
#[doc(hidden)]
pub mod own_user;
pub mod partition_data;
pub mod placement;
pub mod planted;
pub mod process;
pub mod record;
pub mod release;
pub mod replicas;
mod replication_defaults;
pub mod restore;
pub mod ring;
pub mod routing;
#[cfg(feature = "schema")]
mod schema;
pub mod sealed_env;
mod secret_name;
pub mod secrets;
pub mod service;
pub mod settings;
pub mod sharing;
pub mod snapshots;
pub mod stack;
mod stack_checks;
mod stack_ports;
pub mod strategy;
pub mod timeline;
pub mod update;
mod volume_image;
pub mod volumes;
pub mod window;
pub mod words;
pub mod zone;
