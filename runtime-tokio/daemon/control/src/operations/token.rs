//! Access tokens for the HTTP API.

mod create;
mod list;
mod owner;
mod revoke;
mod sign_in;

pub use create::{Create, CreatedDoc};
pub use sign_in::{SignIn, SignInDoc};

use crate::declaration::Declaration;

pub(super) const ALL: &[Declaration] = &[
    create::DECLARATION,
    list::DECLARATION,
    revoke::DECLARATION,
    owner::DECLARATION,
    sign_in::DECLARATION,
];
