//! The provider that sends visitors only to servers that work.

mod address;
mod connect;
mod disconnect;
mod status;

use crate::declaration::Declaration;

pub(super) const ALL: &[Declaration] =
    &[connect::DECLARATION, status::DECLARATION, address::DECLARATION, disconnect::DECLARATION];
