//! The passwords and keys that applications receive.

mod changed;
mod list;
mod remove;
mod set;

pub use set::prompt_for_value;

use crate::declaration::Declaration;

pub(super) const ALL: &[Declaration] = &[set::DECLARATION, list::DECLARATION, remove::DECLARATION];
