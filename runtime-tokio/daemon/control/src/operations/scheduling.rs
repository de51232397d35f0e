//! The nodes that run applications, and their scheduling settings.

mod change_node;
mod draining;
mod nodes;
mod print;

pub use change_node::{ChangeNode, NodeChange};
pub use nodes::Nodes;

use crate::declaration::Declaration;

pub(super) const ALL: &[Declaration] = &[nodes::DECLARATION, change_node::DECLARATION];
