//! etcd's v3 protocol: gRPC and the JSON gateway on one port, served from the registry.
//!
//! The semantics are in [`quorate_core::registry::kv`]. This package only translates.
//!
//! - [`proto`]: the messages. `json`: their JSON form. `errors`: etcd's error texts.
//! - `decode`, `call` and `reply`: requests and replies in either encoding.
//! - `backend`: the state that all calls share. `access`: authentication and authorization.
//! - The services: `kv`, `watch`, `lease`, `election` (with locks) and `cluster`.
//! - `routes`, `health`, `tls`, `authority` and `listener`: the server.
//! - [`client`]: the other direction, for imports and for `registry`, which keeps the registry in etcd.

#![forbid(unsafe_code)]
#![warn(missing_docs)]

mod access;
mod authority;
mod backend;
mod call;
pub mod client;
mod cluster;
mod codec;
mod decode;
mod election;
mod errors;
mod health;
mod json;
mod kv;
mod lease;
mod listener;
pub mod proto;
mod registry;
mod reply;
mod routes;
mod tls;
mod watch;

#[doc(hidden)]
pub use authority::Masker;
pub use decode::decode_requests;
pub use listener::{Config, Server};
pub use registry::Driver;
pub use tls::TlsFiles;
