//! The route table: each route's handlers, required permission and OpenAPI documentation, in one
//! file per subject.

mod administration;
mod apps;
mod cluster;
mod common;
mod deploys;
mod mesh;
mod mirrors;
mod monitoring;
mod node_keys;
mod proofs;
mod ranges;
mod registry;
mod rollouts;
mod services;
mod stores;
mod zones;

use std::sync::LazyLock;

use axum::Json;
use serde_json::json;

use super::openapi::{Header, document};
use super::operation::{Permission, Route};
use crate::routing::get;
pub(super) use common::handlers;
use common::on;

/// The request headers documented in OpenAPI: operation id, header name and description.
const HEADERS: &[Header] = &[
    ("getKey", "If-Match", "Return the value only if it still has this ETag"),
    ("getRegistryKey", "If-Match", "Return the value only if the key is still at this revision"),
    ("putKey", "If-Match", "Write only if the current value has this ETag"),
    ("putKey", "If-None-Match", "`*`: write only if the key does not exist"),
    ("deleteKey", "If-Match", "Delete only if the current value has this ETag"),
    ("putRegistryKey", "If-Match", "Write only if the key is at this revision"),
    ("putRegistryKey", "If-None-Match", "`*`: write only if the key does not exist"),
    ("deleteRegistryKey", "If-Match", "Delete only if the key is at this revision"),
    ("watchKeys", "Last-Event-ID", "The id of the last event received; resumes the watch after it"),
    (
        "watchRegistry",
        "Last-Event-ID",
        "The id of the last event received; resumes the watch after it",
    ),
    (
        "listen",
        "Last-Event-ID",
        "The id of the last event received; replays the events that this node has received since",
    ),
];

const OPENAPI: &[Route] = &[Route {
    path: "/v1/openapi.json",
    handlers: || get(async || Json(openapi_document())),
    operations: &[on("GET", "openapi", Permission::Nothing, "Get this OpenAPI document")
        .returns(|_| json!({ "type": "object" }))],
}];

/// Returns the OpenAPI document of all routes.
#[must_use]
pub fn openapi_document() -> &'static serde_json::Value {
    static DOCUMENT: LazyLock<serde_json::Value> = LazyLock::new(|| document(routes(), HEADERS));
    &DOCUMENT
}

/// Returns the commands that have an operation.
#[doc(hidden)]
pub fn commands() -> impl Iterator<Item = &'static str> {
    routes().flat_map(|route| route.operations).flat_map(|operation| operation.cli).copied()
}

/// Returns all routes.
pub(super) fn routes() -> impl Iterator<Item = &'static Route> {
    let subjects = [
        stores::ROUTES,
        proofs::ROUTES,
        node_keys::ROUTES,
        registry::ROUTES,
        ranges::ROUTES,
        services::ROUTES,
        apps::ROUTES,
        deploys::ROUTES,
        zones::ROUTES,
        mesh::ROUTES,
        cluster::ROUTES,
        mirrors::ROUTES,
        rollouts::ROUTES,
        administration::ROUTES,
        monitoring::ROUTES,
        OPENAPI,
    ];
    subjects.into_iter().flatten()
}
