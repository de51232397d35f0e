//! The webhooks that are told when a check of `doctor` begins to fail.

mod add;
mod done;
mod list;
mod remove;
mod test;

use crate::declaration::Declaration;

pub(super) const ALL: &[Declaration] =
    &[add::DECLARATION, list::DECLARATION, test::DECLARATION, remove::DECLARATION];
