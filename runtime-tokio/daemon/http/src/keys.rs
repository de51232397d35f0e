//! HTTP handlers that read, write and list the keys of a store.

use std::num::NonZeroUsize;
use std::time::Duration;

use axum::Json;
use axum::body::{Body, Bytes, HttpBody as _, to_bytes};
use axum::http::{HeaderMap, HeaderName, HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use futures_util::future::join;
use quorate_core::hash::Hash;
use quorate_core::store::Change;
use quorate_runtime_tokio::node::NodeError;
use quorate_runtime_tokio::node::read::{Item, KeyState, Keys, Value};
use schemars::JsonSchema;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::ApiState;
use super::blobs::{self, RequestedRange};
use super::content::wants_document;
use super::extract::{Key, Prefix, QueryParams, bytes};
use super::memory::MAX_DOCUMENT_BYTES;
use super::problem::Problem;
use super::tags::{check_preconditions, is_unmodified, negotiated, tag_in, tag_of, tagged};
use quorate_control::access::budget::Reservation;
use quorate_control::declaration::route::parse_body;
use quorate_control::operations::keys::{Delete, Put};
use quorate_control::protocol::{Blob, Code, ItemDoc, WrittenDoc};
use quorate_control::reading::{check_complete, nothing_at};
use quorate_control::writing;

/// Timeout for receiving a request body.
const BODY_TIMEOUT: Duration = Duration::from_secs(60);
/// Default and maximum number of keys per page.
pub(super) const PAGE: usize = 1_000;
/// Total size of keys and values as JSON, in bytes, after which a page ends early.
const PAGE_BYTES: usize = 4 << 20;
/// The copies of a page's values while its response is built.
const PAGE_COPIES: usize = 3;

const KIND: HeaderName = HeaderName::from_static("quorate-type");
const CONFLICT: HeaderName = HeaderName::from_static("quorate-conflict");
/// Returns a key's raw value or, with `Accept: application/json`, the document that `--json`
/// prints.
pub(super) async fn get(
    state: ApiState,
    key: Key,
    headers: HeaderMap,
) -> Result<Response, Problem> {
    let node = &state.handles.node;
    loop {
        let snapshot = node.snapshot().await?;
        let tag = tag_in(&snapshot.stands_at(&key.0));
        // A missing key is a 404 regardless of the preconditions.
        if tag.is_some() && is_unmodified(&headers, tag.as_deref())? {
            return Ok(negotiated(StatusCode::NOT_MODIFIED.into_response(), tag.as_deref()));
        }
        let item = match snapshot.get(&key.0).await {
            // The value has just been replaced and pruned, so retry with a new snapshot.
            Err(NodeError::Forgotten) => continue,
            item => item?,
        };
        let Some(item) = item else {
            return Err(nothing_at(node, &key.blob()).await?.into());
        };
        let response = if wants_document(&headers) {
            Json(ItemDoc::from(item)).into_response()
        } else {
            value(&state, &headers, tag.as_deref(), item).await?
        };
        return Ok(negotiated(response, tag.as_deref()));
    }
}

/// Responds with a key's value. For a register, honours `Range` and fetches blobs from peers if
/// necessary.
async fn value(
    state: &ApiState,
    headers: &HeaderMap,
    tag: Option<&str>,
    item: Item,
) -> Result<Response, Problem> {
    let node = &state.handles.node;
    let whole = node.download(&item, 0..u64::MAX);
    let Some(whole) = whole.filter(|it| it.is_long() || headers.contains_key(header::RANGE)) else {
        return Ok(plain(item));
    };
    let wanted = RequestedRange::of(headers, whole.bytes(), tag);
    let Some(part) = node.download(&item, wanted.range()) else { return Ok(plain(item)) };
    let mut response = blobs::stream_value(part, wanted).await?;
    response.headers_mut().insert(KIND, HeaderValue::from_static("register"));
    response.headers_mut().insert(CONFLICT, conflict(&item));
    Ok(response)
}

fn conflict(item: &Item) -> HeaderValue {
    HeaderValue::from_static(if item.conflict { "true" } else { "false" })
}

/// Responds with a register's bytes, a counter's number, or a set's members as a JSON array.
fn plain(item: Item) -> Response {
    let conflict = conflict(&item);
    let (kind, mut response) = match item.value {
        Value::Register(bytes) => ("register", stored(bytes)),
        Value::Counter(number) => ("counter", stored(number.to_string().into())),
        Value::Set(_) => ("set", Json(ItemDoc::from(item).value).into_response()),
    };
    response.headers_mut().insert(KIND, HeaderValue::from_static(kind));
    response.headers_mut().insert(CONFLICT, conflict);
    response
}

/// Responds with user-supplied bytes as plain text or binary. They are never served as markup, and
/// content sniffing is disabled.
pub(super) fn stored(bytes: Bytes) -> Response {
    let is_text = std::str::from_utf8(&bytes).is_ok();
    let kind = if is_text { "text/plain; charset=utf-8" } else { "application/octet-stream" };
    ([(header::CONTENT_TYPE, kind)], bytes).into_response()
}

/// Stores the request body at a key. For a counter, the body is the new number.
pub(super) async fn put(
    state: ApiState,
    key: Key,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, Problem> {
    let (value, _pin) = blobs::read_value(&state, body).await?;
    change(&state, &key, &headers, Put { key: key.blob(), value }.into_changes()).await
}

/// Deletes a key.
pub(super) async fn delete(
    state: ApiState,
    key: Key,
    headers: HeaderMap,
) -> Result<Response, Problem> {
    change(&state, &key, &headers, Delete { key: key.blob() }.into_changes()).await
}

/// Applies a change to `key`, and responds with the entry that was written. The response's entity
/// tag covers only the result of this change, not concurrent writes from other nodes, which the
/// client has not seen.
pub(super) async fn change(
    state: &ApiState,
    key: &Key,
    headers: &HeaderMap,
    changes: Vec<Change>,
) -> Result<Response, Problem> {
    let node = &state.handles.node;
    node.caught_up().await?;
    let puts = matches!(changes[..], [Change::Put { .. }]);
    // `join` polls its first future first, so the heads are read before the write.
    let (before, written) = join(node.stands_at(&key.0), write(state, key, headers, changes)).await;
    let written = written?;
    // The change is durable: a failure to compute its tag must not report it as failed.
    let Ok(before) = before else { return Ok(Json(written).into_response()) };
    let tag = if puts && before.is_plain {
        Some(tag_of(&[&written.hash]))
    } else {
        let Ok(KeyState { heads, holds, .. }) = node.stands_at(&key.0).await else {
            return Ok(Json(written).into_response());
        };
        let is_left = |head: &Hash| before.heads.contains(head) || head.to_string() == written.hash;
        let left: Vec<_> = heads.iter().filter(|head| is_left(head)).map(Hash::to_string).collect();
        holds.then(|| tag_of(&left))
    };
    Ok(tagged(Json(written).into_response(), tag.as_deref()))
}

/// Applies a change to `key` without building a response. Changes nothing if the preconditions in
/// the headers fail.
pub(super) async fn write(
    state: &ApiState,
    key: &Key,
    headers: &HeaderMap,
    changes: Vec<Change>,
) -> Result<WrittenDoc, Problem> {
    let conditions = [header::IF_MATCH, header::IF_NONE_MATCH];
    let handles = &state.handles;
    if !conditions.iter().any(|name| headers.contains_key(name)) {
        return Ok(writing::change(handles, changes, None).await?);
    }
    loop {
        let seen = handles.node.stands_at(&key.0).await?;
        check_preconditions(headers, tag_in(&seen).as_deref())?;
        let done = writing::change(handles, changes.clone(), Some((&key.0, &seen.heads))).await;
        if done.is_err()
            && handles.node.stands_at(&key.0).await.is_ok_and(|now| now.heads != seen.heads)
        {
            // The key was written concurrently, so evaluate the preconditions against its new
            // state.
            continue;
        }
        return Ok(done?);
    }
}

/// Reads the request body as a JSON document.
pub(super) async fn document<T: DeserializeOwned>(body: Body) -> Result<T, Problem> {
    Ok(parse_body(&read_body(body, MAX_DOCUMENT_BYTES).await?)?)
}

/// Reads a whole request body, subject to `limit` in bytes and to `BODY_TIMEOUT`.
pub(super) async fn read_body(body: Body, limit: usize) -> Result<Bytes, Problem> {
    // Reject an oversized `Content-Length` before the client sends the body.
    let announced = body.size_hint().lower();
    if announced > limit as u64 {
        let message =
            format!("the request body is {announced} bytes long, and the limit is {limit}");
        return Err(Problem::new(StatusCode::PAYLOAD_TOO_LARGE, Code::Usage, message));
    }
    match tokio::time::timeout(BODY_TIMEOUT, to_bytes(body, limit)).await {
        Ok(Ok(bytes)) => Ok(bytes),
        Ok(Err(_)) => {
            let message = format!("the request body is incomplete, or larger than {limit} bytes");
            Err(Problem::new(StatusCode::PAYLOAD_TOO_LARGE, Code::Usage, message))
        }
        Err(_) => {
            let message =
                format!("the request body was not received within {} s", BODY_TIMEOUT.as_secs());
            Err(Problem::new(StatusCode::REQUEST_TIMEOUT, Code::Usage, message))
        }
    }
}

/// The pagination parameters of a list request.
#[derive(Debug, Deserialize)]
pub(super) struct PageQuery {
    after: Option<String>,
    after_hex: Option<String>,
    limit: Option<NonZeroUsize>,
}

/// A page of keys.
#[derive(Debug, Serialize, JsonSchema)]
pub(super) struct KeyPage {
    items: Vec<ItemDoc>,
    /// The key after which the next page starts. Absent on the last page.
    #[serde(skip_serializing_if = "Option::is_none")]
    next: Option<Blob>,
}

/// Lists keys and their values in key order, one page at a time.
pub(super) async fn list(
    state: ApiState,
    prefix: Prefix,
    QueryParams(part): QueryParams<PageQuery>,
) -> Result<Response, Problem> {
    let mut after = bytes("after", part.after, part.after_hex)?;
    let limit = part.limit.map_or(PAGE, |limit| limit.get().min(PAGE));
    check_complete(&state.handles.node).await?;
    let snapshot = state.handles.node.snapshot().await?;
    let keys = Keys { prefix: prefix.0.clone(), from: None, to: None };
    let (mut items, mut more, mut size) = (Vec::new(), true, 0);
    let mut reservation = Reservation::new(true);
    while items.len() <= limit && size <= PAGE_BYTES {
        let page = snapshot.page(&keys, after.as_deref()).await?;
        let Some(last) = page.last() else {
            more = false;
            break;
        };
        after = Some(last.key.clone());
        size += page
            .iter()
            .map(|item| json_bytes(&item.key) + size_of_value(&item.value))
            .sum::<usize>();
        reservation.resize(PAGE_COPIES * size)?;
        let visible = page.into_iter().filter(|item| prefix.shows(&item.key));
        items.extend(visible.map(ItemDoc::from));
    }
    more |= items.len() > limit;
    items.truncate(limit);
    let next = items.last().filter(|_| more).map(|item| item.key.clone());
    Ok(Json(KeyPage { items, next }).into_response())
}

fn size_of_value(value: &Value) -> usize {
    match value {
        Value::Register(bytes) => json_bytes(bytes),
        Value::Counter(_) => size_of::<i64>(),
        Value::Set(members) => members.iter().map(|it| json_bytes(it)).sum(),
    }
}

/// Estimates the size as a JSON string, in which a control character takes up to six bytes.
fn json_bytes(bytes: &[u8]) -> usize {
    bytes.len() + 5 * bytes.iter().filter(|byte| **byte < b' ').count()
}
