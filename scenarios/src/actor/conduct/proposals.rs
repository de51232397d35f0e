//! What a node may propose to settle, and what it says of that beforehand: by `docs/protocols/checkpoint.md`.
//!
//! - Nothing is settled that is younger than whoever asked wanted to keep.
//! - Nobody is passed over who is there, or has written since the time that was named; nor anybody, if none was.
//! - Each request is answered at once, and its plan counts what is young among what stays.

use std::collections::BTreeMap;

use quorate_core::checkpoint::{self, Checkpoint, PruneError};
use quorate_core::machine::{Cx, NodeId, WallTime};
use quorate_core::node::{Command, Event, Message, Node, Plan};
use quorate_core::store::Store;

use super::{Cause, Step};

/// What was asked of a node since its start.
#[derive(Clone, Debug, Default)]
pub(super) struct Proposals {
    /// By the last request: up to when it may settle, and after how many milliseconds of silence it may pass over.
    asked: Option<(WallTime, Option<u64>)>,
    /// For how many milliseconds it keeps history by itself.
    kept_ms: Option<u64>,
    /// When its last proposal was made.
    last: WallTime,
}

impl Proposals {
    pub(super) fn judge(
        &mut self,
        node: &Node,
        cx: Cx,
        cause: &Cause,
        step: &Step,
        open: &BTreeMap<NodeId, bool>,
    ) -> Result<(), String> {
        let Some(store) = node.store() else { return Ok(()) };
        let ago = |ms: u64| WallTime(cx.wall.0.saturating_sub(ms));
        let mut may_propose = matches!(cause, Cause::Tick);
        match cause {
            Cause::Asked(Command::KeepHistory(kept_ms)) => self.kept_ms = *kept_ms,
            Cause::Asked(Command::Prune { older_than_ms, absent_after_ms, propose, .. }) => {
                let until = older_than_ms.map_or(WallTime(u64::MAX), ago);
                let is_planned = judge_answer(store, cx, until, step)?;
                if is_planned && *propose {
                    (self.asked, may_propose) = (Some((until, *absent_after_ms)), true);
                } else if own(step, cx).next().is_some() {
                    return Err("proposes a pruning that was refused, or only planned".to_owned());
                }
            }
            _ => {}
        }
        // What was told before is told again until it is signed, and to whoever comes.
        let Some(new) = own(step, cx).find(|it| it.at > self.last) else { return Ok(()) };
        self.last = new.at;
        if !may_propose || new.at < cx.wall {
            return Ok(());
        }
        let until = self.asked.map(|(until, _)| until).max(self.kept_ms.map(ago));
        let mut marks = new.marks.iter().filter(|it| !store.is_settled(&it.author, it.height));
        if let Some(young) = marks.find(|mark| Some(mark.hlc.wall()) > until) {
            return Err(format!("proposes to settle {young:?}, and was to keep what is so young"));
        }
        let silent_since = self.asked.and_then(|(_, after_ms)| after_ms).map(ago);
        let is_there = |other: &&NodeId| {
            let chain = store.chains().of(other);
            let wrote = chain.and_then(|chain| chain.hlc_at(chain.height())).map(|it| it.wall());
            silent_since.is_none() || open.contains_key(*other) || wrote > silent_since
        };
        match new.absent.iter().find(is_there) {
            Some(other) => Err(format!("passes over {other:?}, who is not away for long enough")),
            None => Ok(()),
        }
    }
}

/// The checkpoints that it tells of in a step, and that it alone has signed.
fn own(step: &Step, cx: Cx) -> impl Iterator<Item = &Checkpoint> {
    step.sent.iter().filter_map(move |(_, message)| match message {
        Message::Checkpoint(checkpoint::Message::Proposed(it)) => {
            matches!(&it.signatures[..], [(by, _)] if *by == cx.me).then_some(&it.checkpoint)
        }
        _ => None,
    })
}

/// Whether a request to prune up to `until` was answered with a plan.
fn judge_answer(store: &Store, cx: Cx, until: WallTime, step: &Step) -> Result<bool, String> {
    let answer = step.told.iter().find_map(|event| match event {
        Event::Pruning { result, .. } => Some(result),
        _ => None,
    });
    let answer = answer.ok_or("does not answer whoever asks it to prune")?;
    if (*answer == Err(PruneError::NotAMember)) == store.membership().may_hold(&cx.me) {
        return Err(format!("answers {answer:?} to a request to prune, whatever it is itself"));
    }
    let Ok(Plan { entries: (stay, before), .. }) = answer else { return Ok(false) };
    let unsettled = store.chains().iter().flat_map(|chain| chain.held_from(chain.mark() + 1));
    let young = unsettled.filter(|(_, meta)| meta.hlc.wall() > until).count() as u64;
    if *stay < young || stay > before {
        return Err(format!("plans that {stay} of {before} entries stay, and {young} are young"));
    }
    Ok(true)
}
