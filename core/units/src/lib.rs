//! Sizes and durations as text, for flags, settings, definitions and requests alike.
//!
//! `docs/commands.md` lists the accepted forms. This package is not part of the supported API.
#![no_std]
#![doc(hidden)]
#![deny(missing_docs, clippy::missing_errors_doc)]
// Definitions are parsed on every node, and all must compute bit-identical results.
#![deny(clippy::float_arithmetic)]

extern crate alloc;

mod decimal;
mod duration;
mod error;
mod size;
#[cfg(test)]
mod tests;

pub use duration::{
    format_millis, format_millis_exact, parse_go_duration, parse_millis, parse_millis_or_seconds,
};
pub use error::ParseError;
pub use size::{format_size, parse_size};
