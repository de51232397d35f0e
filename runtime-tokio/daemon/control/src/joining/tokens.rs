//! How join tokens are stored and looked up.
//!
//! The main store holds each token's [`Verifier`] at `.quorate/join-tokens/ID`, so every member can
//! check the token, and reading the store is not enough to join.

use quorate_core::bootstrap::{Credential, Removals, Verifier};
use quorate_runtime_tokio::Node;
use quorate_runtime_tokio::node::read::{Item, Keys, Value};
use serde::{Deserialize, Serialize};

use crate::date::now_ms;
use crate::joining_state::TOKEN_PREFIX;
use crate::protocol::Failure;
use crate::protocol::joining::JoinTokenDoc;

const PREFIX: &str = ".quorate/join-tokens/";

#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct StoredToken {
    pub(crate) token: JoinTokenDoc,
    pub(crate) verifier: Verifier,
    /// The removals before its creation. Version 0.3 ignores a token that has any.
    #[serde(default, skip_serializing_if = "Removals::is_empty")]
    pub(crate) removals: Removals,
}

/// The id of a token, given either.
pub(crate) fn id_of(text: &str) -> String {
    match text.starts_with(TOKEN_PREFIX) {
        true => format!("{:08x}", Credential::new(text.as_bytes()).verifier().id()),
        false => text.to_owned(),
    }
}

/// The token with this id, unless it has expired or was revoked.
pub(super) async fn find_valid(node: &Node, id: u32) -> Option<StoredToken> {
    let item = node.get(key(&format!("{id:08x}")).as_bytes()).await.ok()??;
    decode(item).filter(|stored| now_ms() < stored.token.expires_ms)
}

/// Returns all tokens. One that a removal has ended counts as expired.
pub(crate) async fn all(node: &Node) -> Result<Vec<JoinTokenDoc>, Failure> {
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

pub(crate) fn key(id: &str) -> String {
    format!("{PREFIX}{id}")
}
