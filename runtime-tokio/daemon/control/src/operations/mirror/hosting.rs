//! Access to the mirroring machine, and to the accounts of a node that is a mirror.

use std::collections::BTreeSet;

use quorate_core::machine::NodeId;
use quorate_core::mirror::Mirror as Machine;
use quorate_core::mirror::accounting::Accounting;
use quorate_runtime_tokio::host::handle::Stopped;
use quorate_runtime_tokio::mirror::{Mirror, TokenError};

use crate::handles::NodeHandles;
use crate::ids::{check_prefix_length, full_id};
use crate::nodes::resolve_strictly;
use crate::protocol::{Code, Failure};

/// Returns the mirroring handle, which every running node has.
pub(super) fn mirroring(handles: &NodeHandles) -> Result<&Mirror, Failure> {
    handles.mirror.as_ref().ok_or_else(|| Stopped.into())
}

/// Like [`mirroring`], but fails if the node is not a mirror.
pub(super) async fn own_mirror(handles: &NodeHandles) -> Result<&Mirror, Failure> {
    let mirror = mirroring(handles)?;
    with_accounting(mirror, |_, _| ()).await?;
    Ok(mirror)
}

/// Runs `query` on this mirror's accounting state. Fails if the node is not a mirror.
pub(super) async fn with_accounting<T: Send + 'static>(
    mirror: &Mirror,
    query: impl FnOnce(&Machine, &Accounting) -> T + Send + 'static,
) -> Result<T, Failure> {
    let found = mirror
        .look(move |machine| machine.accounting().map(|accounting| query(machine, accounting)));
    found.await?.ok_or_else(no_mirror)
}

fn no_mirror() -> Failure {
    let message = "this node is not a mirror: start it with `quorate mirror serve`";
    Failure::refused(message)
}

/// Resolves a full node id, or an id prefix among the nodes that this mirror trusts, that have a
/// store or token here, or that are members.
pub(super) async fn resolve_owner(
    handles: &NodeHandles,
    mirror: &Mirror,
    text: &str,
) -> Result<NodeId, Failure> {
    if let Ok(id) = full_id(text) {
        return Ok(id);
    }
    let query = |_: &Machine, accounting: &Accounting| {
        let owners = accounting.accounts().map(|(owner, _)| *owner);
        owners.chain(accounting.trusted().keys().copied()).collect::<BTreeSet<NodeId>>()
    };
    let mut all = with_accounting(mirror, query).await?;
    all.extend(mirror.tokens().await.into_iter().map(|token| token.owner));
    let begins = text.to_ascii_lowercase();
    all.retain(|id| id.to_string().starts_with(&begins));
    match (all.pop_first(), all.is_empty()) {
        (Some(one), true) => check_prefix_length(text, &one).map(|()| one),
        _ => resolve_strictly(&handles.node, text).await,
    }
}

/// Returns another mirror of the bucket that admits `node`.
pub(super) async fn shared_by(mirror: &Mirror, node: NodeId) -> Result<Option<String>, Failure> {
    let found = mirror.look(move |it| it.shared_owners().find(|(owner, _)| *owner == node));
    Ok(found.await?.map(|(_, other)| other.to_string()))
}

pub(super) fn token_failure(error: TokenError) -> Failure {
    let code = match error {
        TokenError::TooMany => Code::Refused,
        TokenError::Io { .. } => Code::Storage,
        TokenError::Stopped(_) => Code::Unreachable,
    };
    Failure::new(code, error.to_string())
}
