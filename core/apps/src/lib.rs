//! Applications that stay up: programs of others, run where they may run, and again elsewhere when their machine dies.
//!
//! A person says what is to run ([`definition`]). The registry of a cluster keeps that, with what nodes say of
//! themselves ([`record`]). From there on everything follows:
//!
//! 1. one node at a time says what runs where ([`placement`]);
//! 2. each node sees what that asks of it ([`duty`]), and of a singleton campaigns for its name;
//! 3. it brings the program up, a step at a time, and down in the reverse order ([`activation`]);
//! 4. what dies is started again, with growing pauses, until it is given up ([`health`]);
//! 5. its [`address`] is held as long as the lease lasts, by a machine for each ([`holding`]);
//! 6. others find it by the [`service`]s that it offers;
//! 7. those that share their work by its keys are told whose is what ([`ring`]);
//! 8. what one says by subject is heard by all who listen ([`event`]);
//! 9. another cluster goes on with it when a whole place is lost ([`zone`]).
//!
//! [`agent`] is a node's part in all of it, as one machine. Its host follows the registry, campaigns, and does steps;
//! it decides nothing. So what the simulator has tried is what runs.
#![no_std]
#![deny(missing_docs, clippy::missing_errors_doc)]
// Two machines must agree to the bit: what is decided is decided in integers.
#![cfg_attr(not(test), deny(clippy::float_arithmetic))]

extern crate alloc;
#[macro_use]
extern crate quorate_machine;

pub mod activation;
pub mod address;
pub mod agent;
pub mod backend;
pub mod definition;
pub mod duty;
pub mod event;
pub mod health;
pub mod holding;
#[cfg(test)]
mod limits;
pub mod placement;
pub mod planted;
pub mod record;
pub mod replicas;
pub mod restore;
pub mod ring;
pub mod service;
pub mod window;
pub mod words;
pub mod zone;
