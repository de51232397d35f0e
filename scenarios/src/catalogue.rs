//! The catalogue of all scenarios. To add a system, add a line to [`SYSTEMS`].

use std::sync::LazyLock;

use quorate_sim::Origin;

use crate::scenario::Named;
use crate::{
    backups, blobs, bootstrap, consensus_faults, coordination, fleet, key_rotation, lans,
    large_mesh, meshes, mirrors, overload, peer_protocols, registry, secondary, stores, streams,
};

/// The scenario tables. Each is defined in its system's own file.
static SYSTEMS: [&[Named]; 31] = [
    &meshes::SCENARIOS,
    &consensus_faults::SCENARIOS,
    &overload::SCENARIOS,
    &stores::SCENARIOS,
    &peer_protocols::SCENARIOS,
    &fleet::everything::SCENARIOS,
    &fleet::plans::SCENARIOS,
    &fleet::approvals::SCENARIOS,
    &coordination::plans::SCENARIOS,
    &coordination::holders::SCENARIOS,
    &coordination::requests::SCENARIOS,
    &coordination::lifecycle::SCENARIOS,
    &coordination::forced_recovery::SCENARIOS,
    &coordination::restore::SCENARIOS,
    &coordination::upgrade::SCENARIOS,
    &coordination::ranges::SCENARIOS,
    &coordination::ranges::alone::SCENARIOS,
    &coordination::hazards::SCENARIOS,
    &registry::SCENARIOS,
    &mirrors::EVERYTHING,
    &mirrors::SCENARIOS,
    &mirrors::pair::SCENARIOS,
    &large_mesh::SCENARIOS,
    &blobs::SCENARIOS,
    &streams::SCENARIOS,
    &lans::SCENARIOS,
    &bootstrap::SCENARIOS,
    &secondary::SCENARIOS,
    &key_rotation::SCENARIOS,
    &backups::SCENARIOS,
    &quorate_volume_scenarios::SCENARIOS,
];

/// The scenarios that also run as `NAME+limits`. The others time their steps or fill a limit
/// exactly, or add little to these.
const SMALL_LIMITS: &str = "swarm prune prune_sealed long_absence equivocation mesh_cluster stores \
    key_rotation voters far_behind cluster cluster_members cluster_watchers cluster_requests \
    cluster_far_behind cluster_several cluster_lost cluster_restore cluster_upgrade cluster_ranges \
    cluster_files_recovery cluster_damage fleet mirrors mirror_notices mirror_deletions crowd providers content \
    content_reads streams_thin apps ring ring_data services databases database_operators \
    directory_captures ranges_alone node_cluster node_zones node_witness node_federation \
    node_stores node_storage node_updates node_deploys zone_switchover events etcd_backend collections \
    backup_pauses volumes volume_power_cuts volume_catch_up volume_damage volume_journal";

/// Returns all scenarios.
pub fn catalogue() -> impl Iterator<Item = &'static Named> {
    static VARIANTS: LazyLock<Vec<Named>> = LazyLock::new(|| {
        let varied = plain().filter(|it| SMALL_LIMITS.split(' ').any(|name| name == it.name));
        varied.filter_map(Named::with_small_limits).collect()
    });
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
