//! Join tokens: created, listed, revoked and looked up.
//!
//! The main store holds each token's [`Verifier`] at `.quorate/join-tokens/ID`, so every member can
//! check the token, and reading the store is not enough to join.

use quorate_core::bootstrap::{Credential, Removals, Verifier};
use quorate_core::hash::Hash;
use quorate_core::store::Change;
use quorate_runtime_tokio::Node;
use quorate_runtime_tokio::host::secret;
use quorate_runtime_tokio::node::read::{Item, Keys, Value};
use serde::{Deserialize, Serialize};

use crate::audit;
use crate::date::now_ms;
use crate::failures::write_failure;
use crate::handles::{NodeHandles, Replies, send};
use crate::joining_state::TOKEN_PREFIX;
use crate::protocol::joining::{JoinRole, JoinTokenAnswer, JoinTokenDoc, JoinTokenRequest};
use crate::protocol::properties::Audit;
use crate::protocol::{Failure, Reply};

const PREFIX: &str = ".quorate/join-tokens/";
/// Maximum number of unexpired tokens.
const MAX_TOKENS: usize = 512;

#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct StoredToken {
    pub(super) token: JoinTokenDoc,
    pub(super) verifier: Verifier,
    /// The removals before its creation. Version 0.3 ignores a token that has any.
    #[serde(default, skip_serializing_if = "Removals::is_empty")]
    pub(super) removals: Removals,
}

pub(crate) async fn answer(
    handles: &NodeHandles,
    request: JoinTokenRequest,
    replies: &Replies,
) -> Result<(), Failure> {
    let tokens = all(&handles.node).await?;
    let answer = match request {
        JoinTokenRequest::Create { lifetime_ms, role } => {
            let text = new_token(&tokens);
            let subject = format!("{} {role}", id_of(&text));
            let audit = Audit { action: "create join token", subject, frequent: false };
            let created = create(handles, tokens, text, lifetime_ms, role);
            audit::around(handles, Some(audit), created).await?
        }
        JoinTokenRequest::List => {
            for token in tokens {
                send(replies, Reply::JoinToken(JoinTokenAnswer::Listed(token))).await?;
            }
            return Ok(());
        }
        JoinTokenRequest::Revoke { id } => {
            let id = id_of(&id);
            if u32::from_str_radix(&id, 16).is_err() {
                let message = "expected a join token, or its id from `quorate join-token list`";
                return Err(Failure::usage(message));
            }
            if tokens.iter().all(|token| token.id != id) {
                let message = "there is no such join token: `quorate join-token list` shows all";
                return Err(Failure::not_found(message));
            }
            let deleted = handles.node.delete(key(&id).as_bytes()).await;
            deleted.map_err(|error| write_failure(handles, error))?;
            JoinTokenAnswer::Revoked { id }
        }
    };
    send(replies, Reply::JoinToken(answer)).await
}

/// The id of a token, given either.
fn id_of(text: &str) -> String {
    match text.starts_with(TOKEN_PREFIX) {
        true => format!("{:08x}", Credential::new(text.as_bytes()).verifier().id()),
        false => text.to_owned(),
    }
}

/// Returns a random token with an unused id.
fn new_token(existing: &[JoinTokenDoc]) -> String {
    let mut candidates = std::iter::repeat_with(|| format!("{TOKEN_PREFIX}{}", Hash(secret())));
    let text = candidates.find(|text| existing.iter().all(|token| token.id != id_of(text)));
    text.expect("the iterator is endless")
}

/// Stores a token, and deletes the expired ones.
async fn create(
    handles: &NodeHandles,
    existing: Vec<JoinTokenDoc>,
    text: String,
    lifetime_ms: u64,
    role: JoinRole,
) -> Result<JoinTokenAnswer, Failure> {
    let created_ms = now_ms();
    if lifetime_ms == 0 {
        return Err(Failure::usage("a join token needs a lifetime above zero"));
    }
    let expired = existing.iter().filter(|token| token.expires_ms <= created_ms).take(MAX_TOKENS);
    let mut changes: Vec<_> =
        expired.map(|it| Change::Delete { key: key(&it.id).into() }).collect();
    if existing.len() - changes.len() >= MAX_TOKENS {
        let message = format!("the limit of {MAX_TOKENS} join tokens is reached: revoke some");
        return Err(Failure::refused(message));
    }
    let (id, expires_ms) = (id_of(&text), created_ms.saturating_add(lifetime_ms));
    let stored = StoredToken {
        token: JoinTokenDoc { id: id.clone(), role, created_ms, expires_ms },
        verifier: Credential::new(text.as_bytes()).verifier().clone(),
        removals: handles.node.removals().await?,
    };
    let value = serde_json::to_vec(&stored).expect("a token is text and numbers");
    changes.push(Change::Put { key: key(&id).into(), value: value.into() });
    handles.node.write(changes).await.map_err(|error| write_failure(handles, error))?;
    Ok(JoinTokenAnswer::Created { id, token: text, role, expires_ms })
}

/// The token with this id, unless it has expired or was revoked.
pub(super) async fn find_valid(node: &Node, id: u32) -> Option<StoredToken> {
    let item = node.get(key(&format!("{id:08x}")).as_bytes()).await.ok()??;
    decode(item).filter(|stored| now_ms() < stored.token.expires_ms)
}

/// Returns all tokens. One that a removal has ended counts as expired.
async fn all(node: &Node) -> Result<Vec<JoinTokenDoc>, Failure> {
    let current = node.removals().await?;
    let describe = |StoredToken { mut token, removals, .. }: StoredToken| {
        if removals != current {
            token.expires_ms = token.created_ms;
        }
        token
    };
    let keys = Keys { prefix: PREFIX.into(), ..Keys::default() };
    let (mut pages, mut tokens) = (node.snapshot().await?.pages(keys), vec![]);
    loop {
        let page = pages.next().await?;
        if page.is_empty() {
            return Ok(tokens);
        }
        tokens.extend(page.into_iter().filter_map(decode).map(describe));
    }
}

fn decode(item: Item) -> Option<StoredToken> {
    let Value::Register(bytes) = item.value else { return None };
    serde_json::from_slice(&bytes).ok()
}

fn key(id: &str) -> String {
    format!("{PREFIX}{id}")
}
