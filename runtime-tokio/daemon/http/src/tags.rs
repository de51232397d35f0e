//! Entity tags and conditional requests.
//!
//! An entity tag is a hash of a key's heads, so a precondition (`If-Match`) is checked only against
//! *this* node's replica. It does not prevent a concurrent write on another node: both writes are
//! kept as a conflict that every node sees, and nothing is lost.

use axum::http::{HeaderMap, HeaderName, HeaderValue, StatusCode, header};
use axum::response::Response;
use quorate_core::hash::Hash;
use quorate_runtime_tokio::node::read::KeyState;

use super::problem::Problem;
use quorate_control::protocol::Code;

/// A header that duplicates `ETag`, because compressing proxies modify or drop the standard one.
const TAG: HeaderName = HeaderName::from_static("quorate-etag");

/// Checks the preconditions of a write against the key's current entity tag.
pub(super) fn check_preconditions(headers: &HeaderMap, tag: Option<&str>) -> Result<(), Problem> {
    if is_unmodified(headers, tag)? { Err(stale(tag)) } else { Ok(()) }
}

/// Evaluates preconditions in the order of RFC 9110, 13.2.2: an error if `If-Match` fails, and otherwise whether
/// `If-None-Match` names the tag.
pub(super) fn is_unmodified(headers: &HeaderMap, tag: Option<&str>) -> Result<bool, Problem> {
    let named = |value: &HeaderValue| tag.is_some_and(|tag| matches_tag(value, tag));
    let mut wanted = headers.get_all(header::IF_MATCH).iter().peekable();
    if wanted.peek().is_some() && !wanted.any(named) {
        return Err(stale(tag));
    }
    Ok(headers.get_all(header::IF_NONE_MATCH).iter().any(named))
}

fn stale(tag: Option<&str>) -> Problem {
    let message = match tag {
        Some(tag) => format!("the precondition failed: the key's ETag is \"{tag}\""),
        None => "the precondition failed: the key does not exist".to_owned(),
    };
    Problem::new(StatusCode::PRECONDITION_FAILED, Code::Stale, message)
}

/// Adds the entity tag and `Vary: Accept` to the response to a read, whose format depends on
/// `Accept`.
pub(super) fn negotiated(mut response: Response, tag: Option<&str>) -> Response {
    response.headers_mut().insert(header::VARY, HeaderValue::from_static("Accept"));
    tagged(response, tag)
}

/// Returns whether a list of entity tags matches `tag`. Weak tags also match, because compressing
/// proxies weaken tags without changing the value.
pub(super) fn matches_tag(list: &HeaderValue, tag: &str) -> bool {
    let Ok(list) = list.to_str() else { return false };
    list.split(',')
        .map(str::trim)
        .any(|one| one == "*" || one.trim_start_matches("W/").trim_matches('"') == tag)
}

/// Returns the entity tag of a key, or `None` if the key has no value.
pub(super) fn tag_in(key_state: &KeyState) -> Option<String> {
    let heads = || key_state.heads.iter().map(Hash::to_string).collect::<Vec<_>>();
    key_state.holds.then(|| tag_of(&heads()))
}

pub(super) fn tag_of(heads: &[impl AsRef<str>]) -> String {
    let mut all: Vec<&str> = heads.iter().map(AsRef::as_ref).collect();
    all.sort_unstable();
    Hash::of(all.concat().as_bytes()).to_string()[..32].to_owned()
}

pub(super) fn tagged(mut response: Response, tag: Option<&str>) -> Response {
    if let Some(tag) = tag {
        let quoted = HeaderValue::from_str(&format!("\"{tag}\"")).expect("digits");
        response.headers_mut().insert(header::ETAG, quoted.clone());
        response.headers_mut().insert(TAG, quoted);
    }
    response
}
