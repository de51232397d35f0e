//! Whole nodes: the production consensus log, supervisor, promotion and database replicas, on
//! simulated disks and with simulated programs. `docs/whole-node.md` lists the properties.
//!
//! - `host` is the node. It executes the events of those machines, and decides nothing.
//!   In one scenario its cluster runs inside the real mesh node, hosted by [`crate::server`].
//! - `replica` and `disk` host one database.
//! - `sites` describes a deployment, and `plans` draws its faults and the operator's commands.
//! - `system` plays the clients and the operator, and `ledger` records what users were promised.

pub(crate) mod disk;
mod host;
mod ledger;
mod plans;
pub(crate) mod replica;
mod sites;
mod system;

pub(crate) use plans::SCENARIOS;
