//! The constructors and query parameters that several subjects share.

use crate::operation::{Operation, Permission};

pub(super) const KEY: &[(&str, &str)] = &[
    ("key", "The key, as an alternative to giving it in the path"),
    ("key_hex", "`key`, encoded in hexadecimal"),
];
pub(super) const LIST_QUERY: &[(&str, &str)] = &[
    ("prefix", "Include only keys that start with this prefix"),
    ("prefix_hex", "`prefix`, encoded in hexadecimal"),
    ("after", "Start after this key, for pagination"),
    ("after_hex", "`after`, encoded in hexadecimal"),
    ("limit", "Maximum number of keys to return"),
];
pub(super) const WATCH_QUERY: &[(&str, &str)] = &[
    ("prefix", "Include only keys that start with this prefix"),
    ("prefix_hex", "`prefix`, encoded in hexadecimal"),
    ("key", "Watch only this key"),
    ("key_hex", "`key`, encoded in hexadecimal"),
];
pub(super) const EVENTS: &str = "text/event-stream";

pub(super) const fn on(
    method: &'static str,
    id: &'static str,
    needs: Permission,
    summary: &'static str,
) -> Operation {
    let (about, query): (&[_], &[_]) = (&[], &[]);
    let (takes, example, gives) = (None, None, "application/json");
    Operation { method, id, needs, summary, about, query, takes, example, gives }
}

/// Adds a JSON request body, with an example, to an operation.
pub(super) const fn with(example: &'static str, operation: Operation) -> Operation {
    Operation { takes: Some("application/json"), example: Some(example), ..operation }
}
