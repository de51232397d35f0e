//! Generates the OpenAPI document from the route table that serves requests.

use std::collections::BTreeSet;

use schemars::generate::Contract;
use serde_json::{Map, Value as Document, json};

use super::constraints::{bound_integer, constrain_bodies};
use super::operation::{Argument, BYTES, JSON, Operation, Permission, Replies, Route, arguments};
use super::schemas::{COMPONENTS, Schemas, list, object};

/// The temporary prefix of references to the schemas of requests.
const INPUTS: &str = "#/inputs/";

struct Generator {
    requests: Schemas,
    responses: Schemas,
}

/// Builds the complete OpenAPI document.
pub(super) fn document(routes: impl Iterator<Item = &'static Route>) -> Document {
    let mut generator = Generator {
        requests: Schemas::new(Contract::Deserialize, &INPUTS[1..]),
        responses: Schemas::new(Contract::Serialize, &COMPONENTS[1..]),
    };
    let mut paths = Map::new();
    for route in routes {
        let path = route.path.replace("{*", "{").replace("/stores/main/", "/stores/{store}/");
        let described =
            |it: &Operation| (it.method.to_lowercase(), generator.operation(&path, route, it));
        let operations = route.operations.iter().copied().map(described).collect();
        paths.insert(path, operations);
    }
    let mut paths = Document::Object(paths);
    let schemas = generator.components(&mut paths);
    json!({
        "openapi": "3.1.0",
        "info": { "title": "Quorate", "version": env!("CARGO_PKG_VERSION") },
        "paths": paths,
        "components": {
            "schemas": schemas,
            "securitySchemes": { "token": { "type": "http", "scheme": "bearer" } },
        },
    })
}

/// Calls `visit` with every reference to a schema.
fn references(value: &mut Document, visit: &mut impl FnMut(&mut String)) {
    match value {
        Document::Array(items) => items.iter_mut().for_each(|item| references(item, visit)),
        Document::Object(fields) => {
            for (name, field) in fields {
                match field {
                    Document::String(target) if name == "$ref" => visit(target),
                    _ => references(field, visit),
                }
            }
        }
        _ => {}
    }
}

/// Moves each variant of the form `{"put": …}` out of the enum `name`, into a schema of its own.
/// Code generators then produce a type such as `OpDocPut`, instead of a numbered one.
fn name_variants(name: &str, schema: &mut Document) -> Vec<(String, Document)> {
    let capitalise = |word: &str| word[..1].to_uppercase() + &word[1..];
    let variants = schema.get_mut("oneOf").and_then(Document::as_array_mut).into_iter().flatten();
    let named = variants.filter_map(|variant| {
        let fields = variant.get("properties")?.as_object().filter(|fields| fields.len() == 1)?;
        let tag: String = fields.keys().next()?.split('_').map(capitalise).collect();
        let reference = json!({ "$ref": format!("{COMPONENTS}{name}{tag}") });
        Some((format!("{name}{tag}"), std::mem::replace(variant, reference)))
    });
    named.collect()
}

/// Describes a field of a control request as a query parameter.
fn query_parameter(Argument { name, mut schema, is_required }: Argument) -> Document {
    let keywords = schema.as_object_mut().expect("a field's schema is an object");
    let description = keywords.remove("description").unwrap_or_else(|| "".into());
    keywords.retain(|keyword, value| keyword != "default" || !value.is_null());

    // A query has no `null`: an optional parameter is left out.
    if let Some([kind, _null]) = schema["type"].as_array().map(Vec::as_slice) {
        schema["type"] = kind.clone();
    } else if let Some([present, _null]) = schema["anyOf"].as_array().map(Vec::as_slice) {
        schema = present.clone();
    }
    bound_integer((&mut schema).try_into().expect("it is still a schema"));
    json!({ "name": name, "in": "query", "description": description, "required": is_required, "schema": schema })
}

impl Generator {
    /// Returns the named schemas that `paths` needs. A type that is both sent and received has two,
    /// because fields with a default are optional only in requests.
    fn components(mut self, paths: &mut Document) -> Map<String, Document> {
        let problem = self.responses.problem();
        let mut all = self.responses.into_components();
        let mut inputs = self.requests.into_components();
        constrain_bodies(&mut inputs);
        all.insert("Problem".into(), problem);
        let taken: BTreeSet<String> = all.keys().cloned().collect();
        let renamed =
            |name: &str| format!("{name}{}", if taken.contains(name) { "Input" } else { "" });
        all.extend(inputs.into_iter().map(|(name, schema)| (renamed(&name), schema)));
        let (mut used, mut pending) = (Map::new(), Vec::new());
        let resolve = |schema: &mut Document, pending: &mut Vec<String>| {
            references(schema, &mut |target| {
                if let Some(name) = target.strip_prefix(INPUTS) {
                    *target = format!("{COMPONENTS}{}", renamed(name));
                }
                pending.push(target[COMPONENTS.len()..].to_owned());
            });
        };
        resolve(paths, &mut pending);
        while let Some(name) = pending.pop() {
            if let Some(mut schema) = all.remove(&name) {
                resolve(&mut schema, &mut pending);
                used.extend(name_variants(&name, &mut schema));
                used.insert(name, schema);
            }
        }
        used
    }

    fn operation(&mut self, path: &str, route: &Route, operation: &Operation) -> Document {
        let Operation { id, needs, summary, takes_bytes, example, .. } = *operation;
        // Operation ids must be unique, so the variant with the key in the query gets a suffix.
        let by_query = route.path != operation.path;
        let problem = json!({ "schema": { "$ref": format!("{COMPONENTS}Problem") } });
        let mut described = json!({
            "operationId": format!("{id}{}", if by_query { "ByQuery" } else { "" }),
            "summary": summary,
            "parameters": self.parameters(path, route, operation),
            "responses": {
                "200": { "description": "Success", "content": self.content(operation) },
                "default": { "description": "An error", "content": { "application/problem+json": problem } },
            },
        });
        for (status, description) in operation.statuses {
            described["responses"][status] = json!({ "description": description });
        }
        let body = match operation.request {
            Some(derive) => Some((JSON, derive(&mut self.requests.0))),
            None if example.is_some() => panic!("`{id}` has no schema for its body"),
            None => takes_bytes.then(|| (BYTES, json!({ "type": "string", "format": "binary" }))),
        };
        if let Some((kind, schema)) = body {
            // An empty body is an empty value, or for a command an empty object.
            let required = kind == JSON
                && (operation.command().is_none() || self.requests.needs_fields(&schema));
            described["requestBody"] =
                json!({ "required": required, "content": { kind: { "schema": schema } } });
        }
        if let Some(text) = example {
            let example: Document = serde_json::from_str(text).expect("examples are JSON");
            described["requestBody"]["content"][JSON]["example"] = example;
        }
        match needs {
            Permission::Nothing | Permission::Host | Permission::Whoever => {}
            Permission::Owner => {
                let note = "Available only to the user who owns the node, with the owner's token or an admin token.";
                described["security"] = json!([{ "token": [] }]);
                described["description"] = json!(note);
            }
            _ => described["security"] = json!([{ "token": [] }]),
        }
        described
    }

    fn parameters(&mut self, path: &str, route: &Route, operation: &Operation) -> Vec<Document> {
        let in_path = path.split('{').skip(1).filter_map(|rest| rest.split_once('}'));
        let in_path = in_path.map(|(name, _)| {
            let schema = self.requests.path_parameter(operation.id, path, name);
            json!({ "name": name, "in": "path", "required": true, "schema": schema })
        });
        let mut all: Vec<Document> = in_path.collect();
        all.extend(arguments(operation, &mut self.requests.0).into_iter().map(query_parameter));

        let in_query = route.parameters(operation).map(|(name, text)| {
            let (schema, required) = (self.requests.query_parameter(operation.id, name), text.contains("(required)"));
            json!({ "name": name, "in": "query", "description": text, "required": required, "schema": schema })
        });
        let in_header = operation.headers.iter().map(|(name, text)| {
            json!({ "name": name, "in": "header", "description": text, "schema": { "type": "string" } })
        });
        all.extend(in_query.chain(in_header));
        all
    }

    /// Returns the media types of a successful response, with their schemas.
    fn content(&mut self, operation: &Operation) -> Document {
        let Operation { id, gives, .. } = *operation;
        let mut content = match gives {
            JSON => json!({}),
            BYTES => {
                json!({ gives: { "schema": { "type": "string", "format": "binary" } } })
            }
            _ => json!({ gives: {} }),
        };
        match (operation.response.map(|derive| derive(&mut self.responses.0)), operation.command())
        {
            (Some(item), Some((_, Replies::List))) => {
                content[JSON]["schema"] = list(item);
            }
            (Some(item), Some((_, Replies::Field(name)))) => {
                content[JSON]["schema"] = object([(name, list(item))]);
            }
            (Some(schema), _) => content[JSON]["schema"] = schema,
            (None, _) => assert_ne!(gives, JSON, "`{id}` has no schema for its response"),
        }
        if matches!(id, "getKey" | "getRegistryKey") {
            content["text/plain"] = json!({});
        }
        if id == "getKey" {
            // Without `Accept`, a set is the bare array of its members.
            let document = content[JSON]["schema"].take();
            content[JSON]["schema"] =
                json!({ "anyOf": [document, { "type": "array", "items": {} }] });
        }
        content
    }
}
