//! Checks a node's checkpoint proposals and pruning plans against `docs/protocols/checkpoint.md`.
//!
//! - A checkpoint covers no entry younger than the requested retention.
//! - A member is not marked absent if it is connected or has written within the requested time. No
//!   member is marked absent if no time was given, or during the 30 s that members of a large mesh
//!   have to sign. Automatic proposals always prune something.
//! - Each request is answered immediately, and refused only for a true reason. The plan counts
//!   young entries as retained, and matches the proposal.
//! - The node reports its proposal as applied exactly when it is.

use quorate_core::checkpoint::{self, Checkpoint, Mark, PruneError, covers};
use quorate_core::machine::{NodeId, Time, WallTime};
use quorate_core::node::{Command, Event, Plan, Proposal};
use quorate_core::store::Store;

use super::{Cause, StepContext, Verdict};

/// Minimum interval between retention checks, in milliseconds. Otherwise the interval is a quarter
/// of the retention time.
const RETENTION_CHECK_MS: u64 = 2_000;
/// Time that the members of a large mesh have to sign, in milliseconds.
const SIGNING_WINDOW_MS: u64 = 30_000;

/// The pruning requests that a node has received since it started.
#[derive(Clone, Debug, Default)]
pub(super) struct Proposals {
    /// From the last request: the latest timestamp that may be pruned, and the milliseconds of
    /// silence after which a member may be marked absent.
    asked: Option<(WallTime, Option<u64>)>,
    /// The time from which members of a large mesh may be marked absent.
    roll: Option<Time>,
    /// Retention time for automatic pruning, in milliseconds.
    kept_ms: Option<u64>,
    /// When the node made its last proposal.
    last: WallTime,
    /// The version vector of the last proposal. `None` once the node may have made another one
    /// unobserved.
    marks: Option<Vec<Mark>>,
}

impl Proposals {
    /// Checks one step. `is_whole` is whether the node knows enough of its own chain to write.
    pub(super) fn judge(
        &mut self,
        seen: &StepContext<'_>,
        store: &Store,
        is_whole: Option<bool>,
    ) -> Verdict {
        let (cx, mut may_propose) = (seen.cx, seen.is_tick());
        match seen.cause {
            Cause::Asked(Command::KeepHistory(kept_ms)) => self.kept_ms = *kept_ms,
            Cause::Asked(Command::Prune { older_than_ms, absent_after_ms, propose, .. }) => {
                let until = older_than_ms.map_or(WallTime(u64::MAX), |ms| ago(seen, ms));
                match judge_answer(seen, store, until, is_whole)?.filter(|_| *propose) {
                    Some(plan) => {
                        judge_plan(seen, plan)?;
                        let is_called = absent_after_ms.is_some() && seen.is_large(seen.was);
                        self.roll = is_called.then(|| cx.now.after_ms(SIGNING_WINDOW_MS));
                        (self.asked, may_propose) = (Some((until, *absent_after_ms)), true);
                    }
                    None if own(seen).next().is_some() => {
                        return Err(
                            "a refused or dry-run pruning request must not cause a proposal: the \
                             node proposed a checkpoint"
                                .to_owned(),
                        );
                    }
                    None => {}
                }
            }
            _ => {}
        }
        if let (true, Some(kept_ms)) = (seen.open.is_empty(), self.kept_ms) {
            seen.wakes_by(
                cx.now.after_ms(RETENTION_CHECK_MS.max(kept_ms / 4)),
                "to prune history",
            )?;
        }
        // Older proposals are skipped: they are resent until signed, and to each peer that
        // connects. One that answers a request is new even if the clock has gone back.
        let is_requested = may_propose && !seen.is_tick();
        if let Some(new) = own(seen).find(|it| is_requested || it.at > self.last) {
            self.last = new.at.max(self.last);
            let is_new = may_propose && new.at >= cx.wall;
            self.marks = (is_new && !seen.is_tick()).then(|| new.marks.clone());
            if is_new {
                self.judge_proposal(seen, store, new)?;
            }
        }
        self.marks.take_if(|marks| seen.open.is_empty() || own(seen).any(|it| it.marks != *marks));
        match self.marks.as_ref().filter(|_| seen.step.prunes() || may_propose) {
            Some(marks)
                if covers(&seen.now.held.marks, marks)
                    != (seen.node.proposal() == Proposal::Settled) =>
            {
                Err(format!(
                    "a node must report its proposal as applied exactly when its base checkpoint \
                     covers it: it reports {:?}",
                    seen.node.proposal()
                ))
            }
            _ => Ok(()),
        }
    }

    fn judge_proposal(&self, seen: &StepContext<'_>, store: &Store, new: &Checkpoint) -> Verdict {
        let until = self.asked.map(|(until, _)| until).max(self.kept_ms.map(|ms| ago(seen, ms)));
        let mut marks = new.marks.iter().filter(|it| !store.is_settled(&it.author, it.height));
        if let Some(young) = marks.find(|mark| Some(mark.hlc.wall()) > until) {
            return Err(format!(
                "a checkpoint must not cover entries within the retention time: the proposal covers {young:?}"
            ));
        }
        let silent_since = self.asked.and_then(|(_, after_ms)| after_ms).map(|ms| ago(seen, ms));
        let is_roll = self.roll.is_some_and(|at| at <= seen.cx.now);
        let may = if seen.is_tick() { is_roll } else { !seen.is_large(seen.was) };
        let silent_since = silent_since.filter(|_| may);
        let settles: u64 = new.marks.iter().map(|mark| mark.height).sum();
        let written: u64 = seen.was.held.chains.values().map(|chain| chain.held).sum();
        let is_vain = new.entries + written >= seen.was.held.entries + settles;
        if is_vain && seen.is_tick() && !is_roll && !seen.store_changed() {
            return Err(
                "an automatic checkpoint proposal must prune something: this one prunes no entry"
                    .to_owned(),
            );
        }
        let is_there = |other: &&NodeId| {
            let chain = store.chains().of(other);
            let wrote = chain.and_then(|chain| chain.hlc_at(chain.height())).map(|it| it.wall());
            let is_near = **other == seen.cx.me || seen.open.contains_key(*other);
            silent_since.is_none() || is_near || wrote > silent_since
        };
        match new.absent.iter().find(is_there) {
            Some(other) => Err(format!(
                "a proposal may mark only long-silent members as absent: {other:?} has not been away long enough"
            )),
            None => Ok(()),
        }
    }
}

fn ago(seen: &StepContext<'_>, ms: u64) -> WallTime {
    WallTime(seen.cx.wall.0.saturating_sub(ms))
}

/// Returns the checkpoints that the node proposes in this step and that only it has signed.
fn own<'a>(seen: &'a StepContext<'_>) -> impl Iterator<Item = &'a Checkpoint> {
    seen.step.of_checkpoints().filter_map(|(_, message)| match message {
        checkpoint::Message::Proposed(it) => {
            matches!(&it.signatures[..], [(by, _)] if *by == seen.cx.me).then_some(&it.checkpoint)
        }
        _ => None,
    })
}

/// Checks the response to a request to prune up to `until`. Returns the plan unless the request was
/// refused.
fn judge_answer<'a>(
    seen: &'a StepContext<'_>,
    store: &Store,
    until: WallTime,
    is_whole: Option<bool>,
) -> Result<Option<&'a Plan>, String> {
    let answer = seen.step.events.iter().find_map(|event| match event {
        Event::Pruning { result, .. } => Some(result),
        _ => None,
    });
    let (answer, summary) = (
        answer.ok_or("a pruning request must be answered immediately: there was no response")?,
        &seen.was.held,
    );
    let is_right = match answer {
        Err(PruneError::NotAMember) => !summary.belongs,
        _ if !summary.belongs => false,
        Err(PruneError::CatchingUp) => is_whole != Some(true) || summary.has_lost_entries(),
        _ if is_whole == Some(false) || summary.has_lost_entries() => false,
        Err(PruneError::NothingNew) => {
            let marks = store.marks_until(Some(until));
            marks.is_empty() || marks == summary.marks && store.rest().single().is_some()
        }
        Err(PruneError::Opening) => seen.was.opens,
        Err(PruneError::Sealed) => !store.is_all_read(),
        Err(PruneError::TooManyChains) => false,
        Ok(_) | Err(PruneError::TooManyAbsent) => !seen.was.opens,
    };
    if !is_right {
        return Err(format!(
            "the response to a pruning request must match the node's state: {answer:?} does not"
        ));
    }
    let Ok(plan @ Plan { entries: (stay, before), .. }) = answer else { return Ok(None) };
    let unsettled = store.chains().iter().flat_map(|chain| chain.held_from(chain.mark() + 1));
    let young = unsettled.filter(|(_, meta)| meta.hlc.wall() > until).count() as u64;
    if *stay < young || stay > before || *before != summary.entries {
        return Err(format!(
            "a pruning plan must count all entries and retain the young ones: it retains {stay} \
             of {before} entries, and {young} are young"
        ));
    }
    Ok(Some(plan))
}

/// Checks that the node proposes the checkpoint that `plan` describes.
fn judge_plan(seen: &StepContext<'_>, plan: &Plan) -> Verdict {
    let recipients = own(seen).count();
    if recipients < seen.staying().count() {
        return Err(format!(
            "a proposal must be sent to all connected peers: it was sent to only {recipients}"
        ));
    }
    let Some(it) = own(seen).next() else { return Ok(()) };
    let settles: u64 = it.marks.iter().map(|mark| mark.height).sum();
    let stored: u64 = seen.was.held.chains.values().map(|chain| chain.held).sum();
    let is_excused = |node: &NodeId| *node == seen.cx.me || it.absent.contains(node);
    let proposed = (settles, it.entries + stored - settles, it.bytes, &it.absent);
    if (plan.settles, plan.entries.0, plan.bytes, &plan.absent) != proposed
        || plan.missing.iter().any(is_excused)
    {
        return Err(format!(
            "a proposal must match its plan: planned {plan:?}, proposed (covered entries, \
             retained entries, bytes, absent members) {proposed:?}"
        ));
    }
    match seen.node.proposal() {
        Proposal::Open(missing) if missing == plan.missing => Ok(()),
        Proposal::Settled => Ok(()),
        other => Err(format!(
            "a proposal's status must match its plan: planned {plan:?}, status {other:?}"
        )),
    }
}
