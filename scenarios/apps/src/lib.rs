//! Simulator scenarios for applications: placement, database replication, zones, pub/sub events, and a registry in etcd.
//!
//! These scenarios need none of the mesh scenarios' code, so they form a separate package that compiles
//! in parallel with the other scenarios. `quorate-scenarios` includes them in its catalogue.
#![warn(clippy::print_stdout, clippy::print_stderr)]

mod apps;
mod databases;
mod etcd;
mod events;
pub mod fuzz;
mod node;
mod procedures;
mod replicas;
mod restores;
pub mod server;
mod storage;
mod supervisors;
mod witnesses;

use quorate_sim::trial::Named;

pub use databases::{Act as DatabaseAct, Databases, Logs, Move as LogMove};
pub use events::{Act as EventAct, Events};

/// The scenario table of each system. To add a system, give it its own file with a similar table.
pub static SYSTEMS: [&[Named]; 25] = [
    &apps::activation::SCENARIOS,
    &apps::SCENARIOS,
    &apps::pairs::SCENARIOS,
    &apps::placement::SCENARIOS,
    &apps::ring::SCENARIOS,
    &apps::services::SCENARIOS,
    &apps::health::SCENARIOS,
    &apps::updates::SCENARIOS,
    &apps::stacks::SCENARIOS,
    &fuzz::OF_APPS,
    &databases::SCENARIOS,
    &databases::LOGS,
    &restores::SCENARIOS,
    &fuzz::OF_DIRECTORIES,
    &node::SCENARIOS,
    &replicas::SCENARIOS,
    &supervisors::SCENARIOS,
    &procedures::SCENARIOS,
    &storage::SCENARIOS,
    &witnesses::SCENARIOS,
    &fuzz::OF_ZONES,
    &events::SCENARIOS,
    &fuzz::OF_EVENTS,
    &etcd::SCENARIOS,
    &fuzz::OF_LIBRARIES,
];
