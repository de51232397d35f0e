//! The rows of the route table, grouped by path, and the row that a request has matched.

use percent_encoding::percent_decode_str;
use quorate_control::declaration::route;
pub(super) use quorate_control::declaration::route::{
    Action, BYTES, EVENTS, JSON, Permission, Response as Replies, delete, get, on, post, put,
};
use schemars::SchemaGenerator;
use serde_json::Value;

use super::ApiState;
use super::problem::Problem;
use super::routing::Erased;

/// One HTTP method of a route.
pub(super) type Operation = route::Route<fn() -> Erased<ApiState>>;

/// A path with its operations.
pub(super) struct Route {
    pub(super) path: &'static str,
    pub(super) operations: Vec<&'static Operation>,
}

impl Route {
    /// Groups operations by their paths.
    pub(super) fn group(operations: impl Iterator<Item = &'static Operation>) -> Vec<Route> {
        let mut routes: Vec<Route> = Vec::new();
        for operation in operations {
            for path in [operation.path].into_iter().chain(operation.by_query.map(|it| it.0)) {
                match routes.iter_mut().find(|route| route.path == path) {
                    Some(route) => route.operations.push(operation),
                    None => routes.push(Route { path, operations: vec![operation] }),
                }
            }
        }
        routes
    }

    /// Returns the query parameters that an operation lists for this route, including those that name the key if
    /// the path does not.
    pub(super) fn parameters(
        &self,
        operation: &Operation,
    ) -> impl Iterator<Item = &'static (&'static str, &'static str)> {
        let by_query = operation.by_query.filter(|(path, _)| *path == self.path);
        by_query.into_iter().flat_map(|(_, names)| names).chain(operation.query)
    }
}

/// A query parameter that is a field of a control request.
pub(super) struct Argument {
    pub(super) name: String,
    pub(super) schema: Value,
    pub(super) is_required: bool,
}

/// Returns the query parameters that an operation derives from its control request.
pub(super) fn arguments(operation: &Operation, generator: &mut SchemaGenerator) -> Vec<Argument> {
    let object = operation.arguments.map_or_default(|derive| derive(generator));
    let required = object["required"].as_array();

    let fields = object["properties"].as_object().into_iter().flatten();
    let in_query = fields.filter(|(name, _)| !operation.path.contains(&format!("{{{name}}}")));
    let arguments = in_query.map(|(name, schema)| Argument {
        name: name.clone(),
        schema: schema.clone(),
        is_required: required.is_some_and(|all| all.iter().any(|it| it == name)),
    });
    arguments.collect()
}

/// The route and operation that a request matched in the table.
#[derive(Clone, Copy)]
pub(super) struct MatchedOperation {
    pub(super) needs: Permission,
    pub(super) route: &'static Route,
    pub(super) operation: &'static Operation,
}

impl MatchedOperation {
    /// Rejects unknown query parameters. Otherwise a misspelled precondition would be silently
    /// ignored.
    pub(super) fn check_query(&self, query: &str) -> Result<(), Problem> {
        let names = query.split('&').filter_map(|part| part.split('=').next());
        for name in names.filter(|name| !name.is_empty()) {
            let name = percent_decode_str(name).decode_utf8_lossy();
            if !self.has_parameter(&name) {
                let message = format!(
                    "unknown query parameter `{name}`; see /v1/openapi.json for the supported ones"
                );
                return Err(Problem::usage(message));
            }
        }
        Ok(())
    }

    fn has_parameter(&self, name: &str) -> bool {
        self.route.parameters(self.operation).any(|(parameter, _)| *parameter == name)
            || arguments(self.operation, &mut SchemaGenerator::default())
                .iter()
                .any(|argument| argument.name == name)
    }
}
