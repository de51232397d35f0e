//! The constraints on requests that their types do not express, as JSON Schema: those of parameters,
//! and those that the node checks after it has parsed a body.
//!
//! Limits in bytes appear as `maxLength`, which counts characters and so admits more.

use quorate_core::apps::definition::{
    MAX_COUNT, MAX_DATABASES, MAX_LISTED, MAX_PARTITIONS, MAX_SERVICES, MAX_WORDS, STANDBYS,
};
use quorate_core::apps::program::backend::MAX_VARIABLES;
use quorate_core::apps::service::MAX_WORDS as MAX_TAGS;
use quorate_core::node::secondary::declaration::MAX_NAME_BYTES as MAX_STORE_NAME_BYTES;
use quorate_core::quorum::maintainers::MAX_MAINTAINERS;
use quorate_core::quorum::signal::MAX_NAME_BYTES as MAX_VERSION_BYTES;
use quorate_core::{entry, registry};
use schemars::Schema;
use serde_json::{Map, Value, json};

/// The full id of a node or a store, a hash, or a public key.
const ID: &str = "^[0-9a-fA-F]{64}$";
/// What an alias must not be, because it would be read as a public key or the start of an id.
const LIKE_AN_ID: &str = "^(npub|[0-9a-fA-F]{8,}$)";
const SEMVER: &str = r"^[vV]?(0|[1-9][0-9]{0,18})\.(0|[1-9][0-9]{0,18})\.(0|[1-9][0-9]{0,18})(-(0|[1-9][0-9]*|[0-9]*[A-Za-z-][0-9A-Za-z-]*)(\.(0|[1-9][0-9]*|[0-9]*[A-Za-z-][0-9A-Za-z-]*))*)?(\+[0-9A-Za-z-]+(\.[0-9A-Za-z-]+)*)?$";
const STORE_NAME: &str = "^[a-z0-9][a-z0-9_.-]*$";
const HEX: &str = "^([0-9a-fA-F]{2})*$";
const POSITIVE_DURATION: &str =
    r"^(0*[1-9][0-9]*(ms|(\.[0-9]{1,3})?[smhd])|0\.[1-9][0-9]{0,2}[smhd])+$";

fn matching(pattern: &str) -> Value {
    json!({ "type": "string", "pattern": pattern })
}

fn version() -> Value {
    json!({ "type": "string", "pattern": SEMVER, "maxLength": MAX_VERSION_BYTES })
}

fn unsigned(minimum: u64) -> Value {
    json!({ "type": "integer", "minimum": minimum, "maximum": u64::MAX })
}

/// Returns the maximum length of the keys or lock names that the route `path` addresses.
fn max_key_bytes(path: &str) -> usize {
    if path.starts_with("/v1/registry/") { registry::MAX_KEY_BYTES } else { entry::MAX_KEY_BYTES }
}

/// Returns the schema of a path parameter that has no type of its own.
pub(super) fn path_parameter(id: &str, path: &str, name: &str) -> Value {
    match name {
        "store" => json!({ "type": "string", "minLength": 1, "examples": ["main"] }),
        "key" | "name" if !path.starts_with("/v1/archived-stores/") => {
            json!({ "type": "string", "minLength": 1, "maxLength": max_key_bytes(path) })
        }
        "node" if matches!(id, "trustOwner" | "createMirrorToken") => matching(ID),
        "lease" => unsigned(0),
        "version" => version(),
        "path" => matching("^[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?(/.*)?$"),
        "id" if id == "revokeJoinToken" => matching("^([0-9a-fA-F]{1,8}|qjt_.*)$"),
        "id" if path.starts_with("/v1/mirror/") => matching(ID),
        _ => json!({ "type": "string", "minLength": 1 }),
    }
}

/// Returns the schema of a query parameter that has no type of its own.
pub(super) fn query_parameter(id: &str, name: &str) -> Value {
    match (id, name) {
        ("audit", "limit") | (_, "number" | "expected") => unsigned(0),
        (_, "limit") => unsigned(1),
        (_, "lease" | "token" | "from" | "lines" | "until_bytes" | "since_ms" | "until_ms") => {
            unsigned(0)
        }
        ("deployApp", "dry_run") => json!({ "type": "boolean" }),
        (_, "fence") => matching(r"^[\s\S]+:[0-9]{1,20}$"),
        (_, "meta") => json!({ "type": "array", "items": matching("=") }),
        (_, "version") => version(),
        ("createJoinToken", "expires") => matching(POSITIVE_DURATION),
        ("moveApp", "node") => json!({ "type": "string", "minLength": 1 }),
        _ if name.ends_with("_hex") => matching(HEX),
        _ => json!({ "type": "string" }),
    }
}

/// Adds the range of an integer's type, which schemars derives only for 8 and 16 bits.
pub(super) fn bound_integer(schema: &mut Schema) {
    let (minimum, maximum): (i64, u64) = match schema.get("format").and_then(Value::as_str) {
        Some("uint32") => (0, u32::MAX.into()),
        Some("uint64" | "uint") => (0, u64::MAX),
        Some("int64") => (i64::MIN, i64::MAX.unsigned_abs()),
        _ => return,
    };
    let keywords = schema.ensure_object();
    keywords.entry("minimum").or_insert(minimum.into());
    keywords.entry("maximum").or_insert(maximum.into());
}

/// Adds the constraints to the named schemas of requests.
///
/// # Panics
///
/// Panics if a constraint is for a schema or a field that does not exist.
pub(super) fn constrain_bodies(schemas: &mut Map<String, Value>) {
    for (name, fields, rules) in of_data().into_iter().chain(of_commands()).chain(of_apps()) {
        let schema = schemas.get_mut(name).unwrap_or_else(|| panic!("there is no schema `{name}`"));
        for (field, keywords) in fields.as_object().into_iter().flatten() {
            let found = schema["properties"].get_mut(field);
            merge(found.unwrap_or_else(|| panic!("`{name}` has no field `{field}`")), keywords);
        }
        merge(schema, &rules);
    }
    let key = json!({ "minLength": 1, "maxLength": entry::MAX_KEY_BYTES });
    for name in ["BatchChange", "ImportItem", "Members"] {
        constrain_keys(&mut schemas[name], &key);
    }
}

/// Adds `keywords` to every key and set member in a schema and its variants.
fn constrain_keys(schema: &mut Value, keywords: &Value) {
    for variant in schema.get_mut("oneOf").and_then(Value::as_array_mut).into_iter().flatten() {
        constrain_keys(variant, keywords);
    }
    let fields = schema.get_mut("properties").and_then(Value::as_object_mut);
    for (name, field) in fields.into_iter().flatten() {
        match name.as_str() {
            "key" | "member" => merge(field, keywords),
            "add" | "remove" => merge(&mut field["items"], keywords),
            _ => constrain_keys(field, keywords),
        }
    }
}

fn merge(schema: &mut Value, keywords: &Value) {
    for (keyword, value) in keywords.as_object().into_iter().flatten() {
        match schema.get_mut(keyword) {
            Some(existing) if existing.is_object() => merge(existing, value),
            _ => schema[keyword] = value.clone(),
        }
    }
}

/// A schema's name, the constraints on its fields, and those that relate several fields.
type Constraints = (&'static str, Value, Value);

fn of_data() -> Vec<Constraints> {
    let steps = json!({ "maxItems": registry::MAX_OPS });
    let filled = |field: &str| json!({ "required": [field], "properties": { field: { "type": "array", "minItems": 1 } } });
    vec![
        ("Batch", json!({ "changes": { "maxItems": entry::MAX_OPS } }), Value::Null),
        (
            "Members",
            Value::Null,
            json!({ "if": { "not": filled("add") }, "then": filled("remove") }),
        ),
        ("TxnDoc", json!({ "compare": steps, "then": steps, "otherwise": steps }), Value::Null),
        (
            "ChosenLease",
            json!({ "lease": { "minimum": registry::kv::CHOSEN_LEASES + 1 } }),
            Value::Null,
        ),
        (
            "Grant",
            json!({ "ttl_ms": { "minimum": registry::MIN_TTL_MS, "maximum": registry::kv::MAX_TTL_MS } }),
            Value::Null,
        ),
    ]
}

fn of_commands() -> Vec<Constraints> {
    let set = json!({ "const": true });
    let zone_ticket = json!({ "ticket": { "pattern": "^quoratezone1" } });
    let store_name = json!({
        "pattern": STORE_NAME, "maxLength": MAX_STORE_NAME_BYTES, "not": { "const": "main" },
    });
    let alias = json!({
        "pattern": r"^[^\x00-,/:-@\[-^`{-\x7f]+$", "maxLength": 64, "not": { "pattern": LIKE_AN_ID },
    });
    let maintainers = json!({
        "keys": { "items": { "pattern": ID }, "minItems": 1, "maxItems": MAX_MAINTAINERS },
        "threshold": { "minimum": 1, "maximum": MAX_MAINTAINERS },
    });
    let event = json!({
        "id": { "pattern": "^[0-9a-f]{64}$" },
        "pubkey": { "pattern": "^[0-9a-f]{64}$" },
        "sig": { "pattern": "^[0-9a-f]{128}$" },
    });
    let mirror = json!({ "mirror": { "pattern": "^(quorate-mirror1|[0-9a-fA-F]{64}@.)" } });
    vec![
        ("Invitation", json!({ "node": { "pattern": ID } }), Value::Null),
        ("Ticket", json!({ "ticket": { "pattern": "^quorate1" } }), Value::Null),
        ("Follow", zone_ticket.clone(), Value::Null),
        ("Witness", zone_ticket, Value::Null),
        ("UseMirror", mirror, Value::Null),
        ("Alias", json!({ "name": alias }), Value::Null),
        ("NewStore", json!({ "name": store_name }), Value::Null),
        (
            "NewToken",
            json!({ "name": { "minLength": 1, "maxLength": 256 } }),
            json!({ "not": { "anyOf": [
                { "required": ["read_only", "write_only"],
                  "properties": { "read_only": set, "write_only": set } },
                { "required": ["admin", "read_only"], "properties": { "admin": set, "read_only": set } },
                { "required": ["admin", "write_only"], "properties": { "admin": set, "write_only": set } },
                { "required": ["admin", "prefix"],
                  "properties": { "admin": set, "prefix": { "not": { "enum": [""] } } } },
            ] } }),
        ),
        (
            "WhichVersion",
            json!({ "version": { "pattern": SEMVER, "maxLength": MAX_VERSION_BYTES } }),
            Value::Null,
        ),
        ("Maintainers", maintainers, Value::Null),
        ("NostrEvent", event, Value::Null),
    ]
}

fn of_apps() -> Vec<Constraints> {
    let (absent, positive) = (json!({ "enum": [null] }), json!({ "minimum": 1 }));
    let listed = json!({ "maxItems": MAX_LISTED });
    let definition = json!({
        "count": { "minimum": 1, "maximum": MAX_COUNT },
        "partitions": { "minimum": 1, "maximum": MAX_PARTITIONS },
        "run": { "maxItems": MAX_WORDS },
        "env": { "maxProperties": MAX_VARIABLES },
        "size": positive,
        "after": listed,
        "database": { "maxProperties": MAX_DATABASES },
        "service": { "maxProperties": MAX_SERVICES },
    });
    let has_program = json!({ "not": { "properties": {
        "run": { "maxItems": 0 }, "unit": absent, "image": absent, "backend": absent,
    } } });
    let service = json!({
        "port": positive,
        "tags": { "items": { "minLength": 1 }, "maxItems": MAX_TAGS, "uniqueItems": false },
        "meta": { "propertyNames": { "minLength": 1 }, "maxProperties": MAX_TAGS },
        "address": { "pattern": r"^(([A-Za-z0-9_-]{1,63}\.)*[A-Za-z0-9_-]{1,63}\.*|[0-9A-Fa-f]*:[0-9A-Fa-f]*:[0-9A-Fa-f:.]*)$" },
    });
    let text = json!({ "type": "string" });
    // A check and a TTL exclude each other, and another machine's service needs one of them.
    let one_kind_of_check = json!({
        "not": { "required": ["check", "ttl"], "properties": { "check": text, "ttl": text } },
        "if": { "properties": { "check": absent, "ttl": absent } },
        "then": { "properties": { "address": absent } },
    });
    let one_source = json!({
        "if": { "properties": { "at_ms": absent } },
        "then": { "required": ["from"], "properties": { "from": text } },
        "else": { "properties": { "from": absent } },
    });
    let place = json!({
        "need": listed, "prefer": listed, "avoid": listed,
        "nodes": listed, "beside": listed, "apart_from": listed,
    });
    let database =
        json!({ "path": { "minLength": 1 }, "copies": { "minimum": 1, "maximum": STANDBYS + 1 } });
    vec![
        ("Definition", definition.clone(), has_program.clone()),
        ("NewDefinition", definition, has_program),
        ("Constraints", place, Value::Null),
        ("Database", database, Value::Null),
        ("Check", json!({ "failures": positive }), Value::Null),
        ("Service", service.clone(), Value::Null),
        ("Registration", service, one_kind_of_check),
        (
            "Registration",
            json!({ "check": { "not": { "enum": ["started", "notify"] } } }),
            Value::Null,
        ),
        ("Restore", json!({ "from": { "pattern": "^/" } }), one_source),
    ]
}
