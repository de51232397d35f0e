//! Extractors for the key or prefix that a request addresses. Keys are bytes and may contain
//! slashes: everything after the route's last fixed segment is the key, percent-encoded where
//! necessary. Proxies rewrite some paths (`//`, `..`, `%2F`), so such keys can be passed as
//! `?key=`, or as `?key_hex=` if they are not UTF-8. The same applies to lock names.
//!
//! Extracting a key or prefix also [checks](Caller::check_key) that the caller may access it.

use std::convert::Infallible;
use std::fmt::Display;
use std::str::FromStr;

use axum::extract::{FromRequestParts, MatchedPath, OriginalUri, Path, Query};
use axum::http::request::Parts;
use percent_encoding::percent_decode_str;
use serde::Deserialize;
use serde::de::DeserializeOwned;

use super::ApiState;
use super::access::Caller;
use super::problem::Problem;
use quorate_control::protocol::{Blob, unhex};
use quorate_control::token::is_listed;

/// The key in a request's path or query.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Key(pub(super) Vec<u8>);

/// The prefix of the keys to list or watch, narrowed to what the caller may access.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Prefix(pub(super) Vec<u8>);

/// An extractor for a request's other query parameters. Parse errors become problem responses.
#[derive(Clone, Copy, Debug)]
pub(super) struct QueryParams<T>(pub(super) T);

/// The last segment of the request's path, on routes where it is not a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct LastSegment(pub(super) String);

/// The only parameter in the request's path, parsed.
#[derive(Clone, Debug)]
pub(super) struct Segment<T>(pub(super) T);

impl Key {
    pub(super) fn blob(&self) -> Blob {
        Blob(self.0.clone())
    }
}

impl Prefix {
    /// Returns whether a key with this prefix is included in the listing.
    pub(super) fn shows(&self, key: &[u8]) -> bool {
        is_listed(key, &self.0)
    }
}

#[derive(Deserialize)]
struct KeyQuery {
    #[serde(alias = "name")]
    key: Option<String>,
    #[serde(alias = "name_hex")]
    key_hex: Option<String>,
}

#[derive(Deserialize)]
struct PrefixQuery {
    prefix: Option<String>,
    prefix_hex: Option<String>,
}

impl FromRequestParts<ApiState> for ApiState {
    type Rejection = Infallible;

    async fn from_request_parts(_: &mut Parts, state: &ApiState) -> Result<ApiState, Infallible> {
        Ok(state.clone())
    }
}

impl<S: Send + Sync> FromRequestParts<S> for Key {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Key, Problem> {
        let KeyQuery { key, key_hex } = query(parts, state).await?;
        if !is_escaped(parts.uri.path()) {
            let message = "a `%` in the path must be followed by two hexadecimal digits: use `%25` for a literal `%`";
            return Err(Problem::usage(message));
        }
        let in_path = in_path(parts, state).await;
        let named = bytes("key", key, key_hex)?;
        let key = match (in_path, named) {
            (Some(key), None) | (None, Some(key)) => key,
            (None, None) => {
                let message =
                    "no key was given: specify it in the path, or with `?key=` or `?key_hex=`";
                return Err(Problem::usage(message));
            }
            (Some(_), Some(_)) => {
                return Err(Problem::usage("the key is given both in the path and in the query"));
            }
        };
        let Ok(caller) = Caller::from_request_parts(parts, state).await;
        caller.check_key(&key)?;
        caller.written().note(&key);
        Ok(Key(key))
    }
}

impl<S: Send + Sync> FromRequestParts<S> for Prefix {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Prefix, Problem> {
        let PrefixQuery { prefix, prefix_hex } = query(parts, state).await?;
        let prefix = bytes("prefix", prefix, prefix_hex)?.unwrap_or_default();
        let Ok(caller) = Caller::from_request_parts(parts, state).await;
        caller.narrowed(prefix).map(Prefix)
    }
}

impl<S: Send + Sync, T: DeserializeOwned> FromRequestParts<S> for QueryParams<T> {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<QueryParams<T>, Problem> {
        query(parts, state).await.map(QueryParams)
    }
}

impl<S: Send + Sync> FromRequestParts<S> for LastSegment {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<LastSegment, Problem> {
        let last = parts.uri.path().rsplit('/').next().unwrap_or_default();
        let text = percent_decode_str(last).decode_utf8();
        text.map(|text| LastSegment(text.into_owned()))
            .map_err(|_| Problem::usage("the path is not valid UTF-8"))
    }
}

impl<S: Send + Sync, T: FromStr<Err: Display>> FromRequestParts<S> for Segment<T> {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Segment<T>, Problem> {
        let path = Path::<String>::from_request_parts(parts, state).await;
        let Path(text) = path.map_err(|error| Problem::usage(error.body_text()))?;
        text.parse().map(Segment).map_err(|error: T::Err| Problem::usage(error.to_string()))
    }
}

/// Parses a parameter that may be given as text or, with the suffix `_hex`, in hexadecimal.
pub(super) fn bytes(
    name: &str,
    text: Option<String>,
    hex: Option<String>,
) -> Result<Option<Vec<u8>>, Problem> {
    match (text, hex) {
        (None, None) => Ok(None),
        (Some(text), None) => Ok(Some(text.into_bytes())),
        (None, Some(hex)) => {
            let wrong = || {
                Problem::usage(format!("`{name}_hex` must be an even number of hexadecimal digits"))
            };
            unhex(&hex).map(Some).ok_or_else(wrong)
        }
        (Some(_), Some(_)) => Err(Problem::usage(format!("`{name}` is given twice"))),
    }
}

/// Returns the percent-decoded part of the path that matches the route's `{*key}` wildcard.
async fn in_path<S: Send + Sync>(parts: &mut Parts, state: &S) -> Option<Vec<u8>> {
    let route = parts.extensions.get::<MatchedPath>()?.as_str();
    let slashes = route.split_once("{*")?.0.matches('/').count();
    let Ok(OriginalUri(uri)) = OriginalUri::from_request_parts(parts, state).await;
    let key = uri.path().splitn(slashes + 1, '/').nth(slashes)?;
    Some(percent_decode_str(key).collect())
}

/// Returns whether every `%` starts a valid escape. An invalid one would be taken literally,
/// producing an unintended key.
fn is_escaped(text: &str) -> bool {
    let digits = |rest: &str| rest.bytes().take(2).filter(u8::is_ascii_hexdigit).count() == 2;
    text.split('%').skip(1).all(digits)
}

async fn query<S: Send + Sync, T: DeserializeOwned>(
    parts: &mut Parts,
    state: &S,
) -> Result<T, Problem> {
    let raw = parts.uri.query().unwrap_or_default();
    if percent_decode_str(raw).decode_utf8().is_err() {
        let message = "the query is not valid UTF-8: pass binary data in hexadecimal, with `key_hex`, \
             `prefix_hex` and similar parameters";
        return Err(Problem::usage(message));
    }
    let query = Query::<T>::from_request_parts(parts, state).await;
    query.map(|Query(query)| query).map_err(|error| Problem::usage(error.body_text()))
}
