//! The reports of one rollout: one of each node on the list, whatever strangers send.
//!
//! A report is kept as a claim first. A signature costs more than all the rest of a report, and most
//! reports decide nothing here: those of later waves, all of them once this node is through, and those of
//! the waves before the last one, since whoever was well in that one had waited for them. So only claims
//! that matter are checked, many at once, which halves the cost; successes of the last wave not before
//! they can be enough, and no more than are enough. Until then a claim counts for nothing. A second,
//! different claim for one node has the first one checked at once, so that a forgery never keeps a node's
//! own word out.

use alloc::sync::Arc;
use alloc::vec::Vec;

use quorate_machine::NodeId;
use quorate_machine::cow::CowMap;
use quorate_store::identity::Verify;

use super::report::{SignedReport, Status};
use super::waves::{Cluster, Policy, Waves};
use super::{Refusal, Refusals};

/// Claims that are checked at once.
pub(super) const BATCH: usize = 1_024;
/// Reports that one page of a list has, at most.
pub const MAX_PAGE: usize = 256;

/// The reports of one rollout.
#[derive(Clone, Debug)]
pub(super) struct Reports {
    pub(super) waves: Waves,
    slots: CowMap<NodeId, Slot>,
    /// Claims that matter each by itself, and are not checked yet.
    waiting: CowMap<NodeId, ()>,
    /// Claims of success in the waves before this node's, by wave: see [`decisive`](Self::decisive).
    early: Vec<CowMap<NodeId, ()>>,
    /// By wave.
    successes: Vec<u32>,
    failures: u32,
    /// By wave, those that are away left out.
    failed: Vec<u32>,
    /// How many before this node in its cluster are through.
    through_before_me: u32,
    /// Whether claims came that were not looked at, since this node was at it or through.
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
            through_before_me: 0,
            passed_over: false,
        }
    }

    /// Takes a node's claim; whether it is one that matters. `deciding` says that this node has not
    /// been through yet.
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
            // Both are the node's own word. It may have run once more; of one moment the worse one stands.
            let rank = |of: &SignedReport| (of.report.at, of.report.status != Status::Success);
            if rank(&signed) <= rank(&slot.signed) || bug!(first_report_stands) {
                return Err(Refusal::Superseded);
            }
            if !SignedReport::signed(&[&signed], verify) {
                return Err(Refusal::BadSignature);
            }
            self.uncount(&node);
            self.keep(signed, cluster, away, true);
            return Ok(true);
        }
        let success = signed.report.status == Status::Success;
        self.keep(signed, cluster, away, false);
        self.passed_over |= !deciding;
        Ok(deciding && self.queue(node, cluster, success))
    }

    /// This node is to decide once more: what came while it was not may matter now. Whether anything came.
    pub(super) fn queue_passed_over(&mut self) -> bool {
        if !core::mem::take(&mut self.passed_over) {
            return false;
        }
        for (node, slot) in self.slots.clone().iter().filter(|(_, slot)| !slot.checked) {
            self.queue(*node, slot.cluster, slot.signed.report.status == Status::Success);
        }
        true
    }

    /// Lets a claim wait for its check, if it may decide something; whether it does.
    fn queue(&mut self, node: NodeId, cluster: Cluster, success: bool) -> bool {
        let place = self.waves.place(&node);
        if !success || self.waves.is_before_me(&place, cluster) {
            self.waiting.insert(node, ());
            return true;
        }
        let early = self.early.get_mut(self.waves.wave(&place));
        early.map(|early| early.insert(node, ())).is_some()
    }

    /// This node's own, which needs no check.
    pub(super) fn own(&mut self, signed: SignedReport, cluster: Cluster) {
        // It may have run once more.
        self.uncount(&signed.report.node);
        self.keep(signed, cluster, false, true);
    }

    fn keep(&mut self, signed: SignedReport, cluster: Cluster, away: bool, checked: bool) {
        let node = signed.report.node;
        let signed = Arc::new(signed);
        self.slots.insert(node, Slot { signed, checked, cluster, away });
        if checked {
            self.count(&node);
        }
    }

    /// Checks claims that matter; whether some are left.
    pub(super) fn settle(
        &mut self,
        policy: &Policy,
        verify: Verify,
        refusals: &mut Refusals,
    ) -> bool {
        let batch = self.batch(policy);
        self.check_each(&batch, verify, refusals);
        !self.batch(policy).is_empty()
    }

    /// Checks these claims, all at once if they are good, and drops those that are not.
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

    /// Whether a node's report is here, and if so whether it was checked.
    pub(super) fn report_of(&self, node: &NodeId) -> Option<bool> {
        self.slots.get(node).map(|slot| slot.checked)
    }

    /// Whether a node says that it went well, be that checked or not.
    pub(super) fn claims_success(&self, node: &NodeId) -> bool {
        self.slots.get(node).is_some_and(|slot| slot.signed.report.status == Status::Success)
    }

    /// What is to be checked next: claims that matter each by itself; then, of those of the decisive wave,
    /// as many as are lacking there, if there are so many.
    fn batch(&self, policy: &Policy) -> Vec<NodeId> {
        let (mut from, mut most) = (&self.waiting, BATCH);
        if from.is_empty()
            && let Some((wave, enough)) = self.decisive(self.waves.my_wave(), policy)
        {
            let lacking = enough.saturating_sub(self.successes[wave]) as usize;
            from = &self.early[wave];
            most = if from.len() < lacking { 0 } else { lacking.min(BATCH) };
        }
        from.keys().take(most).copied().collect()
    }

    /// The last wave before this one that anybody waits for, and how many successes are enough there.
    /// Whoever has succeeded in it had waited for those before it.
    fn decisive(&self, wave: usize, policy: &Policy) -> Option<(usize, u32)> {
        let before = (0..wave).rev();
        before.map(|wave| (wave, self.waves.enough(wave, policy))).find(|(_, enough)| *enough > 0)
    }

    /// Whether the claims of all these nodes are their own; if so they count from now on.
    fn check(&mut self, nodes: &[NodeId], verify: Verify) -> bool {
        let signed: Vec<&SignedReport> =
            nodes.iter().filter_map(|node| Some(&*self.slots.get(node)?.signed)).collect();
        if !SignedReport::signed(&signed, verify) {
            return false;
        }
        for node in nodes {
            self.is_settled(node);
            if let Some(slot) = self.slots.get_mut(node)
                && !core::mem::replace(&mut slot.checked, true)
            {
                self.count(node);
            }
        }
        true
    }

    /// Its claim waits for no check any more.
    fn is_settled(&mut self, node: &NodeId) {
        self.waiting.remove(node);
        if let Some(early) = self.early.get_mut(self.waves.wave(&self.waves.place(node))) {
            early.remove(node);
        }
    }

    fn drop_claim(&mut self, node: &NodeId, refusals: &mut Refusals) {
        self.is_settled(node);
        self.slots.remove(node);
        refusals.count(Refusal::BadSignature);
    }

    fn count(&mut self, node: &NodeId) {
        let Some(slot) = self.slots.get(node) else { return };
        let place = self.waves.place(node);
        match slot.signed.report.status {
            Status::Success => self.successes[self.waves.wave(&place)] += 1,
            Status::Failure(_) => {
                self.failures += 1;
                self.failed[self.waves.wave(&place)] += u32::from(!slot.away);
            }
        }
        let counts = !slot.away || bug!(who_is_away_makes_room);
        let before = counts && self.waves.is_before_me(&place, slot.cluster);
        self.through_before_me += u32::from(before);
    }

    fn uncount(&mut self, node: &NodeId) {
        let Some(slot) = self.slots.get(node).filter(|slot| slot.checked) else { return };
        let place = self.waves.place(node);
        match slot.signed.report.status {
            Status::Success => self.successes[self.waves.wave(&place)] -= 1,
            Status::Failure(_) => {
                self.failures -= 1;
                let counted = !slot.away && !bug!(standstill_outlasts_the_retry);
                self.failed[self.waves.wave(&place)] -= u32::from(counted);
            }
        }
        let counts = !slot.away || bug!(who_is_away_makes_room);
        let before = counts && self.waves.is_before_me(&place, slot.cluster);
        self.through_before_me -= u32::from(before);
    }

    /// Whether enough of the wave before this node's have reported success, and so of every one before.
    pub(super) fn waves_before_are_well(&self, policy: &Policy) -> bool {
        let decisive = self.decisive(self.waves.my_wave(), policy);
        decisive.is_none_or(|(wave, enough)| self.successes[wave] >= enough)
    }

    /// The first wave that later ones wait for in vain: too many of it have failed.
    pub(super) fn hopeless_wave(&self, policy: &Policy) -> Option<usize> {
        bug!(standstill_is_silent => return None);
        let hopeless = |wave: &usize| {
            let left = self.waves.size(*wave).saturating_sub(self.failed[*wave]);
            left < self.waves.enough(*wave, policy)
        };
        (0..self.waves.count() - 1).find(hopeless)
    }

    /// The last wave that may have begun: claims count for it, checked or not.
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

    /// How many before this node in its cluster may still be at it.
    pub(super) fn may_be_at_it(&self) -> u32 {
        self.waves.before_me().saturating_sub(self.through_before_me)
    }

    /// Successes by wave, for people: also those that decide nothing here, if they are few enough to be
    /// checked for that.
    pub(super) fn successes(&self, verify: Verify) -> Vec<u32> {
        let mut successes = self.successes.clone();
        let others = self.slots.iter().filter(|(_, slot)| !slot.checked).take(BATCH + 1);
        let others: Vec<(&NodeId, &SignedReport)> =
            others.map(|(node, slot)| (node, &*slot.signed)).collect();
        if others.len() <= BATCH {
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

    /// How many nodes have reported failure.
    pub(super) fn failures(&self) -> u32 {
        bug!(failures_are_not_counted => return 0);
        self.failures
    }

    /// How many nodes have a report here, checked or not.
    pub(super) fn len(&self) -> usize {
        self.slots.len()
    }

    /// The next reports after `after` in the order of node ids: only what the nodes signed.
    pub(super) fn page(
        &self,
        after: Option<NodeId>,
        verify: Verify,
    ) -> (Vec<Arc<SignedReport>>, Option<NodeId>) {
        use core::ops::Bound;
        let from = after.map_or(Bound::Unbounded, Bound::Excluded);
        let slots = self.slots.range((from, Bound::Unbounded)).take(MAX_PAGE);
        let slots: Vec<(&NodeId, &Slot)> = slots.collect();
        let next = slots.last().filter(|_| slots.len() == MAX_PAGE).map(|(node, _)| **node);
        let claims: Vec<&SignedReport> =
            slots.iter().filter(|(_, slot)| !slot.checked).map(|(_, slot)| &*slot.signed).collect();
        let all = SignedReport::signed(&claims, verify);
        let signed = |slot: &&(&NodeId, &Slot)| {
            slot.1.checked || all || SignedReport::signed(&[&slot.1.signed], verify)
        };
        let signed = slots.iter().filter(signed).map(|(_, slot)| Arc::clone(&slot.signed));
        (signed.collect(), next)
    }

    /// The same reports under other waves, since somebody went away or came back.
    pub(super) fn again(&self, waves: Waves, is_away: impl Fn(&NodeId) -> bool) -> Reports {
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
        assert!((counted + self.failures) as usize == checked, "what is checked counts once");
        assert!(self.through_before_me <= self.waves.before_me(), "through, and not before");
    }
}
