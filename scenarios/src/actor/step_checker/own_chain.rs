//! Checks when a node accepts writes, as specified in `docs/protocols/node.md` for the first write.
//!
//! - After a start, writes wait until all peers have confirmed that they have no later entries of
//!   the node's chain, or until a timeout.
//! - After a suspected disk rollback, writes are refused until all peers, including mirrors, have
//!   confirmed the chain, or the operator overrides the write fence.
//! - A rollback is suspected only if the host reports it, a record is damaged, a peer returns one
//!   of the node's own entries, or a majority has signed a checkpoint beyond the node's tip.
//! - Until the node may write, it requests its own chain from each peer that connects, and again
//!   after each sync.

use std::collections::BTreeSet;

use quorate_core::checkpoint::{self, Certificate, Part, covers};
use quorate_core::hlc::MAX_DRIFT_MS;
use quorate_core::machine::{NodeId, Time};
use quorate_core::node::{
    Command, Event, MAX_WAITING_WRITES, Message, Notice, OWN_TIP_WAIT_MAX_MS, OWN_TIP_WAIT_MS,
    SPREAD_MS,
};
use quorate_core::store::WriteError;
use quorate_core::{gap, transfer};

use super::{Cause, NodeFacts, StepContext, Verdict};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Stage {
    /// The stage cannot be observed: a node with a gap in its own chain refuses writes in every
    /// stage.
    #[default]
    Hidden,
    Joining,
    Learning {
        until: Time,
        at_most: Time,
    },
    /// A rollback is suspected. Holds the time by which other nodes' entries have propagated, until
    /// that timer fires.
    Suspect(Option<Time>),
    Whole,
}

/// The peers for which the node certainly knows a fact, and those for which it may know it.
#[derive(Clone, Debug, Default)]
struct Peers {
    sure: BTreeSet<NodeId>,
    perhaps: BTreeSet<NodeId>,
}

/// The node's knowledge of its own chain.
#[derive(Clone, Debug, Default)]
pub(super) struct OwnChain {
    stage: Stage,
    /// Peers that have no later entries of the node's chain.
    equal: Peers,
    /// Peers whose entries have all arrived.
    in_sync: Peers,
    waits: usize,
    /// When the node's clock was last compared with its peers' clocks.
    compared: Option<Time>,
}

impl OwnChain {
    /// Returns whether the node knows enough of its own chain to write, or `None` if that cannot be
    /// observed.
    pub(super) fn is_whole(&self) -> Option<bool> {
        (self.stage != Stage::Hidden).then_some(self.stage == Stage::Whole)
    }

    pub(super) fn judge(&mut self, seen: &StepContext<'_>, waits: usize) -> Verdict {
        let waited = std::mem::replace(&mut self.waits, waits);
        if let Cause::Write = seen.cause {
            self.judge_write(seen, waited)?;
        }
        self.begin(seen)?;
        self.judge_suspicion(seen)?;
        let (may, must) = self.learn(seen);
        if must || self.stage != Stage::Whole && !matches!(seen.cause, Cause::Other) {
            let stage = self.stage;
            self.stage = match is_writable(seen) {
                Some(true) if may || stage == Stage::Hidden => Stage::Whole,
                Some(true) => {
                    return Err(format!(
                        "a node must not accept writes before peers have confirmed its own chain: it \
                     is writable in state {self:?}"
                    ));
                }
                Some(false) if must => {
                    return Err(format!(
                        "a node must accept writes once peers have confirmed its own chain: it is not \
                     writable in state {self:?}"
                    ));
                }
                None if must => Stage::Whole,
                None if may => Stage::Hidden,
                _ => stage,
            };
        }
        let may_wait = match self.stage {
            Stage::Hidden | Stage::Learning { .. } => true,
            Stage::Joining => !seen.open.is_empty(),
            Stage::Suspect(_) | Stage::Whole => false,
        };
        if waits > 0 && !may_wait {
            return Err(format!(
                "writes may wait only while a node is learning its own chain: writes are waiting in stage {:?}",
                self.stage
            ));
        }
        match self.stage {
            Stage::Learning { until, .. } => seen.wakes_by(until, "to start accepting writes")?,
            Stage::Suspect(Some(at)) if seen.is_large(seen.now) => {
                seen.wakes_by(at, "to start accepting writes")?;
            }
            _ => {}
        }
        self.judge_asking(seen)
    }

    /// Checks the response to a write that arrives while `waited` others are waiting.
    fn judge_write(&mut self, seen: &StepContext<'_>, waited: usize) -> Verdict {
        let answer = seen.step.events.iter().find_map(|event| match event {
            Event::Written { result, .. } => Some(result),
            _ => None,
        });
        let refusal = answer.and_then(|result| result.as_ref().err());
        let is_right = match self.stage {
            Stage::Hidden => true,
            Stage::Joining if !seen.was.held.is_known => refusal == Some(&WriteError::NotAMember),
            Stage::Joining if seen.open.is_empty() => refusal == Some(&WriteError::CatchingUp),
            Stage::Joining | Stage::Learning { .. } if waited < MAX_WAITING_WRITES::get() => {
                answer.is_none()
            }
            Stage::Joining | Stage::Learning { .. } => refusal == Some(&WriteError::Busy),
            Stage::Suspect(_) => {
                matches!(refusal, Some(WriteError::CatchingUp | WriteError::Lost { .. }))
            }
            // Of many writes at the same instant, checking the first is enough.
            Stage::Whole if self.compared.replace(seen.cx.now) == Some(seen.cx.now) => true,
            Stage::Whole => {
                let peers = seen.node.peers().into_iter().filter(|peer| peer.open);
                let nearest_ms = peers.filter_map(|peer| peer.clock_offset_ms).max();
                let is_ahead = nearest_ms.is_some_and(|ms| ms < -(MAX_DRIFT_MS as i64));
                !is_ahead || refusal.is_some() || seen.gone().next().is_some()
            }
        };
        if is_right {
            Ok(())
        } else {
            Err(format!(
                "a write must be accepted, queued or refused according to the write fence: in stage \
             {:?} the response was {answer:?}",
                self.stage
            ))
        }
    }

    /// Sets the stage when the node starts or changes its store.
    fn begin(&mut self, seen: &StepContext<'_>) -> Verdict {
        let (now, summary) = (seen.cx.now, &seen.now.held);
        if let Cause::Start = seen.cause {
            let status = seen.node.status();
            if seen.setup.is_damaged && status.damaged == 0 {
                return Err(
                    "a node's status must count damaged records: expected at least 1, found 0"
                        .to_owned(),
                );
            }
            let is_alone = summary.others.is_empty() && seen.node.contacts().next().is_none();
            self.stage = if seen.setup.suspect || status.damaged > 0 {
                Stage::Suspect(Some(now.after_ms(SPREAD_MS)))
            } else if is_alone {
                // The node's invitation ticket may have named a contact.
                Stage::Hidden
            } else if summary.is_known {
                learning(now)
            } else {
                Stage::Joining
            };
        } else if seen.was.held.store != summary.store && !matches!(self.stage, Stage::Suspect(_)) {
            let founds = match seen.cause {
                Cause::Asked(Command::Join { founding, contacts, .. }) => {
                    founding.founder == seen.cx.me && contacts.is_empty()
                }
                _ => true,
            };
            if founds && is_writable(seen) == Some(false) {
                return Err(
                    "the founder of a store must be able to write at once: it is not writable"
                        .to_owned(),
                );
            }
            self.stage = if founds { Stage::Whole } else { Stage::Joining };
        }
        Ok(())
    }

    /// Checks that the node suspects a disk rollback exactly when this step gives it a reason to.
    fn judge_suspicion(&mut self, seen: &StepContext<'_>) -> Verdict {
        let me = seen.cx.me;
        let suspect = Stage::Suspect(Some(seen.cx.now.after_ms(SPREAD_MS)));
        if seen.suspects_rollback() {
            self.stage = suspect;
        } else if matches!(self.stage, Stage::Joining | Stage::Learning { .. })
            && seen.received().is_some_and(|(_, message)| message.brings_entries())
            && seen.now.held.chain(&me).height > seen.was.held.chain(&me).held
            && !seen.step.prunes()
        {
            return Err("a node that receives a missing entry of its own chain must suspect a disk rollback: it did not".to_owned());
        } else if let (Stage::Whole, Some((it, is_taken))) = (self.stage, certificate(seen)) {
            let Some(members) = seen.node.store().map(|store| store.membership()) else {
                return Ok(());
            };
            let active = members.iter().filter(|(id, _)| members.is_active(id)).count();
            let signers = it.signatures.iter().filter(|(by, _)| members.is_active(by)).count();
            let confirmed = checkpoint::height(&it.checkpoint.marks, &me);
            let is_old = confirmed > seen.was.held.chain(&me).height && 2 * signers > active;
            self.stage = match (is_writable(seen), seen.step.prunes()) {
                (None, _) => Stage::Hidden,
                (Some(true), false) if is_old && is_taken => {
                    return Err(format!(
                        "a node must stop writing when a checkpoint is ahead of its own chain: a \
                         majority confirmed its entry {confirmed}, but it is still writable"
                    ));
                }
                (Some(true), _) => Stage::Whole,
                (Some(false), false) if !is_old => return Err(
                    "a node must suspect a disk rollback only with evidence: it stopped writing \
                     after a checkpoint that gives none"
                        .to_owned(),
                ),
                (Some(false), _) => suspect,
            };
        }
        Ok(())
    }

    /// Applies this step's messages and timers. Returns whether the node may write now, and whether
    /// it must.
    fn learn(&mut self, seen: &StepContext<'_>) -> (bool, bool) {
        let (now, is_news) = (seen.cx.now, self.record_confirmations(seen));
        if let Cause::Asked(Command::TrustDisk) = seen.cause {
            return (true, true);
        }
        match &mut self.stage {
            Stage::Hidden | Stage::Joining | Stage::Whole => (false, false),
            Stage::Learning { until, at_most } if seen.is_tick() && *until <= now => {
                let is_over = *at_most <= now;
                *until = now.after_ms(OWN_TIP_WAIT_MS).min(*at_most);
                let all = |peers: &BTreeSet<NodeId>| {
                    seen.previously_connected().all(|it| peers.contains(&it))
                };
                (is_over || all(&self.equal.perhaps), is_over || all(&self.equal.sure))
            }
            Stage::Learning { .. } => {
                let all = |peers: &BTreeSet<NodeId>| {
                    enough_members(seen, seen.was, &|it| peers.contains(it))
                };
                (all(&self.equal.perhaps), is_news.0 && all(&self.equal.sure))
            }
            Stage::Suspect(spread_at) => {
                let is_over = spread_at.is_none_or(|at| at <= now);
                let wakes = is_over && seen.is_tick() && seen.is_large(seen.was);
                let wakes = wakes && spread_at.take().is_some();
                let has_spread = spread_at.is_none();
                let all = |facts: &NodeFacts,
                           equal: &BTreeSet<NodeId>,
                           abreast: &BTreeSet<NodeId>,
                           over| {
                    let vouches = |it: &NodeId| equal.contains(it) && abreast.contains(it);
                    (over || !seen.is_large(facts)) && enough_members(seen, facts, &vouches)
                };
                let (equal, abreast, both) = (&self.equal, &self.in_sync, [seen.was, seen.now]);
                let may = both.iter().any(|it| all(it, &equal.perhaps, &abreast.perhaps, is_over));
                let must = both.iter().all(|it| all(it, &equal.sure, &abreast.sure, has_spread));
                (may, must && (wakes || is_news.0 || is_news.1))
            }
        }
    }

    /// Returns whether a peer confirmed in this step that it has no later entries of the node's
    /// chain, and whether a peer was found to be in sync.
    fn record_confirmations(&mut self, seen: &StepContext<'_>) -> (bool, bool) {
        let (me, summary, mut is_news) = (seen.cx.me, &seen.was.held, (false, false));
        match seen.received() {
            Some((peer, Message::Gap(gap::Message::NotHeld { author, from })))
                if summary.belongs && (*author, *from) == (me, summary.chain(&me).height + 1) =>
            {
                if self.stage != Stage::Whole {
                    self.equal.perhaps.insert(peer);
                }
                if self.stage == Stage::Joining {
                    self.stage = learning(seen.cx.now);
                }
                if self.is_whole() == Some(false) {
                    self.equal.sure.insert(peer);
                    is_news.0 = true;
                }
            }
            Some((peer, Message::Transfer(transfer::Message::Page { last: true, .. }))) => {
                self.in_sync.perhaps.insert(peer);
            }
            _ => {}
        }
        for notice in seen.step.notices() {
            if let Notice::InSync(peer) = notice {
                self.in_sync.sure.insert(*peer);
                is_news.1 = true;
                self.in_sync.perhaps.insert(*peer);
            }
        }
        is_news
    }

    fn judge_asking(&self, seen: &StepContext<'_>) -> Verdict {
        if self.is_whole() != Some(false) || !seen.was.held.belongs || !seen.now.held.belongs {
            return Ok(());
        }
        let synced = seen.step.notices().filter_map(|notice| match notice {
            Notice::InSync(peer) | Notice::SyncFailed { peer, .. } => Some(*peer),
            _ => None,
        });
        let asks = |message: &Message| matches!(message, Message::Gap(gap::Message::Want { author, .. }) if *author == seen.cx.me);
        let mut owed = seen.newly_connected().chain(synced.filter(|peer| seen.stays(peer)));
        match owed.find(|it| !self.equal.perhaps.contains(it) && !seen.sent_to(*it).any(asks)) {
            Some(peer) => Err(format!(
                "a node that may not write yet must request its own chain from each peer: it sent no request to {peer:?}"
            )),
            None => Ok(()),
        }
    }
}

fn learning(now: Time) -> Stage {
    let (until, at_most) = (now.after_ms(OWN_TIP_WAIT_MS), now.after_ms(OWN_TIP_WAIT_MAX_MS));
    Stage::Learning { until, at_most }
}

/// Returns whether the node reports being writable, or `None` if a lost entry hides that.
fn is_writable(seen: &StepContext<'_>) -> Option<bool> {
    let status = seen.node.status();
    status.lost.is_none().then_some(status.writable)
}

/// Returns whether `holds` is true for all other members, of which there must be one, or in a large
/// mesh for a full sample.
fn enough_members(
    seen: &StepContext<'_>,
    facts: &NodeFacts,
    holds: &dyn Fn(&NodeId) -> bool,
) -> bool {
    let others = &facts.held.others;
    let enough = if seen.is_large(facts) { seen.setup.few.1 } else { others.len().max(1) };
    others.iter().filter(|it| holds(it)).count() >= enough
}

/// Returns the stable checkpoint received in this step, and whether the node accepts it as valid
/// and new.
fn certificate<'a>(seen: &'a StepContext<'_>) -> Option<(&'a Certificate, bool)> {
    match seen.cause {
        Cause::Told(from, Message::Checkpoint(checkpoint::Message::Stable(it))) => {
            Some((it, seen.stays(from) && !covers(&seen.was.held.marks, &it.checkpoint.marks)))
        }
        Cause::Asked(Command::Load { part: Part::Of(it), .. }) => {
            let is_taken = |event: &Event| matches!(event, Event::Loaded { result: Ok(_), .. });
            Some((it, seen.step.events.iter().any(is_taken)))
        }
        _ => None,
    }
}
