//! The copies of a database: when a commit is durable, and who goes on when the primary is gone.
//!
//! **The problem.** A program writes to a database on one machine. Copies on others are to have every commit that the program
//! was told of, so that one of them can go on at once. Copies fall silent, links break, the old primary does not
//! know that it is one no more, and clocks cannot be trusted to tell.
//!
//! **The idea** is that of PacificA (Lin, Yang, Zhang, Zhou: "PacificA: Replication in Log-Based Distributed Storage Systems",
//! 2008). Who counts as a copy is written down in a small registry that never has two opinions, here the cluster's: the set
//! *in sync*. The data itself never goes there.
//!
//! - A commit is acknowledged once **every** member of the set has it on its disk. So any single member has them all, and
//!   any may take over. With majorities, two copies would not survive the loss of one.
//! - To go on without a member that is silent, the primary **first** takes it out of the set, in the registry. Then that
//!   member cannot take over, whatever it believes.
//! - Who takes over writes its token into the registry, and has its own copy refuse lower tokens. It is a member, so
//!   the old primary needs its word for each commit, or has to take it out of the set; neither is to be had any more. No clock is
//!   asked: the old primary may go on for hours, and acknowledges nothing.
//! - A copy is added once it has everything. From the moment at which the primary asks the registry to add it, it counts: the
//!   answer may be lost, and the copy may be a member already.
//!
//! **Taking over**, step by step: hold the name, under a token; write it into the registry; ask the members where they stand, and
//! get what one has beyond us, since a commit that was never acknowledged may still have been seen; then
//! the program may start.
//!
//! **Catching up.** The primary keeps the last changes, and sends those that a copy lacks. A copy that lacks more, or has changes
//! of its own, compares pages instead: an old primary returns with commits that nobody has. They are set aside as a file, and
//! it is an ordinary copy again. Which of the two it is, [`History`] tells from one pair of numbers.
//!
//! **A copy that is lost.** Somebody overwrites a file, or a disk does, and the registry still counts on that copy. Its host says so
//! ([`Command::Lost`]), and from then on it counts for nothing: it tells others that it has nothing, takes no single changes, since it could not
//! know whether they are all, and gets the whole of another copy. It may even lead, but only with what another member has.
//! Who was told to compare pages with it just before is given none, and keeps what it has.
//!
//! **Where we depart.** PacificA's primary and secondaries watch each other by leases, and a secondary that hears nothing takes over.
//! Here the name is held by a lease of the registry's, and this protocol is only told of it; its safety needs the
//! tokens alone. PacificA reconciles logs of prepared requests; here the state is pages, so whatever differs can be copied.
//! And the set does not shrink below the number of copies that was asked for, unless the owner allows it: commits wait.
//!
//! - [`Replication`]: the machine, one on each node that has a copy.
//! - [`tail`]: what was read of a log that begins anew now and then, and whether anything was missed.
#![no_std]
#![deny(missing_docs, clippy::missing_errors_doc)]
// Two machines must agree to the bit: what is decided is decided in integers.
#![cfg_attr(not(test), deny(clippy::float_arithmetic))]

extern crate alloc;
#[macro_use]
extern crate quorate_machine;

mod copy;
mod history;
mod leading;
mod message;
pub mod planted;
mod position;
mod primary;
mod rest;
mod role;
pub mod tail;
mod window;

pub use copy::{Config, MAX_PEERS, Replication};
pub use history::{Change, History, MAX_TURNS, Stand};
pub use message::{Command, Event, InSync, Kept, Message, Record, Registered, Why};
pub use position::Position;
pub use window::{CHANGE_BYTES, MESSAGE_BYTES, WINDOW_BYTES, WINDOW_CHANGES};
