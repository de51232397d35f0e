//! When a node may start: the waves before its own are healthy, and its cluster can spare it.
//!
//! Within one rollout, the rollout order determines which node waits for which
//! ([`waves`](super::waves)). A second release may reach its quorum while the first is still
//! running on some nodes. The second has its own order, which alone would let a node start it while
//! another is still running the first. This node therefore also consults the reports of the
//! previous rollout: a node of its cluster that was allowed to start there, and has reported on
//! neither rollout, counts as busy.
//!
//! **Why the wait ends.** Most of those nodes have also learned of the newer release and switched
//! to it, and will never report on the older one. But no node starts the older release once it
//! knows of the newer. Within [`PROPAGATION_US`] of this node learning of the newer release, all
//! nodes have, so none starts the older one after that. By then this node also knows which of the
//! older rollout's waves had started. After the time for one more run and one restore, no node is
//! still busy with it.
//!
//! **Retries.** A node that failed has reported that it is finished, and others have proceeded.
//! When its operator requests a retry, the node goes last: after every other node of its cluster
//! that may have started. Nodes that are retried at the same time do not know of each other, so
//! operators must retry them one at a time.
//!
//! **Assumptions.** Unlike the limit within one rollout, this relies on three assumptions: the
//! other nodes learn of the newer release in that time, their timeouts are no longer than this
//! node's, and this node knew of the older release.

use alloc::vec::Vec;

use quorate_machine::{Cx, NodeId, Time};

use super::Quorum;
use super::reports::BATCH;
use super::signal::ProposalId;
use super::waves::Cluster;

/// Assumed time within which all nodes learn of a quorum, in microseconds. Transports are polled
/// every half minute.
const PROPAGATION_US: u64 = 60_000_000;

/// Whether a node may start a proposal now, must check again at a given time, or must wait for more
/// reports.
pub(super) enum StartDecision {
    Now,
    At(Time),
    NotYet,
}

impl Quorum {
    /// Decides whether this node may start the proposal.
    pub(super) fn start_decision(&mut self, cx: Cx, id: ProposalId) -> StartDecision {
        let Some(this) = self.rollouts.iter().position(|(of, _)| *of == id) else {
            return StartDecision::Now;
        };
        let last = self.kept.was_reported(id);
        let at_this = if last { self.busy_cluster_peers(cx, this) } else { 0 };
        let (now, policy, reports) = (cx.now, &self.config.policy, &self.rollouts[this].1);
        let limit = policy.at_a_time;
        bug!(one_more_at_a_time => let limit = limit + 1);
        let at_this = at_this.max(reports.unfinished_before_me());
        let well = reports.earlier_waves_are_healthy(policy);
        if reports.waves.my_wave() > 0 && policy.soak_us > 0 {
            let healthy = self.healthy_since.filter(|(of, _)| *of == id && well);
            let since = healthy.map_or(now, |(_, since)| since);
            self.healthy_since = well.then_some((id, since));
            let ripe = since.after_us(policy.soak_us);
            if well && ripe > now {
                return StartDecision::At(ripe);
            }
        }
        if !well || at_this >= limit {
            return StartDecision::NotYet;
        }
        let Some((propagated, over)) = self.previous_rollout_deadlines(id) else {
            return StartDecision::Now;
        };
        let until = if now < propagated { propagated } else { over };
        if now < until
            && at_this + self.busy_with_previous_rollout(cx, id, now >= propagated) >= limit
        {
            return StartDecision::At(until);
        }
        StartDecision::Now
    }

    /// Returns the nodes that this node is waiting for: those in earlier waves, or before it in its
    /// cluster, that have not reported success. Empty once this node has started.
    #[must_use]
    pub fn waits_for(&self, id: ProposalId) -> Vec<NodeId> {
        let rollout = self.rollouts.iter().find(|(of, _)| *of == id);
        let Some((_, reports)) = rollout.filter(|_| !self.kept.runs.contains_key(&id)) else {
            return Vec::new();
        };
        let (waves, policy) = (&reports.waves, &self.config.policy);
        let well = reports.earlier_waves_are_healthy(policy);
        let busy = reports.unfinished_before_me() >= policy.at_a_time;
        let is_before = |node: &NodeId, cluster: Cluster| {
            let order_key = waves.place(node);
            !well && waves.wave(&order_key) < waves.my_wave()
                || busy && waves.is_before_me(&order_key, cluster)
        };
        let others = self.config.nodes.iter().filter(|(node, _)| !self.kept.away.contains(*node));
        let before = others.filter(|(node, cluster)| is_before(node, **cluster));
        before.map(|(node, _)| *node).filter(|node| !reports.claims_success(node)).collect()
    }

    /// Returns whether a report from a node in `cluster` may unblock this node, even if it decides
    /// nothing within its own rollout.
    pub(super) fn may_unblock(&self, cx: Cx, cluster: Cluster) -> bool {
        let waits = |id| {
            let ends = self.previous_rollout_deadlines(id);
            !self.kept.is_running_or_done(id) && ends.is_some_and(|(_, over)| cx.now < over)
        };
        self.rollouts.len() > 1
            && self.config.nodes.get(&cx.me) == Some(&cluster)
            && self.quorate_since.is_some_and(|(id, _)| waits(id))
    }

    /// Returns the time after which no node starts an older release, and the time after which none
    /// is still running one.
    fn previous_rollout_deadlines(&self, id: ProposalId) -> Option<(Time, Time)> {
        let (_, since) = self.quorate_since.filter(|(of, _)| *of == id)?;
        let propagated = since.after_us(PROPAGATION_US);
        bug!(putting_back_takes_no_time =>
            return Some((propagated, propagated.after_us(self.config.timeout_us))));
        // Allow one timeout for the run and one for restoring the previous artifact.
        Some((propagated, propagated.after_us(2 * self.config.timeout_us)))
    }

    /// Returns the number of other nodes in this cluster that may be running the previous rollout.
    /// Excludes nodes that the current rollout's order already counts and, with `known_waves`,
    /// those in waves that had not started.
    fn busy_with_previous_rollout(&mut self, cx: Cx, id: ProposalId, known_waves: bool) -> u32 {
        let before = self.rollouts.iter().rposition(|(of, _)| *of != id);
        let this = self.rollouts.iter().position(|(of, _)| *of == id);
        let (Some(before), Some(this)) = (before, this) else { return 0 };
        let mut others = self.cluster_peers(cx);
        let waves = &self.rollouts[this].1.waves;
        others.retain(|node| !waves.is_before_me(&waves.place(node), waves.my_cluster()));
        self.leave_out_reported(this, &mut others);
        self.leave_out_reported(before, &mut others);
        if known_waves {
            self.leave_out_later_waves(before, &mut others);
        }
        u32::try_from(others.len()).unwrap_or(u32::MAX)
    }

    /// Returns the number of other nodes in this cluster that may be running a rollout, regardless
    /// of their position in its order.
    fn busy_cluster_peers(&mut self, cx: Cx, rollout: usize) -> u32 {
        let mut others = self.cluster_peers(cx);
        self.leave_out_reported(rollout, &mut others);
        self.leave_out_later_waves(rollout, &mut others);
        u32::try_from(others.len()).unwrap_or(u32::MAX)
    }

    /// Returns the other nodes of this node's cluster that are not away.
    fn cluster_peers(&self, cx: Cx) -> Vec<NodeId> {
        let nodes = &self.config.nodes;
        let mine = nodes.get(&cx.me);
        let mates = nodes.iter().filter(|(node, cluster)| {
            Some(*cluster) == mine && **node != cx.me && !self.kept.away.contains(*node)
        });
        mates.map(|(node, _)| *node).collect()
    }

    /// Removes from `nodes` those that have a verified report for the rollout.
    fn leave_out_reported(&mut self, rollout: usize, nodes: &mut Vec<NodeId>) {
        let reports = &mut self.rollouts[rollout].1;
        // These claims may still be unverified, because no decision has depended on them.
        let claims = nodes.iter().filter(|node| reports.report_of(node) == Some(false));
        let claims: Vec<NodeId> = claims.take(BATCH::get()).copied().collect();
        reports.check_each(&claims, self.config.verify, &mut self.refusals);
        nodes.retain(|node| reports.report_of(node) != Some(true));
    }

    /// Removes from `nodes` those whose wave cannot have started.
    fn leave_out_later_waves(&self, rollout: usize, nodes: &mut Vec<NodeId>) {
        if !nodes.is_empty() {
            let reports = &self.rollouts[rollout].1;
            let last = reports.last_begun_wave(&self.config.policy);
            nodes.retain(|node| reports.waves.wave(&reports.waves.place(node)) <= last);
        }
    }
}
