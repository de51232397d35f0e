//! An embedded node for Kotlin and Swift, exported through UniFFI. See `docs/guides/mobile.md`.
//!
//! The exported objects are in `node`, `store` and `watch`. They outlive the actual node, which
//! runs only on demand: `demand` decides whether it should run, `engine` starts and stops it, and a
//! `session` is one such run. Between sessions there is no socket, timer or open file.
//!
//! Stopping the whole node means that no protocol needs a paused state. The cost is a restart
//! whenever the app needs the node again.

mod blobs;
mod config;
mod demand;
mod engine;
mod error;
mod executor;
mod feed;
mod node;
mod owner;
mod session;
mod store;
mod sync;
mod types;
mod watch;
mod writes;

uniffi::setup_scaffolding!("quorate");
