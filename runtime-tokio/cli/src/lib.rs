//! The commands of the `quorate` binary. This is a library so that the simulated operator can run
//! them, and is not part of the supported API.
#![doc(hidden)]
#![forbid(unsafe_code)]
// `println!` and `eprintln!` panic if the output is closed. Use `cli::output` instead.
#![warn(clippy::print_stderr, clippy::print_stdout)]

// The simulated operator runs this package on simulated sockets and processes.
#[cfg(madsim)]
extern crate quorate_madsim_tokio as tokio;
#[cfg(madsim)]
extern crate quorate_madsim_tokio as tokio_util;

mod cli;

// Cargo would warn that this dependency is unused. `Cargo.toml` says why it is needed.
use unicode_ident as _;

pub use cli::main;
#[cfg(madsim)]
pub use cli::{commands, examples, simulate};
