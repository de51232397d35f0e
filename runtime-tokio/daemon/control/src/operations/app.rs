//! The status, the life cycle and the data of applications.
//!
//! Over HTTP, only an admin token may change anything here, or read a definition: a definition runs commands on the
//! nodes, and may contain secrets. Others are handed out for data, and must not grant that.

mod await_ready;
mod done;
mod explain;
mod export_volume;
mod force_stop;
mod import_volume;
mod move_app;
mod owner;
mod print;
mod rebalance;
mod remove;
mod renew;
mod restart;
mod restore;
mod service;
mod show;
mod start;
mod status;
mod stop;
pub(super) mod stops;
mod url;
mod usage;

pub use export_volume::ExportVolume;
pub use import_volume::ImportVolume;
pub use owner::{Owner, OwnerDoc};
pub use restore::Restore;
pub use show::{DefinedDoc, Show};
pub use status::Status;

use crate::declaration::Declaration;

pub(super) const ALL: &[Declaration] = &[
    status::DECLARATION,
    show::DECLARATION,
    explain::DECLARATION,
    usage::DECLARATION,
    url::DECLARATION,
    owner::DECLARATION,
    await_ready::DECLARATION,
    move_app::DECLARATION,
    renew::DECLARATION,
    rebalance::DECLARATION,
    restart::DECLARATION,
    stop::DECLARATION,
    force_stop::DECLARATION,
    start::DECLARATION,
    remove::DECLARATION,
    restore::DECLARATION,
    import_volume::DECLARATION,
    export_volume::DECLARATION,
];
