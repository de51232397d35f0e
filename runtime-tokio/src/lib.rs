//! The thin host: runs any [`Machine`](quorate_core::machine::Machine) over real sockets and a real
//! disk. Below it nothing names tokio, a socket or a file.
//!
//! [`host::start`] takes a machine, an [`edge`] for its application, a [`net`], a
//! [`Codec`](frame::Codec), the node's [`Identity`](tls::Identity) and its [`storage`], and returns
//! a [`Running`](host::Running) host with its [`Handle`](handle::Handle). Inside, one task owns the
//! machine; `connect`, `accept`, `handshakes`, `dial`, [`rooms`] and [`link`] bring it messages, `log` makes its records
//! durable, `image` saves a start from reading all of them, `outbox` holds its effects until they may leave.
#![deny(missing_docs)]

mod accept;
pub mod class;
pub mod clock;
mod closing;
mod connect;
pub mod content;
mod dial;
pub mod durations;
pub mod edge;
mod files;
pub mod frame;
pub mod handle;
mod handshakes;
pub mod host;
mod image;
mod interfaces;
pub mod journal;
pub mod link;
mod log;
mod metrics;
pub mod mirror;
mod mux;
pub mod net;
pub mod node;
pub mod open_files;
mod outbox;
mod planted;
mod random;
mod reach;
mod relay;
mod restore;
#[cfg(feature = "rollout")]
pub mod rollout;
pub mod rooms;
pub mod storage;
pub mod store;
pub mod stores;
pub mod streams;
mod tally;
mod tasks;
pub mod tls;
mod upload;

pub use node::Node;

/// The guide's examples are compiled and run.
#[cfg(all(doctest, not(madsim)))]
#[doc = include_str!("../../docs/guides/library.md")]
struct Guide;
