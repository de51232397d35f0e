//! The one reader of YAML files: etcd's configuration, and Compose files.
//!
//! It returns a tree with line numbers, in which aliases and merge keys are resolved. Scalars stay
//! text, so that `1.10`, `022` and `22:22` keep their spelling. Time, memory and stack are limited.
//!
//! | module | job |
//! |---|---|
//! | `text` | decodes a file |
//! | `syntax` | parses YAML 1.2, and the older forms that Go's YAML library accepts |
//! | `tree` | builds the tree |
#![doc(hidden)]

mod error;
mod syntax;
mod text;
mod tree;

pub use error::{Error, Problem};
pub use text::{MAX_FILE_BYTES, decode};
pub use tree::{Dialect, Entry, Node, Value, parse};
