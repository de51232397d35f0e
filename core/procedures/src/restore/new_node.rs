//! The order in which a whole backup is restored on an empty node, which founds a new mesh and cluster.
//!
//! Programs start as soon as the cluster exists, so creating it comes after all data, and is atomic. Every
//! other step can be repeated, and an interrupted restore is completed by running it again.

use alloc::vec::Vec;

/// One step of the restore.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// Write the marker file, which claims the databases' paths and makes the node report itself as unfinished.
    MarkNode,
    /// Mark the main store as incomplete, for the members that cannot see that file.
    MarkStore,
    /// Fill the stores, and write the nodes' aliases.
    FillStores,
    /// Write the file of the database with this index.
    WriteDatabase(usize),
    /// Create the cluster with the saved registry.
    CreateCluster,
    /// Give it the saved limits.
    ConfigureCluster,
    /// Remove the main store's mark.
    UnmarkStore,
    /// Remove the marker file.
    UnmarkNode,
}

/// What is at the path of a database.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DatabasePath<T> {
    /// The file, its WAL or its journal, if one exists.
    pub occupant: Option<T>,
    /// Whether the marker file of an interrupted restore lists it.
    pub is_claimed: bool,
}

/// The state of the cluster that the restore creates.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cluster {
    /// The backup has no registry.
    NotSaved,
    /// It does not exist yet.
    Missing,
    /// An interrupted restore has created it.
    Created,
}

/// Returns the steps that remain.
///
/// # Errors
///
/// Fails with a file that is in the way, and that no earlier attempt has written.
pub fn steps<T>(cluster: Cluster, databases: Vec<DatabasePath<T>>) -> Result<Vec<Step>, T> {
    let mut steps = Vec::new();
    // Once the cluster exists, programs may have written to the databases and the stores.
    if cluster != Cluster::Created {
        steps.extend([Step::MarkNode, Step::MarkStore, Step::FillStores]);
        for (index, path) in databases.into_iter().enumerate() {
            if let Some(foreign) = path.occupant.filter(|_| !path.is_claimed) {
                return Err(foreign);
            }
            steps.push(Step::WriteDatabase(index));
        }
    }
    if cluster == Cluster::Missing {
        steps.push(Step::CreateCluster);
    }
    if cluster != Cluster::NotSaved {
        steps.push(Step::ConfigureCluster);
    }
    steps.extend([Step::UnmarkStore, Step::UnmarkNode]);
    Ok(steps)
}
