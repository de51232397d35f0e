//! The keys with which nodes sign and connect.

mod approve;
mod change;
mod decision;
mod forget;
mod revoke;
mod rotate;
mod status;

pub(super) use status::summary;

use crate::declaration::Declaration;

pub(super) const ALL: &[Declaration] = &[
    status::DECLARATION,
    rotate::DECLARATION,
    revoke::DECLARATION,
    approve::DECLARATION,
    forget::DECLARATION,
];
