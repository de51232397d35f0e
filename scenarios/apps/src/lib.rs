//! Applications in the simulator: where they run, the copies of their databases, their zones, and what they say to each other.
//!
//! They know nothing of stores and meshes, so they are a package of their own, which is compiled beside the other scenarios.
//! `quorate-scenarios` has them in its catalogue.
#![warn(clippy::print_stdout, clippy::print_stderr)]

mod apps;
mod databases;
mod events;
mod functions;
mod witnesses;
mod zones;

use quorate_sim::trial::Named;

pub use databases::{Act as DatabaseAct, Databases, Logs, Move as LogMove};
pub use events::{Act as EventAct, Events};
pub use zones::{Act as ZoneAct, Places};

/// The scenarios of each system. A further one has its own file with a table like theirs.
pub static SYSTEMS: [&[Named]; 17] = [
    &apps::activation::SCENARIOS,
    &apps::SCENARIOS,
    &apps::pairs::SCENARIOS,
    &apps::places::SCENARIOS,
    &apps::ring::SCENARIOS,
    &apps::services::SCENARIOS,
    &apps::ill::SCENARIOS,
    &apps::updates::SCENARIOS,
    &functions::OF_APPS,
    &databases::SCENARIOS,
    &databases::LOGS,
    &functions::OF_DATABASES,
    &zones::SCENARIOS,
    &witnesses::SCENARIOS,
    &functions::OF_ZONES,
    &events::SCENARIOS,
    &functions::OF_EVENTS,
];
