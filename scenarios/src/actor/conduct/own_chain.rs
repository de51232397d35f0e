//! When a node may write: no sooner and no later than "Before the first write" in `docs/protocols/node.md` says.
//!
//! - After a start, when all have said that they hold no more of its chain, or the time for that is over. Writes wait meanwhile.
//! - With a disk that is suspect, when all have vouched, mirrors too, or the operator says so. Writes are refused meanwhile.
//! - Its disk is suspect if the host says so, a record is damaged, an entry of its own comes back, or most members have
//!   confirmed more of its chain than it holds; and for no other reason.
//! - Until it may write it asks whoever comes, and after each sync again.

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

use super::{Cause, Facts, Seen, Verdict};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Stage {
    /// It does not show: a node that has lost an entry below later ones does not write, whatever it has learned.
    #[default]
    Hidden,
    Joining,
    Learning {
        until: Time,
        at_most: Time,
    },
    /// With the time at which what others hold has spread, until it was woken for that.
    Suspect(Option<Time>),
    Whole,
}

/// Of whom something is known for sure, and of whom the node may know it.
#[derive(Clone, Debug, Default)]
struct Peers {
    sure: BTreeSet<NodeId>,
    perhaps: BTreeSet<NodeId>,
}

/// What it has learned of its own chain.
#[derive(Clone, Debug, Default)]
pub(super) struct OwnChain {
    stage: Stage,
    /// Who holds no more of it.
    equal: Peers,
    /// All of whose entries have come.
    abreast: Peers,
    waits: usize,
    /// When its clock was last compared with those of its peers.
    compared: Option<Time>,
}

impl OwnChain {
    /// Whether it has learned all that it has to, if that shows.
    pub(super) fn is_whole(&self) -> Option<bool> {
        (self.stage != Stage::Hidden).then_some(self.stage == Stage::Whole)
    }

    pub(super) fn judge(&mut self, seen: &Seen<'_>, waits: usize) -> Verdict {
        let waited = std::mem::replace(&mut self.waits, waits);
        if let Cause::Write = seen.cause {
            self.judge_write(seen, waited)?;
        }
        self.begin(seen)?;
        self.doubt(seen)?;
        let (may, must) = self.learn(seen);
        if must || self.stage != Stage::Whole && !matches!(seen.cause, Cause::Other) {
            let stage = self.stage;
            self.stage = match is_writable(seen) {
                Some(true) if may || stage == Stage::Hidden => Stage::Whole,
                Some(true) => return Err(format!("writes too soon: {self:?}")),
                Some(false) if must => return Err(format!("does not write yet: {self:?}")),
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
            return Err(format!("lets writes wait, and is {:?}", self.stage));
        }
        match self.stage {
            Stage::Learning { until, .. } => seen.wakes_by(until, "to write")?,
            Stage::Suspect(Some(at)) if seen.is_large(seen.now) => seen.wakes_by(at, "to write")?,
            _ => {}
        }
        self.judge_asking(seen)
    }

    /// A write is asked for, while so many wait.
    fn judge_write(&mut self, seen: &Seen<'_>, waited: usize) -> Verdict {
        let answer = seen.step.told.iter().find_map(|event| match event {
            Event::Written { result, .. } => Some(result),
            _ => None,
        });
        let refusal = answer.and_then(|result| result.as_ref().err());
        let is_right = match self.stage {
            Stage::Hidden => true,
            Stage::Joining if !seen.was.held.is_known => refusal == Some(&WriteError::NotAMember),
            Stage::Joining if seen.open.is_empty() => refusal == Some(&WriteError::CatchingUp),
            Stage::Joining | Stage::Learning { .. } if waited < MAX_WAITING_WRITES => {
                answer.is_none()
            }
            Stage::Joining | Stage::Learning { .. } => refusal == Some(&WriteError::Busy),
            Stage::Suspect(_) => {
                matches!(refusal, Some(WriteError::CatchingUp | WriteError::Lost { .. }))
            }
            // Of thousands that come at once the first tells enough.
            Stage::Whole if self.compared.replace(seen.cx.now) == Some(seen.cx.now) => true,
            Stage::Whole => {
                let peers = seen.node.peers().into_iter().filter(|peer| peer.open);
                let nearest_ms = peers.filter_map(|peer| peer.clock_offset_ms).max();
                let is_ahead = nearest_ms.is_some_and(|ms| ms < -(MAX_DRIFT_MS as i64));
                !is_ahead || refusal.is_some() || seen.gone().next().is_some()
            }
        };
        if is_right { Ok(()) } else { Err(format!("is {:?}, and answers {answer:?}", self.stage)) }
    }

    /// It starts, or has another store.
    fn begin(&mut self, seen: &Seen<'_>) -> Verdict {
        let (now, held) = (seen.cx.now, &seen.now.held);
        if let Cause::Start = seen.cause {
            let status = seen.node.status();
            if seen.setup.is_damaged && status.damaged == 0 {
                return Err("does not count a record that is damaged".to_owned());
            }
            let is_alone = held.others.is_empty() && seen.node.contacts().next().is_none();
            self.stage = if seen.setup.suspect || status.damaged > 0 {
                Stage::Suspect(Some(now.after_ms(SPREAD_MS)))
            } else if is_alone {
                // Its ticket may have named somebody.
                Stage::Hidden
            } else if held.is_known {
                learning(now)
            } else {
                Stage::Joining
            };
        } else if seen.was.held.store != held.store && !matches!(self.stage, Stage::Suspect(_)) {
            let founds = match seen.cause {
                Cause::Asked(Command::Join { founding, contacts, .. }) => {
                    founding.founder == seen.cx.me && contacts.is_empty()
                }
                _ => true,
            };
            if founds && is_writable(seen) == Some(false) {
                return Err("has founded a store, and does not write".to_owned());
            }
            self.stage = if founds { Stage::Whole } else { Stage::Joining };
        }
        Ok(())
    }

    /// It may have a reason to take its disk for an old copy.
    fn doubt(&mut self, seen: &Seen<'_>) -> Verdict {
        let me = seen.cx.me;
        let suspect = Stage::Suspect(Some(seen.cx.now.after_ms(SPREAD_MS)));
        if seen.doubts() {
            self.stage = suspect;
        } else if matches!(self.stage, Stage::Joining | Stage::Learning { .. })
            && seen.told().is_some_and(|(_, message)| message.brings_entries())
            && seen.now.held.chain(&me).height > seen.was.held.chain(&me).held
            && !seen.step.prunes()
        {
            return Err("is given back an entry of its own, and thinks nothing of it".to_owned());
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
                    return Err(format!("writes on, and others have confirmed entry {confirmed}"));
                }
                (Some(true), _) => Stage::Whole,
                (Some(false), false) if !is_old => return Err("doubts its disk in vain".to_owned()),
                (Some(false), _) => suspect,
            };
        }
        Ok(())
    }

    /// Takes in what peers have said, and what time it is; whether it may write now, and whether it must.
    fn learn(&mut self, seen: &Seen<'_>) -> (bool, bool) {
        let (now, is_news) = (seen.cx.now, self.hear(seen));
        if let Cause::Asked(Command::TrustDisk) = seen.cause {
            return (true, true);
        }
        match &mut self.stage {
            Stage::Hidden | Stage::Joining | Stage::Whole => (false, false),
            Stage::Learning { until, at_most } if seen.is_tick() && *until <= now => {
                let is_over = *at_most <= now;
                *until = now.after_ms(OWN_TIP_WAIT_MS).min(*at_most);
                let all = |peers: &BTreeSet<NodeId>| seen.there().all(|it| peers.contains(&it));
                (is_over || all(&self.equal.perhaps), is_over || all(&self.equal.sure))
            }
            Stage::Learning { .. } => {
                let all =
                    |peers: &BTreeSet<NodeId>| everybody(seen, seen.was, &|it| peers.contains(it));
                (all(&self.equal.perhaps), is_news.0 && all(&self.equal.sure))
            }
            Stage::Suspect(spread_at) => {
                let is_over = spread_at.is_none_or(|at| at <= now);
                let wakes = is_over && seen.is_tick() && seen.is_large(seen.was);
                let wakes = wakes && spread_at.take().is_some();
                let has_spread = spread_at.is_none();
                let all =
                    |facts: &Facts, equal: &BTreeSet<NodeId>, abreast: &BTreeSet<NodeId>, over| {
                        let vouches = |it: &NodeId| equal.contains(it) && abreast.contains(it);
                        (over || !seen.is_large(facts)) && everybody(seen, facts, &vouches)
                    };
                let (equal, abreast, both) = (&self.equal, &self.abreast, [seen.was, seen.now]);
                let may = both.iter().any(|it| all(it, &equal.perhaps, &abreast.perhaps, is_over));
                let must = both.iter().all(|it| all(it, &equal.sure, &abreast.sure, has_spread));
                (may, must && (wakes || is_news.0 || is_news.1))
            }
        }
    }

    /// Whether a peer has said that it holds no more of its chain; whether one was found to hold the same.
    fn hear(&mut self, seen: &Seen<'_>) -> (bool, bool) {
        let (me, held, mut is_news) = (seen.cx.me, &seen.was.held, (false, false));
        match seen.told() {
            Some((peer, Message::Gap(gap::Message::NotHeld { author, from })))
                if held.belongs && (*author, *from) == (me, held.chain(&me).height + 1) =>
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
                self.abreast.perhaps.insert(peer);
            }
            _ => {}
        }
        for notice in seen.step.notices() {
            if let Notice::InSync(peer) = notice {
                self.abreast.sure.insert(*peer);
                is_news.1 = true;
                self.abreast.perhaps.insert(*peer);
            }
        }
        is_news
    }

    fn judge_asking(&self, seen: &Seen<'_>) -> Verdict {
        if self.is_whole() != Some(false) || !seen.was.held.belongs || !seen.now.held.belongs {
            return Ok(());
        }
        let synced = seen.step.notices().filter_map(|notice| match notice {
            Notice::InSync(peer) | Notice::SyncFailed { peer, .. } => Some(*peer),
            _ => None,
        });
        let asks = |message: &Message| matches!(message, Message::Gap(gap::Message::Want { author, .. }) if *author == seen.cx.me);
        let mut owed = seen.come().chain(synced.filter(|peer| seen.stays(peer)));
        match owed.find(|it| !self.equal.perhaps.contains(it) && !seen.sent_to(*it).any(asks)) {
            Some(peer) => Err(format!("does not ask {peer:?} for its own chain")),
            None => Ok(()),
        }
    }
}

fn learning(now: Time) -> Stage {
    let (until, at_most) = (now.after_ms(OWN_TIP_WAIT_MS), now.after_ms(OWN_TIP_WAIT_MAX_MS));
    Stage::Learning { until, at_most }
}

/// Whether it has learned enough to write, if that shows.
fn is_writable(seen: &Seen<'_>) -> Option<bool> {
    let status = seen.node.status();
    status.lost.is_none().then_some(status.writable)
}

/// Whether there are others, and this holds of each; or of as many as speak for all.
fn everybody(seen: &Seen<'_>, facts: &Facts, holds: &dyn Fn(&NodeId) -> bool) -> bool {
    let others = &facts.held.others;
    let enough = if seen.is_large(facts) { seen.setup.few.1 } else { others.len().max(1) };
    others.iter().filter(|it| holds(it)).count() >= enough
}

/// The stable checkpoint that it hears of, and whether it takes that for one, and for news.
fn certificate<'a>(seen: &'a Seen<'_>) -> Option<(&'a Certificate, bool)> {
    match seen.cause {
        Cause::Told(from, Message::Checkpoint(checkpoint::Message::Stable(it))) => {
            Some((it, seen.stays(from) && !covers(&seen.was.held.marks, &it.checkpoint.marks)))
        }
        Cause::Asked(Command::Load { part: Part::Of(it), .. }) => {
            let is_taken = |event: &Event| matches!(event, Event::Loaded { result: Ok(_), .. });
            Some((it, seen.step.told.iter().any(is_taken)))
        }
        _ => None,
    }
}
