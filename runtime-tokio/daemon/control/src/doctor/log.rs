//! The checks of a store's record log, its membership and its peers.

use std::collections::BTreeMap;

use quorate_core::machine::{NodeId, WallTime};
use quorate_core::membership::State;
use quorate_core::node::PeerStatus;
use quorate_runtime_tokio::node::status::Status;

use super::{MAX_LISTED, unreachable_suffix};
use crate::date::utc;
use crate::failures::lost_entries_message;
use crate::handles::NodeHandles;
use crate::protocol::CheckDoc;
use crate::report;

/// Clock offset, in milliseconds, at which the `clock` check fails. Well below the offset at which
/// entries are parked.
const CLOCK_OFFSET_MS: i64 = 30_000;
/// Suffix of the `peers` finding in a large mesh, where no node is connected to all others.
const LARGE_MESH_SUFFIX: &str = ", which is enough in a large mesh";

/// Checks a store's record log and peers. Reading the log is left to the scrubber.
pub(super) fn examine(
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
