//! `quorate doctor`, for both operators and monitoring. Every problem fails a check, and a check
//! that is waiting for a node or maintainer names it.

mod consensus;
mod expulsions;
mod log;
pub(crate) mod peers;
mod space;
mod stores;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use futures_util::{FutureExt, TryFutureExt};
use quorate_core::machine::{NodeId, bug};
use quorate_runtime_tokio::node::data_dir::{DataDirError, IDENTITY_FILE, node_id};
use quorate_runtime_tokio::node::status::Status;
use quorate_units::{format_millis, format_size};

use super::failures::node_failure;
use super::handles::NodeHandles;
use super::protocol::mirror::SideDoc;
use super::protocol::rollout::{ProposalDoc, RolloutDoc, RunOutcome};
use super::protocol::{CheckDoc, Failure, LongValuesDoc, ReplacedDoc};
use super::stores::{Store, Writability, check_all_disks, unless_disk_stalls, visit_secondary};
use super::{address, app, mirror, names, report, rollout, zone};

/// Maximum number of nodes or findings listed in one check.
const MAX_LISTED: usize = 8;

/// Returns a failed check if the node has run before, and is not running now.
pub(super) fn stopped(handles: &NodeHandles) -> Option<CheckDoc> {
    let finding = "the node is not running: start its service, or run `quorate up` or `etcd` as before. If it stopped by itself, its log has the cause";
    let has_stopped = !handles.running && address::read(&handles.data).is_some();
    has_stopped.then(|| CheckDoc::fail("node", finding))
}

/// Runs all checks, and adds what the other nodes report to `resources`.
pub(super) async fn checks(
    handles: &NodeHandles,
    trust_disk: bool,
    resources: &mut peers::Resources,
) -> Result<Vec<CheckDoc>, Failure> {
    let checks = Box::pin(run_checks(handles, trust_disk, Some(resources)));
    let checks = match trust_disk {
        // This changes files, and must not be interrupted.
        true => check_all_disks(handles).and_then(|()| checks.map(Ok)).await,
        false => unless_disk_stalls(handles, checks).await,
    };
    checks.unwrap_or_else(|failure| Ok(vec![CheckDoc::fail("disk", failure.message)]))
}

/// Runs the checks without asking the other nodes. The error says why they cannot run.
pub(super) async fn own_checks(handles: &NodeHandles) -> Result<Vec<CheckDoc>, String> {
    let checks = unless_disk_stalls(handles, Box::pin(run_checks(handles, false, None))).await;
    checks.flatten().map_err(|failure| failure.message)
}

async fn run_checks(
    handles: &NodeHandles,
    trust_disk: bool,
    resources: Option<&mut peers::Resources>,
) -> Result<Vec<CheckDoc>, Failure> {
    let untrusted = if trust_disk { super::stores::trust_disk(handles).await? } else { Vec::new() };
    let names = names::all(handles.first.as_ref().unwrap_or(&handles.node)).await?;
    // This may wait for a frozen node, which the other checks then already know of.
    let asks_peers = handles.running && !handles.node.cluster().is_external();
    let of_peers = match resources.filter(|_| asks_peers) {
        Some(resources) => peers::examine(handles, &names, resources).await,
        None => None,
    };
    let status = handles.node.quick_status().await.map_err(node_failure)?;
    let mut checks = store_checks(Store::addressed(handles), &names).await?;
    if let Some(progress) = handles.joining.as_ref().and_then(|joining| joining.progress()) {
        checks.insert(0, CheckDoc::fail("join", progress));
    }
    let warning = handles.joining.as_ref().and_then(|joining| joining.warning());
    checks.extend(warning.map(|warning| CheckDoc::warn("join", warning)));
    checks.extend(node_checks(handles, &status, &names).await);
    checks.extend(super::keys::examine(handles).await?);
    if let Some(replaced) = handles.node.replaced().await.map_err(node_failure)? {
        checks.push(history(&report::replaced(&handles.node, replaced)));
    }
    if let Some(rollout) = &handles.rollout {
        let rollout_status = rollout::standing(handles, rollout, None).await?;
        checks.push(rollout_check(&rollout_status));
    }
    if let Some(of_mirrors) = &handles.mirror {
        let used = mirror::in_use(handles, of_mirrors).await?;
        checks.extend((!used.is_empty()).then(|| mirrors_check(&used)));
        checks.extend(mirror::stores::lapsing(of_mirrors).await?);
        checks.extend(mirror::stores::stalled(of_mirrors, &used).await?);
        checks.extend(mirror::stores::examine(of_mirrors, &used));
        checks.extend(
            mirror::quota_usage(of_mirrors).await?.map(|(ok, finding)| check("room", ok, finding)),
        );
    }
    let secondary = visit_secondary(handles, |store| store_checks(store, &names)).await?;
    bug!(doctor_overlooks_stores => let secondary = Vec::new());
    checks.extend(stores::summary(&secondary, &untrusted));
    if handles.running && status.in_cluster {
        if !handles.node.cluster().is_external() {
            checks.extend(crate::cluster::examine(handles).await);
            checks.extend(crate::cluster::incomplete::examine(handles).await);
            checks.extend(crate::cluster::condition::examine(handles, &names).await);
            checks.push(crate::cluster::split::examine(handles).await);
            checks.extend(of_peers);
        }
        checks.extend(crate::cluster::capacity::examine(handles).await);
        checks.extend(app::examine(handles).await);
        checks.extend(zone::examine(handles).await);
        checks.extend(super::backup::coverage::examine(handles).await);
        checks.extend(super::notifications::examine(handles).await);
        checks.extend(super::dns::status::examine(handles).await);
    }
    checks.extend(super::scrub::examine(handles, trust_disk).await);
    checks.extend(super::backup::examine(handles).await);
    checks.extend(super::backup::examine_names(handles).await?);
    checks.extend(super::recorder::examine(handles));
    checks.extend(super::audit::examine(handles));
    checks.extend(super::traces::examine());
    checks.extend(super::access::connections::examine());
    checks.extend(super::access::certificates::examine());
    Ok(checks)
}

/// Runs the checks that apply to every store.
async fn store_checks(
    store: Store,
    names: &BTreeMap<String, String>,
) -> Result<Vec<CheckDoc>, Failure> {
    let handles = &store.handles;
    let status = handles.node.quick_status().await.map_err(node_failure)?;
    let (peers, _) = handles.node.peers().await.map_err(node_failure)?;
    let mut checks = log::examine(handles, &status, &peers, names);
    checks.push(match store.writability().await? {
        Writability::Writable => CheckDoc::pass("writes", "accepted"),
        Writability::ReadOnly(why) => CheckDoc::pass("writes", why),
        Writability::Pending(why) => CheckDoc::warn("writes", why),
        Writability::Refused(_, why) => CheckDoc::fail("writes", why),
    });
    if let Some(LongValuesDoc { elsewhere, nowhere, .. }) = report::long_values(&handles.node) {
        checks.push(match nowhere {
            0 if elsewhere == 0 => CheckDoc::pass("long values", "every blob is on this node"),
            0 => CheckDoc::pass(
                "long values",
                format!("{elsewhere} blobs are not on this node, and no fetch of them has failed"),
            ),
            count => CheckDoc::fail("long values", missing_blobs(handles, count).await?),
        });
    }
    checks.extend(expulsions::examine(handles).await?);
    checks.extend(super::backup::half_restored::examine(&handles.node).await);
    checks.extend(super::mounts::examine(&handles.data).await);
    Ok(checks)
}

/// Returns the finding about `count` blobs that no peer provides, with their keys.
async fn missing_blobs(handles: &NodeHandles, count: u64) -> Result<String, Failure> {
    let snapshot = handles.node.snapshot().await.map_err(node_failure)?;
    let is_missing = |content: &_| {
        handles.node.blob_store().is_some_and(|blob_store| blob_store.is_unavailable(content))
    };
    let keys = snapshot.keys_of_blobs(is_missing).await.map_err(node_failure)?;
    let keys = listed(keys.iter().map(|key| format!("`{}`", String::from_utf8_lossy(key))));
    Ok(format!(
        "{count} blobs were not found on any reachable node: those of {keys}. Start the node that \
         wrote them, and `quorate get` searches again. If it is lost, write or delete those keys"
    ))
}

/// Checks the node's disk and its cluster membership.
async fn node_checks(
    handles: &NodeHandles,
    status: &Status,
    names: &BTreeMap<String, String>,
) -> Vec<CheckDoc> {
    let mut checks = Vec::from_iter(space::examine(handles).await);
    checks.extend(key_problem(handles).map(|finding| CheckDoc::fail("key", finding)));
    checks.extend(consensus::examine(handles, status, names).await);
    checks
}

/// Returns why the node could not restart with the key file as it is now.
fn key_problem(handles: &NodeHandles) -> Option<String> {
    if handles.first.is_some() || !handles.running {
        return None;
    }
    let cause = match node_id(&handles.data) {
        Ok(id) if id == handles.node.id() => return None,
        Ok(_) | Err(DataDirError::Missing(_)) => {
            format!(
                "{IDENTITY_FILE} was deleted or replaced: run `quorate scrub`, or put back your own copy"
            )
        }
        Err(error) => error.to_string(),
    };
    Some(format!("this node cannot restart: {cause}"))
}

fn check(name: &str, ok: bool, finding: String) -> CheckDoc {
    CheckDoc::new(name, ok, finding)
}

/// Reports how much superseded history could be pruned. This check always passes.
fn history(ReplacedDoc { entries, bytes, kept_ms }: &ReplacedDoc) -> CheckDoc {
    let what = format!("{entries} entries ({}) were superseded", format_size(*bytes));
    let finding = match (entries, kept_ms) {
        (0, _) => "nothing to prune: every entry still contains live data".to_owned(),
        (_, None) => format!("{what}: `quorate store prune` removes them"),
        (_, Some(ms)) => {
            let age = format_millis(*ms);
            format!(
                "{what} more than {age} ago: they are pruned once every member has confirmed the checkpoint"
            )
        }
    };
    check("history", true, finding)
}

/// Returns a suffix that lists the unreachable nodes in `away`, or an empty string if there are
/// none.
fn unreachable_suffix(away: &[NodeId], node_names: &BTreeMap<String, String>) -> String {
    let who = |node: &NodeId| match node_names.get(&node.to_string()) {
        Some(name) => format!("{} {name}", node.short()),
        None => node.short().to_string(),
    };
    match listed(away.iter().map(who)) {
        none if none.is_empty() => none,
        names => format!("; unreachable: {names}"),
    }
}

fn listed(all: impl Iterator<Item = impl ToString>) -> String {
    let mut all: Vec<String> = all.map(|one| one.to_string()).collect();
    let more = all.len().saturating_sub(MAX_LISTED);
    all.truncate(MAX_LISTED);
    if more > 0 {
        all.push(format!("{more} more"));
    }
    all.join(", ")
}

/// Checks the current rollout: the latest proposal with a signature quorum, or else the latest
/// signed proposal that has not run.
fn rollout_check(status: &RolloutDoc) -> CheckDoc {
    let open = |proposal: &&ProposalDoc| proposal.inadmissible.is_none();
    let mut now = status.proposals.iter().filter(open);
    let quorate = now.clone().rfind(|proposal| proposal.has_quorum);
    let signed = now.rfind(|proposal| !proposal.signed_by.is_empty() && proposal.outcome.is_none());
    let Some(proposal) = quorate.or(signed) else {
        return check("rollout", true, "no rollout is in progress".to_owned());
    };
    let what = format!("{} to {}", proposal.action, proposal.version);
    let (ok, outcome) = match &proposal.outcome {
        Some(run) if run.outcome == RunOutcome::Success => {
            (true, "succeeded on this node".to_owned())
        }
        Some(run) if run.outcome == RunOutcome::Running => (true, "is running".to_owned()),
        Some(run) if run.reason.is_empty() => {
            (false, format!("did not succeed on this node: {}", run.outcome))
        }
        Some(run) => {
            (false, format!("did not succeed on this node: {}: {}", run.outcome, run.reason))
        }
        None if proposal.halted => (false, "is halted: too many nodes have failed".to_owned()),
        None if proposal.stands_still_at.is_some() => {
            let why = "is halted: too many nodes in an earlier wave have failed; `quorate rollout status` lists them";
            (false, why.to_owned())
        }
        None if !proposal.has_quorum => (
            false,
            format!("has no signature quorum yet: waiting for {}", listed(proposal.missing.iter())),
        ),
        None if status.held => (false, "is paused on this node: quorate rollout resume".to_owned()),
        None if status.frozen => {
            (false, "is frozen: no message from any maintainer for too long".to_owned())
        }
        None if !proposal.waits_for.is_empty() => {
            let nodes = listed(proposal.waits_for.iter().map(|node| &node[..10]));
            (
                false,
                format!(
                    "is waiting for {nodes}; run `quorate rollout away` for any node that is lost"
                ),
            )
        }
        None => (true, "is in progress".to_owned()),
    };
    check("rollout", ok, format!("{what} {outcome}"))
}

/// Checks that each mirror in use has the store and will continue to keep it.
fn mirrors_check(used: &[SideDoc]) -> CheckDoc {
    let wrong = used.iter().filter(|side| !side.leaving).filter_map(|side| {
        let why = match side {
            SideDoc { lost: Some(why), .. } => format!("has lost the store: {why}"),
            SideDoc { refusal: Some(why), .. } => format!("refuses the store: {why}"),
            SideDoc { lacks: Some(entries), .. } => {
                format!("is full and is missing {entries} entries")
            }
            SideDoc { linked: false, .. } => {
                "is unreachable: start it, or see `quorate mirror list`".to_owned()
            }
            _ => return None,
        };
        Some(format!("{} {why}", &side.mirror[..10]))
    });
    let wrong: Vec<String> = wrong.collect();
    match wrong.is_empty() {
        true => check("mirrors", true, format!("{} mirrors have this store", used.len())),
        false => check("mirrors", false, wrong.join("; ")),
    }
}
