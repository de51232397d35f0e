//! Derives JSON Schemas from the Rust types of requests, responses and parameters.

use std::borrow::Cow;

use quorate_control::protocol::Code;
use quorate_control::protocol::cluster::ReadDoc;
use quorate_control::protocol::joining::JoinRole;
use quorate_core::apps::definition::Definition;
use quorate_core::apps::event::{Pattern, Subject};
use quorate_core::apps::program::secrets::SecretName;
use quorate_core::apps::values::Name;
use schemars::generate::{Contract, SchemaSettings};
use schemars::transform::{RecursiveTransform, ReplaceBoolSchemas};
use schemars::{JsonSchema, Schema, SchemaGenerator};
use serde_json::{Map, Value, json};

pub(super) use quorate_control::declaration::route::{of, replies_of};

use super::constraints;

/// The prefix of references to named schemas.
pub(super) const COMPONENTS: &str = "#/components/schemas/";

/// Derives schemas, either of what the node accepts or of what it sends.
pub(super) struct Schemas(pub(super) SchemaGenerator);

/// A definition whose name may be left to the path.
pub(super) struct NewDefinition;

impl JsonSchema for NewDefinition {
    fn schema_name() -> Cow<'static, str> {
        "NewDefinition".into()
    }

    fn json_schema(generator: &mut SchemaGenerator) -> Schema {
        let mut schema = Definition::json_schema(generator);
        let required = schema.get_mut("required").and_then(Value::as_array_mut);
        required.into_iter().for_each(|fields| fields.retain(|field| field != "name"));
        schema
    }
}

pub(super) fn list(item: Value) -> Value {
    Value::Object(Map::from_iter([("type".into(), "array".into()), ("items".into(), item)]))
}

pub(super) fn object<const N: usize>(fields: [(&str, Value); N]) -> Value {
    let required: Vec<&str> = fields.iter().map(|(name, _)| *name).collect();
    json!({ "type": "object", "required": required, "properties": Value::from_iter(fields) })
}

impl Schemas {
    /// `path` is the prefix of references, without the `#`.
    pub(super) fn new(contract: Contract, path: &'static str) -> Schemas {
        let mut settings = SchemaSettings::draft2020_12();
        if contract.is_deserialize() {
            settings = settings.with_transform(RecursiveTransform(constraints::bound_integer));
        }
        (settings.contract, settings.definitions_path) = (contract, path.into());
        // Some code generators reject the schema `true`.
        let mut booleans = ReplaceBoolSchemas::default();
        booleans.skip_additional_properties = true;
        Schemas(settings.with_transform(booleans).into_generator())
    }

    /// Returns the named schemas that the others refer to.
    pub(super) fn into_components(mut self) -> Map<String, Value> {
        self.0.take_definitions(true)
    }

    /// Returns whether the schema that `reference` names rejects an empty object.
    pub(super) fn needs_fields(&self, reference: &Value) -> bool {
        let name = reference["$ref"].as_str().and_then(|target| target.rsplit('/').next());
        let schema = name.and_then(|name| self.0.definitions().get(name));
        // `Restore` needs one of two fields, and `DevAsk` those of a variant.
        matches!(name, Some("Restore" | "DevAsk"))
            || schema.unwrap_or(reference).get("required").is_some()
    }

    pub(super) fn of<T: JsonSchema>(&mut self) -> Value {
        self.0.subschema_for::<T>().to_value()
    }

    /// Returns the schema of an error response.
    pub(super) fn problem(&mut self) -> Value {
        let text = || json!({ "type": "string" });
        let status = json!({ "type": "integer" });
        let mut problem = object([
            ("type", text()),
            ("title", text()),
            ("status", status),
            ("code", self.of::<Code>()),
            ("detail", text()),
        ]);
        problem["properties"]["outcome"] = json!({
            "const": "unknown",
            "type": "string",
            "description": "Present if the change may have been made, or may still be",
        });
        problem
    }

    /// Returns the schema of a parameter in the `path` of the operation `id`.
    pub(super) fn path_parameter(&mut self, id: &str, path: &str, name: &str) -> Value {
        match (path.split('/').nth(2), name) {
            (Some("apps" | "zones"), "name") | (Some("services"), _) => self.of::<Name>(),
            (Some("secrets"), "name") => self.of::<SecretName>(),
            (Some("executions"), "id") => self.of::<u64>(),
            (_, "subject") => self.of::<Subject>(),
            _ => constraints::path_parameter(id, path, name),
        }
    }

    /// Returns the schema of a query parameter of the operation `id`.
    pub(super) fn query_parameter(&mut self, id: &str, name: &str) -> Value {
        match (id, name) {
            (
                _,
                "yes" | "lossless" | "all" | "keys_only" | "overwrite" | "stopped"
                | "allow_incomplete" | "failed",
            ) => self.of::<bool>(),
            (_, "read") => self.of::<ReadDoc>(),
            (_, "role") => self.of::<JoinRole>(),
            (_, "tag" | "exclude") => self.of::<Vec<String>>(),
            (_, "service" | "database" | "job") | ("publish", "app") => self.of::<Name>(),
            ("listen", "app") => self.of::<Vec<Name>>(),
            ("listen", "subject") => self.of::<Vec<Pattern>>(),
            _ => constraints::query_parameter(id, name),
        }
    }
}
