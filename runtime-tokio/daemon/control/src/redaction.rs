//! Keeps [programs' output](quorate_app_host::quoted) in messages from all callers but the owner.

use quorate_app_host::quoted;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::protocol::{Reply, tagged};

/// The replies that may quote a program, by their tag. Others may have values, which must stay as they are.
const QUOTING_REPLIES: [&str; 4] = ["app", "service", "zone", "check"];

tokio::task_local! {
    static IS_CONCEALED: bool;
}

/// Conceals programs' output in the replies to the requests that `work` makes, if `is_concealed`.
pub fn scope<F: Future>(is_concealed: bool, work: F) -> impl Future<Output = F::Output> {
    IS_CONCEALED.scope(is_concealed, work)
}

pub(crate) fn is_concealed() -> bool {
    IS_CONCEALED.try_with(|it| *it).unwrap_or(false)
}

/// Returns a reply as its caller may see it.
pub(crate) fn filter_reply(reply: Reply) -> Reply {
    let Reply::Document(document) = &reply else { return reply };
    if document.is_verbatim() || !QUOTING_REPLIES.contains(&document.tags().reply) {
        return reply;
    }

    let mut value = document.to_value();
    if !filter_texts(&mut value, is_concealed()) {
        return reply;
    }
    let filtered = document.decoder()(value.to_string().as_bytes());
    Reply::Document(filtered.expect("a reply can be read back"))
}

/// Filters every text of a document, so that a new field cannot be forgotten.
pub(crate) fn filter<T: Serialize + DeserializeOwned>(document: T) -> T {
    let mut value = serde_json::to_value(&document).expect("replies are always serializable");
    if !filter_texts(&mut value, is_concealed()) {
        return document;
    }
    // A `Value` sorts its fields, which may move a tag from the front.
    tagged::read(value.to_string().as_bytes()).expect("a reply can be read back")
}

/// Returns whether anything has changed.
fn filter_texts(value: &mut Value, is_concealed: bool) -> bool {
    let any = |changed, value| filter_texts(value, is_concealed) | changed;
    match value {
        Value::String(text) if quoted::is_in(text) => {
            *text = if is_concealed { quoted::conceal(text) } else { quoted::reveal(text) };
            true
        }
        Value::Array(items) => items.iter_mut().fold(false, any),
        Value::Object(fields) => fields.values_mut().fold(false, any),
        _ => false,
    }
}
