//! A member's repairs and timing, in `cluster status` and `quorate doctor`.

use std::collections::BTreeMap;

use quorate_app_host::registry::Registry;
use quorate_core::hooks::PARTING_PERCENT;
use quorate_core::machine::NodeId;
use quorate_runtime_tokio::node::cluster::{Condition, MemberRole, Repair, Role};
use quorate_units::format_millis_exact;

use crate::handles::NodeHandles;
use crate::peer_reports::ask_leader;
use crate::protocol::CheckDoc;
use crate::protocol::cluster::{ClusterDoc, ConsensusDoc, TimingDoc};

/// The longest random delay that a voter adds to its election timeout, in microseconds.
const STAGGER_US: u64 = 120_000;
/// The round trip from which a link is named, in microseconds.
const FAR_US: u64 = 50_000;
/// The round trips of an election, and of the renewal that follows it.
const ROUND_TRIPS: u64 = 4;
/// The part of a `ttl` for which a holder can wait for a leader. It renews after a third, leaves 10 %
/// for the clocks' drift, and begins to stop its program before that.
const WAITING_PERCENT: u64 = 100 - 34 - 10 - PARTING_PERCENT as u64;

pub(super) const NOT_REPLAYED: &str = "this node has had no leader since it started, so it cannot \
    show the registry, the applications or the services yet. They are on its disk: start the other voters";

/// Adds the repairs and the timing to a status.
pub(crate) fn annotate(doc: &mut ClusterDoc, condition: &Condition) {
    let Condition { election_timeout_us, heartbeat_us, round_trip_us, .. } = *condition;
    doc.timing = Some(TimingDoc { election_timeout_us, heartbeat_us, round_trip_us });
    doc.applied = Some(condition.applied_index);
    doc.repair = condition.repair.map(|repair| repair.as_str().to_owned());
    for (node, why) in &condition.stranded {
        let member = doc.members.iter_mut().find(|member| member.node == node.to_string());
        member.into_iter().for_each(|member| member.stranded = Some(why.as_str().to_owned()));
    }
}

/// Marks the members that only the leader knows to be stranded.
pub(crate) async fn add_leaders_view(doc: &mut ClusterDoc, handles: &NodeHandles) {
    let mut stranded = ask_leader(handles).await.unwrap_or_default();
    if doc.health == ConsensusDoc::Whole && !stranded.is_empty() {
        doc.health = ConsensusDoc::Degraded;
    }
    for member in &mut doc.members {
        member.stranded = member.stranded.take().or(stranded.remove(&member.node));
    }
}

/// Checks that every member can vote, and that the applications' leases outlast an election.
pub(crate) async fn examine(
    handles: &NodeHandles,
    names: &BTreeMap<String, String>,
) -> Vec<CheckDoc> {
    let Ok(condition) = handles.node.cluster().condition().await else { return Vec::new() };
    let replay = awaits_replay(handles).await.then(|| CheckDoc::warn("replay", NOT_REPLAYED));
    repairs(&condition, names)
        .into_iter()
        .chain(replay)
        .chain([timing(handles, &condition, names).await])
        .collect()
}

async fn awaits_replay(handles: &NodeHandles) -> bool {
    if handles.node.cluster().halted().await.is_ok_and(|halt| halt.is_some()) {
        return false;
    }
    let status = handles.node.cluster().volatile_status().await;
    status.is_ok_and(|it| it.awaits_replay() && it.leader.is_none() && it.role != Role::Witness)
}

pub(crate) fn repairs(condition: &Condition, names: &BTreeMap<String, String>) -> Option<CheckDoc> {
    let mut findings: Vec<String> = condition.repair.iter().map(ToString::to_string).collect();
    if condition.repair == Some(Repair::LostRecords) {
        findings.push(format!(
            "its log is intact up to entry {}. If no voter has the rest, restore a backup, or accept the \
             loss with `quorate doctor --trust-disk`: first on the voter with the most entries, then on \
             others until there is a leader",
            condition.last_index
        ));
    }
    if condition.is_snapshot_damaged {
        findings.push("a snapshot file is damaged, and is being written again".into());
    }
    findings.extend(condition.stranded.iter().map(
        |(node, why)| match names.get(&node.to_string()) {
            Some(name) => format!("{} {name} {why}", node.short()),
            None => format!("{} {why}", node.short()),
        },
    ));
    (!findings.is_empty()).then(|| CheckDoc::warn("members", findings.join("; ")))
}

/// Returns the voter to which this node has the longest round trip, if that explains the cluster's.
pub(crate) async fn farthest_voter(
    handles: &NodeHandles,
    round_trip_us: Option<u64>,
) -> Option<NodeId> {
    let round_trip_us = round_trip_us.filter(|it| *it >= FAR_US)?;
    let mut voters = handles.node.cluster().status().await.ok()?.members;
    voters.retain(|it| it.seat != MemberRole::Learner);
    let (mut peers, _) = handles.node.peers().await.ok()?;
    peers.retain(|peer| voters.iter().any(|it| it.node == peer.node));
    let farthest = peers.iter().max_by_key(|it| it.rtt_us)?;
    (farthest.rtt_us? >= round_trip_us / 4).then_some(farthest.node)
}

async fn timing(
    handles: &NodeHandles,
    condition: &Condition,
    names: &BTreeMap<String, String>,
) -> CheckDoc {
    let Condition { election_timeout_us, heartbeat_us, round_trip_us, .. } = *condition;
    let link = farthest_voter(handles, round_trip_us).await.map_or_else(String::new, |node| {
        format!(" to {}", names.get(&node.to_string()).cloned().unwrap_or(node.short().to_string()))
    });
    let measured = format!(
        "the election timeout is {}, at a round trip of {}{link}",
        format_millis_exact(election_timeout_us.div_ceil(1_000)),
        round_trip_us.map_or("unknown length".into(), |us| format_millis_exact(us.div_ceil(1_000)))
    );
    let outage_us =
        election_timeout_us + heartbeat_us + STAGGER_US + ROUND_TRIPS * round_trip_us.unwrap_or(0);
    let least_ms = (outage_us * 100 / WAITING_PERCENT).div_ceil(100_000) * 100;
    let view = Registry::new(handles.node.cluster()).heard().await.ok();
    let apps = view.iter().flat_map(|view| view.apps());
    let short = apps.filter(|(_, app)| app.runs() && app.definition.ttl.0 < least_ms);
    let short: Vec<String> = short.map(|(name, _)| name.to_string()).collect();
    if short.is_empty() {
        return CheckDoc::pass("timing", measured);
    }
    let finding = format!(
        "{measured}, so an election can outlast the `ttl` of {}: raise it to at least {}",
        short.join(", "),
        format_millis_exact(least_ms)
    );
    CheckDoc::warn("timing", finding)
}
