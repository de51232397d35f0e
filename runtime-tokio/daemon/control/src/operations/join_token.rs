//! Reusable credentials for `quorate up --join`.

mod create;
mod list;
mod revoke;

use crate::declaration::Declaration;

pub(super) const ALL: &[Declaration] =
    &[create::DECLARATION, list::DECLARATION, revoke::DECLARATION];
