//! Replicated volumes in the simulator. The production replica and store run on simulated disks, which
//! can lose power at any operation. A program on the primary writes, discards, flushes and reads.
//!
//! - A program starts with a state that an earlier one had, which includes every flushed write.
//! - So does every member of the in-sync set after a restart, unless it reports itself as lost.
//! - A read returns what was last written, although blocks are damaged.
//! - A view or a restore point has exactly a state that the volume once had.
//! - A transaction of the file system's journal takes effect whole, and is durable when it is answered.
//! - No crash, power failure or full disk is taken for damage.
//! - A member of the in-sync set never gives its contents up for space.
//!
//! At the end, every replica's plain image equals the program's last state. `disks` is a system of its own,
//! with several volumes that share their disks.
#![warn(clippy::print_stdout, clippy::print_stderr)]

mod disk;
mod disks;
mod faults;
mod history;
mod host;
mod jbd2;
mod kernel;
mod model;
mod plans;
mod program;
mod registry;
mod relay;
mod squeeze;
mod state;
mod system;

pub use plans::SCENARIOS;
