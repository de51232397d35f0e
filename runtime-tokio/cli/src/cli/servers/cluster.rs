//! The cluster that some servers belong to. A context is only one person's list of them, which a colleague's
//! command may have outdated, so the members are taken from the cluster itself.

use quorate_control::protocol::Failure;
use quorate_core::apps::values::Name;
use serde_json::Value as Json;

use super::machine::{Machine, in_parallel};
use crate::cli::remote::contexts::{Context, Contexts};

pub(super) struct Cluster {
    /// The member whose view counts.
    pub(super) witness: Machine,
    /// The machines that were probed, and have a running member.
    pub(super) members: Vec<Machine>,
}

impl Cluster {
    /// Returns the cluster of the first of `machines` that has a leader, or else of the first that has a cluster.
    pub(super) fn of(machines: &[Machine]) -> Option<Cluster> {
        let candidates = machines.iter().filter(|it| it.cluster_id().is_some());
        let witness = candidates.min_by_key(|it| it.cluster["leader"].is_null())?.clone();
        let mut cluster = Cluster { witness, members: Vec::new() };
        cluster.members = machines.iter().filter(|it| cluster.has(it)).cloned().collect();
        Some(cluster)
    }

    /// Probes the servers of a context, and saves the IDs of their nodes. Also returns those that have answered.
    pub(super) fn of_context(
        name: &Name,
        context: &Context,
    ) -> Result<(Cluster, Vec<Machine>), Failure> {
        let probed = in_parallel(&context.servers, |it| Machine::probe(&it.ssh));
        let why = probed.iter().find_map(|it| Some(format!(" ({})", it.as_ref().err()?)));
        let machines: Vec<Machine> = probed.into_iter().flatten().collect();
        let is_listed = |machine: &&Machine| {
            let listed = context.server(&machine.ssh).and_then(|it| it.node.as_deref());
            listed.is_none_or(|node| Some(node) == machine.node())
        };
        let listed: Vec<Machine> = machines.iter().filter(is_listed).cloned().collect();
        let cluster = Cluster::of(&listed).ok_or_else(|| {
            Failure::unreachable(format!(
                "no server of the context `{name}` has a running node{}: start one, or name a new cluster with `--context`",
                why.unwrap_or_default()
            ))
        })?;
        if context.servers.iter().any(|it| it.node.is_none()) {
            Contexts::update(|all| {
                for server in all.context.get_mut(name).into_iter().flat_map(|it| &mut it.servers) {
                    let member = cluster.members.iter().find(|it| it.ssh == server.ssh);
                    server.node =
                        server.node.take().or(member.and_then(Machine::node).map(str::to_owned));
                }
            })?;
        }
        Ok((cluster, machines))
    }

    pub(super) fn seats(&self) -> &[Json] {
        self.witness.cluster["members"].as_array().map_or(&[], Vec::as_slice)
    }

    pub(super) fn has_seat(&self, node: &str) -> bool {
        self.seats().iter().any(|it| it["node"] == node)
    }

    fn has(&self, machine: &Machine) -> bool {
        machine.cluster_id() == self.witness.cluster_id()
            && machine.node().is_some_and(|it| self.has_seat(it))
    }

    /// Returns whether a machine still runs a node that the cluster has removed, as after its return from the dead.
    pub(super) fn has_removed(&self, machine: &Machine) -> bool {
        let knows = !self.witness.cluster["leader"].is_null();
        knows && machine.cluster_id() == self.witness.cluster_id() && !self.has(machine)
    }

    /// Returns the members that were found on no machine.
    pub(super) fn unfound(&self) -> Vec<&str> {
        let nodes = self.seats().iter().filter_map(|it| it["node"].as_str());
        nodes.filter(|node| self.members.iter().all(|it| it.node() != Some(node))).collect()
    }

    /// Returns a member's name and address, as far as they are known.
    pub(super) fn describe(&self, node: &str) -> String {
        let mut all = self.witness.status["health"]["nodes"].as_array().into_iter().flatten();
        let known = all.find(|it| it["node"] == node).unwrap_or(&Json::Null);
        let name = known["name"].as_str().unwrap_or(&node[..node.len().min(10)]);
        known["address"].as_str().map_or(name.to_owned(), |address| format!("{name} at {address}"))
    }

    /// Returns what the cluster survives.
    pub(super) fn redundancy(&self, name: &Name) -> String {
        match self.seats().iter().filter(|it| it["seat"] != "learner").count() {
            1 => format!(
                "the cluster `{name}` has one server, so nothing survives its loss: `quorate setup` adds more"
            ),
            2 => format!(
                "the cluster `{name}` has two servers, and stops if either fails: `quorate setup` adds a third"
            ),
            count => format!(
                "the cluster `{name}` has {count} servers, and survives the loss of {}",
                count.saturating_sub(1) / 2
            ),
        }
    }
}
