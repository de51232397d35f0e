//! Handles `quorate key` requests, and reports on keys for `status` and `doctor`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_core::machine::{NodeId, WallTime};
use quorate_core::membership::State;
use quorate_runtime_tokio::keys::file::{KeyFile, KeyFileError};
use quorate_runtime_tokio::keys::from_request;
use quorate_runtime_tokio::node::keys::{Decision, KeyError};
use tokio::time::{Instant, sleep};

use super::date::now_ms;
use super::failures::{node_failure, write_failure};
use super::handles::{NodeHandles, blocking};
use super::ids::full_id;
use super::key_status::own_key;
pub use super::key_status::{annotate, status};
use super::nodes::resolve_strictly;
use super::protocol::key::{DecisionDoc, KeyAnswer, KeyRequest, RotatedDoc};
use super::protocol::{Blob, CheckDoc, Code, Failure};
use super::stores::{Store, visit_all};
use super::token;

/// How long a rotation waits for the stores of a running node to switch, and how often it looks.
const SWITCH_WAIT: (Duration, Duration) = (Duration::from_secs(3), Duration::from_millis(50));
/// How long `doctor` reports a refused key, in milliseconds.
const RECENT_MS: u64 = 600_000;

/// Parses a node id in hexadecimal or as a `did:key`.
///
/// # Errors
///
/// Fails if the text is neither.
pub fn parse_node_id(text: &str) -> Result<NodeId, Failure> {
    full_id(text)
}

pub(super) async fn answer(
    handles: &NodeHandles,
    request: KeyRequest,
) -> Result<KeyAnswer, Failure> {
    if handles.first.is_some() {
        return Err(Failure::usage("a node has one key for all its stores: omit --store"));
    }
    let node = &handles.node;
    let decided = |of: NodeId, result: Result<Decision, KeyError>| {
        let Decision { in_effect, majority, .. } =
            result.map_err(|error| failure(handles, error))?;
        Ok::<_, Failure>(DecisionDoc {
            node: of.to_string(),
            in_effect,
            majority: majority.map(|it| it as u64),
            kept_until_ms: BTreeMap::new(),
        })
    };
    Ok(match request {
        KeyRequest::Status => KeyAnswer::Status(Box::new(status(handles).await?)),
        KeyRequest::Rotate { window_ms } => {
            KeyAnswer::Rotated(rotate(handles, Duration::from_millis(window_ms)).await?)
        }
        KeyRequest::Revoke { node: named, since_ms, key_file } => {
            let (of, stolen) =
                (resolve_strictly(node, &named).await?, unlock(handles, key_file).await?);
            let tokens = match since_ms {
                Some(_) => tokens_by_store(handles).await?,
                None => BTreeMap::new(),
            };
            let since = since_ms.map(WallTime);
            let mut decision = decided(of, node.revoke_key(of, since, stolen).await)?;
            if decision.in_effect && !tokens.is_empty() {
                keep_tokens_revoked(handles, of, &tokens).await?;
            }
            if let Some(since) = since {
                decision.kept_until_ms = final_writes(handles, of, since).await?;
            }
            KeyAnswer::Revoked(decision)
        }
        KeyRequest::Approve { request } => {
            let chain = from_request(&request).ok_or_else(|| {
                let message = "the request is incomplete or mistyped: copy it again from `quorate key status` on that node";
                Failure::usage(message)
            })?;
            KeyAnswer::Approved(decided(chain.node(), node.approve_key(chain).await)?)
        }
        KeyRequest::Forget { node: named } => match full_id(&named)? {
            of if node.forget_key(&of) => KeyAnswer::Forgotten { node: of.to_string() },
            of => {
                return Err(Failure::not_found(format!("no key of {} is remembered", of.short())));
            }
        },
    })
}

/// Returns whether the founder of the mesh has been removed.
pub(super) async fn has_lost_founder(handles: &NodeHandles) -> Result<bool, Failure> {
    let members = handles.node.quick_status().await?.members;
    Ok(members
        .iter()
        .any(|member| member.invited_by == member.node && member.state == State::Removed))
}

/// Returns the stores in which pruning has made writes of `node` after `since` final, each with the
/// time of the last one.
async fn final_writes(
    handles: &NodeHandles,
    node: NodeId,
    since: WallTime,
) -> Result<BTreeMap<String, u64>, Failure> {
    let read = |store: Store| async move {
        store.handles.node.final_after(node, since).await.map_err(node_failure)
    };
    let mut kept = BTreeMap::new();
    for (store, last) in visit_all(handles, read).await? {
        match last {
            Ok(last) => kept.extend(last.map(|last| (store, last.0))),
            Err(Failure { message, .. }) => {
                tracing::warn!(store, message, "pruned writes of the revoked key may remain");
            }
        }
    }
    Ok(kept)
}

/// The ids of each store's tokens, by the name of a secondary store.
type Tokens = BTreeMap<Option<String>, BTreeSet<String>>;

/// Omits the stores that cannot be read, since those must not prevent a revocation.
async fn tokens_by_store(handles: &NodeHandles) -> Result<Tokens, Failure> {
    let list = |store: Store| async move {
        Ok((
            store.declared.as_ref().map(|it| it.name.clone()),
            token::ids(&store.handles.node).await?,
        ))
    };
    Ok(visit_all(handles, list).await?.into_iter().filter_map(|(_, listed)| listed.ok()).collect())
}

/// Repeats the revocations of tokens that were among the discarded writes of `revoked`.
async fn keep_tokens_revoked(
    handles: &NodeHandles,
    revoked: NodeId,
    tokens: &Tokens,
) -> Result<(), Failure> {
    let repeat = |store: Store| async move {
        let Some(valid) = tokens.get(&store.declared.as_ref().map(|it| it.name.clone())) else {
            return Ok(());
        };
        // A secondary store follows the main one after a moment.
        let until = Instant::now() + SWITCH_WAIT.0;
        while handles.running
            && Instant::now() < until
            && store.handles.node.standing(revoked).await? == Some(State::Active)
        {
            sleep(SWITCH_WAIT.1).await;
        }
        token::revoke_again(&store.handles, valid).await
    };
    for (store, repeated) in visit_all(handles, repeat).await? {
        if let Err(Failure { message, .. }) = repeated {
            tracing::warn!(
                store,
                message,
                "revoked tokens may be valid again: review `token list`"
            );
        }
    }
    Ok(())
}

async fn unlock(
    handles: &NodeHandles,
    key_file: Option<Blob>,
) -> Result<Option<quorate_core::identity::Identity>, Failure> {
    let Some(Blob(bytes)) = key_file else { return Ok(None) };
    let file =
        KeyFile::decode(&bytes).ok_or_else(|| file_failure(&KeyFileError::Corrupt(bytes.len())))?;
    let data = handles.data.clone();
    let unlocked = blocking(move || Ok(file.unlock(&data))).await;
    let unlocked = unlocked.map_err(|error| Failure::failed(error.to_string()))?;
    Ok(Some(unlocked.map_err(|error| file_failure(&error))?.0))
}

async fn rotate(handles: &NodeHandles, window: Duration) -> Result<RotatedDoc, Failure> {
    let chain = handles.node.rotate_key(window).await.map_err(|error| failure(handles, error))?;
    let needs_approval = handles.node.current_key().await?.is_none();
    let until = Instant::now() + SWITCH_WAIT.0;
    let mut pending_stores = pending_stores(handles, chain.newest()).await?;
    while handles.running && !needs_approval && !pending_stores.is_empty() && Instant::now() < until
    {
        sleep(SWITCH_WAIT.1).await;
        pending_stores = self::pending_stores(handles, chain.newest()).await?;
    }
    let own = own_key(&handles.node.key_status().await?);
    Ok(RotatedDoc { own, needs_approval, pending_stores })
}

/// Returns the names of the stores in which this node does not write with `key`.
async fn pending_stores(handles: &NodeHandles, key: NodeId) -> Result<Vec<String>, Failure> {
    let current =
        |store: Store| async move { store.handles.node.current_key().await.map_err(node_failure) };
    let all = visit_all(handles, current).await?.into_iter();
    Ok(all
        .filter(|(_, current)| !matches!(current, Ok(Some(it)) if *it == key))
        .map(|(name, _)| name)
        .collect())
}

/// Returns the findings of `doctor` about keys. There are none until a key is rotated or revoked.
pub(super) async fn examine(handles: &NodeHandles) -> Result<Vec<CheckDoc>, Failure> {
    if handles.first.is_some() {
        return Ok(Vec::new());
    }
    let (status, me) = (handles.node.key_status().await?, handles.node.id());
    let (mut checks, newest) = (Vec::new(), status.own.newest());
    let current = status.members.get(&me).map(|(_, key)| key);
    if current.is_some_and(|current| status.own.keys().all(|key| key != current.key)) {
        let finding = "the mesh knows this node by a key that is not in its identity.key: put back the newest \
                       copy of that file. If someone else has rotated the key, revoke it on another member";
        checks.push(CheckDoc::fail("key", finding.to_owned()));
    } else if status.own.generation() > 0 && current.is_some() {
        let pending = pending_stores(handles, newest).await?;
        checks.push(match pending.is_empty() {
            true => {
                CheckDoc::new("key", true, format!("all stores use the key {}", newest.short()))
            }
            false => CheckDoc::warn(
                "key",
                format!("the newest key is not in use yet in: {}", pending.join(", ")),
            ),
        });
    }
    for (node, _) in status.members.iter().filter(|(node, (_, key))| key.revoked && **node != me) {
        let node = node.short();
        checks.push(CheckDoc::warn(
            "key",
            format!("the key of {node} is revoked: approve a new one, or remove the node"),
        ));
    }
    if let Some((node, _)) = status.last_refused.filter(|(_, at)| at.0 + RECENT_MS > now_ms()) {
        let finding = format!(
            "someone has tried to connect as {} with a replaced or revoked key: an old copy of that node, or a thief",
            node.short()
        );
        checks.push(CheckDoc::warn("key", finding));
    }
    Ok(checks)
}

fn failure(handles: &NodeHandles, error: KeyError) -> Failure {
    let code = match error {
        KeyError::Node(error) => return write_failure(handles, *error),
        KeyError::File(error) => return file_failure(&error),
        KeyError::NotAMember(_) => Code::NotFound,
        KeyError::OtherNode(_) => Code::Usage,
        _ => Code::Refused,
    };
    Failure::new(code, error.to_string())
}

/// Converts an error of the key file.
#[must_use]
pub fn file_failure(error: &KeyFileError) -> Failure {
    match error {
        KeyFileError::Io(error) => Failure::storage(format!("cannot change the key file: {error}")),
        KeyFileError::WrongCode | KeyFileError::Corrupt(_) => Failure::usage(error.to_string()),
        _ => Failure::refused(error.to_string()),
    }
}
