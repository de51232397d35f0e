//! Code shared by the cross-crate tests and the fuzz targets:
//!
//! - [`decoders`]: one function per decoder of untrusted input, which accepts any bytes and asserts
//!   the decoder's guarantees;
//! - [`control`]: the same for the control socket's JSON lines;
//! - [`hostile`]: a misbehaving peer, driven by arbitrary bytes, against a complete node state
//!   machine;
//! - [`seeds`]: valid inputs for the fuzzers to start from;
//! - [`host`]: a minimal host for a node state machine.
#![deny(missing_docs)]

pub mod control;
pub mod decoders;
pub mod host;
pub mod hostile;
pub mod seeds;
