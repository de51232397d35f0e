//! The state of mirroring as `status` and `doctor` report it, and the recovery of a store from its mirror.

pub(crate) mod backup;
pub(crate) mod recovery;
pub(crate) mod stores;

use quorate_core::machine::NodeId;
use quorate_core::membership::State;
use quorate_core::mirror::accounting::NEW_STORE_BYTES;
use quorate_core::mirror::{Mirror as Machine, Side};
use quorate_runtime_tokio::mirror::Mirror;

use super::handles::NodeHandles;
use super::ids::full_id;
use super::protocol::Failure;
use super::protocol::mirror::{AuditResult, SideDoc};

/// Parses a mirror's quota, which must be large enough for one new store.
pub fn parse_quota(text: &str) -> Result<u64, Failure> {
    let bytes = quorate_units::parse_size(text).map_err(Failure::usage)?;
    if bytes >= NEW_STORE_BYTES {
        return Ok(bytes);
    }
    Err(Failure::usage(format!(
        "`{text}` is too small for any store: the minimum is {NEW_STORE_BYTES} bytes"
    )))
}

/// Returns whether this mirror is below its quota, and a description of its usage. `None` if the
/// node is not a mirror.
pub(super) async fn quota_usage(mirror: &Mirror) -> Result<Option<(bool, String)>, Failure> {
    let query = |machine: &Machine| {
        machine
            .accounting()
            .map(|accounting| (accounting.held_bytes(), accounting.terms().quota_bytes))
    };
    let found = mirror.look(query).await?;
    Ok(found.map(|(used, quota)| {
        (used < quota, format!("mirrored stores use {used} bytes of a quota of {quota}"))
    }))
}

/// Returns the status of each mirror that this node uses, including any problem.
pub(super) async fn in_use(
    handles: &NodeHandles,
    mirror: &Mirror,
) -> Result<Vec<SideDoc>, Failure> {
    sides(handles, mirror, None).await
}

/// Like [`in_use`], for only the mirror `named` if there is one.
pub(super) async fn sides(
    handles: &NodeHandles,
    mirror: &Mirror,
    named: Option<NodeId>,
) -> Result<Vec<SideDoc>, Failure> {
    let query = move |machine: &Machine| matching_sides(machine, named).map(side_doc).collect();
    let mut sides: Vec<SideDoc> = mirror.look(query).await?;

    for side in &mut sides {
        stores::annotate(handles, mirror, side).await?;
        if handles.node.standing(full_id(&side.mirror)?).await? == Some(State::Removed) {
            let removed = "it was removed from the store and receives no new entries; `quorate mirror use` readmits it";
            side.refusal = Some(removed.to_owned());
        }
    }
    count_missing_entries(handles, &mut sides).await?;
    Ok(sides)
}

/// Notes how many entries each full mirror is missing.
async fn count_missing_entries(
    handles: &NodeHandles,
    sides: &mut [SideDoc],
) -> Result<(), Failure> {
    let (peers, _) = handles.node.peers().await?;
    let full = peers.iter().filter(|peer| peer.full);
    let full: Vec<String> = full.map(|peer| peer.node.to_string()).collect();
    if full.is_empty() {
        return Ok(());
    }

    let entries = handles.node.quick_status().await?.node.held;
    for side in sides.iter_mut().filter(|side| full.contains(&side.mirror)) {
        side.lacks = Some(entries.saturating_sub(side.entries.unwrap_or(0)));
    }
    Ok(())
}

/// Returns this node's state for the mirror `named`, or for all mirrors in use if `named` is
/// `None`.
pub(super) fn matching_sides(
    machine: &Machine,
    named: Option<NodeId>,
) -> impl Iterator<Item = &Side> {
    machine.sides().filter(move |side| named.is_none_or(|named| side.using.mirror == named))
}

fn side_doc(side: &Side) -> SideDoc {
    let receipt = side.receipt.as_ref();
    SideDoc {
        mirror: side.using.mirror.to_string(),
        address: side.using.address.clone(),
        linked: side.linked,
        leaving: side.using.leaving,
        entries: receipt.map(|receipt| receipt.entries),
        bytes: receipt.map(|receipt| receipt.bytes),
        said_ms: receipt.map(|receipt| receipt.at.0),
        lease_ms: receipt.map(|receipt| receipt.lease_ms),
        lost_ms: side.lost.map(|notice| notice.at.0),
        lost: side.lost.map(|notice| notice.reason.into()),
        lacks: None,
        blobs: None,
        stores: Vec::new(),
        other_stores: Vec::new(),
        refusal: side.refusal.map(|refusal| refusal.to_string()),
        audit: side.verdict.map(AuditResult::from),
        audits: side
            .audits
            .iter()
            .map(|(verdict, times)| (AuditResult::from(*verdict), *times))
            .collect(),
    }
}

#[cfg(test)]
mod tests {
    use quorate_core::mirror::accounting::Terms;

    use super::*;

    #[test]
    fn a_quota_must_fit_one_store() {
        assert!(parse_quota("0").is_err() && parse_quota("3MB").is_ok());
        assert!(Terms::of(3_000_000).owner_quota_bytes >= NEW_STORE_BYTES, "one store fits");
    }
}
