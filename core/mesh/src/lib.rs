//! The peer-to-peer protocols that replicate a store. Each module is an independent state machine,
//! and the node routes messages between them.
//!
//! [`handshake`] authenticates a peer, and [`detector`] detects its failure. [`sync`] finds the
//! differences between two replicas, using [`iblt`], and [`bisect`] bisects a forked chain to find
//! the first divergence. [`transfer`] sends entries, [`gap`] requests missing ones, and [`gossip`]
//! gossips new ones. A [`ticket`] contains what a new node needs to join. In a mesh too large to be
//! fully connected, the [`overlay`] chooses each node's neighbours, and [`providers`] tracks which
//! nodes have which content. [`lan`] discovers peers on a local network without configured
//! addresses. [`mux`] multiplexes all traffic between two nodes over one connection. `dial` schedules
//! connection attempts, and `queues` orders a link's frames by their `class`.
#![no_std]
#![deny(missing_docs, clippy::missing_errors_doc)]
// Replicas must compute bit-identical results, so only integer arithmetic is allowed.
#![cfg_attr(not(test), deny(clippy::float_arithmetic))]

extern crate alloc;
#[macro_use]
extern crate quorate_machine;

pub mod audit;
pub mod bisect;
pub mod bootstrap;
pub mod class;
pub mod contact;
pub mod detector;
#[doc(hidden)]
pub mod dial;
pub mod gap;
pub mod gossip;
pub mod handshake;
pub mod iblt;
pub mod lan;
pub mod mux;
pub mod overlay;
pub mod planted;
pub mod providers;
#[doc(hidden)]
pub mod queues;
pub mod sync;
pub mod ticket;
pub mod transfer;
