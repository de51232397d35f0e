//! etcd's v3 protocol: gRPC and the JSON gateway on one port, served from the registry.
//!
//! The semantics are in [`quorate_core::registry::kv`]. This package only translates.
//!
//! - [`proto`]: the messages. `json`: their JSON form. `errors`: etcd's error texts.
//! - `decode`, `call` and `reply`: requests and replies in either encoding.
//! - `backend`: the state that all calls share. `access`: authentication and authorization.
//! - The services: `kv`, `watch`, `lease`, `election` (with locks), `members`, `maintenance` and `users`.
//! - `records`: what operators administer. `snapshot`: etcd's snapshot files.
//! - `routes`, `probes`, `health`, `metrics`, `tls`, `authority` and `listener`: the server.
//! - `peer`, `founding`, `lifecycle` and `periodic`: how a member starts, stays listed and stops.
//! - [`client`]: the other direction, for imports and for `registry`, which keeps the registry in etcd.

#![forbid(unsafe_code)]
#![warn(missing_docs)]

// The simulated operator runs this package on simulated sockets, threads and processes.
#[cfg(madsim)]
extern crate quorate_madsim_tokio as hyper_util;
#[cfg(madsim)]
extern crate quorate_madsim_tokio as tokio;
#[cfg(madsim)]
extern crate quorate_madsim_tokio as tokio_util;

mod access;
mod authority;
mod backend;
mod call;
pub mod client;
mod codec;
mod cors;
mod decode;
mod election;
mod errors;
mod exposition;
mod founding;
mod health;
mod json;
mod kv;
mod lease;
mod lifecycle;
mod listener;
mod maintenance;
mod members;
mod metrics;
mod options;
mod peer;
mod periodic;
mod probes;
pub mod proto;
mod records;
mod registry;
mod removal;
mod reply;
mod revocations;
mod routes;
mod self_signed;
mod snapshot;
mod tls;
mod url;
mod users;
mod watch;

pub use authority::Masker;
pub use decode::decode_requests;
pub use listener::Server;
pub use options::Config;
pub use registry::Driver;
pub use tls::TlsFiles;
pub use {
    maintenance::VERSION,
    options::{Endpoint, Options, Peer, Retention},
    snapshot::read::verify_snapshot,
    tls::TlsPolicy,
    url::{InvalidUrl, Url},
};
