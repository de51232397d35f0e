//! The text of the cluster's status.

use std::io::{self, Write};

use quorate_units::format_millis;

use crate::client::text::{short, size};
use crate::protocol::cluster::{
    ClusterDoc, ClusterMemberDoc, ConsensusDoc, MemberRoleDoc, RoleDoc,
};
use crate::protocol::ranges::{EtcdDoc, ExternalDoc, UsageDoc};

fn describe_listener(etcd: &EtcdDoc) -> String {
    let EtcdDoc { url, connections, watches, .. } = etcd;
    let users = etcd.users.map_or_default(|count| format!(", users: {count}"));
    let problem = etcd.problem.as_ref().map_or_default(|it| format!("; {it}"));
    format!("{url}; connections: {connections}, watches: {watches}{users}{problem}")
}

pub(in crate::operations) fn usage_rows(usage: &UsageDoc) -> [(&'static str, String); 3] {
    let (used, limit) = (size(usage.history_bytes), size(usage.history_limit_bytes));
    let age = format_millis(usage.history_limit_ms);
    let files = match usage.snapshot_files {
        0 => "in the journal".to_owned(),
        1 => format!("{} in 1 file", size(usage.snapshot_bytes)),
        files => format!("{} in {files} files", size(usage.snapshot_bytes)),
    };
    [
        ("quota", size(usage.quota_bytes)),
        ("history", format!("{used} of {limit}, kept for {age}")),
        ("snapshot", files),
    ]
}

pub(super) fn print_status(out: &mut impl Write, status: &ClusterDoc) -> io::Result<()> {
    let mut rows: Vec<(&str, String)> = Vec::new();
    let mut row = |name, text: String| rows.push((name, text));
    if status.role == RoleDoc::Aside {
        row(
            "aside",
            "the journal may be an old copy, so this node does not participate in consensus. See quorate doctor".into(),
        );
    }
    if let Some(reason) = &status.halted {
        row("halted", format!("{reason}. See quorate doctor"));
    }

    let Some(cluster) = &status.cluster else {
        row("node", status.node.clone());
        row(
            "cluster",
            match status.foreign_peers.first() {
                Some(member) => format!(
                    "none, but the mesh has one. To join it, run on {}: `quorate cluster add {}`, \
                     which needs a quorum there",
                    short(member),
                    status.node
                ),
                None => {
                    "none: have a cluster member add this node, or if the mesh has no cluster, \
                     create one with `quorate cluster init`"
                        .into()
                }
            },
        );
        return table(out, &rows);
    };
    row("cluster", cluster.clone());
    status.split.iter().for_each(|split| row("split", split.clone()));
    row("node", status.node.clone());
    row("role", role(status.role).to_owned());
    let leader = match &status.leader {
        Some(leader) => format!("{}, epoch {}", short(leader), status.epoch),
        None => format!("unknown; the last epoch was {}", status.epoch),
    };
    row("leader", leader);
    condition_rows(status, &mut row);
    let behind = status.commit.saturating_sub(status.applied.unwrap_or(status.revision));
    let behind = if behind > 0 { format!(", {behind} behind") } else { String::new() };
    row(
        "revision",
        match status.local {
            Some(local) => {
                format!("{} in this node's log, written in epoch {}", local.revision, local.epoch)
            }
            None => format!("{}{behind}", status.revision),
        },
    );
    let voters = status.members.iter().filter(|member| member.seat != MemberRoleDoc::Learner);
    let (voters, all) = (voters.count(), status.members.len());
    row("members", format!("{all} ({voters} voting, quorum {})", voters / 2 + 1));
    for member in &status.members {
        row("", member_row(status, member));
    }
    if let Some(local) = status.local {
        row("keys", format!("{}, {} in this node's log", local.keys, size(local.bytes)));
    } else {
        row("keys", format!("{}, {}", status.keys, size(status.bytes)));
        row("leases", status.leases.to_string());
        row("locks", status.names.to_string());
    }
    status.usage.iter().flat_map(usage_rows).for_each(|(name, text)| row(name, text));
    row("watches", format!("{} on this node", status.watches));
    status.etcd.iter().for_each(|etcd| row("etcd", describe_listener(etcd)));
    table(out, &rows)
}

fn role(role: RoleDoc) -> &'static str {
    match role {
        RoleDoc::Aside => "aside",
        RoleDoc::Outside => "outside",
        RoleDoc::Leader => "leader",
        RoleDoc::Follower => "follower",
        RoleDoc::Witness => "witness",
        RoleDoc::Learner => "learner",
    }
}

fn condition_rows(status: &ClusterDoc, mut row: impl FnMut(&'static str, String)) {
    // The verdict depends on more than consensus, so only `status` gives one.
    let consensus = match status.health {
        ConsensusDoc::Whole => "every member follows the leader",
        ConsensusDoc::Degraded => "a member is unreachable or behind: see quorate status",
        ConsensusDoc::Leaderless => "no leader: see quorate status",
        ConsensusDoc::Outside => "outside",
    };
    row("consensus", consensus.to_owned());
    for (member, why) in status.members.iter().filter_map(|it| Some((it, it.stranded.as_ref()?))) {
        let why = why.replace("silent", "unreachable").replace('_', " ");
        row("", format!("{}: {why}", short(&member.node)));
    }
    if let Some(repair) = &status.repair {
        row("repair", format!("{}. See quorate doctor", repair.replace('_', " ")));
    }
    if let Some(timing) = status.timing {
        let round_trip =
            timing.round_trip_us.map(|us| format!(", round trip {} ms", us.div_ceil(1_000)));
        let election_ms = timing.election_timeout_us / 1_000;
        row(
            "timing",
            format!("election timeout {election_ms} ms{}", round_trip.unwrap_or_default()),
        );
    }
    row("level", level(status));
}

/// Formats the status of a registry in etcd.
pub(super) fn external_rows(
    status: &ClusterDoc,
    external: &ExternalDoc,
) -> Vec<(&'static str, String)> {
    let health =
        external.outage().unwrap_or_else(|| format!("reachable through {}", external.member));
    let mut rows =
        vec![("registry", external.url.clone()), ("node", status.node.clone()), ("etcd", health)];
    if status.revision > 0 {
        rows.extend(status.cluster.clone().map(|id| ("cluster", id)));
        rows.extend([
            ("revision", status.revision.to_string()),
            ("members", status.members.len().to_string()),
        ]);
        rows.extend(status.members.iter().map(|member| {
            let note = match () {
                () if member.node == status.node => "  this node",
                () if !member.reachable => "  unreachable",
                () => "",
            };
            ("", format!("{}{note}", short(&member.node)))
        }));
        rows.extend([
            ("keys", format!("{}, {}", status.keys, size(status.bytes))),
            ("leases", status.leases.to_string()),
            ("locks", status.names.to_string()),
            ("watches", format!("{} on this node", status.watches)),
        ]);
    }
    rows
}

/// Formats the feature level and whether it is still to rise.
fn level(status: &ClusterDoc) -> String {
    let ClusterDoc { feature_level, supported_level, .. } = status;
    if feature_level >= supported_level {
        feature_level.to_string()
    } else {
        format!(
            "{feature_level}; rises to {supported_level} once every member is upgraded and running"
        )
    }
}

fn member_row(status: &ClusterDoc, member: &ClusterMemberDoc) -> String {
    let seat = match (member.seat, member.aspires) {
        (MemberRoleDoc::Voter, _) => "voter",
        (MemberRoleDoc::Witness, _) => "witness",
        (MemberRoleDoc::Learner, true) => "joining as voter",
        (MemberRoleDoc::Learner, false) => "learner",
    };
    let mut notes = Vec::new();
    if status.leader.as_deref() == Some(&member.node) {
        notes.push("leader".to_owned());
    }
    if let Some(matched) = member.matched.filter(|matched| *matched < status.last) {
        notes.push(format!("{} entries behind", status.last - matched));
    }
    if let Some(level) = member.supported_level.filter(|level| *level < status.supported_level) {
        notes.push(format!("supports level {level}"));
    }
    if member.node == status.node {
        notes.push("this node".to_owned());
    } else if member.cut_off {
        let why = if member.revoked {
            "no valid key: approve one, or run"
        } else {
            "removed from the mesh:"
        };
        notes.push(format!("{why} quorate cluster remove {:.10}", member.node));
    } else if !member.reachable {
        notes.push("unreachable".to_owned());
    }
    format!("{}  {seat:<16}  {}", short(&member.node), notes.join(", ")).trim_end().to_owned()
}

pub(in crate::operations) fn table(
    out: &mut impl Write,
    rows: &[(&str, String)],
) -> io::Result<()> {
    rows.iter().try_for_each(|(name, text)| writeln!(out, "{name:<13}{text}"))
}
