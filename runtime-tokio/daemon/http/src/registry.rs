//! HTTP handlers for the cluster's registry: keys with revisions, and transactions.
//!
//! An entity tag is the revision of a key's last change. Unlike in a store, preconditions are
//! enforced cluster-wide, because a quorum decides them.

use std::num::NonZeroUsize;
use std::time::{Duration, Instant};

use axum::Json;
use axum::body::Body;
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use quorate_core::apps::record::APPS;
use quorate_core::registry::kv::{Keys, MAX_VALUE_BYTES};
use quorate_runtime_tokio::node::cluster::List;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::ApiState;
use super::access::{Caller, forbidden};
use super::content::wants_document;
use super::extract::{Key, Prefix, QueryParams, bytes};
use super::keys::{PAGE, document, read_body, stored};
use super::problem::Problem;
use super::tags::{check_preconditions, is_unmodified, negotiated, tagged};
use quorate_control::access::{Denial, Permission, resource};
use quorate_control::cluster::{self, page};
use quorate_control::declaration::{Operation, Request};
use quorate_control::execute::call;
use quorate_control::operations::registry::{Delete, Get, Put, Txn};
use quorate_control::protocol::cluster::{
    FenceDoc, GivenDoc, KeyDoc, OpDoc, ReadDoc, SubjectDoc, TxnDoc,
};
use quorate_control::protocol::properties::{Effect, Properties, Resources};
use quorate_control::protocol::{Blob, Code, Failure, ReplyType};

/// Timeout of each registry request.
const TIMEOUT: Duration = Duration::from_secs(5);

/// The query of a read: its consistency level.
#[derive(Debug, Deserialize)]
pub(super) struct ReadQuery {
    read: Option<ReadDoc>,
}

/// The query of a write: its lease and fencing condition.
#[derive(Debug, Deserialize)]
pub(super) struct WriteQuery {
    lease: Option<u64>,
    /// A lock name and fencing token, as in `jobs:42`. The name may contain colons.
    fence: Option<String>,
}

/// The query of a list request: pagination and read options.
#[derive(Debug, Deserialize)]
pub(super) struct RegistryListQuery {
    after: Option<String>,
    after_hex: Option<String>,
    limit: Option<NonZeroUsize>,
    #[serde(default)]
    keys_only: bool,
    read: Option<ReadDoc>,
}

#[derive(Debug, Serialize, JsonSchema)]
#[schemars(rename = "RegistryPage")]
pub(super) struct Page {
    /// The registry's revision when the page was read. A watch from the next revision misses no
    /// change.
    revision: u64,
    items: Vec<KeyDoc>,
    #[serde(skip_serializing_if = "Option::is_none")]
    next: Option<Blob>,
}

/// Returns a key's raw value or, with `Accept: application/json`, the value and its revisions.
pub(super) async fn get(
    state: ApiState,
    caller: Caller,
    key: Key,
    QueryParams(read_query): QueryParams<ReadQuery>,
    headers: HeaderMap,
) -> Result<Response, Problem> {
    let read = read_query.read.unwrap_or(ReadDoc::Linearizable);
    let item = authorized_request(&state, &caller, Get { key: key.blob(), read }).await?;
    let tag = item.mod_revision.to_string();
    let response = if is_unmodified(&headers, Some(&tag))? {
        StatusCode::NOT_MODIFIED.into_response()
    } else if wants_document(&headers) {
        Json(item).into_response()
    } else {
        stored(item.value.0.into())
    };
    Ok(negotiated(response, Some(&tag)))
}

/// Stores the request body at a key, if the preconditions hold.
pub(super) async fn put(
    state: ApiState,
    caller: Caller,
    key: Key,
    QueryParams(with): QueryParams<WriteQuery>,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, Problem> {
    let fence = fence(with.fence.as_deref())?;
    let value = Blob(read_body(body, MAX_VALUE_BYTES).await?.to_vec());
    let put = |previous| {
        let given = GivenDoc { previous, fence: fence.clone() };
        Put { key: key.blob(), value: value.clone(), lease: with.lease, given }
    };
    let written = change_if(&state, &caller, &key, &headers, put).await?;
    let tag = written.revision.to_string();
    Ok(tagged(json_response(written), Some(&tag)))
}

/// Deletes a key, if the preconditions hold.
pub(super) async fn delete(
    state: ApiState,
    caller: Caller,
    key: Key,
    QueryParams(with): QueryParams<WriteQuery>,
    headers: HeaderMap,
) -> Result<Response, Problem> {
    let fence = fence(with.fence.as_deref())?;
    let delete =
        |previous| Delete { key: key.blob(), given: GivenDoc { previous, fence: fence.clone() } };
    change_if(&state, &caller, &key, &headers, delete).await.map(json_response)
}

/// Makes a change if the request's preconditions hold. The registry compares one revision, so `*` and lists are
/// evaluated against a linearizable read, and the change is made conditional on the revision read.
async fn change_if<O: Operation>(
    state: &ApiState,
    caller: &Caller,
    key: &Key,
    headers: &HeaderMap,
    change: impl Fn(Option<u64>) -> O,
) -> Result<O::Reply, Problem> {
    match Precondition::of(headers) {
        Precondition::None => return authorized_request(state, caller, change(None)).await,
        Precondition::Revision(revision) => {
            return authorized_request(state, caller, change(Some(revision))).await;
        }
        Precondition::Other => {}
    }
    let deadline = Instant::now() + TIMEOUT;
    while Instant::now() < deadline {
        let read = Get { key: key.blob(), read: ReadDoc::Linearizable };
        let revision = match call(&state.handles, TIMEOUT, read).await {
            Ok(item) => Some(item.mod_revision),
            Err(Failure { code: Code::NotFound, .. }) => None,
            Err(failure) => return Err(failure.into()),
        };
        check_preconditions(headers, revision.map(|revision| revision.to_string()).as_deref())?;
        let change = change(Some(revision.unwrap_or(0)));
        check_resources(state, caller, change.properties()).await?;
        match call(&state.handles, TIMEOUT, change).await {
            Err(Failure { code: Code::Stale, .. }) => {}
            done => return Ok(done?),
        }
    }
    let message = "other clients kept changing the key, and this change was not made: try again";
    Err(Failure::refused(message).into())
}

/// Lists registry keys and their values in key order, one page at a time.
pub(super) async fn list(
    state: ApiState,
    prefix: Prefix,
    QueryParams(part): QueryParams<RegistryListQuery>,
) -> Result<Response, Problem> {
    let RegistryListQuery { after, after_hex, limit, keys_only, read } = part;
    let after = bytes("after", after, after_hex)?.map(Bytes::from);
    let limit = limit.map_or(PAGE, |limit| limit.get().min(PAGE)) as u32;
    let read = read.unwrap_or(ReadDoc::Linearizable);
    let mut list = List { prefix: prefix.0.clone().into(), after, limit, keys_only };
    loop {
        let found = page(&state.handles, list.clone(), read).await?;
        list.after = found.items.last().map(|item| item.key.clone());
        let visible = found.items.into_iter().filter(|item| prefix.shows(&item.key));
        let items: Vec<KeyDoc> = visible.map(KeyDoc::from).collect();
        // The whole page was hidden, but later pages may have visible keys.
        if found.more && items.is_empty() {
            continue;
        }
        let next = items.last().filter(|_| found.more).map(|item| item.key.clone());
        return Ok(Json(Page { revision: found.revision, items, next }).into_response());
    }
}

/// Executes an atomic transaction.
pub(super) async fn txn(state: ApiState, caller: Caller, body: Body) -> Result<Response, Problem> {
    let txn: TxnDoc = document(body).await?;
    if txn.ops().any(|step| matches!(step, OpDoc::Get { .. }))
        || txn.conditions().any(|compare| matches!(compare.subject, SubjectDoc::Value(_)))
    {
        caller.check_reads()?;
    }
    authorized_request(&state, &caller, Txn(txn)).await.map(json_response)
}

/// Sends a request to the cluster after checking that the caller may use every key, lock and lease
/// in it. Handlers must not bypass this check.
pub(super) async fn authorized_request<O: Operation>(
    state: &ApiState,
    caller: &Caller,
    operation: O,
) -> Result<O::Reply, Problem> {
    check_resources(state, caller, operation.properties()).await?;
    Ok(call(&state.handles, TIMEOUT, operation).await?)
}

/// Checks that the caller may use every key, lock and lease in a request.
pub(super) async fn authorize(
    state: &ApiState,
    caller: &Caller,
    request: &Request,
) -> Result<(), Problem> {
    check_resources(state, caller, request.properties()).await
}

async fn check_resources(
    state: &ApiState,
    caller: &Caller,
    properties: Properties<'_>,
) -> Result<(), Problem> {
    if caller.is_owner() {
        return Ok(());
    }
    let Some(Resources { keys, range, fence, leases }) = properties.resources else {
        return Err(forbidden("only the node's owner may send this request"));
    };

    if let Some(range) = range {
        let range: Keys = range.clone().try_into()?;
        caller.check(Permission::Known, &[resource(&range)])?;
        if properties.effect != Effect::Read {
            let (Keys::One(first) | Keys::Range { start: first, .. }) = range;
            caller.written().note(first);
        }
    }
    properties.registry_changes.iter().for_each(|(key, _)| caller.written().note(&key.0));
    properties.audit.iter().for_each(|audit| caller.written().note(&audit.subject));

    // A confined singleton may fence its writes with its own lock.
    let lock = fence.map(|fence| &fence.name).filter(|name| {
        caller.grant().is_none_or(|grant| name.0 != format!("{APPS}{}", grant.app).as_bytes())
    });
    keys.into_iter().chain(lock).try_for_each(|key| caller.check_key(&key.0))?;
    for lease in leases {
        check_lease(state, caller, lease).await?;
    }
    Ok(())
}

/// Records which prefix-restricted token a new lease was granted to. Lease ids are not secret, and
/// revoking a lease releases its locks and keys, so such tokens may use only their own leases.
pub(super) async fn note_owner(
    state: &ApiState,
    caller: &Caller,
    lease: u64,
) -> Result<(), Problem> {
    let Some(id) = caller.lease_owner() else { return Ok(()) };
    Ok(cluster::record_lease_owner(&state.handles, TIMEOUT, lease, id).await?)
}

/// Responds with a reply, in the form that `--json` prints.
pub(super) fn json_response(reply: impl ReplyType) -> Response {
    Json(reply.erase().to_value()).into_response()
}

/// Checks that the caller may use a lease.
async fn check_lease(state: &ApiState, caller: &Caller, lease: u64) -> Result<(), Problem> {
    let cluster = state.handles.node.cluster().with_timeout(TIMEOUT);
    let decided = Box::pin(caller.authorize_lease(&cluster, None, lease)).await;
    match decided.map_err(|error| cluster::lookup_failure(&state.handles, &error))? {
        Ok(()) => Ok(()),
        Err(denial @ Denial::ForeignLease) => {
            let message = format!("this token has no lease {lease}: {}", caller.explain(denial));
            Err(Problem::from(Failure::not_found(message)).denial())
        }
        Err(denial) => Err(forbidden(caller.explain(denial))),
    }
}

/// The precondition that `If-Match` and `If-None-Match` place on a key.
#[derive(Debug, PartialEq, Eq)]
enum Precondition {
    None,
    /// The key must have exactly this revision, or must not exist if it is 0.
    Revision(u64),
    Other,
}

impl Precondition {
    fn of(headers: &HeaderMap) -> Precondition {
        let lines = |name| -> Vec<&str> {
            let lines = headers.get_all(name).into_iter();
            lines.map(|line| line.to_str().unwrap_or_default().trim()).collect()
        };
        match (&lines(header::IF_MATCH)[..], &lines(header::IF_NONE_MATCH)[..]) {
            ([], []) => Precondition::None,
            ([], ["*"]) => Precondition::Revision(0),
            ([tag], []) => match tag.trim_start_matches("W/").trim_matches('"').parse::<u64>() {
                Ok(revision @ 1..) => Precondition::Revision(revision),
                _ => Precondition::Other,
            },
            _ => Precondition::Other,
        }
    }
}

/// Parses a lock name and fencing token, as in `jobs:42`.
fn fence(text: Option<&str>) -> Result<Option<FenceDoc>, Problem> {
    let Some(text) = text else { return Ok(None) };
    let read = text.rsplit_once(':').and_then(|(name, token)| {
        let name = Some(Blob::from(name.as_bytes())).filter(|name| !name.0.is_empty())?;
        Some(FenceDoc { name, token: token.parse().ok()? })
    });
    let wrong = || {
        Problem::usage("`fence` must be a lock name and its holder's fencing token, as in jobs:42")
    };
    read.map(Some).ok_or_else(wrong)
}

#[cfg(test)]
mod tests {
    use axum::http::HeaderValue;

    use super::*;

    #[test]
    fn conditions_name_one_revision() {
        let read = |name, value| {
            let mut headers = HeaderMap::new();
            headers.insert(name, HeaderValue::from_static(value));
            Precondition::of(&headers)
        };
        assert_eq!(Precondition::of(&HeaderMap::new()), Precondition::None);
        assert_eq!(read(header::IF_MATCH, "\"42\""), Precondition::Revision(42));
        assert_eq!(read(header::IF_MATCH, "W/\"42\""), Precondition::Revision(42));
        assert_eq!(read(header::IF_NONE_MATCH, "*"), Precondition::Revision(0));
        for other in ["*", "\"0\"", "\"a\"", "\"1\", \"2\"", ""] {
            assert_eq!(read(header::IF_MATCH, other), Precondition::Other, "{other}");
        }
        assert_eq!(read(header::IF_NONE_MATCH, "\"42\""), Precondition::Other);
    }
}
