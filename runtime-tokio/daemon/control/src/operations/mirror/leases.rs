//! Finds this node's leases at the mirrors that it uses.

use std::time::Duration;

use quorate_core::machine::NodeId;
use quorate_core::mirror::{Mirror as Machine, Side};
use quorate_runtime_tokio::mirror::Mirror;
use schemars::JsonSchema;
use serde::Deserialize;

use crate::mirror::matching_sides;
use crate::protocol::Failure;

/// Maximum time to wait for a mirror's response.
pub(super) const RESPONSE_TIMEOUT: Duration = Duration::from_secs(40);

/// One of this store's mirrors.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct WhichMirror {
    /// Its id or id prefix; all by default.
    pub(super) mirror: Option<String>,
}

/// Resolves an id prefix among the mirrors in use. Returns `None`, meaning all mirrors, if no
/// prefix is given.
pub(super) async fn resolve_mirror(
    mirror: &Mirror,
    named: Option<&str>,
) -> Result<Option<NodeId>, Failure> {
    let query = |machine: &Machine| machine.sides().map(|side| side.using.mirror).collect();
    let all: Vec<NodeId> = mirror.look(query).await?;
    let Some(named) = named else {
        let none = "this node does not use any mirror: add one with `quorate mirror use`";
        return if all.is_empty() { Err(Failure::not_found(none)) } else { Ok(None) };
    };
    let found: Vec<_> = all.iter().filter(|id| id.to_string().starts_with(named)).collect();
    match found[..] {
        [one] => Ok(Some(*one)),
        _ => {
            let (count, many) = (found.len(), "give more digits");
            let message = format!("{count} mirrors in use have an id that begins with `{named}`");
            let message = if count > 1 { format!("{message}: {many}") } else { message };
            Err(Failure::not_found(message))
        }
    }
}

/// Iterates over the leases on all stores at one mirror, or at all.
pub(super) fn leases(machine: &Machine, named: Option<NodeId>) -> impl Iterator<Item = &Side> {
    let secondary =
        machine.secondary_sides().map(|(_, side)| side).filter(|side| !side.using.leaving);
    let secondary =
        secondary.filter(move |side| named.is_none_or(|named| side.using.mirror == named));
    matching_sides(machine, named).chain(secondary)
}

pub(super) fn no_response() -> Failure {
    let message =
        "a mirror did not respond: `quorate mirror list` shows which mirrors are connected";
    Failure::unreachable(message)
}
