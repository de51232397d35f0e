//! Reads YAML as etcd does.
//!
//! The result is a tree with line numbers, in which aliases and merge keys are resolved. Scalars stay
//! text, so that `1.10`, `022` and `22:22` keep their spelling. Time, memory and stack are limited.

mod error;
mod syntax;
#[cfg(test)]
mod tests;
mod tree;

pub(super) use tree::{Entry, Node, Value, parse};
