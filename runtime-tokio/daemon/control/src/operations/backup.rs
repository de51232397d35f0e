//! Backups of a node and snapshots of an application. [`crate::backup`] makes and restores them.
//!
//! The commands that read or write a backup location are in the binary, which sends these operations.

mod check_restore;
mod coverage;
mod create_snapshot;
mod disable;
mod enable;
mod export;
mod export_all;
mod export_database;
mod export_with_secrets;
mod hold;
mod key;
mod list_snapshots;
mod print;
mod record;
mod restore;
mod restore_cluster;
mod run;
mod status;

pub use check_restore::{CheckRestore, OverwritesDoc};
pub use coverage::coverage_lines;
pub use create_snapshot::CreateSnapshot;
pub use export::Export;
pub use export_all::ExportAll;
pub use export_database::ExportDatabase;
pub use export_with_secrets::ExportWithSecrets;
pub use hold::Hold;
pub use key::{Key, KeyDoc};
pub use print::{contents, report, status_line, summary};
pub use record::Record;
pub use restore::{Restore, RestoreReply};
pub use restore_cluster::{RestoreCluster, RestoreClusterReply};
pub use run::Run;
pub use status::Status;

use crate::declaration::Declaration;

pub(super) const ALL: &[Declaration] = &[
    enable::DECLARATION,
    disable::DECLARATION,
    coverage::DECLARATION,
    export::DECLARATION,
    export_all::DECLARATION,
    export_with_secrets::DECLARATION,
    key::DECLARATION,
    record::DECLARATION,
    status::DECLARATION,
    run::DECLARATION,
    check_restore::DECLARATION,
    hold::DECLARATION,
    restore::DECLARATION,
    restore_cluster::DECLARATION,
    create_snapshot::DECLARATION,
    list_snapshots::DECLARATION,
    export_database::DECLARATION,
];
