//! What the procedures ask of a running node.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use nix::ifaddrs::getifaddrs;
use quorate_core::apps::values::Id;
use quorate_core::membership::State;
use quorate_core::procedures::dns::{Duty, Plan, Presence, Site};
use quorate_runtime_tokio::node::cluster::{ClusterError, Read};
use tokio::net::lookup_host;
use tokio::time::timeout;
use tracing::{debug, warn};

use super::provider::Provider;
use super::setting::{self, Stored};
use crate::handles::NodeHandles;

/// The time after which a lookup counts as unanswered.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(3);

pub(crate) struct RunningNode<'a> {
    pub(crate) handles: &'a NodeHandles,
    /// The address on which its ingress listens.
    pub(crate) ingress: Option<IpAddr>,
}

impl RunningNode<'_> {
    fn listens_on(&self, address: IpAddr) -> bool {
        let interfaces = getifaddrs().into_iter().flatten().filter_map(|it| it.address);
        let mut own = interfaces.filter_map(|it| {
            let v4 = it.as_sockaddr_in().map(|it| IpAddr::from(it.ip()));
            v4.or_else(|| it.as_sockaddr_in6().map(|it| IpAddr::from(it.ip())))
        });
        let covers = |ingress: IpAddr| {
            ingress == address
                || ingress.is_unspecified() && (ingress.is_ipv6() || address.is_ipv4())
        };
        self.ingress.is_some_and(covers) && own.any(|it| it == address)
    }
}

/// Returns whether another machine could reach a server at this address.
pub(crate) fn is_usable(address: &IpAddr) -> bool {
    !address.is_unspecified() && !address.is_loopback() && !address.is_multicast()
}

impl Site for RunningNode<'_> {
    type Provider = Provider;

    fn addresses(&self) -> Option<Vec<IpAddr>> {
        let advertised = self.handles.node.address().and_then(|it| it.parse::<SocketAddr>().ok());
        let candidates = [self.ingress?].into_iter().chain(advertised.map(|it| it.ip()));
        Some(Vec::from_iter(candidates.map(|it| it.to_canonical()).find(is_usable)))
    }

    async fn duty(&self, read: Read) -> Result<Option<Duty<Provider>>, ClusterError> {
        let node = &self.handles.node;
        let Stored::Connected { connected_ms, setting } =
            setting::load(node, &node.cluster(), read).await?
        else {
            return Ok(None);
        };

        let floating = setting.as_ref().and_then(|it| it.provider.floating_ip());
        let is_fit = floating.is_none_or(|it| self.listens_on(it));
        // Without `--apps`, a node's operator has not agreed that it runs the cluster's programs.
        let may_run = |provider: &Provider| {
            self.handles.apps.is_some() || !matches!(provider, Provider::Command { .. })
        };
        let provider =
            setting.filter(|it| may_run(&it.provider)).map(|it| (it.rules(), it.provider));
        Ok(Some(Duty { connected_ms, provider, is_fit }))
    }

    async fn publish(&self, provider: &Provider, plan: &Plan) -> Result<Vec<String>, String> {
        let result = provider.publish(plan).await;
        match &result {
            Ok(_) => debug!(addresses = ?plan.addresses, "published the servers' addresses"),
            Err(error) => {
                warn!(%error, provider = provider.name(), "cannot publish the servers' addresses");
            }
        }
        result
    }

    async fn presence(&self, Id(node): Id) -> Presence {
        if matches!(self.handles.node.standing(node).await, Ok(Some(State::Removed))) {
            return Presence::Removed;
        }
        // An external registry has no members.
        let cluster = self.handles.node.cluster();
        let members = cluster.status().await.map_or_default(|it| it.members);
        match members.iter().find(|it| it.node == node) {
            _ if cluster.is_external() || members.is_empty() => Presence::Up,
            Some(member) if member.reachable => Presence::Up,
            Some(_) => Presence::Unreachable,
            None => Presence::Removed,
        }
    }

    async fn resolve(&self, name: &str) -> Option<Vec<IpAddr>> {
        let found = timeout(LOOKUP_TIMEOUT, lookup_host((name, 0))).await.ok()?;
        Some(found.into_iter().flatten().map(|it| it.ip()).collect())
    }
}
