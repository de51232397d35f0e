//! Mirrors: keeping stores for other nodes, and having other nodes keep this node's stores.

mod audit;
mod backup;
mod collect;
mod delete;
mod history;
mod hosting;
mod leases;
mod list;
mod plan;
mod print;
mod renew;
mod selection;
mod status;
mod take_back;
mod token;
mod tokens;
mod trust;
mod using;

pub use collect::Collect;
pub use delete::{Delete, DeletedDoc};
pub use list::List;
pub use plan::{CollectQuery, GoingDoc, UNTIL};
pub use status::{GoneDoc, HeldDoc, MirrorDoc, OwnerDoc, Status};

use crate::declaration::Declaration;

pub(super) const ALL: &[Declaration] = &[
    status::DECLARATION,
    trust::DECLARATION,
    token::DECLARATION,
    tokens::DECLARATION,
    take_back::DECLARATION,
    backup::DECLARATION,
    using::DECLARATION,
    list::DECLARATION,
    renew::DECLARATION,
    delete::DECLARATION,
    audit::DECLARATION,
    plan::DECLARATION,
    collect::DECLARATION,
    history::DECLARATION,
];
