//! The route table: the routes that [operations](quorate_control::operations) declare, and those with a handler in
//! this package, in one file per subject. A handler is for what only HTTP has, such as raw bodies and `ETag`s.

mod administration;
mod apps;
mod common;
mod deploys;
mod mirrors;
mod monitoring;
mod proofs;
mod registry;
mod rollouts;
mod services;
mod stores;
mod zones;

use std::sync::LazyLock;

use axum::Json;
use quorate_control::declaration::Declaration;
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
    let routed = quorate_control::operations::all().filter(|it| it.all_routes().next().is_some());
    let declared = routed.flat_map(|it| it.commands).map(|command| command.path);
    operations().flat_map(|operation| operation.cli).copied().chain(declared)
}

/// Returns all routes.
pub(super) fn routes() -> impl Iterator<Item = &'static Route> {
    static ROUTES: LazyLock<Vec<Route>> = LazyLock::new(|| Route::group(operations()));
    ROUTES.iter()
}

fn operations() -> impl Iterator<Item = &'static Operation> {
    static DECLARED: LazyLock<Vec<Operation>> = LazyLock::new(|| {
        let routes = quorate_control::operations::all().flat_map(Declaration::all_routes);
        routes.map(|route| route.among_handlers()).collect()
    });

    let subjects = [
        &DECLARED[..],
        stores::OPERATIONS,
        proofs::OPERATIONS,
        registry::OPERATIONS,
        services::OPERATIONS,
        apps::OPERATIONS,
        deploys::OPERATIONS,
        zones::OPERATIONS,
        mirrors::OPERATIONS,
        rollouts::OPERATIONS,
        administration::OPERATIONS,
        monitoring::OPERATIONS,
        OPENAPI,
    ];
    subjects.into_iter().flatten()
}
