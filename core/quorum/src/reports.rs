//! The reports of one rollout: at most one per configured node, whatever unknown senders publish.
//!
//! A report is first stored as an unverified *claim*. Verifying a signature costs more than all
//! other work on a report, and most reports decide nothing on this node: those of later waves, all
//! of them once this node has finished, and those of waves before the preceding one, since a node
//! that succeeded in the preceding wave had already waited for them. Only claims that matter are
//! therefore verified, and in batches, which halves the cost. Successes in the preceding wave are
//! verified only once there could be enough of them, and only as many as are needed. An unverified
//! claim does not count. A second, different claim for a node causes the first to be verified at
//! once, so that a forgery can never displace the node's real report.

use alloc::sync::Arc;
use alloc::vec::Vec;

use quorate_machine::NodeId;
use quorate_machine::cow::CowMap;
use quorate_store::identity::Verify;

use super::report::{SignedReport, Status};
use super::waves::{Cluster, Policy, Waves};
use super::{Refusal, Refusals};

/// Maximum number of claims verified in one batch.
pub(super) const BATCH: usize = 1_024;
quorate_machine::limit!(pub(super) BATCH: usize, 1..=4);
/// Maximum number of reports in one page of a listing.
pub const MAX_PAGE: usize = 256;
quorate_machine::limit!(pub MAX_PAGE: usize, 1..=4);

/// The reports of one rollout.
#[derive(Clone, Debug)]
pub(super) struct Reports {
    pub(super) waves: Waves,
    slots: CowMap<NodeId, Slot>,
    /// Unverified claims that each affect a decision on their own.
    waiting: CowMap<NodeId, ()>,
    /// Unverified claims of success in the waves before this node's, by wave: see
    /// [`decisive`](Self::decisive).
    early: Vec<CowMap<NodeId, ()>>,
    /// The number of verified successes in each wave.
    successes: Vec<u32>,
    failures: u32,
    /// The number of verified failures in each wave, excluding nodes that are away.
    failed: Vec<u32>,
    /// The number of nodes before this one in its cluster that have finished.
    finished_before_me: u32,
    /// Whether claims were stored without being queued, because this node was running the action or
    /// had finished.
    passed_over: bool,
}

#[derive(Clone, Debug)]
struct Slot {
    signed: Arc<SignedReport>,
    checked: bool,
    cluster: Cluster,
    away: bool,
}

impl Reports {
    pub(super) fn new(waves: Waves) -> Reports {
        let (successes, failed) = (alloc::vec![0; waves.count()], alloc::vec![0; waves.count()]);
        let early = alloc::vec![CowMap::new(); waves.my_wave()];
        Reports {
            waves,
            slots: CowMap::new(),
            waiting: CowMap::new(),
            early,
            successes,
            failures: 0,
            failed,
            finished_before_me: 0,
            passed_over: false,
        }
    }

    /// Stores a node's claim, and returns whether it may affect a decision. `deciding` means that
    /// this node has yet to run the proposal.
    pub(super) fn take(
        &mut self,
        signed: SignedReport,
        (cluster, away): (Cluster, bool),
        deciding: bool,
        verify: Verify,
        refusals: &mut Refusals,
    ) -> Result<bool, Refusal> {
        let node = signed.report.node;
        if let Some(slot) = self.slots.get(&node) {
            if *slot.signed == signed {
                return Err(Refusal::Duplicate);
            }
            if !slot.checked && !self.check(&[node], verify) {
                self.drop_claim(&node, refusals);
            }
        }
        if let Some(slot) = self.slots.get(&node) {
            // The node may have run the action again, so the later report wins. For equal times, a
            // failure wins.
            let rank = |of: &SignedReport| (of.report.at, of.report.status != Status::Success);
            if rank(&signed) <= rank(&slot.signed) {
                return Err(Refusal::Superseded);
            }
            if !SignedReport::signed(&[&signed], verify) {
                return Err(Refusal::BadSignature);
            }
            self.uncount(&node);
            self.insert_report(signed, cluster, away, true);
            return Ok(true);
        }
        let success = signed.report.status == Status::Success;
        self.insert_report(signed, cluster, away, false);
        self.passed_over |= !deciding;
        Ok(deciding && self.queue(node, cluster, success))
    }

    /// Queues the claims that arrived while this node was not deciding, because it must decide
    /// again. Returns whether there were any.
    pub(super) fn queue_passed_over(&mut self) -> bool {
        if !core::mem::take(&mut self.passed_over) {
            return false;
        }
        for (node, slot) in self.slots.clone().iter().filter(|(_, slot)| !slot.checked) {
            self.queue(*node, slot.cluster, slot.signed.report.status == Status::Success);
        }
        true
    }

    /// Queues a claim for verification if it may affect a decision. Returns whether it was queued.
    fn queue(&mut self, node: NodeId, cluster: Cluster, success: bool) -> bool {
        let order_key = self.waves.place(&node);
        if !success || self.waves.is_before_me(&order_key, cluster) {
            self.waiting.insert(node, ());
            return true;
        }
        let early = self.early.get_mut(self.waves.wave(&order_key));
        early.map(|early| early.insert(node, ())).is_some()
    }

    /// Stores this node's own report, which needs no verification.
    pub(super) fn own(&mut self, signed: SignedReport, cluster: Cluster) {
        // Replace the report of an earlier run, if any.
        self.uncount(&signed.report.node);
        self.insert_report(signed, cluster, false, true);
    }

    fn insert_report(&mut self, signed: SignedReport, cluster: Cluster, away: bool, checked: bool) {
        let node = signed.report.node;
        let signed = Arc::new(signed);
        self.slots.insert(node, Slot { signed, checked, cluster, away });
        if checked {
            self.count(&node);
        }
    }

    /// Verifies one batch of the claims that matter. Returns whether more are left.
    pub(super) fn verify_batch(
        &mut self,
        policy: &Policy,
        verify: Verify,
        refusals: &mut Refusals,
    ) -> bool {
        let batch = self.batch(policy);
        self.check_each(&batch, verify, refusals);
        !self.batch(policy).is_empty()
    }

    /// Verifies these claims as a batch. If that fails, verifies them one by one and drops the
    /// invalid ones.
    pub(super) fn check_each(&mut self, batch: &[NodeId], verify: Verify, refusals: &mut Refusals) {
        if self.check(batch, verify) {
            return;
        }
        for node in batch {
            if !self.check(&[*node], verify) {
                self.drop_claim(node, refusals);
            }
        }
    }

    /// Returns whether a node's report is verified, or `None` if there is no report.
    pub(super) fn report_of(&self, node: &NodeId) -> Option<bool> {
        self.slots.get(node).map(|slot| slot.checked)
    }

    /// Returns whether a node's report claims success, verified or not.
    pub(super) fn claims_success(&self, node: &NodeId) -> bool {
        self.slots.get(node).is_some_and(|slot| slot.signed.report.status == Status::Success)
    }

    /// Returns the next claims to verify. Those that matter on their own come first. Then come as
    /// many of the decisive wave's successes as are still needed, if that many are queued.
    fn batch(&self, policy: &Policy) -> Vec<NodeId> {
        let (mut from, mut most) = (&self.waiting, BATCH::get());
        if from.is_empty()
            && let Some((wave, enough)) = self.decisive(self.waves.my_wave(), policy)
        {
            let lacking = enough.saturating_sub(self.successes[wave]) as usize;
            from = &self.early[wave];
            most = if from.len() < lacking { 0 } else { lacking.min(BATCH::get()) };
        }
        from.keys().take(most).copied().collect()
    }

    /// Returns the last wave before `wave` that requires any successes, and how many it requires. A
    /// node that succeeded in that wave had already waited for the earlier ones.
    fn decisive(&self, wave: usize, policy: &Policy) -> Option<(usize, u32)> {
        let before = (0..wave).rev();
        before
            .map(|wave| (wave, self.waves.required_successes(wave, policy)))
            .find(|(_, enough)| *enough > 0)
    }

    /// Verifies the claims of `nodes` as a batch. If all are valid, counts them and returns `true`.
    fn check(&mut self, nodes: &[NodeId], verify: Verify) -> bool {
        let signed: Vec<&SignedReport> =
            nodes.iter().filter_map(|node| Some(&*self.slots.get(node)?.signed)).collect();
        if !SignedReport::signed(&signed, verify) {
            return false;
        }
        for node in nodes {
            self.dequeue(node);
            if let Some(slot) = self.slots.get_mut(node)
                && !core::mem::replace(&mut slot.checked, true)
            {
                self.count(node);
            }
        }
        true
    }

    /// Removes a node's claim from the verification queues.
    fn dequeue(&mut self, node: &NodeId) {
        self.waiting.remove(node);
        if let Some(early) = self.early.get_mut(self.waves.wave(&self.waves.place(node))) {
            early.remove(node);
        }
    }

    fn drop_claim(&mut self, node: &NodeId, refusals: &mut Refusals) {
        self.dequeue(node);
        self.slots.remove(node);
        refusals.count(Refusal::BadSignature);
    }

    fn count(&mut self, node: &NodeId) {
        let Some(slot) = self.slots.get(node) else { return };
        let order_key = self.waves.place(node);
        match slot.signed.report.status {
            Status::Success => self.successes[self.waves.wave(&order_key)] += 1,
            Status::Failure(_) => {
                self.failures += 1;
                self.failed[self.waves.wave(&order_key)] += u32::from(!slot.away);
            }
        }
        let counts = !slot.away;
        bug!(who_is_away_makes_room => let counts = true);
        let before = counts && self.waves.is_before_me(&order_key, slot.cluster);
        self.finished_before_me += u32::from(before);
    }

    fn uncount(&mut self, node: &NodeId) {
        let Some(slot) = self.slots.get(node).filter(|slot| slot.checked) else { return };
        let order_key = self.waves.place(node);
        match slot.signed.report.status {
            Status::Success => self.successes[self.waves.wave(&order_key)] -= 1,
            Status::Failure(_) => {
                self.failures -= 1;
                self.failed[self.waves.wave(&order_key)] -= u32::from(!slot.away);
            }
        }
        let counts = !slot.away;
        bug!(who_is_away_makes_room => let counts = true);
        let before = counts && self.waves.is_before_me(&order_key, slot.cluster);
        self.finished_before_me -= u32::from(before);
    }

    /// Returns whether enough nodes of the preceding wave have reported success, which implies the
    /// same for all earlier waves.
    pub(super) fn earlier_waves_are_healthy(&self, policy: &Policy) -> bool {
        let decisive = self.decisive(self.waves.my_wave(), policy);
        decisive.is_none_or(|(wave, enough)| self.successes[wave] >= enough)
    }

    /// Returns the first wave with too many failures for later waves ever to start.
    pub(super) fn stalled_wave(&self, policy: &Policy) -> Option<usize> {
        let hopeless = |wave: &usize| {
            let left = self.waves.size(*wave).saturating_sub(self.failed[*wave]);
            left < self.waves.required_successes(*wave, policy)
        };
        (0..self.waves.count() - 1).find(hopeless)
    }

    /// Returns the last wave that may have started, counting both verified and unverified claims.
    pub(super) fn last_begun_wave(&self, policy: &Policy) -> usize {
        let mut claims = alloc::vec![0; self.waves.count()];
        for (node, slot) in self.slots.iter() {
            let success = slot.signed.report.status == Status::Success;
            claims[self.waves.wave(&self.waves.place(node))] += u32::from(success);
        }
        let may_have_begun = |wave: &usize| {
            self.decisive(*wave, policy).is_none_or(|(before, enough)| claims[before] >= enough)
        };
        (0..self.waves.count()).rev().find(may_have_begun).unwrap_or(0)
    }

    /// Returns the number of nodes before this one in its cluster that may still be running the
    /// action.
    pub(super) fn unfinished_before_me(&self) -> u32 {
        self.waves.before_me().saturating_sub(self.finished_before_me)
    }

    /// Returns the number of successes in each wave, for display. Unverified claims are verified
    /// and included if they fit in one batch.
    pub(super) fn successes(&self, verify: Verify) -> Vec<u32> {
        let mut successes = self.successes.clone();
        let others = self.slots.iter().filter(|(_, slot)| !slot.checked).take(BATCH::get() + 1);
        let others: Vec<(&NodeId, &SignedReport)> =
            others.map(|(node, slot)| (node, &*slot.signed)).collect();
        if others.len() <= BATCH::get() {
            let claims: Vec<&SignedReport> = others.iter().map(|(_, signed)| *signed).collect();
            let all = SignedReport::signed(&claims, verify);
            let well = |signed: &SignedReport| {
                let success = signed.report.status == Status::Success;
                success && (all || SignedReport::signed(&[signed], verify))
            };
            for (node, _) in others.into_iter().filter(|(_, signed)| well(signed)) {
                successes[self.waves.wave(&self.waves.place(node))] += 1;
            }
        }
        successes
    }

    /// Returns the number of nodes with a verified failure.
    pub(super) fn failures(&self) -> u32 {
        bug!(failures_are_not_counted => return 0);
        self.failures
    }

    /// Returns the number of nodes that have a report, verified or not.
    pub(super) fn len(&self) -> usize {
        self.slots.len()
    }

    /// Returns the next page of validly signed reports after node `after`, in node ID order.
    pub(super) fn page(
        &self,
        after: Option<NodeId>,
        verify: Verify,
    ) -> (Vec<Arc<SignedReport>>, Option<NodeId>) {
        use core::ops::Bound;
        let from = after.map_or(Bound::Unbounded, Bound::Excluded);
        let slots = self.slots.range((from, Bound::Unbounded)).take(MAX_PAGE::get());
        let slots: Vec<(&NodeId, &Slot)> = slots.collect();
        let next = slots.last().filter(|_| slots.len() == MAX_PAGE::get()).map(|(node, _)| **node);
        let claims: Vec<&SignedReport> =
            slots.iter().filter(|(_, slot)| !slot.checked).map(|(_, slot)| &*slot.signed).collect();
        let all = SignedReport::signed(&claims, verify);
        let signed = |slot: &&(&NodeId, &Slot)| {
            slot.1.checked || all || SignedReport::signed(&[&slot.1.signed], verify)
        };
        let signed = slots.iter().filter(signed).map(|(_, slot)| Arc::clone(&slot.signed));
        (signed.collect(), next)
    }

    /// Returns these reports recounted for new `waves`, after a node was marked as away or back.
    pub(super) fn with_waves(&self, waves: Waves, is_away: impl Fn(&NodeId) -> bool) -> Reports {
        let mut again = Reports::new(waves);
        (again.waiting, again.early) = (self.waiting.clone(), self.early.clone());
        again.passed_over = self.passed_over;
        for (node, slot) in self.slots.iter() {
            let slot = Slot { away: is_away(node), ..slot.clone() };
            let checked = slot.checked;
            again.slots.insert(*node, slot);
            if checked {
                again.count(node);
            }
        }
        again
    }

    pub(super) fn assert_counts(&self) {
        let checked = self.slots.values().filter(|slot| slot.checked).count();
        let counted: u32 = self.successes.iter().sum();
        assert!(
            (counted + self.failures) as usize == checked,
            "each verified report must be counted once"
        );
        assert!(
            self.finished_before_me <= self.waves.before_me(),
            "more preceding nodes have finished than exist"
        );
    }
}
