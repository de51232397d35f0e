//! Where the host names lead, for `dns status`, `status`, `doctor` and the metrics.

use std::net::IpAddr;

use quorate_app_host::registry::Registry;
use quorate_core::apps::values::Id;
use quorate_core::procedures::dns::{
    Misdirected, Presence, Records, Rules, Server, Site, Standing, host_names, look_up,
};
use quorate_runtime_tokio::node::cluster::{Cluster, ClusterError, Read, Status};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::setting::{self, Stored};
use super::site::RunningNode;
use crate::app::node_names;
use crate::app::status::NodeNames;
use crate::handles::NodeHandles;
use crate::protocol::CheckDoc;

/// Maximum number of host names in one sentence.
const MAX_NAMED: usize = 3;

/// The cluster's DNS provider, and its servers' addresses.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct DnsDoc {
    /// `cloudflare`, `hetzner`, `command`, or `unknown` if this node cannot read the secret. Absent without one.
    pub provider: Option<String>,
    /// The address that the provider moves between the servers.
    pub floating_ip: Option<IpAddr>,
    /// Whether the provider has the current addresses.
    pub is_published: bool,
    /// Why the latest attempt to publish them has failed.
    pub error: Option<String>,
    /// The node that publishes them.
    pub runner: Option<String>,
    /// The applications' host names.
    pub names: Vec<String>,
    /// The addresses to which the provider is to send visitors.
    pub addresses: Vec<IpAddr>,
    pub servers: Vec<DnsServerDoc>,
    /// The host names that lead to a server that is gone.
    pub misdirected: Vec<String>,
    /// What the provider has left alone.
    pub notes: Vec<String>,
    /// What needs attention, each with its remedy.
    pub warnings: Vec<String>,
}

/// A node with an ingress.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct DnsServerDoc {
    pub node: String,
    /// The addresses at which visitors reach it.
    pub addresses: Vec<IpAddr>,
    pub state: DnsServerState,
}

/// Whether visitors are sent to a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum DnsServerState {
    /// No provider is connected, or it has only just been.
    Unknown,
    Serving,
    /// It is down, or has not worked for long enough.
    Withdrawn,
    /// It has no address that may be published.
    NoAddress,
    /// It does not listen on the floating IP.
    NoFloatingIp,
}

impl DnsServerState {
    pub(crate) fn as_str(self) -> &'static str {
        match self {
            DnsServerState::Unknown => "-",
            DnsServerState::Serving => "serving",
            DnsServerState::Withdrawn => "withdrawn",
            DnsServerState::NoAddress => "has no public address",
            DnsServerState::NoFloatingIp => "lacks the floating IP",
        }
    }
}

/// Where the names' addresses come from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Lookups {
    /// From this node's last ones, which takes no time.
    Recorded,
    Fresh,
}

pub(crate) async fn describe(
    handles: &NodeHandles,
    cluster: &Cluster,
    read: Read,
    lookups: Lookups,
) -> Result<DnsDoc, ClusterError> {
    let stored = setting::load(&handles.node, cluster, read).await?;
    let records = Records::load(cluster, read).await?;
    let mut doc = DnsDoc::default();
    if matches!(stored, Stored::Absent) && records.ledger == Default::default() {
        return Ok(doc);
    }

    let names = node_names(handles).await.unwrap_or_default();
    let hosts = host_names(&Registry::new(cluster.clone()).heard().await?);
    doc.names = hosts.iter().cloned().collect();
    let server = |(node, server): (&Id, &Server)| DnsServerDoc {
        node: node.to_string(),
        addresses: server.addresses().to_vec(),
        state: DnsServerState::Unknown,
    };
    doc.servers = records.ledger.servers.iter().map(server).collect();

    match stored {
        Stored::Absent => {}
        Stored::Restored => doc.warnings.push(
            "the provider is that of the cluster whose backup was restored here, and is not used. If that cluster \
             is gone, run `quorate dns connect` with --replaces, and otherwise `quorate dns disconnect`"
                .to_owned(),
        ),
        Stored::Connected { connected_ms, setting } => {
            let provider = setting.as_ref().map(|it| &it.provider);
            doc.provider = Some(provider.map_or("unknown", |it| it.name()).to_owned());
            doc.floating_ip = provider.and_then(|it| it.floating_ip());
            if records.ledger.connected_ms == connected_ms {
                doc.add_publication(&records, &names);
            }
        }
    }

    let site = RunningNode { handles, ingress: None };
    let mut found = records.lookups.get(&Id(handles.node.id())).cloned().unwrap_or_default();
    if lookups == Lookups::Fresh {
        found = look_up(&site, &records.ledger, &hosts, &found).await;
    }
    doc.add_misdirected(&site, &names, found).await;
    Ok(doc)
}

fn state_of(server: &Server, rules: &Rules, is_fit: bool) -> DnsServerState {
    match server.standing {
        _ if !server.addresses().iter().any(|it| rules.allow(*it)) => DnsServerState::NoAddress,
        Standing::Serving => DnsServerState::Serving,
        Standing::Undecided => DnsServerState::Unknown,
        Standing::Withdrawn if is_fit => DnsServerState::Withdrawn,
        Standing::Withdrawn => DnsServerState::NoFloatingIp,
    }
}

fn listed(all: impl IntoIterator<Item = impl ToString>) -> String {
    let mut all = Vec::from_iter(all.into_iter().map(|it| it.to_string()));
    let more = all.len().saturating_sub(MAX_NAMED);
    all.truncate(MAX_NAMED);
    all.extend((more > 0).then(|| format!("{more} more")));
    all.join(", ")
}

impl DnsDoc {
    fn add_publication(&mut self, records: &Records, names: &NodeNames) {
        let Records { ledger, pulses, .. } = records;
        self.addresses = ledger.serving().into_iter().collect();
        self.is_published = ledger.published.is_some() && !self.addresses.is_empty();
        self.error.clone_from(&ledger.error);
        self.runner = ledger.runner.map(|it| it.to_string());
        self.notes.clone_from(&ledger.notes);

        for (doc, (node, server)) in self.servers.iter_mut().zip(&ledger.servers) {
            let is_fit = pulses.get(node).is_none_or(|it| it.is_fit);
            doc.state = state_of(server, &ledger.rules, is_fit);
            let name = names.node(node.0);
            self.warnings.extend(match (doc.state, self.floating_ip) {
                (DnsServerState::NoAddress, _) => Some(format!(
                    "{name} gets no visitors, because it knows no public address: run `quorate dns address {name} ADDRESS`"
                )),
                (DnsServerState::NoFloatingIp, Some(floating)) => Some(format!(
                    "{name} cannot take {floating}: add that address to its network settings, for now with \
                     `ip address add {floating} dev lo`"
                )),
                _ => None,
            });
        }

        let is_decided = ledger.servers.values().all(|it| it.standing != Standing::Undecided);
        if is_decided && self.addresses.is_empty() {
            let warning =
                "no server can take visitors, so nothing is changed: see `quorate dns status`";
            self.warnings.push(warning.to_owned());
        }
    }

    async fn add_misdirected(
        &mut self,
        site: &RunningNode<'_>,
        names: &NodeNames,
        mut found: Vec<Misdirected>,
    ) {
        found.sort_by_key(|it| it.address);
        for group in found.chunk_by(|a, b| a.address == b.address) {
            let Misdirected { address, node, .. } = group[0];
            let name = names.node(node.0);
            let fate = match site.presence(node).await {
                Presence::Unreachable => format!("{name}, which is unreachable"),
                // Its name has gone with it.
                Presence::Removed => "a server that was removed".to_owned(),
                // It has returned since the lookup.
                Presence::Up if self.servers.iter().any(|it| it.addresses.contains(&address)) => {
                    continue;
                }
                Presence::Up => format!("the former address of {name}"),
            };

            let remedy = match self.provider {
                Some(_) => "if that outlasts the record's TTL, see `quorate dns status`",
                None => "delete that DNS record, or leave this to `quorate dns connect`",
            };
            let hosts = listed(group.iter().map(|it| &it.name));
            let verb = if group.len() == 1 { "leads" } else { "lead" };
            self.warnings.push(format!("{hosts} still {verb} to {fate} ({address}): {remedy}"));
            self.misdirected.extend(group.iter().map(|it| it.name.clone()));
        }
        self.misdirected.sort();
        self.misdirected.dedup();
    }

    /// Returns one line about the provider, if there is one.
    pub(crate) fn summary(&self) -> Option<String> {
        let provider = self.provider.as_ref()?;
        let addresses = listed(&self.addresses);
        Some(match (&self.error, self.floating_ip) {
            (Some(error), _) => format!("{provider} is failing: {error}"),
            (_, None) if self.names.is_empty() => format!("{provider} has no host name to publish"),
            _ if !self.is_published => format!("{provider} has yet to be told the addresses"),
            (_, Some(floating)) => format!("{provider} keeps {floating} on one of {addresses}"),
            (_, None) => format!("{provider} sends visitors to {addresses}"),
        })
    }
}

/// Returns the state as this node's replica of the registry has it, which needs no quorum.
pub async fn current(handles: &NodeHandles) -> DnsDoc {
    let cluster = handles.node.cluster();
    // The check `registry` says why etcd cannot be used, and a read would wait for it.
    let is_usable = |status: Status| {
        status.cluster.is_some() && (status.has_leader() || !cluster.is_external())
    };
    if !handles.running || handles.first.is_some() || !cluster.status().await.is_ok_and(is_usable) {
        return DnsDoc::default();
    }
    Box::pin(describe(handles, &cluster, Read::Local, Lookups::Recorded)).await.unwrap_or_default()
}

/// The check `dns`. It fails while a change cannot be published.
pub(crate) async fn examine(handles: &NodeHandles) -> Option<CheckDoc> {
    let doc = current(handles).await;
    let advice = "it is tried again. To change the token or the command, run `quorate dns connect`";
    let failure = doc.summary().filter(|_| doc.error.is_some()).map(|it| format!("{it}; {advice}"));
    let problems = Vec::from_iter(failure.iter().chain(&doc.warnings).map(String::as_str));
    Some(match problems.join("; ") {
        finding if failure.is_some() && !doc.is_published => CheckDoc::fail("dns", finding),
        finding if !finding.is_empty() => CheckDoc::warn("dns", finding),
        _ => CheckDoc::pass("dns", doc.summary()?),
    })
}
