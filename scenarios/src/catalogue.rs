//! The catalogue of all scenarios. To add a system, add a line to [`SYSTEMS`].

use std::sync::LazyLock;

use quorate_sim::Origin;

use crate::scenario::Named;
use crate::{
    blobs, bootstrap, consensus_faults, coordination, fleet, key_rotation, lans, large_mesh,
    meshes, mirrors, overload, peer_protocols, registry, secondary, stores, streams,
};

/// The scenario tables. Each is defined in its system's own file.
static SYSTEMS: [&[Named]; 26] = [
    &meshes::SCENARIOS,
    &consensus_faults::SCENARIOS,
    &overload::SCENARIOS,
    &stores::SCENARIOS,
    &peer_protocols::SCENARIOS,
    &fleet::everything::SCENARIOS,
    &fleet::plans::SCENARIOS,
    &coordination::plans::SCENARIOS,
    &coordination::holders::SCENARIOS,
    &coordination::requests::SCENARIOS,
    &coordination::lifecycle::SCENARIOS,
    &coordination::forced_recovery::SCENARIOS,
    &coordination::restore::SCENARIOS,
    &coordination::upgrade::SCENARIOS,
    &coordination::ranges::SCENARIOS,
    &coordination::hazards::SCENARIOS,
    &registry::SCENARIOS,
    &mirrors::EVERYTHING,
    &mirrors::SCENARIOS,
    &large_mesh::SCENARIOS,
    &blobs::SCENARIOS,
    &streams::SCENARIOS,
    &lans::SCENARIOS,
    &bootstrap::SCENARIOS,
    &secondary::SCENARIOS,
    &key_rotation::SCENARIOS,
];

/// Returns all scenarios.
pub fn catalogue() -> impl Iterator<Item = &'static Named> {
    static VARIANTS: LazyLock<Vec<Named>> =
        LazyLock::new(|| plain().filter_map(Named::with_small_limits).collect());
    plain().chain(&*VARIANTS)
}

fn plain() -> impl Iterator<Item = &'static Named> {
    SYSTEMS.into_iter().chain(quorate_app_scenarios::SYSTEMS).flatten()
}

/// Returns the scenario with this name.
#[must_use]
pub fn find(name: &str) -> Option<&'static Named> {
    catalogue().find(|scenario| scenario.name == name)
}

/// Identifies this build by its version and a hash of all sources that determine what a seed does.
#[must_use]
pub fn origin() -> Origin {
    Origin {
        program: env!("CARGO_PKG_VERSION").to_owned(),
        machine: env!("QUORATE_MACHINE_FINGERPRINT").to_owned(),
    }
}
