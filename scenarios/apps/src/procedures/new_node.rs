//! The restore of a whole backup is interrupted at any step, and run again.

use quorate_core::procedures::restore::new_node::{Cluster, DatabasePath, Step, steps};
use quorate_sim::{Rng, require};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum File {
    Missing,
    Foreign,
    Restored,
    /// A program has written to it since.
    InUse,
}

pub(super) fn check(rng: &mut Rng) -> Result<(), String> {
    let mut cluster = rng.any(&[Cluster::NotSaved, Cluster::Missing, Cluster::Missing]);
    let count = if cluster == Cluster::NotSaved { 0 } else { 2 };
    let mut files = Vec::from_iter(
        (0..count).map(|_| if rng.one_in(8) { File::Foreign } else { File::Missing }),
    );
    let mut done = Vec::new();
    while !done.contains(&Step::UnmarkNode) {
        let is_claimed = done.contains(&Step::MarkNode);
        let examine = |file: &File| DatabasePath {
            occupant: Some(*file).filter(|it| *it != File::Missing),
            is_claimed,
        };
        let Ok(all) = steps(cluster, files.iter().map(examine).collect()) else {
            require(
                "only a foreign file refuses a restore",
                &true,
                &files.contains(&File::Foreign),
            )?;
            return require("a refused restore has changed nothing", &0, &done.len());
        };
        for step in all.into_iter().take_while(|_| !rng.one_in(6)) {
            let has = |step| done.contains(&step);
            let has_data = has(Step::FillStores) && !files.contains(&File::Missing);
            let is_safe = match step {
                Step::MarkNode | Step::MarkStore => true,
                Step::FillStores => {
                    has(Step::MarkNode) && has(Step::MarkStore) && cluster != Cluster::Created
                }
                Step::WriteDatabase(at) => matches!(
                    std::mem::replace(&mut files[at], File::Restored),
                    File::Missing | File::Restored
                ),
                Step::CreateCluster => has_data && cluster == Cluster::Missing,
                Step::ConfigureCluster => cluster == Cluster::Created,
                Step::UnmarkStore => {
                    has_data && (cluster == Cluster::NotSaved || has(Step::ConfigureCluster))
                }
                Step::UnmarkNode => has(Step::UnmarkStore),
            };
            let promise = "a restore overwrites only its own files, and nothing passes for complete before it is";
            require(promise, &Some(step), &is_safe.then_some(step))?;
            if step == Step::CreateCluster {
                cluster = Cluster::Created;
                files.fill(File::InUse);
            }
            done.push(step);
        }
    }
    Ok(())
}
