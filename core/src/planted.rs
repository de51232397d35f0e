//! The planted bugs of all protocols: see [`quorate_machine::planted`].

pub use quorate_machine::planted::{Bug, plant, plant_everywhere};

/// Iterates over the planted bugs of all packages.
pub fn all() -> impl Iterator<Item = &'static Bug> {
    let packages = [
        quorate_store::planted::ALL,
        quorate_mesh::planted::ALL,
        quorate_cluster::planted::ALL,
        quorate_quorum::planted::ALL,
        quorate_mirror::planted::ALL,
        quorate_node::planted::ALL,
        quorate_apps::planted::ALL,
        quorate_replication::planted::ALL,
        quorate_content::planted::ALL,
        quorate_supervisor::planted::ALL,
        quorate_etcd_backend::planted::ALL,
        quorate_repository::planted::ALL,
        quorate_volume::planted::ALL,
        quorate_procedures::planted::ALL,
    ];
    packages.into_iter().flatten()
}
