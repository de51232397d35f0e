//! Access tokens: creation, listing, revocation and verification.
//!
//! A token has the form `qrt_ID_SECRET`. The store keeps a hash of the whole token, with its
//! permissions, at `.quorate/tokens/ID`. The record replicates like any entry, so every member
//! accepts the token, but reading the store does not reveal it. A slow hash is unnecessary, because
//! the secret is 256 random bits.
//!
//! Any member can write such a record, and must not thereby become the owner of another node. So an
//! admin token counts only on the node that wrote its record, and its hash depends on that node's key.

use std::collections::{BTreeMap, BTreeSet};
use std::hint::black_box;
use std::sync::{Mutex, MutexGuard, PoisonError};

use quorate_core::hash::Hash;
use quorate_core::store::Change;
use quorate_runtime_tokio::Node;
use quorate_runtime_tokio::host::secret;
use quorate_runtime_tokio::node::read::{Item, Keys, Value};
use quorate_runtime_tokio::rollout::store::PREFIX;
use serde::{Deserialize, Serialize};

use super::date::{now_ms, utc};
use super::failures::write_failure;
use super::handles::NodeHandles;
use super::owner::Owner;
use super::protocol::Failure;
use super::protocol::token::TokenDoc;

/// The prefix of Quorate's reserved keys. Over HTTP, only the node's owner can access them.
const RESERVED: &str = ".quorate/";
pub(super) const TOKENS: &str = ".quorate/tokens/";
/// The prefix that identifies a string as an access token.
const MARK: &str = "qrt_";
const ID_DIGITS: usize = 8;
const SECRET_DIGITS: usize = 64;
/// Maximum number of tokens per store, including expired ones.
const MAX_TOKENS: usize = 4_096;

/// The stored record of a token: its hash and its permissions.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct TokenRecord {
    hash: String,
    token: TokenDoc,
    /// For an admin token, identifies the node's key on which its hash depends.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    issuer: Option<String>,
}

/// Returns the id in `text`, which may be a whole token: an operator who finds a leaked one has all of it.
pub(super) fn id_of(text: &str) -> &str {
    text.trim().trim_start_matches(MARK).split('_').next().unwrap_or_default()
}

pub(super) fn owner_of(handles: &NodeHandles) -> Result<&Owner, Failure> {
    let message = "the owner's token is for all stores of a running node: leave out `--store`";
    handles.owner.as_ref().ok_or_else(|| Failure::usage(message))
}

/// A cache of the tokens that clients have presented. A token's record is not read again while its
/// key has the same heads, and the heads are not queried while the store is unchanged.
#[derive(Debug, Default)]
pub struct Seen(Mutex<BTreeMap<String, CachedToken>>);

#[derive(Debug)]
struct CachedToken {
    /// The value of [`Node::moves`] at the last check. `heads` are the key's heads at that time.
    moves: u64,
    heads: Vec<Hash>,
    record: TokenRecord,
}

impl Seen {
    async fn cached_record(&self, node: &Node, id: &str) -> Result<TokenRecord, Failure> {
        let moves = node.moves();
        if let Some(cached) = self.all().get(id).filter(|cached| cached.moves == moves) {
            return Ok(cached.record.clone());
        }
        if node.lacks_records().await? {
            let message = "this node's log is damaged and may lack a revocation, so it accepts no \
                           token until its peers have repaired it: use another node, and see \
                           `quorate doctor`";
            return Err(Failure::unreachable(message));
        }
        let heads = node.stands_at(key(id).as_bytes()).await?.heads;
        if let Some(cached) = self.all().get_mut(id).filter(|cached| cached.heads == heads) {
            cached.moves = moves;
            return Ok(cached.record.clone());
        }
        let record = kept(node, id).await?;
        let mut all = self.all();
        if all.len() >= MAX_TOKENS {
            // Most cached tokens must have been revoked. Those still in use will be cached again.
            all.clear();
        }
        all.insert(id.to_owned(), CachedToken { moves, heads, record: record.clone() });
        Ok(record)
    }

    fn all(&self) -> MutexGuard<'_, BTreeMap<String, CachedToken>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Verifies a presented token and returns its permissions. An invalid token fails with
/// [`Code::Refused`](crate::protocol::Code::Refused).
pub async fn check(node: &Node, seen: &Seen, presented: &str) -> Result<TokenDoc, Failure> {
    let Some((id, _)) = parts(presented) else {
        return Err(Failure::refused(
            "the token is malformed or incomplete: it must have the form qrt_ID_SECRET",
        ));
    };
    let TokenRecord { hash, token, .. } = seen.cached_record(node, id).await?;
    if !constant_time_eq(&hash, &hash_of(node, presented, &token)) {
        return Err(Failure::refused(match token.admin {
            true => "the token is invalid: its secret does not match, or this node has a new key",
            false => "the token is invalid: its id exists, but the secret does not match",
        }));
    }
    check_expiry(token)
}

/// Returns what the record of a token has in place of the `whole` token.
fn hash_of(node: &Node, whole: &str, token: &TokenDoc) -> String {
    if !token.admin {
        return Hash::of(whole.as_bytes()).to_string();
    }
    let material = serde_json::to_vec(&(whole, token)).expect("serialization failed");
    Hash(node.identity().newest().derive("quorate admin token", &material)).to_string()
}

fn issuer_of(node: &Node) -> String {
    Hash(node.identity().newest().derive("quorate admin token issuer", &[])).to_string()
}

/// Returns the permissions of a previously verified token, if it has not been revoked or expired
/// since.
pub async fn check_again(node: &Node, seen: &Seen, id: &str) -> Result<TokenDoc, Failure> {
    check_expiry(seen.cached_record(node, id).await?.token)
}

/// Returns whether a key is reserved for Quorate's own use.
pub fn is_reserved(key: &[u8]) -> bool {
    key.starts_with(RESERVED.as_bytes())
}

/// Returns the failure for a write to a reserved key.
pub(super) fn reserved(key: &[u8]) -> Failure {
    let key = String::from_utf8_lossy(key);
    let message = format!(
        "`{key}` is a reserved key, written only by `quorate name`, `token`, `store` and `proof`"
    );
    Failure::refused(message)
}

/// Returns whether a listing of `prefix` includes `key`. Reserved keys and rollout keys are
/// included only if the prefix explicitly selects them.
pub fn is_listed(key: &[u8], prefix: &[u8]) -> bool {
    let of_rollouts = |key: &[u8]| key.starts_with(b"quorate/");
    match key {
        _ if is_reserved(key) => is_reserved(prefix),
        _ if key.starts_with(PREFIX.as_bytes()) => of_rollouts(prefix),
        _ => true,
    }
}

/// Returns the id of the first token that appears in `text`, if any.
pub fn token_in(text: &str) -> Option<&str> {
    let length = MARK.len() + ID_DIGITS + 1 + SECRET_DIGITS;
    let mut marks = text.match_indices(MARK);
    marks.find_map(|(at, _)| parts(text.get(at..at + length)?).map(|(id, _)| id))
}

/// Stores a new token with these permissions, and returns all of it.
pub(super) async fn issue(handles: &NodeHandles, token: TokenDoc) -> Result<String, Failure> {
    if is_reserved(&token.prefix.0) {
        let message = format!("a token cannot grant access to keys that begin with `{RESERVED}`");
        return Err(Failure::usage(message));
    }

    let id = token.id.clone();
    let whole = format!("{MARK}{id}_{}", Hash(secret()));
    let issuer = token.admin.then(|| issuer_of(&handles.node));
    let record = TokenRecord { hash: hash_of(&handles.node, &whole, &token), token, issuer };
    let value = serde_json::to_vec(&record).expect("serialization failed");
    let put = Change::Put { key: key(&id).into(), value: value.into() };
    handles.node.write(vec![put]).await.map_err(|error| write_failure(handles, error))?;
    Ok(whole)
}

pub(super) async fn revoke(handles: &NodeHandles, id: &str) -> Result<(), Failure> {
    let deleted = handles.node.delete(key(id).as_bytes()).await;
    deleted.map(drop).map_err(|error| write_failure(handles, error))
}

/// Returns an unused token id. Fails if the token limit has been reached.
pub(super) async fn free_id(handles: &NodeHandles) -> Result<String, Failure> {
    let all = all(&handles.node).await?;
    if all.len() >= MAX_TOKENS {
        let message = format!("the limit of {MAX_TOKENS} tokens has been reached: revoke some");
        return Err(Failure::refused(message));
    }
    loop {
        let id = Hash(secret()).to_string()[..ID_DIGITS].to_owned();
        if all.iter().all(|token| token.id != id) {
            return Ok(id);
        }
    }
}

/// Returns the ids of all tokens.
pub(super) async fn ids(node: &Node) -> Result<BTreeSet<String>, Failure> {
    Ok(all(node).await?.into_iter().map(|token| token.id).collect())
}

/// Revokes the tokens that are not in `valid`, after their revocations may have been discarded.
pub(super) async fn revoke_again(
    handles: &NodeHandles,
    valid: &BTreeSet<String>,
) -> Result<(), Failure> {
    for id in ids(&handles.node).await?.difference(valid) {
        revoke(handles, id).await?;
        tracing::info!(id, "revoked a token again, because its revocation was discarded");
    }
    Ok(())
}

/// Returns all tokens, including expired ones, ordered by id.
pub(super) async fn all(node: &Node) -> Result<Vec<TokenDoc>, Failure> {
    let keys = Keys { prefix: TOKENS.into(), from: None, to: None };
    let snapshot = node.snapshot().await?;
    let (mut tokens, mut after) = (Vec::new(), None::<Vec<u8>>);
    loop {
        let page = snapshot.page(&keys, after.as_deref()).await?;
        let Some(last) = page.last() else { return Ok(tokens) };
        after = Some(last.key.clone());
        for TokenRecord { token, issuer, .. } in page.into_iter().filter_map(read) {
            let invalid_here = issuer.is_some_and(|issuer| issuer != issuer_of(node));
            tokens.push(TokenDoc { invalid_here, ..token });
        }
    }
}

async fn kept(node: &Node, id: &str) -> Result<TokenRecord, Failure> {
    let key = key(id);
    let found = node.get(key.as_bytes()).await?.and_then(read);
    if let Some(record) = found.as_ref().filter(|record| !record.token.admin) {
        return Ok(record.clone());
    }
    let snapshot = node.snapshot().await?;
    let heads = snapshot.heads(key.as_bytes()).await?;
    if let Some(record) = snapshot.get(key.as_bytes()).await?.and_then(read) {
        return match !record.token.admin || heads.iter().all(|it| it.author == node.id()) {
            true => Ok(record),
            false => Err(Failure::refused(
                "an admin token is valid only on the node that created it: use that node, or \
                 create one here",
            )),
        };
    }
    Err(Failure::refused(match heads.is_empty() {
        false => "the token was revoked",
        true => {
            "this node does not know the token for this store: it is invalid, belongs to another \
             store, or has not replicated to this node yet"
        }
    }))
}

/// Parses a token's record. Returns `None` if the key contains anything else.
fn read(item: Item) -> Option<TokenRecord> {
    let Value::Register(bytes) = item.value else { return None };
    let record: TokenRecord = serde_json::from_slice(&bytes).ok()?;
    (item.key == key(&record.token.id).as_bytes()).then_some(record)
}

fn check_expiry(token: TokenDoc) -> Result<TokenDoc, Failure> {
    match token.expires_ms {
        Some(at_ms) if at_ms <= now_ms() => {
            Err(Failure::refused(format!("the token expired on {}", utc(at_ms))))
        }
        _ => Ok(token),
    }
}

fn key(id: &str) -> String {
    format!("{TOKENS}{id}")
}

/// Splits a token into its id and secret. Returns `None` if it is malformed.
fn parts(token: &str) -> Option<(&str, &str)> {
    let (id, secret) = token.strip_prefix(MARK)?.split_once('_')?;
    let is_hex = |text: &str| text.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'));
    let whole = id.len() == ID_DIGITS && secret.len() == SECRET_DIGITS;
    (whole && is_hex(id) && is_hex(secret)).then_some((id, secret))
}

/// Compares two strings in constant time, so that timing does not reveal where they differ.
fn constant_time_eq(one: &str, other: &str) -> bool {
    let pairs = one.bytes().zip(other.bytes());
    one.len() == other.len() && black_box(pairs.fold(0, |differ, (a, b)| differ | (a ^ b))) == 0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_is_found_anywhere_in_a_url() {
        let token = format!("qrt_0123abcd_{}", "5".repeat(64));
        assert_eq!(parts(&token).unwrap().0, "0123abcd");
        for text in [format!("/v1/x?token={token}&a=b"), format!("http://me:{token}@host/")] {
            assert_eq!(token_in(&text), Some("0123abcd"), "{text}");
        }
        for text in ["", "qrt_", "/keys/qrt_0123abcd_5", "qrt_é0123abcd_"] {
            assert_eq!(token_in(text), None, "{text}");
        }
    }

    #[test]
    fn constant_time_comparison_matches_only_equal_strings() {
        assert!(constant_time_eq("ab12", "ab12"));
        assert!(
            !constant_time_eq("ab12", "ab13")
                && !constant_time_eq("ab12", "ab1")
                && !constant_time_eq("", "a")
        );
    }
}
