//! What a node may propose to settle, and what it says of that beforehand: by `docs/protocols/checkpoint.md`.
//!
//! - Nothing is settled that is younger than whoever asked wanted to keep.
//! - Nobody is passed over who is there, or has written since the time that was named; nor anybody, if none was, or at first in a
//!   large mesh, where all have half a minute to sign. By itself a node proposes nothing by which nothing would go.
//! - Each request is answered at once, and refused for a reason that holds. Its plan counts what is young among what stays, and
//!   is that of what is proposed.
//! - It says that what it has proposed is settled when it is, and no sooner.

use quorate_core::checkpoint::{self, Checkpoint, Mark, PruneError, covers};
use quorate_core::machine::{NodeId, Time, WallTime};
use quorate_core::node::{Command, Event, Plan, Proposal};
use quorate_core::store::Store;

use super::{Cause, Seen, Verdict};

/// A node that keeps history looks after a quarter of that time at the latest, and after so many milliseconds at the soonest.
const LOOKS_MS: u64 = 2_000;
/// So long the members of a large mesh have to sign, in milliseconds.
const ROLL_MS: u64 = 30_000;

/// What was asked of a node since its start.
#[derive(Clone, Debug, Default)]
pub(super) struct Proposals {
    /// By the last request: up to when it may settle, and after how many milliseconds of silence it may pass over.
    asked: Option<(WallTime, Option<u64>)>,
    /// From when on it may do so in a large mesh.
    roll: Option<Time>,
    /// For how many milliseconds it keeps history by itself.
    kept_ms: Option<u64>,
    /// When its last proposal was made.
    last: WallTime,
    /// What that settles, as long as it cannot have made another unseen.
    marks: Option<Vec<Mark>>,
}

impl Proposals {
    /// `is_whole` says whether it has learned enough of its own chain to write.
    pub(super) fn judge(
        &mut self,
        seen: &Seen<'_>,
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
                        self.roll = is_called.then(|| cx.now.after_ms(ROLL_MS));
                        (self.asked, may_propose) = (Some((until, *absent_after_ms)), true);
                    }
                    None if own(seen).next().is_some() => {
                        return Err(
                            "proposes a pruning that was refused, or only planned".to_owned()
                        );
                    }
                    None => {}
                }
            }
            _ => {}
        }
        if let (true, Some(kept_ms)) = (seen.open.is_empty(), self.kept_ms) {
            seen.wakes_by(cx.now.after_ms(LOOKS_MS.max(kept_ms / 4)), "to forget history")?;
        }
        // What was told before is told again until it is signed, and to whoever comes.
        if let Some(new) = own(seen).find(|it| it.at > self.last) {
            self.last = new.at;
            let is_new = may_propose && new.at >= cx.wall;
            self.marks = (is_new && !seen.is_tick()).then(|| new.marks.clone());
            if is_new {
                self.judge_proposal(seen, store, new)?;
            }
        }
        self.marks.take_if(|_| seen.open.is_empty());
        match self.marks.as_ref().filter(|_| seen.step.prunes() || may_propose) {
            Some(marks)
                if covers(&seen.now.held.marks, marks)
                    != (seen.node.proposal() == Proposal::Settled) =>
            {
                Err(format!("says of its proposal: {:?}", seen.node.proposal()))
            }
            _ => Ok(()),
        }
    }

    fn judge_proposal(&self, seen: &Seen<'_>, store: &Store, new: &Checkpoint) -> Verdict {
        let until = self.asked.map(|(until, _)| until).max(self.kept_ms.map(|ms| ago(seen, ms)));
        let mut marks = new.marks.iter().filter(|it| !store.is_settled(&it.author, it.height));
        if let Some(young) = marks.find(|mark| Some(mark.hlc.wall()) > until) {
            return Err(format!("proposes to settle {young:?}, and was to keep what is so young"));
        }
        let silent_since = self.asked.and_then(|(_, after_ms)| after_ms).map(|ms| ago(seen, ms));
        let is_roll = self.roll.is_some_and(|at| at <= seen.cx.now);
        let may = if seen.is_tick() { is_roll } else { !seen.is_large(seen.was) };
        let silent_since = silent_since.filter(|_| may);
        let settles: u64 = new.marks.iter().map(|mark| mark.height).sum();
        let written: u64 = seen.was.held.chains.values().map(|chain| chain.held).sum();
        let is_vain = new.entries + written >= seen.was.held.entries + settles;
        if is_vain && seen.is_tick() && !is_roll && !seen.has_moved() {
            return Err("proposes by itself a pruning by which nothing would go".to_owned());
        }
        let is_there = |other: &&NodeId| {
            let chain = store.chains().of(other);
            let wrote = chain.and_then(|chain| chain.hlc_at(chain.height())).map(|it| it.wall());
            let is_near = **other == seen.cx.me || seen.open.contains_key(*other);
            silent_since.is_none() || is_near || wrote > silent_since
        };
        match new.absent.iter().find(is_there) {
            Some(other) => Err(format!("passes over {other:?}, who is not away for long enough")),
            None => Ok(()),
        }
    }
}

fn ago(seen: &Seen<'_>, ms: u64) -> WallTime {
    WallTime(seen.cx.wall.0.saturating_sub(ms))
}

/// The checkpoints that it tells of in a step, and that it alone has signed.
fn own<'a>(seen: &'a Seen<'_>) -> impl Iterator<Item = &'a Checkpoint> {
    seen.step.of_checkpoints().filter_map(|(_, message)| match message {
        checkpoint::Message::Proposed(it) => {
            matches!(&it.signatures[..], [(by, _)] if *by == seen.cx.me).then_some(&it.checkpoint)
        }
        _ => None,
    })
}

/// The plan with which a request to prune up to `until` is answered, if it is.
fn judge_answer<'a>(
    seen: &'a Seen<'_>,
    store: &Store,
    until: WallTime,
    is_whole: Option<bool>,
) -> Result<Option<&'a Plan>, String> {
    let answer = seen.step.told.iter().find_map(|event| match event {
        Event::Pruning { result, .. } => Some(result),
        _ => None,
    });
    let (answer, held) =
        (answer.ok_or("does not answer whoever asks it to prune")?, &seen.was.held);
    let is_right = match answer {
        Err(PruneError::NotAMember) => !held.belongs,
        _ if !held.belongs => false,
        Err(PruneError::CatchingUp) => is_whole != Some(true) || held.lacks(),
        _ if is_whole == Some(false) || held.lacks() => false,
        Err(PruneError::NothingNew) => {
            let marks = store.marks_until(Some(until));
            marks.is_empty() || marks == held.marks && store.rest().single().is_some()
        }
        Err(PruneError::Opening) => seen.was.opens,
        Err(PruneError::Sealed) => !store.is_all_read(),
        Err(PruneError::TooManyChains) => false,
        Ok(_) | Err(PruneError::TooManyAbsent) => !seen.was.opens,
    };
    if !is_right {
        return Err(format!("answers {answer:?} to a request to prune, and that is not so"));
    }
    let Ok(plan @ Plan { entries: (stay, before), .. }) = answer else { return Ok(None) };
    let unsettled = store.chains().iter().flat_map(|chain| chain.held_from(chain.mark() + 1));
    let young = unsettled.filter(|(_, meta)| meta.hlc.wall() > until).count() as u64;
    if *stay < young || stay > before || *before != held.entries {
        return Err(format!("plans that {stay} of {before} entries stay, and {young} are young"));
    }
    Ok(Some(plan))
}

/// It has said that it proposes this.
fn judge_plan(seen: &Seen<'_>, plan: &Plan) -> Verdict {
    let told = own(seen).count();
    if told < seen.staying().count() {
        return Err(format!("tells only {told} of its peers what it proposes"));
    }
    let Some(it) = own(seen).next() else { return Ok(()) };
    let settles: u64 = it.marks.iter().map(|mark| mark.height).sum();
    let held: u64 = seen.was.held.chains.values().map(|chain| chain.held).sum();
    let is_excused = |node: &NodeId| *node == seen.cx.me || it.absent.contains(node);
    let proposed = (settles, it.entries + held - settles, it.bytes, &it.absent);
    if (plan.settles, plan.entries.0, plan.bytes, &plan.absent) != proposed
        || plan.missing.iter().any(is_excused)
    {
        return Err(format!("plans {plan:?}, and proposes {proposed:?}"));
    }
    match seen.node.proposal() {
        Proposal::Open(missing) if missing == plan.missing => Ok(()),
        Proposal::Settled => Ok(()),
        other => Err(format!("plans {plan:?}, and says then: {other:?}")),
    }
}
