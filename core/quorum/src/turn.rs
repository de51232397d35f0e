//! Whose turn it is: a node begins when the waves before its own are well and its cluster can spare it.
//!
//! Within one rollout the order of the places says who waits for whom ([`waves`](super::waves)). A
//! second release may have its quorum while the first still runs on some nodes; it has an order of its
//! own, which alone would let a node begin it beside one that is at the first. So this node also looks
//! into its books on the rollout before: whoever of its cluster was let go there, and has reported
//! neither on that one nor on this, counts as one of those who are at it.
//!
//! **Why that ends.** Most of them have heard of the newer release too, have turned to it, and will never
//! report on the older one. But nobody begins the older one who knows of the newer. So some time after
//! this node heard of the newer ([`HEARD_WITHIN_US`]) all have, and nobody begins the older any more; by
//! then this node also knows which of its waves had begun. A run and putting back what was there before
//! later, nobody is at it any more.
//!
//! **Once more.** A node that failed has said that it is through, and others have gone on. When its operator
//! has it run again, it goes last: after every other of its cluster that may have begun. Nodes where that is
//! done at the same time do not know of each other, so operators do it on one after the other.
//!
//! **What that rests on**, unlike the limit within a rollout: that the others hear of the newer release
//! in that time, that their runs may take no longer than this node's, and that this node had heard of
//! the older release at all.

use alloc::vec::Vec;

use quorate_machine::{Cx, NodeId, Time};

use super::Quorum;
use super::reports::BATCH;
use super::signal::ProposalId;
use super::waves::Cluster;

/// Within so long all nodes hear that something has a quorum: carriers are asked every half minute.
const HEARD_WITHIN_US: u64 = 60_000_000;

/// Whether a node may begin.
pub(super) enum Turn {
    Now,
    At(Time),
    NotYet,
}

impl Quorum {
    /// Whether it is this node's turn.
    pub(super) fn turn(&mut self, cx: Cx, id: ProposalId) -> Turn {
        let Some(this) = self.rollouts.iter().position(|(of, _)| *of == id) else {
            return Turn::Now;
        };
        let last = self.kept.was_reported(id) && !bug!(retried_beside_others);
        let at_this = if last { self.others_at_it(cx, this) } else { 0 };
        let (now, policy, reports) = (cx.now, &self.config.policy, &self.rollouts[this].1);
        let limit = policy.at_a_time + u32::from(bug!(one_more_at_a_time));
        let at_this = at_this.max(reports.may_be_at_it());
        let well = bug!(waves_do_not_wait) || reports.waves_before_are_well(policy);
        if reports.waves.my_wave() > 0 && policy.soak_us > 0 && !bug!(waves_do_not_soak) {
            let known = self.well_since.filter(|(of, _)| *of == id && well);
            let since = known.map_or(now, |(_, since)| since);
            self.well_since = well.then_some((id, since));
            let ripe = since.after_us(policy.soak_us);
            if well && ripe > now {
                return Turn::At(ripe);
            }
        }
        if !well || at_this >= limit {
            return Turn::NotYet;
        }
        let Some((heard, over)) = self.ends_of_the_one_before(id) else { return Turn::Now };
        let until = if now < heard { heard } else { over };
        if now < until && at_this + self.may_be_at_the_one_before(cx, id, now >= heard) >= limit {
            return Turn::At(until);
        }
        Turn::Now
    }

    /// The nodes without whose success this one does not begin: those of the waves before its own, and of its
    /// cluster before it, that have not reported one. None once it has begun.
    #[must_use]
    pub fn waits_for(&self, id: ProposalId) -> Vec<NodeId> {
        let rollout = self.rollouts.iter().find(|(of, _)| *of == id);
        let Some((_, reports)) = rollout.filter(|_| !self.kept.runs.contains_key(&id)) else {
            return Vec::new();
        };
        let (waves, policy) = (&reports.waves, &self.config.policy);
        let well = reports.waves_before_are_well(policy);
        let busy = reports.may_be_at_it() >= policy.at_a_time;
        let is_before = |node: &NodeId, cluster: Cluster| {
            let place = waves.place(node);
            !well && waves.wave(&place) < waves.my_wave()
                || busy && waves.is_before_me(&place, cluster)
        };
        let others = self.config.nodes.iter().filter(|(node, _)| !self.kept.away.contains(*node));
        let before = others.filter(|(node, cluster)| is_before(node, **cluster));
        before.map(|(node, _)| *node).filter(|node| !reports.claims_success(node)).collect()
    }

    /// Whether a report of a node in this cluster may let this one go, though it decides nothing within its
    /// own rollout.
    pub(super) fn may_free(&self, cx: Cx, cluster: Cluster) -> bool {
        let waits = |id| {
            let ends = self.ends_of_the_one_before(id);
            !self.kept.is_taken(id) && ends.is_some_and(|(_, over)| cx.now < over)
        };
        self.rollouts.len() > 1
            && self.config.nodes.get(&cx.me) == Some(&cluster)
            && self.quorate_since.is_some_and(|(id, _)| waits(id))
    }

    /// From when on nobody begins an older release any more, and from when on nobody is at one.
    fn ends_of_the_one_before(&self, id: ProposalId) -> Option<(Time, Time)> {
        bug!(each_rollout_for_itself => return None);
        let (_, since) = self.quorate_since.filter(|(of, _)| *of == id)?;
        let heard = since.after_us(HEARD_WITHIN_US);
        bug!(putting_back_takes_no_time => return Some((heard, heard.after_us(self.config.timeout_us))));
        // One run, and one more to put back what was there before.
        Some((heard, heard.after_us(2 * self.config.timeout_us)))
    }

    /// How many others of this node's cluster may be at the rollout before this one; those that this one's
    /// own order counts are left out, and with `known_waves` those of waves that had not begun.
    fn may_be_at_the_one_before(&mut self, cx: Cx, id: ProposalId, known_waves: bool) -> u32 {
        let before = self.rollouts.iter().rposition(|(of, _)| *of != id);
        let this = self.rollouts.iter().position(|(of, _)| *of == id);
        let (Some(before), Some(this)) = (before, this) else { return 0 };
        let mut others = self.mates(cx);
        let waves = &self.rollouts[this].1.waves;
        others.retain(|node| !waves.is_before_me(&waves.place(node), waves.my_cluster()));
        self.leave_out_reported(this, &mut others);
        self.leave_out_reported(before, &mut others);
        if known_waves {
            self.leave_out_later_waves(before, &mut others);
        }
        u32::try_from(others.len()).unwrap_or(u32::MAX)
    }

    /// How many others of this node's cluster may be at a rollout, wherever their place is.
    fn others_at_it(&mut self, cx: Cx, rollout: usize) -> u32 {
        let mut others = self.mates(cx);
        self.leave_out_reported(rollout, &mut others);
        self.leave_out_later_waves(rollout, &mut others);
        u32::try_from(others.len()).unwrap_or(u32::MAX)
    }

    /// The others of this node's cluster that are not away.
    fn mates(&self, cx: Cx) -> Vec<NodeId> {
        let nodes = &self.config.nodes;
        let mine = nodes.get(&cx.me);
        let mates = nodes.iter().filter(|(node, cluster)| {
            Some(*cluster) == mine && **node != cx.me && !self.kept.away.contains(*node)
        });
        mates.map(|(node, _)| *node).collect()
    }

    /// Leaves out those who have reported that they are through.
    fn leave_out_reported(&mut self, rollout: usize, nodes: &mut Vec<NodeId>) {
        let reports = &mut self.rollouts[rollout].1;
        // Nothing may have depended on these claims so far.
        let claims = nodes.iter().filter(|node| reports.report_of(node) == Some(false));
        let claims: Vec<NodeId> = claims.take(BATCH).copied().collect();
        reports.check_each(&claims, self.config.verify, &mut self.refusals);
        nodes.retain(|node| reports.report_of(node) != Some(true));
    }

    /// Leaves out those whose wave cannot have begun.
    fn leave_out_later_waves(&self, rollout: usize, nodes: &mut Vec<NodeId>) {
        if !nodes.is_empty() {
            let reports = &self.rollouts[rollout].1;
            let last = reports.last_begun_wave(&self.config.policy);
            nodes.retain(|node| reports.waves.wave(&reports.waves.place(node)) <= last);
        }
    }
}
