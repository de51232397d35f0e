//! The route table: one row for each operation, with its permission, handler and documentation, in
//! one file per subject. The comments on request bodies are their descriptions in OpenAPI.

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
mod traffic;
mod zones;

use std::sync::LazyLock;

use axum::Json;
use serde_json::json;

use super::openapi::document;
use super::operation::{Operation, Permission, Route, get};
use crate::routing::erased;

const OPENAPI: &[Operation] = &[get("/v1/openapi.json", "openapi", Permission::Nothing)
    .summary("Get this OpenAPI document")
    .handler(|| erased(async || Json(openapi_document())))
    .returns(|_| json!({ "type": "object" }))];

/// Returns the OpenAPI document of all routes.
#[must_use]
pub fn openapi_document() -> &'static serde_json::Value {
    static DOCUMENT: LazyLock<serde_json::Value> = LazyLock::new(|| document(routes()));
    &DOCUMENT
}

/// Returns the commands that have an operation.
pub fn commands() -> impl Iterator<Item = &'static str> {
    operations().flat_map(|operation| operation.cli).copied()
}

/// Returns all routes.
pub(super) fn routes() -> impl Iterator<Item = &'static Route> {
    static ROUTES: LazyLock<Vec<Route>> = LazyLock::new(|| Route::group(operations()));
    ROUTES.iter()
}

fn operations() -> impl Iterator<Item = &'static Operation> {
    let subjects = [
        stores::OPERATIONS,
        proofs::OPERATIONS,
        node_keys::OPERATIONS,
        registry::OPERATIONS,
        ranges::OPERATIONS,
        services::OPERATIONS,
        apps::OPERATIONS,
        deploys::OPERATIONS,
        traffic::OPERATIONS,
        zones::OPERATIONS,
        mesh::OPERATIONS,
        cluster::OPERATIONS,
        mirrors::OPERATIONS,
        rollouts::OPERATIONS,
        administration::OPERATIONS,
        monitoring::OPERATIONS,
        OPENAPI,
    ];
    subjects.into_iter().flatten()
}
