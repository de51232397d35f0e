//! Cluster-wide properties: leadership, lock ownership and applied state.

use bytes::Bytes;
use quorate_core::cluster::Role;
use quorate_core::machine::sorted::SortedMap;
use quorate_core::registry::{Query, Registry, Reply};
use quorate_sim::View;

use super::committed_log::replayed_onto;
use super::contender::Contender;
use super::{ClusterNode, Coordination};

/// With small messages, more uncommitted entries can take a second to commit.
const BACKLOG_ENTRIES: u64 = 32;

impl Coordination {
    /// Records and checks the entries that a node has applied since the last call.
    pub(super) fn learn(&mut self, node: usize, view: &View<'_, Self>) -> Result<(), String> {
        let Some(member) = view.machine(node) else { return Ok(()) };
        let registry = member.cluster.registry();
        // A witness's registry tracks only the revision. So does a former witness's, until its log
        // is replaced.
        if member.cluster.role() == Role::Witness || member.cluster.log().is_blank() {
            return Ok(());
        }
        let (mut seen, revision) = (self.seen[node], registry.revision());
        if revision == seen {
            return Ok(());
        }
        if revision < seen && !self.leaves.contains(&node) {
            return Err(format!(
                "a node's revision must never decrease: node {node} went from revision {seen} to {revision}"
            ));
        } else if revision < seen {
            seen = 0;
        }
        self.seen[node] = revision;
        let named = |reason| format!("node {node}: {reason}");
        // One step may commit more than the history retains.
        for upto in self.truth.upto..registry.oldest().saturating_sub(1) {
            let next = replayed_onto(self.truth.latest.clone(), &member.cluster, upto + 1);
            self.truth.learn(&next, upto).map_err(named)?;
        }
        self.truth.learn(registry, seen).map_err(named)?;
        self.agreed.learn(&member.cluster, &self.truth).map_err(named)?;
        if self.clocks_within_bound {
            check_holders(registry, view)?;
        }
        let leads = member.cluster.leads(view.monotonic(node)).is_some();
        // The entry that ends a lease waits behind any others.
        let log = member.cluster.log();
        let has_backlog = log.last().index > log.commit() + BACKLOG_ENTRIES;
        if self.prompt && leads && !has_backlog && revision.is_multiple_of(4) {
            self.ends(registry)?;
        }
        Ok(())
    }

    /// Returns the step checker's verdict on a node. If the only faults are crashes and partitions,
    /// also checks that a leader keeps the log's clock current.
    pub(super) fn check_steps(&self, node: usize, view: &View<'_, Self>) -> Result<(), String> {
        let Some(ClusterNode { seen, .. }) = view.machine(node) else { return Ok(()) };
        seen.verdict(node)?;
        let slow = seen.slow.as_ref().filter(|_| self.soon.is_some());
        slow.map_or(Ok(()), |why| Err(format!("node {node}: {why}")))
    }

    /// Checks that leases that are not renewed expire.
    fn ends(&mut self, registry: &Registry) -> Result<(), String> {
        let Ok(Reply::Leases { leases, .. }) =
            registry.query(&Query::Leases { after: 0, limit: 1_000 })
        else {
            return Ok(());
        };
        for view in leases {
            let since = *self.used.entry(view.lease).or_insert(self.led.0);
            let unused = self.led.0 - since;
            // A renewal may have been in flight for a third of the TTL.
            if unused > view.ttl_ms * 1_450 + 1_500_000 {
                return Err(format!(
                    "a lease that is not renewed must expire: {view:?} still exists after \
                     {unused} µs unused under a leader"
                ));
            }
        }
        Ok(())
    }

    pub(super) fn lead(&mut self, view: &View<'_, Self>) -> Result<(), String> {
        let leaders: Vec<usize> = leaders(view);
        let (now, (led, since, did)) = (view.now(), self.led);
        let led = if did { led + (now.0 - since.0) } else { led };
        self.led = (led, now, !leaders.is_empty());
        if self.clocks_within_bound && leaders.len() > 1 {
            return Err(format!("at most one node may lead at a time: found leaders {leaders:?}"));
        }
        if leaders.len() > 1 {
            view.mark("two lead");
        }
        if self.must_lead_at.first().is_some_and(|at| *at <= now) {
            self.must_lead_at.remove(0);
            // Two voters need a two-way link, and the partitioned one may be the only one that
            // knows of a third voter.
            let voters = view.machines().map(|(_, it)| it.cluster.log().members().voters.len());
            let are_two = voters.filter(|voters| *voters != 2).count() <= 1;
            if !(self.is_one_way && are_two) && leaders.is_empty() {
                return Err(
                    "a leader must be elected while a quorum is connected: found no leader"
                        .to_owned(),
                );
            }
        }
        Ok(())
    }
}

/// Checks that the leases and locks that holders rely on exist in a registry that has applied their
/// grants.
fn check_holders(registry: &Registry, view: &View<'_, Coordination>) -> Result<(), String> {
    for (node, contender) in contenders(view) {
        let now = view.monotonic(node);
        if let Some(lease) = contender.counts_on(now)
            && lease <= registry.revision()
            && registry.query(&Query::Lease { lease }).is_err()
        {
            return Err(format!(
                "a lease must not end while its holder considers it valid: node {node} relies on \
                 lease {lease}, which has ended in the registry"
            ));
        }
        if let Some((name, token)) = contender.holds(now)
            && token <= registry.revision()
        {
            let query = Query::Name { name: Bytes::copy_from_slice(name.as_bytes()) };
            let found = registry.query(&query);
            let holder = match &found {
                Ok(Reply::Name { name, .. }) => name.holder.as_ref(),
                _ => None,
            };
            if holder.is_none_or(|holder| holder.token != token) {
                return Err(format!(
                    "the registry must agree with a valid lock holder: node {node} holds lock \
                     {name} with fencing token {token}, but the registry has holder {holder:?}"
                ));
            }
        }
    }
    Ok(())
}

/// Checks that the leader is idle and that every member that stores data has the leader's state.
pub(super) fn all_equal(leader: usize, view: &View<'_, Coordination>) -> Result<(), String> {
    let Some(first) = view.machine(leader) else {
        return Err("the leader must be running at the end, but it is down".into());
    };
    let members = first.cluster.log().members();
    let registry = first.cluster.registry();
    if registry.leases() > 0 {
        return Err(format!(
            "all leases must have ended by the end of the run: found {} leases",
            registry.leases()
        ));
    }
    let aspires = registry.aspirants().iter().any(|node| members.learners.contains(node));
    if aspires || first.cluster.log().commit() < first.cluster.log().last().index {
        return Err("the cluster must be idle at the end: a learner's promotion is pending or an entry is uncommitted".to_owned());
    }
    for id in members.all().filter(|id| !members.witnesses.contains(id)) {
        let node = view
            .index(id)
            .ok_or("every member must be a simulated node: found an unknown node id")?;
        let member =
            view.machine(node).ok_or("every member must be running at the end: one is down")?;
        let (here, expected) = (member.cluster.registry().revision(), registry.revision());
        if here != expected {
            return Err(format!(
                "every member must catch up with the leader: expected revision {expected}, found \
                 revision {here} on node {node}"
            ));
        }
        if member.cluster.log().members() != members {
            return Err(format!(
                "every member must have the leader's membership: node {node} has a different one"
            ));
        }
        if member.cluster.registry() != registry {
            return Err(format!(
                "every member must have the leader's registry: node {node} has different contents at the same revision"
            ));
        }
    }
    Ok(())
}

/// Checks that every removed node has left the cluster.
pub(super) fn have_left(leader: usize, view: &View<'_, Coordination>) -> Result<(), String> {
    let members = view
        .machine(leader)
        .ok_or("the leader must be running at the end, but it is down")?
        .cluster
        .log()
        .members();
    let stays = |(node, ClusterNode { cluster, .. }): &(usize, &ClusterNode)| {
        !members.has(&view.id(*node)) && cluster.id().is_some() && cluster.stands_aside().is_none()
    };
    view.machines().find(stays).map_or(Ok(()), |(node, _)| {
        Err(format!(
            "a removed node must leave the cluster: node {node} still considers itself a member"
        ))
    })
}

pub(super) fn check_single_holder(view: &View<'_, Coordination>) -> Result<(), String> {
    let mut holders: SortedMap<&str, (usize, u64)> = SortedMap::new();
    for (node, contender) in contenders(view) {
        if let Some((name, token)) = contender.holds(view.monotonic(node))
            && let Some(other) = holders.insert(name, (node, token))
        {
            return Err(format!(
                "a lock must have at most one valid holder: lock {name} is held by (node, fencing \
                 token) {other:?} and {:?}",
                (node, token)
            ));
        }
    }
    Ok(())
}

/// Returns the nodes that consider themselves leader, each by its own clock.
pub(super) fn leaders(view: &View<'_, Coordination>) -> Vec<usize> {
    let leads = |(node, member): (usize, &ClusterNode)| {
        member.cluster.leads(view.monotonic(node)).map(|_| node)
    };
    view.machines().filter_map(leads).collect()
}

pub(super) fn contenders<'a>(
    view: &View<'a, Coordination>,
) -> impl Iterator<Item = (usize, &'a Contender)> {
    view.machines()
        .flat_map(|(node, member)| member.contenders.iter().map(move |contender| (node, contender)))
}
