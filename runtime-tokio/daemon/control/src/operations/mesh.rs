//! The members of the mesh, and their aliases.

mod alias;
mod invite;
mod join;
mod list_aliases;
mod remove;
mod remove_alias;
mod set_alias;
mod sync;

pub use alias::NameDoc;
pub use list_aliases::{ListAliases, load_aliases};
pub(super) use remove::remove;
pub use remove::{Remove, RemovedDoc};

use crate::declaration::Declaration;

pub(super) const ALL: &[Declaration] = &[
    list_aliases::DECLARATION,
    set_alias::DECLARATION,
    remove_alias::DECLARATION,
    invite::DECLARATION,
    join::DECLARATION,
    remove::DECLARATION,
    sync::DECLARATION,
];
