//! HTTP handlers for the cluster's registry: keys with revisions, and transactions.
//!
//! An entity tag is the revision of a key's last change. Unlike in a store, preconditions are
//! enforced cluster-wide, because a quorum decides them.

use std::collections::BTreeSet;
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
use quorate_control::protocol::cluster::{
    Answer, ClusterRequest, FenceDoc, GivenDoc, KeyDoc, OpDoc, ReadDoc, SubjectDoc, TxnDoc,
};
use quorate_control::protocol::ranges::SelectDoc;
use quorate_control::protocol::{Blob, Code, Failure, Reply};

/// Timeout of each registry request, in milliseconds.
const TIMEOUT_MS: u64 = 5_000;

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
    let answer =
        authorized_request(&state, &caller, ClusterRequest::Get { key: key.blob(), read }).await?;
    let Answer::Item(item) = answer else { unreachable!("unexpected reply to a get: {answer:?}") };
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
        ClusterRequest::Put { key: key.blob(), value: value.clone(), lease: with.lease, given }
    };
    let answer = change_if(&state, &caller, &key, &headers, put).await?;
    let tag = match &answer {
        Answer::Written { revision, .. } => Some(revision.to_string()),
        _ => None,
    };
    Ok(tagged(json_response(answer), tag.as_deref()))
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
    let delete = |previous| ClusterRequest::Delete {
        key: key.blob(),
        given: GivenDoc { previous, fence: fence.clone() },
    };
    change_if(&state, &caller, &key, &headers, delete).await.map(json_response)
}

/// Makes a change if the request's preconditions hold. The registry compares one revision, so `*` and lists are
/// evaluated against a linearizable read, and the change is made conditional on the revision read.
async fn change_if(
    state: &ApiState,
    caller: &Caller,
    key: &Key,
    headers: &HeaderMap,
    change: impl Fn(Option<u64>) -> ClusterRequest,
) -> Result<Answer, Problem> {
    match Precondition::of(headers) {
        Precondition::None => return authorized_request(state, caller, change(None)).await,
        Precondition::Revision(revision) => {
            return authorized_request(state, caller, change(Some(revision))).await;
        }
        Precondition::Other => {}
    }
    let deadline = Instant::now() + Duration::from_millis(TIMEOUT_MS);
    while Instant::now() < deadline {
        let read = ClusterRequest::Get { key: key.blob(), read: ReadDoc::Linearizable };
        let revision = match cluster_request(state, read).await {
            Ok(Answer::Item(item)) => Some(item.mod_revision),
            Ok(other) => unreachable!("unexpected reply to a get: {other:?}"),
            Err(Failure { code: Code::NotFound, .. }) => None,
            Err(failure) => return Err(failure.into()),
        };
        check_preconditions(headers, revision.map(|revision| revision.to_string()).as_deref())?;
        let change = change(Some(revision.unwrap_or(0)));
        authorize(state, caller, &change).await?;
        match cluster_request(state, change).await {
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
    authorized_request(&state, &caller, ClusterRequest::Txn(txn)).await.map(json_response)
}

/// Sends a request to the cluster after checking that the caller may use every key, lock and lease
/// in it. Handlers must not bypass this check.
pub(super) async fn authorized_request(
    state: &ApiState,
    caller: &Caller,
    request: ClusterRequest,
) -> Result<Answer, Problem> {
    authorize(state, caller, &request).await?;
    Ok(cluster_request(state, request).await?)
}

/// Checks that the caller may use every key, lock and lease in a request.
pub(super) async fn authorize(
    state: &ApiState,
    caller: &Caller,
    request: &ClusterRequest,
) -> Result<(), Problem> {
    if caller.is_owner() {
        return Ok(());
    }
    if let ClusterRequest::Range { select: SelectDoc { keys, .. }, .. }
    | ClusterRequest::DeleteRange { keys, .. }
    | ClusterRequest::WatchRange { keys, .. } = request
    {
        let keys: Keys = keys.clone().try_into()?;
        caller.check(Permission::Known, &[resource(&keys)])?;
        if request.changes() {
            let (Keys::One(first) | Keys::Range { start: first, .. }) = keys;
            caller.written().note(first);
        }
    }
    let properties = request.properties();
    properties.registry_changes.iter().for_each(|(key, _)| caller.written().note(&key.0));
    properties.audit.iter().for_each(|audit| caller.written().note(&audit.subject));
    let (keys, leases) = referenced_keys_and_leases(request, caller);
    keys.into_iter().try_for_each(|key| caller.check_key(&key.0))?;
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
    let (value, given) = (Blob::from(id.as_bytes()), GivenDoc::default());
    let note =
        ClusterRequest::Put { key: lease_owner_key(lease), value, lease: Some(lease), given };
    cluster::of_program(&state.handles, TIMEOUT_MS, note).await?;
    Ok(())
}

/// Responds with a cluster answer, in the form that `--json` prints.
pub(super) fn json_response(answer: Answer) -> Response {
    let document = Reply::Cluster(answer).document();
    Json(document.expect("replies are always serializable")).into_response()
}

/// Checks that the caller may use a lease.
async fn check_lease(state: &ApiState, caller: &Caller, lease: u64) -> Result<(), Problem> {
    let cluster = state.handles.node.cluster().with_timeout(Duration::from_millis(TIMEOUT_MS));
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

fn lease_owner_key(lease: u64) -> Blob {
    Blob(format!("{}{lease}", cluster::LEASES).into_bytes())
}

async fn cluster_request(state: &ApiState, request: ClusterRequest) -> Result<Answer, Failure> {
    match cluster::answer(&state.handles, TIMEOUT_MS, request).await {
        Reply::Cluster(answer) => Ok(answer),
        Reply::Failure(failure) => Err(failure),
        other => unreachable!("unexpected reply to a cluster request: {other:?}"),
    }
}

/// Returns the keys and lock names, and the leases, that a request refers to.
fn referenced_keys_and_leases<'a>(
    request: &'a ClusterRequest,
    caller: &Caller,
) -> (Vec<&'a Blob>, BTreeSet<u64>) {
    // A confined singleton may fence its writes with its own lock.
    let is_foreign = |name: &&Blob| {
        caller.grant().is_none_or(|grant| name.0 != format!("{APPS}{}", grant.app).as_bytes())
    };
    let (mut keys, mut leases) = (Vec::new(), BTreeSet::new());
    match request {
        ClusterRequest::Grant { .. }
        | ClusterRequest::GrantId { .. }
        | ClusterRequest::Range { .. }
        | ClusterRequest::WatchRange { .. } => {}
        ClusterRequest::DeleteRange { fence, .. } => {
            keys.extend(fence.iter().map(|fence| &fence.name).filter(is_foreign));
        }
        ClusterRequest::Get { key, .. }
        | ClusterRequest::Name { name: key }
        | ClusterRequest::WaitLeader { name: key }
        | ClusterRequest::Release { name: key, .. } => {
            keys.push(key);
        }
        ClusterRequest::KeepAlive { lease } | ClusterRequest::Revoke { lease } => {
            leases.extend([*lease]);
        }
        ClusterRequest::Campaign { name, lease, .. } | ClusterRequest::Withdraw { name, lease } => {
            keys.push(name);
            leases.extend([*lease]);
        }
        ClusterRequest::Put { key, lease, given, .. } => {
            keys.push(key);
            keys.extend(given.fence.iter().map(|fence| &fence.name).filter(is_foreign));
            leases.extend(lease);
        }
        ClusterRequest::Delete { key, given } => {
            keys.push(key);
            keys.extend(given.fence.iter().map(|fence| &fence.name).filter(is_foreign));
        }
        ClusterRequest::Txn(txn) => {
            keys.extend(txn.conditions().map(|compare| &compare.key));
            keys.extend(txn.fence.iter().map(|fence| &fence.name).filter(is_foreign));
            for step in txn.ops() {
                match step {
                    OpDoc::Txn(_) => {}
                    OpDoc::Delete { key } | OpDoc::Get { key } => keys.push(key),
                    OpDoc::Put { key, lease, .. } => {
                        keys.push(key);
                        leases.extend(lease);
                    }
                }
            }
        }
        other => unreachable!("this request is not available over HTTP: {other:?}"),
    }
    (keys, leases)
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

    #[test]
    fn every_key_and_lease_of_a_transaction_is_checked() {
        let txn = r#"{"compare": [{"key": "a", "subject": {"version": 1}, "relation": "="}],
            "then": [{"put": {"key": "b", "value": "", "lease": 7}}, {"get": {"key": "c"}}],
            "otherwise": [{"delete": {"key": "d"}}, {"put": {"key": "e", "value": ""}}],
            "fence": {"name": "f", "token": 1}}"#;
        let request = ClusterRequest::Txn(serde_json::from_str(txn).unwrap());
        let (mut keys, leases) = referenced_keys_and_leases(&request, &Caller::default());
        keys.sort();
        let keys: Vec<u8> = keys.iter().flat_map(|key| key.0.clone()).collect();
        assert_eq!((&keys[..], leases), (&b"abcdef"[..], BTreeSet::from([7])));
    }
}
