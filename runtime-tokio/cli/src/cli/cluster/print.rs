//! Human-readable output for cluster, registry and lock commands.

use std::io::{self, Write};

use crate::cli::output::Output;
use crate::cli::text::{KEY_COLUMN, size};
use quorate_control::protocol::Blob;
use quorate_control::protocol::cluster::{
    ChangeDoc, ClusterDoc, ClusterMemberDoc, HolderDoc, KeyDoc, MemberRoleDoc, OutcomeDoc,
};

use quorate_control::protocol::ranges::{EtcdDoc, ExternalDoc, UsageDoc};
use quorate_units::format_millis;

pub(super) use crate::cli::text::{line, short as short_id};

pub(super) fn keys(count: u64) -> String {
    format!("{count} {}", if count == 1 { "key" } else { "keys" })
}

fn describe_listener(etcd: &EtcdDoc) -> String {
    let EtcdDoc { url, connections, watches, .. } = etcd;
    let users = etcd.users.map_or_default(|count| format!(", users: {count}"));
    let problem = etcd.problem.as_ref().map_or_default(|it| format!("; {it}"));
    format!("{url}; connections: {connections}, watches: {watches}{users}{problem}")
}

pub(super) fn usage_rows(usage: &UsageDoc) -> [(&'static str, String); 3] {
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

/// Formats a key's revision, version and lease, which are printed separately from its raw value.
pub(super) fn key_metadata(item: &KeyDoc) -> String {
    let KeyDoc { mod_revision, version, lease, .. } = item;
    let lease = lease.map_or_default(|lease| format!(", attached to lease {lease}"));
    format!("revision {mod_revision}, version {version}{lease}")
}

pub(super) fn row(out: &mut Output, item: &KeyDoc) -> io::Result<()> {
    if out.shown() == 1 {
        writeln!(out, "{:<KEY_COLUMN$} {:>8} {:>7}  value", "key", "revision", "version")?;
    }
    let lease = item.lease.map_or_default(|lease| format!("  (lease {lease})"));
    let (key, value) = (line(&item.key), line(&item.value));
    let KeyDoc { mod_revision, version, .. } = item;
    writeln!(out, "{key:<KEY_COLUMN$} {mod_revision:>8} {version:>7}  {value}{lease}")
}

pub(super) fn outcome(out: &mut impl Write, result: &OutcomeDoc, depth: usize) -> io::Result<()> {
    write!(out, "{}", "  ".repeat(depth - 1))?;
    match result {
        OutcomeDoc::Txn { held, outcomes } => {
            writeln!(out, "  {}", if *held { "succeeded" } else { "conditions failed" })?;
            outcomes.iter().try_for_each(|nested| outcome(out, nested, depth + 1))
        }
        OutcomeDoc::Put { version } => writeln!(out, "  put, version {version}"),
        OutcomeDoc::Deleted { existed: true } => writeln!(out, "  deleted"),
        OutcomeDoc::Deleted { existed: false } => writeln!(out, "  delete: key not found"),
        OutcomeDoc::Got(None) => writeln!(out, "  get: key not found"),
        OutcomeDoc::Got(Some(item)) => {
            writeln!(
                out,
                "  got `{}` = `{}`, {}",
                line(&item.key),
                line(&item.value),
                key_metadata(item)
            )
        }
    }
}

pub(super) fn changed(out: &mut impl Write, change: &ChangeDoc) -> io::Result<()> {
    let mut one = |mark: char, revision: u64, key: &Blob, text: &str| {
        let row = format!("{mark} {revision:>8}  {:<KEY_COLUMN$} {text}", line(key));
        writeln!(out, "{}", row.trim_end())
    };
    match change {
        ChangeDoc::Now(item) => one(' ', item.mod_revision, &item.key, &line(&item.value)),
        ChangeDoc::Put { revision, item } => one('*', *revision, &item.key, &line(&item.value)),
        ChangeDoc::Deleted { revision, key } => one('-', *revision, key, ""),
        ChangeDoc::Name { revision, name, holder } => {
            one('*', *revision, name, &held_by(holder.as_ref()))
        }
        ChangeDoc::Live { from } => writeln!(out, "-- changes from revision {from} --"),
    }
}

pub(super) fn held_by(holder: Option<&HolderDoc>) -> String {
    match holder {
        None => "no holder".to_owned(),
        Some(HolderDoc { node, token, stepping_down, .. }) => {
            let stepping_down = if *stepping_down { ", asked to step down" } else { "" };
            format!("{} holds it, token {token}{stepping_down}", short_id(node))
        }
    }
}

pub(super) fn print_status(out: &mut impl Write, status: &ClusterDoc) -> io::Result<()> {
    let mut rows: Vec<(&str, String)> = Vec::new();
    let mut row = |name, text: String| rows.push((name, text));
    if status.role == "aside" {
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
                    short_id(member),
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
    row("role", status.role.clone());
    let leader = match &status.leader {
        Some(leader) => format!("{}, epoch {}", short_id(leader), status.epoch),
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

fn condition_rows(status: &ClusterDoc, mut row: impl FnMut(&'static str, String)) {
    // The verdict depends on more than consensus, so only `status` gives one.
    let consensus = match &*status.health {
        "whole" => "every member follows the leader",
        "degraded" => "a member is unreachable or behind: see quorate status",
        "leaderless" => "no leader: see quorate status",
        other => other,
    };
    row("consensus", consensus.to_owned());
    for (member, why) in status.members.iter().filter_map(|it| Some((it, it.stranded.as_ref()?))) {
        let why = why.replace("silent", "unreachable").replace('_', " ");
        row("", format!("{}: {why}", short_id(&member.node)));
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
            ("", format!("{}{note}", short_id(&member.node)))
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
    format!("{}  {seat:<16}  {}", short_id(&member.node), notes.join(", ")).trim_end().to_owned()
}

pub(super) fn table(out: &mut impl Write, rows: &[(&str, String)]) -> io::Result<()> {
    rows.iter().try_for_each(|(name, text)| writeln!(out, "{name:<13}{text}"))
}
