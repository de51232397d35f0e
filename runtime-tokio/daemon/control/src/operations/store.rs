//! Whole stores: their creation, encryption, pruning, snapshots and proofs.

mod archive;
mod create;
mod list;
mod prove;
mod prune;
mod root;
mod rotate_key;
mod seal;
mod secondary;
mod signing;
mod snapshot_end;
mod snapshot_load;
mod snapshot_save;
mod status;

pub use list::{List, StoreDoc};
pub use prove::{ProofDoc, Prove};
pub use snapshot_end::SnapshotEnd;
pub use snapshot_load::{SnapshotLoad, SnapshotLoadedDoc, SnapshotTakenDoc};
pub use snapshot_save::{SnapshotPartDoc, SnapshotSave, SnapshotSavedDoc};
pub use status::encryption_status;

use crate::declaration::Declaration;

pub(super) const ALL: &[Declaration] = &[
    create::DECLARATION,
    list::DECLARATION,
    archive::DECLARATION,
    seal::DECLARATION,
    rotate_key::DECLARATION,
    status::DECLARATION,
    prune::DECLARATION,
    snapshot_save::DECLARATION,
    snapshot_load::DECLARATION,
    snapshot_end::DECLARATION,
    root::DECLARATION,
    prove::DECLARATION,
];
