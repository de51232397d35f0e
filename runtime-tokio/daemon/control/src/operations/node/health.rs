//! Gathers the [health](crate::protocol::health) that `status` and the web page show. Its verdict is
//! the sum of the checks of `doctor`, so the three cannot disagree.

use std::collections::BTreeMap;

use quorate_core::apps::record::State;
use quorate_core::apps::service::State as ServiceState;
use quorate_core::apps::service::catalog::Filter;
use quorate_runtime_tokio::node::cluster::{self, MemberRole};

use crate::doctor::peers::{Resources, own_resources};
use crate::handles::NodeHandles;
use crate::protocol::app::{AppDoc, AppState, NodeDoc};
use crate::protocol::health::{
    AppHealthDoc, HealthDoc, NodeHealthDoc, NodeRole, NodeState, QuorumDoc, Verdict,
};
use crate::protocol::{
    CheckDoc, ConnectionState, Failure, MemberDoc, Membership, PeerDoc, StatusDoc,
};
use crate::report::{self, Overview};
use crate::{doctor, names, notifications};

/// The data from which each node's health is derived.
struct Sources<'a> {
    status: &'a StatusDoc,
    peers: BTreeMap<&'a str, &'a PeerDoc>,
    aliases: BTreeMap<String, String>,
    cluster: Option<cluster::Status>,
    overview: &'a Overview,
    resources: Resources,
}

pub(super) async fn assess(
    handles: &NodeHandles,
    status: &StatusDoc,
) -> Result<HealthDoc, Failure> {
    // A node that cannot be examined is when its status is needed most.
    let unexamined = |failure: Failure| vec![CheckDoc::fail("doctor", failure.message)];
    let mut resources = Resources::default();
    resources.usage.insert(status.node.clone(), own_resources(handles));
    let mut problems =
        doctor::checks(handles, false, &mut resources).await.unwrap_or_else(unexamined);
    problems.retain(|check| !check.ok || check.warning);
    problems.sort_by_key(|check| check.ok);
    let mut peers = report::peers(&handles.node).await?;
    // Why an earlier connection ended says nothing about a node that is up.
    peers
        .iter_mut()
        .filter(|peer| peer.state == ConnectionState::Open)
        .for_each(|peer| peer.error = None);
    let cluster = handles.node.cluster();
    let overview = Overview::read(handles).await;
    let sources = Sources {
        status,
        peers: peers.iter().map(|peer| (peer.node.as_str(), peer)).collect(),
        aliases: names::all(handles.first.as_ref().unwrap_or(&handles.node)).await?,
        cluster: cluster
            .status()
            .await
            .ok()
            .filter(|it| it.cluster.is_some() && !cluster.is_external()),
        overview: &overview,
        resources,
    };
    let mut nodes: Vec<NodeHealthDoc> = status.members.iter().map(|it| sources.node(it)).collect();
    nodes.sort_by_key(|it| {
        (
            it.node != status.node,
            it.state != NodeState::Unreachable,
            it.state == NodeState::Removed,
            it.name.clone(),
        )
    });
    let quorum = sources.cluster.as_ref().map(|cluster| {
        let voters = cluster.members.iter().filter(|member| member.seat != MemberRole::Learner);
        let is_up = |voter: &&quorate_core::cluster::MemberStatus| {
            let id = voter.node.to_string();
            let is_silent =
                |it: &NodeHealthDoc| it.node == id && it.state == NodeState::Unreachable;
            voter.reachable
                && !nodes.iter().any(is_silent)
                && !sources.resources.cannot_vote.contains_key(&id)
        };
        QuorumDoc {
            voters: voters.clone().count() as u64,
            up: voters.filter(is_up).count() as u64,
            leader: cluster.leader.map(|leader| leader.to_string()),
        }
    });
    let mut addresses = addresses(handles);
    let app = |(app, _): &(AppDoc, _)| {
        let mut services = addresses.remove(&app.name).unwrap_or_default();
        services.sort();
        services.dedup();
        describe_app(app, [app.deployment.urls.clone(), services].concat(), overview.is_current)
    };
    let apps = overview.apps.iter().map(app).collect();
    let mirror_backup = crate::mirror::backup::describe_last(handles).await;
    let backups = crate::backup::coverage::status(handles).await;
    let verdict = Verdict::of(&problems);
    let webhooks = notifications::status(handles).await.into_iter().map(|it| it.name).collect();
    let dns = crate::dns::status::current(handles).await.summary();
    let health =
        HealthDoc { verdict, problems, nodes, quorum, apps, mirror_backup, backups, webhooks, dns };
    Ok(crate::redaction::filter(health))
}

/// Returns the health of a node that has run before. It knows nothing of the others' states.
pub(super) fn of_stopped_node(handles: &NodeHandles) -> Option<HealthDoc> {
    let problems = vec![doctor::stopped(handles)?];
    let verdict = Verdict::of(&problems);
    Some(HealthDoc {
        verdict,
        problems,
        nodes: Vec::new(),
        quorum: None,
        apps: Vec::new(),
        mirror_backup: None,
        backups: None,
        webhooks: Vec::new(),
        dns: None,
    })
}

impl Sources<'_> {
    fn node(&self, member: &MemberDoc) -> NodeHealthDoc {
        let id = member.node.as_str();
        let peer = self.peers.get(id).copied();
        let mut seats = self.cluster.iter().flat_map(|cluster| &cluster.members);
        let seat = seats.find(|seat| seat.node.to_string() == id);
        let is_me = id == self.status.node;
        let state = match node_state(member.state, peer.map(|it| it.state), self.status.large) {
            NodeState::Unreachable | NodeState::Unknown if is_me => NodeState::Up,
            // The cluster notices a silent member sooner than the mesh does.
            NodeState::Up if seat.is_some_and(|seat| !seat.reachable) => NodeState::Unreachable,
            state => state,
        };
        let role = match seat.map(|seat| (seat.node, seat.seat)) {
            Some((node, _)) if self.cluster.as_ref().is_some_and(|it| it.leader == Some(node)) => {
                Some(NodeRole::Leader)
            }
            Some((_, MemberRole::Voter)) => Some(NodeRole::Voter),
            Some((_, MemberRole::Witness)) => Some(NodeRole::Witness),
            Some((_, MemberRole::Learner)) => Some(NodeRole::Learner),
            None => (member.state == Membership::Mirror).then_some(NodeRole::Mirror),
        };
        let address =
            if is_me { &self.status.address } else { peer.map_or(&None, |it| &it.address) };
        let scheduled = self.overview.nodes.iter().find(|doc| doc.node == id);
        let current = scheduled.filter(|_| self.overview.is_current);
        let mut remarks = peer.map_or_default(PeerDoc::remarks);
        remarks.extend(self.resources.cannot_vote.get(id).map(|why| (*why).to_owned()));
        NodeHealthDoc {
            node: id.to_owned(),
            name: self.aliases.get(id).cloned(),
            state,
            role,
            // A secondary store's address has a suffix after the port.
            address: address.as_ref().and_then(|it| it.split('/').next()).map(String::from),
            round_trip_us: peer.and_then(|peer| peer.rtt_us).filter(|_| state == NodeState::Up),
            clock_offset_ms: peer.and_then(|peer| peer.clock_offset_ms),
            restriction: scheduled.and_then(NodeDoc::restriction),
            labels: scheduled.iter().flat_map(|doc| &doc.labels).map(ToString::to_string).collect(),
            apps: current.map_or_default(|doc| doc.apps.clone()),
            resources: self.resources.usage.get(id).copied(),
            remarks,
        }
    }
}

/// `connection` is the state of the node's connection, if it has had one.
fn node_state(
    membership: Membership,
    connection: Option<ConnectionState>,
    is_large_mesh: bool,
) -> NodeState {
    match membership {
        Membership::Removed => NodeState::Removed,
        Membership::Forked => NodeState::Forked,
        Membership::Revoked => NodeState::Revoked,
        Membership::Active | Membership::Mirror | Membership::NotYet => match connection {
            Some(connection) => connection.node_state(),
            None if is_large_mesh => NodeState::Unknown,
            None => NodeState::Unreachable,
        },
    }
}

/// Returns the addresses of the services that pass their checks, by application.
fn addresses(handles: &NodeHandles) -> BTreeMap<String, Vec<String>> {
    let mut all = BTreeMap::<String, Vec<String>>::new();
    let Some(known) = handles.services.as_ref().map(|services| services.known()) else {
        return all;
    };
    let Some(catalog) = &*known.borrow() else { return all };
    for instance in catalog.find(&Filter::default()).map(|found| found.instance) {
        if let Some(app) =
            instance.app.as_ref().filter(|_| instance.state != ServiceState::Critical)
        {
            let (open, close) = if instance.address.contains(':') { ("[", "]") } else { ("", "") };
            let address = format!("{open}{}{close}:{}", instance.address, instance.service.port);
            all.entry(app.to_string()).or_default().push(address);
        }
    }
    all
}

fn describe_app(app: &AppDoc, addresses: Vec<String>, is_current: bool) -> AppHealthDoc {
    let ready = app.instances.iter().filter(|it| is_current && it.state == State::Ready);
    AppHealthDoc {
        name: app.name.clone(),
        state: if is_current { app.state } else { AppState::Unknown },
        ready: if is_current { app.ready } else { 0 },
        wanted: app.wanted,
        nodes: ready.map(|instance| instance.node.clone()).collect(),
        addresses: if is_current { addresses } else { Vec::new() },
    }
}
