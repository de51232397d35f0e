//! Builds the status and peer documents from a node's state.

use std::collections::{BTreeMap, BTreeSet};

use quorate_core::detector;
use quorate_core::handshake::Reason;
use quorate_core::hash::Hash;
use quorate_core::machine::NodeId;
use quorate_core::membership::State;
use quorate_core::mux::Class;
use quorate_core::node::{Counters, Disconnect, PeerStatus};
use quorate_core::sigchain::Fork;
use quorate_core::sync::Outcome;
use quorate_runtime_tokio::Node;
use quorate_runtime_tokio::host::handle::{ConnectionMetrics, Metrics, Offence, Unreached};
use quorate_runtime_tokio::node::prune::Replaced;
use quorate_runtime_tokio::node::status::{Member, Status};

use super::backup_state::Backups;
use super::handles::NodeHandles;
use super::joining_state::Joining;
use super::protocol::{
    CarriedDoc, ClassDoc, ConnectionState, DeduplicationDoc, Failure, ForkDoc, HitsDoc,
    LongValuesDoc, MemberDoc, Membership, OrphansDoc, PeerDoc, ReplacedDoc, StatusDoc,
};
use super::scrub_state::Scrubber;

pub use super::app::overview::Overview;
pub use super::recorder::panic_capsule;

/// The disconnect reason from which a node learns that it was removed while it was offline.
pub(super) const REMOVED: Disconnect = Disconnect::RefusedBy(Reason::Removed);

/// The label for broken promises: the peer announced entries (IHAVE) and did not send them on
/// request.
pub const UNKEPT: &str = "tells of entries and does not send them";

pub fn status(handles: &NodeHandles, status: Status) -> StatusDoc {
    let no_quorum = no_quorum(handles, &status).filter(|_| handles.running);
    let corrupted = if handles.node.is_repaired(&status) { 0 } else { status.corrupted };
    let (node, host, me) = (status.node, status.host, handles.node.id());
    let traffic = host.peers.values().chain([&host.other_peers]);
    let (bytes_in, bytes_out) =
        traffic.fold((0, 0), |(i, o), traffic| (i + traffic.bytes_in, o + traffic.bytes_out));
    let membership = status.members.iter().find(|member| member.node == me);
    let backup = handles.backups.as_ref().map(Backups::status);
    StatusDoc {
        node: me.to_string(),
        version: env!("CARGO_PKG_VERSION").into(),
        data: handles.data.display().to_string(),
        running: handles.running,
        health: None,
        listens: handles.first.as_ref().unwrap_or(&handles.node).listens().map(Into::into),
        address: handles.node.address().map(Into::into),
        store: status.founding.map(|founding| founding.store().to_string()),
        founder: status.founding.map(|founding| founding.founder.to_string()),
        sealing: node.sealing.map(Into::into),
        standing: membership.map_or(Membership::NotYet, |member| state(member.state)),
        writable: node.writable,
        write_refusal: None,
        stores: Vec::new(),
        backup: backup.filter(|status| *status != Default::default()),
        scrub: handles.scrubber.as_ref().map(Scrubber::status),
        restoring: false,
        split: None,
        no_quorum,
        joining: handles.joining.as_ref().and_then(Joining::progress),
        flight_recorder_bytes: handles.node.recorder_limit(),
        panic_capsule: panic_capsule(handles).map(|file| file.display().to_string()),
        traces: super::traces::status(),
        suspect: status.suspect && !node.writable,
        awaits: node.awaits.iter().map(ToString::to_string).collect(),
        digest: status.digest.map(|digest| digest.to_string()),
        passed_over_ms: node.passed_over.map(|at| at.0),
        entries: node.held,
        replaced: status.replaced.map(|of| replaced(&handles.node, of)),
        slots: status.slots as u64,
        long_values: long_values(&handles.node),
        key: None,
        proof_tree: super::proof::status(handles),
        mounts: super::mounts::list(&handles.data),
        members: status.members.iter().map(member).collect(),
        links: host.links.len() as u64,
        large: node.large,
        forks: status.forks.iter().map(fork).collect(),
        gaps: node.gaps as u64,
        orphans: OrphansDoc {
            waiting: node.orphans as u64,
            bytes: node.orphan_bytes as u64,
            parked: node.parked as u64,
            expired: node.orphans_dropped.0,
            evicted: node.orphans_dropped.1,
        },
        refused: by_name(&node.refused),
        reaches_nobody: membership.is_some_and(|me| me.state == State::Active)
            && node.disconnected.contains_key(&REMOVED),
        disconnected: by_name(&node.disconnected),
        closed: by_name(&host.closed),
        transfers_stalled: node.transfers_stalled,
        deduplication: None,
        watches: node.watches as u64,
        log_records: node.next_position,
        commits: host.commits,
        corrupted,
        bytes_in,
        bytes_out,
    }
}

pub(super) fn deduplication(counters: &Counters) -> DeduplicationDoc {
    DeduplicationDoc {
        blob_parts: HitsDoc {
            hits: counters.shared_blob_parts,
            lookups: counters.requested_blob_parts,
        },
        cluster_requests: HitsDoc {
            hits: counters.duplicate_cluster_requests,
            lookups: counters.checked_cluster_requests,
        },
    }
}

fn no_quorum(handles: &NodeHandles, status: &Status) -> Option<String> {
    if let Some(external) = handles.node.cluster().external() {
        return crate::cluster::external::describe(external).outage();
    }
    let (voters, reached) = status.voters;
    (status.in_cluster && reached <= voters / 2).then(|| {
        format!(
            "no quorum: {reached} of {voters} voters are reachable, so the registry, locks and \
             singletons are unavailable. See `quorate cluster status`"
        )
    })
}

fn member(member: &Member) -> MemberDoc {
    MemberDoc {
        node: member.node.to_string(),
        state: state(member.state),
        invited_by: member.invited_by.to_string(),
        entries: member.height,
    }
}

fn fork((fork, proof): &(Fork, Hash)) -> ForkDoc {
    ForkDoc {
        author: fork.author.to_string(),
        seq: fork.seq,
        hashes: [fork.hashes.0.to_string(), fork.hashes.1.to_string()],
        proof: proof.to_string(),
    }
}

fn by_name(counts: &BTreeMap<impl ToString, u64>) -> BTreeMap<String, u64> {
    counts.iter().map(|(why, count)| (why.to_string(), *count)).collect()
}

/// Describes the superseded entries that pruning would free.
pub(super) fn replaced(node: &Node, Replaced { entries, bytes }: Replaced) -> ReplacedDoc {
    let kept_ms = node.keeps_history().map(|time| time.as_millis() as u64);
    ReplacedDoc { entries, bytes, kept_ms }
}

fn state(state: State) -> Membership {
    match state {
        State::Active => Membership::Active,
        State::Removed => Membership::Removed,
        State::Forked => Membership::Forked,
        State::Mirror => Membership::Mirror,
    }
}

/// Returns the status of every peer, of every other node that was refused or has misbehaved, and of
/// every configured address that leads to no known node.
pub(super) async fn peers(node: &Node) -> Result<Vec<PeerDoc>, Failure> {
    let (peers, metrics) = node.peers().await?;
    let disconnects = node.let_go().await?.into_iter().collect();
    Ok(describe_peers(peers, &disconnects, &metrics))
}

fn describe_peers(
    peers: Vec<PeerStatus>,
    disconnects: &BTreeMap<NodeId, Disconnect>,
    metrics: &Metrics,
) -> Vec<PeerDoc> {
    let mut known: BTreeSet<NodeId> = peers.iter().map(|peer| peer.node).collect();
    let nobody = |one: &&Unreached| one.node.is_none_or(|node| !known.contains(&node));
    let nobody: Vec<&Unreached> = metrics.unreached.iter().filter(nobody).collect();
    known.extend(nobody.iter().filter_map(|one| one.node));
    let is_refusal = |why: &Disconnect| {
        matches!(
            why,
            Disconnect::Refused(_)
                | Disconnect::RefusedBy(Reason::Removed)
                | Disconnect::Malformed
                | Disconnect::Refusals(_)
        )
    };
    let refused = disconnects.iter().filter(|(_, why)| is_refusal(why)).map(|(node, _)| *node);
    let offenders = metrics.connections.iter().filter(|(_, it)| it.offences != [0; 3]);
    let others: BTreeSet<NodeId> = refused.chain(offenders.map(|(node, _)| *node)).collect();
    let others =
        others.difference(&known).map(|node| former_peer(*node, disconnects.get(node), metrics));
    let peers = peers.into_iter().map(|one| {
        let why = disconnects.get(&one.node);
        peer(one, why, metrics)
    });
    peers.chain(others).chain(nobody.into_iter().map(unreached)).collect()
}

/// Describes a configured address at which no known node has responded.
fn unreached(one: &Unreached) -> PeerDoc {
    PeerDoc {
        node: one.node.map_or_default(|node| node.to_string()),
        state: ConnectionState::Away,
        address: Some(one.addr.clone()),
        error: Some(one.error.clone()),
        ..PeerDoc::default()
    }
}

/// Describes a node that is no longer a peer but was refused or has misbehaved.
fn former_peer(node: NodeId, why: Option<&Disconnect>, metrics: &Metrics) -> PeerDoc {
    let connection = metrics.connections.get(&node).copied().unwrap_or_default();
    PeerDoc {
        node: node.to_string(),
        state: ConnectionState::Away,
        carried: carried(&connection),
        error: why.map(ToString::to_string),
        offences: offences(&connection, 0),
        ..PeerDoc::default()
    }
}

fn offences(connection: &ConnectionMetrics, unkept: u64) -> BTreeMap<String, u64> {
    let counted = Offence::ALL.map(Offence::as_str).into_iter().zip(connection.offences);
    let all = counted.chain([(UNKEPT, unkept)]).filter(|(_, times)| *times > 0);
    all.map(|(what, times)| (what.to_owned(), times)).collect()
}

/// Returns the cluster's members, of which those that the mesh finds silent are unreachable too. A follower
/// expects no messages from another one, so the cluster would notice that only when the connection closes.
pub(crate) async fn cluster_members(
    handles: &NodeHandles,
    mut cluster: quorate_core::cluster::Status,
) -> Vec<quorate_core::cluster::MemberStatus> {
    let peers = handles.node.peers().await.map_or_default(|(peers, _)| peers);
    for member in &mut cluster.members {
        let is_silent = |peer: &PeerStatus| {
            peer.node == member.node && peer.health == Some(detector::Status::Suspect)
        };
        member.reachable &= !peers.iter().any(is_silent);
    }
    cluster.members
}

fn peer(peer: PeerStatus, disconnect: Option<&Disconnect>, metrics: &Metrics) -> PeerDoc {
    let state = match (peer.open, peer.health) {
        (true, Some(detector::Status::Suspect)) => ConnectionState::Silent,
        (true, _) => ConnectionState::Open,
        (false, _) if metrics.links.contains_key(&peer.node) => ConnectionState::Greeting,
        (false, _) => ConnectionState::Away,
    };
    let last_sync =
        peer.sync.as_ref().and_then(|sync| sync.last).map(|(outcome, _)| match outcome {
            Outcome::Same => "same".to_owned(),
            Outcome::Differed => "differed".to_owned(),
            Outcome::Failed(reason) => reason.to_string(),
        });
    let count = |of: fn(&quorate_core::sync::Status) -> u64| peer.sync.as_ref().map_or(0, of);
    let failed = metrics.unreached.iter().find(|one| one.node == Some(peer.node) && !peer.open);
    let traffic = metrics.peers.get(&peer.node).copied().unwrap_or_default();
    let connection = metrics.connections.get(&peer.node).copied().unwrap_or_default();
    let failed = failed.map(|one| format!("{}: {}", one.addr, one.error));
    PeerDoc {
        node: peer.node.to_string(),
        state,
        address: peer.address.clone(),
        rtt_us: peer.rtt_us,
        clock_offset_ms: peer.clock_offset_ms,
        protocol: peer.version,
        backlog_chains: peer.backlog as u64,
        last_sync,
        syncs_same: count(|sync| sync.same),
        syncs_differed: count(|sync| sync.differed),
        syncs_failed: count(|sync| sync.failed),
        bytes_in: traffic.bytes_in,
        bytes_out: traffic.bytes_out,
        carried: carried(&connection),
        error: failed.or(disconnect.map(ToString::to_string)),
        trees_in: peer.news.parent_of as u64,
        trees_out: peer.news.child_of as u64,
        offences: offences(&connection, peer.news.unkept),
        relay: metrics.links.get(&peer.node).and_then(|link| Some(link.relay?.to_string())),
    }
}

fn carried(connection: &ConnectionMetrics) -> CarriedDoc {
    let ConnectionMetrics { sent, received, dropped, streams, reused, .. } = connection;
    let class = |class: Class| {
        let n = class as usize;
        ClassDoc { bytes_in: received[n], bytes_out: sent[n], dropped: dropped[n] }
    };
    CarriedDoc {
        control: class(Class::Control),
        updates: class(Class::Updates),
        bulk: class(Class::Bulk),
        streams: *streams,
        reused: *reused,
    }
}

/// Returns the node's blob statistics, or `None` if it has no blobs.
pub(super) fn long_values(node: &Node) -> Option<LongValuesDoc> {
    let blob_store = node.blob_store()?;
    let ((here, bytes), elsewhere) = (blob_store.total(), blob_store.lacking());
    let (here, nowhere) = (here as u64, blob_store.in_vain());
    (here + elsewhere > 0).then_some(LongValuesDoc { here, bytes, elsewhere, nowhere })
}
