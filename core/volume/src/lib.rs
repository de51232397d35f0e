//! A replicated block device. `docs/protocols/volumes.md` describes the design and the formats.
//!
//! Writes are collected into changes of [`quorate_replication`], and a flush waits until they are
//! durable on its in-sync set. Every replica applies the changes in order, so it always has a state
//! that a disk could have had after a power failure. A transaction of ext4's journal becomes one change.
//!
//! A host runs two activities for each open replica. Both call a [`Disk`] synchronously:
//!
//! - [`Replica`] handles messages and the device's requests. It appends each change to the log, and
//!   keeps its blocks in memory until the next checkpoint. It never writes to the image.
//! - [`Store`] owns the image, its checksums and its history. It runs the replica's [`Job`]s in order,
//!   on another thread, so that commits do not wait for them.
//!
//! [`open`] recovers both. After any [`Error`] the host drops them, and opens the replica again.
#![no_std]
#![deny(missing_docs)]
// All nodes must compute bit-identical results, so decisions use integer arithmetic only.
#![deny(clippy::float_arithmetic)]

extern crate alloc;
#[macro_use]
extern crate quorate_machine;

pub mod account;
pub mod archive;
mod batch;
mod body;
pub mod capacity;
mod checkpoint;
mod disk;
pub mod ext4;
mod job;
mod journal;
mod log;
mod message;
mod overlay;
mod patch;
pub mod planted;
pub mod promise;
mod recovery;
mod replica;
pub mod retention;
mod store;
pub mod throttle;
mod tree;
mod undo;

pub use disk::{Disk, Error, File};
pub use job::{Done, Job, Point, Source};
pub use log::LogSync;
pub use message::{Message, Request, Response};
pub use patch::{BLOCK_BYTES, MAX_VOLUME_BYTES, Patch, checksum};
pub use recovery::{Opened, Options, open};
pub use replica::{Damage, Flush, Install, Io, Outcome, Output, Replica, Session};
pub use store::Store;
pub use tree::LEAF_BLOCKS;
