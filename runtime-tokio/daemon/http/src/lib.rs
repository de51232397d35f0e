//! A node's HTTP API, for programs, browsers and monitoring systems that do not use the control
//! socket.
//!
//! Each HTTP request is translated into a control protocol request, and the reply is translated
//! back, so every operation has a single implementation. The modules, from the bottom up:
//!
//! - `problem`: error responses.
//! - `operation`: the description of an API operation.
//! - `memory` and `access`: authentication, and the calls to the shared access policy.
//! - `extract`: the key or prefix that a request addresses.
//! - `tags`: entity tags and conditional requests.
//! - `content`: media types and encodings.
//! - `half_close`: clients that stop sending.
//! - `events`: streaming responses.
//! - The handlers, one file per subject.
//! - `command` and `lists`: the one handler of the routes that only send a control request.
//! - `schemas` and `openapi`: the OpenAPI document.
//! - `table`: all routes.
//! - `router`: the middleware that every request passes through.
//! - `store_routers`: routing to secondary stores.
//! - `consul`: the Consul-compatible API, on its own listener.
//! - [`calls`] and `gateway`: requests that are proxied to applications.
//! - `cors` and `listener`: the listeners and their limits.
#![forbid(unsafe_code)]
// The print macros panic if their output stream is closed.
#![warn(clippy::print_stderr, clippy::print_stdout)]

// The simulated operator runs this package on simulated sockets, threads and processes.
#[cfg(madsim)]
extern crate quorate_madsim_tokio as hyper_util;
#[cfg(madsim)]
extern crate quorate_madsim_tokio as tokio;
#[cfg(madsim)]
extern crate quorate_madsim_tokio as tokio_util;

mod access;
mod apps;
mod backups;
mod blobs;
pub mod calls;
mod changes;
mod command;
mod console;
mod constraints;
mod consul;
mod content;
mod cors;
mod crdts;
mod events;
mod extract;
mod gateway;
mod half_close;
mod health;
mod keys;
mod listener;
mod lists;
mod locks;
mod measure;
mod memory;
mod metrics;
mod mirrors;
mod openapi;
mod operation;
mod problem;
mod proofs;
mod pubsub;
mod registry;
mod revisions;
mod rollouts;
mod router;
mod routing;
mod schemas;
mod services;
mod store_routers;
mod table;
mod tags;
mod tls;
mod versions;
mod zones;

use std::ops::Deref;
use std::sync::Arc;

use quorate_app_host::Apps;
use quorate_control::access::Authenticator;
use quorate_control::date::now_ms;
use quorate_control::declaration::Request;
use quorate_control::execute::collect;
use quorate_control::handles::NodeHandles;
use quorate_control::owner::Owner;
use quorate_control::protocol::{Failure, Reply};
use quorate_runtime_tokio::node::stores::FIRST;
use tokio_util::sync::CancellationToken;

use calls::Calls;
pub use cors::Origins;
pub use listener::{Door, Listen};
use measure::RequestStats;
pub use table::{commands, openapi_document};
pub use tls::Certificate;

/// A handle to the state shared by all HTTP handlers of one store. Clones share the state.
#[derive(Clone, Debug)]
pub struct ApiState(Arc<Shared>);

/// The shared state behind a [`ApiState`].
#[derive(Debug)]
pub struct Shared {
    handles: Arc<NodeHandles>,
    /// The store's name.
    store: String,
    authenticator: Authenticator,
    measured: RequestStats,
    /// The reverse proxy that forwards requests to service instances.
    calls: Option<Calls>,
    started_ms: u64,
    /// Cancelled once the node has begun to shut down.
    stopping: CancellationToken,
}

impl Deref for ApiState {
    type Target = Shared;

    fn deref(&self) -> &Shared {
        &self.0
    }
}

impl ApiState {
    fn new(handles: NodeHandles) -> ApiState {
        let (apps, owner) = (handles.apps.clone(), handles.owner.clone());
        ApiState::of(handles, FIRST, apps, owner)
    }

    /// Creates the handler state for the store named `store`.
    fn of(handles: NodeHandles, store: &str, apps: Option<Apps>, owner: Option<Owner>) -> ApiState {
        let services = handles.services.as_ref();
        let calls = services.map(|services| {
            Calls::new(handles.node.clone(), services.known()).with_zones(services.clone())
        });
        ApiState(Arc::new(Shared {
            authenticator: Authenticator::new(handles.node.clone(), apps).with_owner(owner),
            handles: Arc::new(handles),
            store: store.to_owned(),
            measured: RequestStats::default(),
            calls,
            started_ms: now_ms(),
            stopping: CancellationToken::new(),
        }))
    }

    /// Executes `request` and returns all of its replies.
    async fn run_request(&self, request: Request) -> Result<Vec<Reply>, Failure> {
        let (replies, ended) = collect(&self.handles, request).await;
        ended.map(|()| replies)
    }
}

/// Converts replies into the JSON documents that `--json` prints.
fn documents(replies: &[Reply]) -> Vec<serde_json::Value> {
    replies.iter().filter_map(Reply::document).collect()
}
