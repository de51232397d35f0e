//! `quorate doctor`, for both operators and monitoring. Every problem fails a check, and a check
//! that is waiting for a node or maintainer names it.

mod expulsions;
pub(crate) mod peers;
mod space;
mod stores;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::{FutureExt, TryFutureExt};
use quorate_core::cluster::SuspensionState;
use quorate_core::machine::{NodeId, WallTime, bug};
use quorate_core::membership::State;
use quorate_core::node::PeerStatus;
use quorate_runtime_tokio::node::cluster::MemberRole;
use quorate_runtime_tokio::node::data_dir::{
    DataDirError, IDENTITY_FILE, has_lost_journal, node_id,
};
use quorate_runtime_tokio::node::status::Status;
use quorate_units::{format_millis, format_size};

use super::date::utc;
use super::failures::{lost_entries_message, node_failure};
use super::handles::{NodeHandles, Replies, send};
use super::protocol::mirror::SideDoc;
use super::protocol::rollout::{ProposalDoc, RolloutDoc};
use super::protocol::{CheckDoc, Code, Failure, LongValuesDoc, ReplacedDoc, Reply};
use super::stores::{Store, Writability, check_all_disks, unless_disk_stalls, visit_secondary};
use super::{address, app, mirror, names, report, rollout, zone};

/// Clock offset, in milliseconds, at which the `clock` check fails. Well below the offset at which
/// entries are parked.
const CLOCK_OFFSET_MS: i64 = 30_000;
/// Time for which the `quorum` check waits for a leader, which covers several elections.
const LEADER_TIMEOUT: Duration = Duration::from_secs(3);
/// Maximum number of nodes or findings listed in one check.
const MAX_LISTED: usize = 8;

/// Runs all checks and sends their results. With `trust_disk`, first accepts the data directory as
/// current, which lifts the write fence. If every check passes but the node is no longer running,
/// the request fails for that reason.
pub(super) async fn examine(
    handles: &NodeHandles,
    trust_disk: bool,
    replies: &Replies,
) -> Result<(), Failure> {
    let checks = checks(handles, trust_disk, &mut peers::Resources::default()).await?;
    let well = checks.iter().all(|check| check.ok);
    for check in checks {
        send(replies, Reply::Check(check)).await?;
    }
    // With `--trust-disk` the operator is about to start the node, so a stopped node is no error.
    match stopped(handles).filter(|_| !trust_disk) {
        Some(check) if well => Err(Failure::new(Code::Unreachable, check.finding)),
        Some(check) => send(replies, Reply::Check(check)).await,
        None => Ok(()),
    }
}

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
    let checks = Box::pin(run_checks(handles, trust_disk, resources));
    let checks = match trust_disk {
        // This changes files, and must not be interrupted.
        true => check_all_disks(handles).and_then(|()| checks.map(Ok)).await,
        false => unless_disk_stalls(handles, checks).await,
    };
    checks.unwrap_or_else(|failure| Ok(vec![CheckDoc::fail("disk", failure.message)]))
}

async fn run_checks(
    handles: &NodeHandles,
    trust_disk: bool,
    resources: &mut peers::Resources,
) -> Result<Vec<CheckDoc>, Failure> {
    let untrusted = if trust_disk { super::stores::trust_disk(handles).await? } else { Vec::new() };
    let names = names::all(handles.first.as_ref().unwrap_or(&handles.node)).await?;
    // This may wait for a frozen node, which the other checks then already know of.
    let asks_peers = handles.running && !handles.node.cluster().is_external();
    let of_peers = if asks_peers { peers::examine(handles, &names, resources).await } else { None };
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
    let mut checks = log_checks(handles, &status, &peers, names);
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
    let condition = handles.node.cluster().condition().await;
    let returns = condition.is_ok_and(|condition| condition.returns_unattended);
    let halt = handles.node.cluster().halted().await.ok().flatten();
    let (ok, finding) = match halt.filter(|halt| halt.is_damage()) {
        Some(halt) => (false, halt.to_string()),
        None => journal(handles, status, returns),
    };
    checks.push(check("journal", ok, finding));
    if let Some(external) = handles.node.cluster().external() {
        checks.push(crate::cluster::external::check(external));
    } else if status.in_cluster {
        checks.push(check("cluster", status.cut_off.is_empty(), voters(&status.cut_off)));
        if handles.running && status.stands_aside.is_none() {
            checks.push(quorum(handles, status, names).await);
        }
    } else if expects_cluster(handles) && status.stands_aside.is_none() {
        checks.push(outside_cluster(handles));
    }
    checks
}

fn outside_cluster(handles: &NodeHandles) -> CheckDoc {
    let is_etcd_member = handles.joining.as_ref().is_some_and(|joining| joining.is_etcd_member());
    let problem = match is_etcd_member {
        true => {
            "this member is no longer in a cluster, so it serves no clients. Replace it with an \
             empty data directory and `etcdctl member add`"
        }
        false => {
            "this node was started with --bootstrap, but is no longer in a cluster, so it has no \
             registry and runs no applications. Restart it without --bootstrap"
        }
    };
    let id = handles.node.id();
    CheckDoc::fail(
        "cluster",
        format!("{problem}, or run on a member: quorate cluster add {}", id.short()),
    )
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

fn expects_cluster(handles: &NodeHandles) -> bool {
    handles.joining.as_ref().is_some_and(|joining| joining.expects_cluster())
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

/// Suffix of the `peers` finding in a large mesh, where no node is connected to all others.
const LARGE_MESH_SUFFIX: &str = ", which is enough in a large mesh";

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
        Some(run) if run.outcome == "success" => (true, "succeeded on this node".to_owned()),
        Some(run) if run.outcome == "running" => (true, "is running".to_owned()),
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

/// Returns the finding for a node that wrote while its clock was ahead. Those entries' timestamps
/// block all writes until `from`.
fn refuses_until(from: WallTime) -> String {
    let when = utc(from.0);
    format!(
        "writes are refused until {when}: this node wrote while its clock was ahead, so other \
         nodes would hold back any later entry. To write sooner, move to a new data directory: \
         run `quorate export` here and `quorate import` there, or invite the new node"
    )
}

/// Checks that this node is an active member, so that it may write and other nodes accept its
/// writes.
fn membership(handles: &NodeHandles, status: &Status) -> (bool, &'static str) {
    let me = handles.node.id();
    let state = status.members.iter().find(|member| member.node == me).map(|m| m.state);
    // A node that was offline when it was removed learns of that only from its peers' disconnect
    // reasons.
    let is_removed = status.node.disconnected.contains_key(&report::REMOVED);
    match state {
        Some(State::Active) if is_removed => (
            false,
            "another member reports that this node was removed: no other node accepts its writes",
        ),
        Some(State::Active) => (true, "this node is a member"),
        Some(State::Removed) => (false, "this node was removed from the mesh"),
        Some(State::Mirror) => {
            (true, "this node is a mirror: it keeps the store but does not write to it")
        }
        Some(State::Forked) => (
            false,
            "this node's key was revoked, or its chain is forked (the key signed two entries with the \
             same sequence number), so it can no longer write: run `quorate key rotate`, and have \
             another member approve the new key",
        ),
        None => (
            false,
            "not a member yet: the store has not been received, or this node has not been invited",
        ),
    }
}

/// Checks that the data directory is current, so that the node can safely write. The finding gives
/// the remedy if it is not.
fn directory(status: &Status) -> (bool, String) {
    match &status.node.lost {
        Some(lost) => (false, lost_entries_message(lost)),
        None if status.suspect && !status.node.writable => {
            let finding = "the data directory is a copy, an old backup or damaged; writes are refused until \
                 every member has confirmed that no entries are missing. If no newer data exists: \
                 quorate doctor --trust-disk";
            (false, finding.into())
        }
        None => (true, "the record log is the same file that this node last wrote to".into()),
    }
}

/// Checks that the journal is current, so that the node can safely vote. The finding gives the
/// remedy if it is not.
fn journal(handles: &NodeHandles, status: &Status, returns: bool) -> (bool, String) {
    let next = match status.stands_aside {
        None => return (true, "this node's consensus state is intact".into()),
        Some(_) if handles.node.cluster().is_external() => {
            let finding = "may be an old copy: stop this node, and start it with an empty data directory. If no newer \
 data exists, run: quorate doctor --trust-disk";
            return (false, finding.into());
        }
        Some(SuspensionState::Unheard) if has_lost_journal(&handles.data) && !status.in_cluster => {
            let finding = "was lost, so this node does not vote. It fetches the journal again once all \
                 other voters run: start them. If it is in no cluster any more, run: quorate doctor --trust-disk";
            return (false, finding.into());
        }
        Some(SuspensionState::Unheard) if !status.in_cluster && !expects_cluster(handles) => {
            let finding = "may be an old copy, and records no cluster; if this node has since joined one, \
                 have a member remove it and add it again before the cluster relies on it";
            return (true, finding.into());
        }
        Some(SuspensionState::Unheard) => {
            "while it is running and connected to a leader, have a member remove it"
        }
        Some(SuspensionState::Member) => "have a member remove it",
        Some(SuspensionState::Removed) => "it has been removed: have a member add it again",
    };
    let me = handles.node.id();
    let id = me.short();
    let unattended = "that ends once a leader and all other voters have answered. If they do not: ";
    let unattended = if returns { unattended } else { "" };
    let finding = format!(
        "may be an old copy, so this node does not participate in its cluster; {unattended}{next} (on another \
         member: quorate cluster remove {id}, then quorate cluster add {id}). If no newer data \
         exists, run on this node: quorate doctor --trust-disk"
    );
    (false, finding)
}

/// Returns the finding about voters that cannot connect any more but still count towards the
/// quorum size.
fn voters(cut_off: &[NodeId]) -> String {
    let remove = |node: &NodeId| format!("quorate cluster remove {}", node.short());
    let remedies: Vec<String> = cut_off.iter().map(remove).collect();
    match cut_off.len() {
        0 => "every voter belongs to the mesh".into(),
        n => format!(
            "{n} of the voters were removed or have no valid key, but still count as voters, which puts \
             the quorum at risk. Unless you approve a new key: {}",
            remedies.join(", ")
        ),
    }
}

/// Checks a store's record log and peers. Reading the log is left to the scrubber.
fn log_checks(
    handles: &NodeHandles,
    status: &Status,
    peers: &[PeerStatus],
    names: &BTreeMap<String, String>,
) -> Vec<CheckDoc> {
    let mut checks = Vec::new();
    let mut check = |name: &str, ok: bool, finding: String| {
        checks.push(CheckDoc::new(name, ok, finding));
    };
    let node = &status.node;
    let records = node.next_position;
    let sound = status.corrupted == 0 || handles.node.is_repaired(status);
    check(
        "log",
        sound,
        match status.corrupted {
            0 => format!("all checksums are valid; records read: {records}"),
            n if sound => format!("{n} records were damaged; no entry is known to be missing now"),
            n => format!(
                "{n} of {records} records are damaged; they are fetched again from peers that have them"
            ),
        },
    );
    let (sound, finding) = directory(status);
    check("directory", sound, finding);
    let (member, finding) = membership(handles, status);
    check("membership", member, finding.into());
    if node.passed_over.is_some() {
        let finding = "this node was offline during the last pruning and was skipped; it has all retained \
             data, and its own writes are preserved";
        check("pruning", true, finding.into());
    }
    let forked = status.forks.len();
    check(
        "forks",
        forked == 0,
        match forked {
            0 => "no author has signed two entries with the same sequence number".into(),
            n => format!(
                "{n} authors have signed two entries with the same sequence number; see quorate status"
            ),
        },
    );
    let parked = node.parked;
    let (right, finding) = match status.writes_from {
        Some(from) => (false, refuses_until(from)),
        None => (clock_is_right(peers) && parked == 0, clock_finding(peers, parked)),
    };
    check("clock", right, finding);
    check(
        "waiting",
        node.gaps == 0,
        match (node.gaps, node.orphans) {
            (0, 0) => "no entry is waiting for a missing entry".into(),
            (gaps, waiting) => {
                format!("{waiting} entries are waiting for {gaps} gaps to be filled")
            }
        },
    );
    if handles.running {
        let (ok, finding) = connected(handles.node.id(), status, peers, names);
        check("peers", ok, finding);
        for mirror in awaited_mirrors(status, peers) {
            let id = mirror.short();
            let finding = format!(
                "writes wait for the mirror {id}, which is admitted to the store but not connected. \
                 If it is gone or does not have the store, run on another member: quorate remove {id}"
            );
            check("write fence", false, finding);
        }
    }
    checks
}

/// Returns the disconnected mirrors whose confirmation a write fence needs. No other check names a
/// mirror that this node does not use, or has forgotten with its disk.
fn awaited_mirrors(status: &Status, peers: &[PeerStatus]) -> Vec<NodeId> {
    let is_fenced = status.suspect && !status.node.writable;
    let is_open = |node: &NodeId| peers.iter().any(|peer| peer.open && peer.node == *node);
    let mirrors = status.members.iter().filter(|member| is_fenced && member.state == State::Mirror);
    mirrors.map(|member| member.node).filter(|node| !is_open(node)).take(MAX_LISTED).collect()
}

fn connected(
    me: NodeId,
    status: &Status,
    peers: &[PeerStatus],
    names: &BTreeMap<String, String>,
) -> (bool, String) {
    let others = status.members.iter().filter(|m| m.node != me && m.state == State::Active);
    let others: Vec<_> = others.map(|member| member.node).collect();
    let is_open = |node: &NodeId| peers.iter().any(|peer| peer.open && peer.node == *node);
    let (open, away): (Vec<NodeId>, Vec<NodeId>) = others.iter().copied().partition(is_open);
    let (open, others) = (open.len(), others.len());
    let enough = if open > 0 { LARGE_MESH_SUFFIX } else { "" };
    let rest = if status.node.large { enough.to_owned() } else { unreachable_suffix(&away, names) };
    (open > 0 || others == 0, format!("{open} of {others} other members are connected{rest}"))
}

/// Checks the cluster's quorum: fails if no majority is reachable or no leader answers, and warns
/// if any voter is unreachable.
async fn quorum(
    handles: &NodeHandles,
    status: &Status,
    names: &BTreeMap<String, String>,
) -> CheckDoc {
    let has_majority = status.voters.1 > status.voters.0 / 2;
    let has_leader = has_majority && crate::cluster::has_leader(handles, LEADER_TIMEOUT).await;
    let mut away = status.voters_away.clone();
    let mut learners_away = Vec::new();
    // The wait may have shown that more voters are unreachable.
    if let Ok(cluster) = handles.node.cluster().status().await {
        let members = report::cluster_members(handles, cluster).await;
        let silent = members.iter().filter(|it| it.seat != MemberRole::Learner && !it.reachable);
        away.extend(silent.map(|it| it.node).filter(|it| !status.voters_away.contains(it)));
        let silent = members.iter().filter(|it| it.seat == MemberRole::Learner && !it.reachable);
        learners_away.extend(silent.map(|it| it.node));
    }
    let voters = status.voters.0;
    let reached = voters.saturating_sub(away.len());
    let finding =
        format!("{reached} of {voters} voters are reachable{}", unreachable_suffix(&away, names));
    if reached <= voters / 2 {
        CheckDoc::fail("quorum", format!("{finding}; there is no quorum: quorate cluster status"))
    } else if !has_leader {
        let advice = "unless the network has just failed, a voter may be unable to vote: run `quorate doctor` on each. If an fsync or a round trip takes a second, raise `max_election_timeout`. On a slow network, upgrade any voter of version 0.1, whose timeout is fixed";
        CheckDoc::fail("quorum", format!("{finding}, but no leader answers; {advice}"))
    } else if reached < voters {
        let advice = "start each unreachable voter, or replace it (`quorate cluster remove`, `quorate cluster add`)";
        CheckDoc::warn("quorum", format!("{finding}: {advice}"))
    } else if !learners_away.is_empty() {
        let away = unreachable_suffix(&learners_away, names);
        let advice = "start each, or remove it with `quorate cluster remove`";
        CheckDoc::warn("quorum", format!("{finding}, but not every learner{away}: {advice}"))
    } else {
        CheckDoc::pass("quorum", finding)
    }
}

fn clock_is_right(peers: &[PeerStatus]) -> bool {
    peers.iter().all(|peer| peer.clock_offset_ms.is_none_or(|ms| ms.abs() < CLOCK_OFFSET_MS))
}

fn clock_finding(peers: &[PeerStatus], parked: usize) -> String {
    let far = peers.iter().filter_map(|peer| Some((peer.node, peer.clock_offset_ms?)));
    let far: Vec<String> = far
        .filter(|(_, ms)| ms.abs() >= CLOCK_OFFSET_MS)
        .map(|(node, ms)| {
            format!("{}'s clock differs from this node's by {} s", node.short(), ms / 1000)
        })
        .collect();
    match (far.is_empty(), parked) {
        (true, 0) if peers.is_empty() => "no peer is connected to compare it with".into(),
        (true, 0) => "agrees with the peers' clocks".into(),
        (true, n) => {
            format!("{n} entries with future timestamps are held back: some node's clock is wrong")
        }
        (false, _) => far.join(", "),
    }
}
