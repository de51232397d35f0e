//! Generates the OpenAPI document from the route table that serves requests.

use serde_json::{Value as Document, json};

use super::operation::{Operation, Permission, Route};

/// A request header of an operation: the operation's id, the header's name, and its description.
pub(super) type Header = (&'static str, &'static str, &'static str);

/// Builds the complete OpenAPI document.
pub(super) fn document(
    routes: impl Iterator<Item = &'static Route>,
    headers: &[Header],
) -> Document {
    let mut paths = serde_json::Map::new();
    for route in routes {
        let operations = route.operations.iter().map(|operation| {
            (operation.method.to_lowercase(), described(route, operation, headers))
        });
        paths.insert(route.path.replace("{*", "{"), operations.collect());
    }
    json!({
        "openapi": "3.1.0",
        "info": { "title": "Quorate", "version": env!("CARGO_PKG_VERSION") },
        "paths": paths,
        "components": { "securitySchemes": { "token": { "type": "http", "scheme": "bearer" } } },
    })
}

fn described(route: &Route, operation: &Operation, headers: &[Header]) -> Document {
    let Operation { id, needs, summary, takes, example, gives, .. } = operation;
    let in_path = route.path.split('{').skip(1).filter_map(|rest| rest.split_once('}'));
    let in_path = in_path.map(|(name, _)| {
        let name = name.trim_start_matches('*');
        json!({ "name": name, "in": "path", "required": true, "schema": { "type": "string" } })
    });
    let in_query = route.parameters(operation).map(|(name, text)| {
        json!({ "name": name, "in": "query", "description": text, "schema": { "type": "string" } })
    });
    let in_header = headers.iter().filter(|(of, ..)| of == id).map(|(_, name, text)| {
        json!({ "name": name, "in": "header", "description": text, "schema": { "type": "string" } })
    });
    // Operation ids must be unique, so the variants for a named store and for a key in the query
    // get suffixes.
    let of_any = if route.path.contains("{store}") { "In" } else { "" };
    let by_query = !operation.about.is_empty() && !route.path.contains("{*");
    let by_query = if by_query { "ByQuery" } else { "" };
    let mut described = json!({
        "operationId": format!("{id}{of_any}{by_query}"),
        "summary": summary,
        "parameters": in_path.chain(in_query).chain(in_header).collect::<Vec<_>>(),
        "responses": {
            "200": { "description": "Success", "content": { *gives: {} } },
            "default": { "description": "An error, as a problem document", "content": { "application/problem+json": {} } },
        },
    });
    if let Some(takes) = takes {
        let example = example.map(|text| {
            let example: Document = serde_json::from_str(text).expect("examples are JSON");
            json!({ "example": example })
        });
        let body = example.unwrap_or_else(|| json!({}));
        described["requestBody"] = json!({ "required": true, "content": { *takes: body } });
    }
    match needs {
        Permission::Nothing | Permission::Host | Permission::Whoever => {}
        Permission::Owner => {
            let note = "Available only to the user who owns the node, on the node's machine.";
            described["description"] = json!(note);
        }
        Permission::Read
        | Permission::Write
        | Permission::ReadAll
        | Permission::WriteAll
        | Permission::Call => {
            described["security"] = json!([{ "token": [] }]);
        }
    }
    described
}
