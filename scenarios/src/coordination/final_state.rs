//! Checks that a node's final state is exactly what a restart would rebuild.

use quorate_core::cluster::{Cluster, Record};
use quorate_core::machine::{Cx, Input, Machine, Recorded, discard};

use quorate_sim::{HostCx, System, View};

use super::committed_log::replayed;
use super::{ClusterNode, Coordination};
use crate::voters::same_log;

impl Coordination {
    /// Checks a member for leaked state once no request is pending.
    pub(super) fn at_rest(&self, node: usize, view: &View<'_, Self>) -> Result<(), String> {
        let Some(member) = view.machine(node) else { return Ok(()) };
        let cluster = &member.cluster;
        cluster.check_at_rest();
        let watchers = self.watchers.iter().filter(|one| one.node == node && one.watch.is_some());
        let (limit, watches) = (watchers.count() + member.watches(), cluster.status().watches);
        if watches > limit {
            return Err(format!(
                "ended watches must be released: node {node} has {watches} watches, expected at most {limit}"
            ));
        }
        would_restart(node, cluster, self.boot(node).cluster, view)
    }
}

/// Drops the journal's records before the last durable one that supersedes them.
pub(super) fn trim<S: System<Machine = ClusterNode>>(cx: &mut HostCx<'_, S>) {
    let durable = cx.view().durable(cx.node());
    let begins = |at: &u64| cx.read(*at).is_some_and(Record::begins);
    if let Some(last) = (0..durable).rev().find(begins) {
        let old: Vec<u64> = (0..last).filter(|at| cx.read(*at).is_some()).collect();
        old.into_iter().for_each(|at| cx.forget(at));
    }
}

/// Checks that the empty node `again` would equal `cluster` after replaying that node's journal.
pub(super) fn would_restart<S: System<Machine = ClusterNode>>(
    node: usize,
    cluster: &Cluster,
    mut again: Cluster,
    view: &View<'_, S>,
) -> Result<(), String> {
    view.log(node).iter().for_each(|(_, record)| again.restore(record.clone()));
    let (me, now, wall) = (view.id(node), view.monotonic(node), view.wall(node));
    again.handle(Cx { me, now, wall, entropy: 0 }, Input::Start, &mut discard());
    if again.id() != cluster.id() {
        return Err(format!(
            "a restart must preserve the node's cluster: node {node} would restart in cluster {:?}",
            again.id()
        ));
    }
    same_log(again.log(), cluster.log()).map_err(|what| format!("node {node}: {what}"))?;
    if cluster.log().is_blank() {
        return Ok(());
    }
    let registry = replayed(&again, cluster.log().commit());
    if registry != *cluster.registry() {
        return Err(format!(
            "a restart must preserve the registry: replaying the journal of node {node} gives different contents"
        ));
    }
    Ok(())
}

/// Checks that a node starts correctly if its journal is truncated at any record next to a
/// membership record, and starts again with the records that the first start writes.
pub(super) fn check_truncated_journals<S: System<Machine = ClusterNode>>(
    node: usize,
    fresh: &ClusterNode,
    view: &View<'_, S>,
) -> Result<(), String> {
    let cx = Cx { me: view.id(node), now: view.monotonic(node), wall: view.wall(node), entropy: 0 };
    let records: Vec<&Record> = view.log(node).iter().map(|(_, record)| record).collect();
    let mut restored = fresh.clone();
    for (nth, record) in records.iter().enumerate() {
        restored.restore((*record).clone());
        if records[nth.saturating_sub(1)..=nth].iter().all(|it| matches!(it, Record::Log(_))) {
            continue;
        }
        let mut first = restored.clone();
        let mut second = restored.clone();
        let written = Recorded::step(&mut first, cx, Input::Start).records;
        written.into_iter().for_each(|record| second.restore(record));
        second.handle(cx, Input::Start, &mut discard());
        let same = first.cluster.status() == second.cluster.status();
        let same = same.then_some(()).ok_or_else(|| format!("crash recovery must be idempotent: node {node} has a different status after a second restart"));
        let verdict = first.seen.verdict(node).and(second.seen.verdict(node)).and(same);
        verdict.map_err(|why| {
            format!("{why} (on a restart with the journal truncated after record {nth})")
        })?;
    }
    Ok(())
}

/// Returns whether the leader counts a node as a member. Only members must be idle, because a
/// removed node may not know of its removal.
pub(super) fn rests(leader: usize, node: usize, view: &View<'_, Coordination>) -> bool {
    let members = view.machine(leader).map(|leader| leader.cluster.log().members());
    members.is_some_and(|members| members.has(&view.id(node)))
}
