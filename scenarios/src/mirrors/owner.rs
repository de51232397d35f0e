//! A step checker for an owner, based on `docs/guides/mirrors.md`, `docs/protocols/mirror.md` and
//! the module comment of `core/mirror/src/client.rs`.
//!
//! An owner accepts only what its mirror signed in reply to its latest request. It sends requests
//! when they are due, neither earlier nor later, and records every change. An audit's verdict
//! follows from the mirror's proofs.

use std::collections::BTreeSet;

use quorate_core::hash::Hash;
use quorate_core::machine::sorted::SortedMap;
use quorate_core::machine::{Cx, Effect, Input, Machine as _, NodeId, Time};
use quorate_core::mirror::accounting::Refusal;
use quorate_core::mirror::audit::Verdict;
use quorate_core::mirror::statement::{Receipt, Signed, Statement};
use quorate_core::mirror::{
    Body, Command, Event, Message, Mirror, MirrorNotification, Record, Using,
};

use super::AUDIT_EVERY_MS;
use crate::memo::remembered;

/// Timeout of a request to a mirror. `SHOW_MS` is that of a challenge.
const ASK_MS: u64 = 10_000;
const SHOW_MS: u64 = 30_000;
/// Delay between a change to the store and the next request.
const SETTLE_MS: u64 = 5_000;
/// Maximum backoff after the first failure. `PAUSE_MOST_MS` is the overall maximum.
const PAUSE_MS: u64 = 1_000;
const PAUSE_MOST_MS: u64 = 3_600_000;
/// Number of earlier failures that still count once a mirror has started or reconnected.
const FAILURES_KEPT: u32 = 3;
/// Number of positions in an audit.
const PLACES: usize = 8;

/// A summary of an owner's effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum OwnerAction {
    Asks,
    Writes,
    Notes(u64),
    Held,
    NotHeld(Refusal),
    Noticed,
    Deleted,
}

/// The step checker of one owner.
#[derive(Clone, Debug, Default)]
pub(super) struct OwnerChecker {
    now: Time,
    /// The owner's store and its number of entries.
    own: Option<(Hash, u64)>,
    linked: BTreeSet<NodeId>,
    mirrors: SortedMap<NodeId, UsedMirror>,
}

/// An owner's state for one mirror.
#[derive(Clone, Debug)]
struct UsedMirror {
    using: Using,
    /// The pending request's serial number and send time. A deletion has no serial number.
    asked: Option<(Option<u64>, Time)>,
    /// The earliest and latest time of the next request.
    next: Option<(Time, Time)>,
    failures: u32,
    /// The number of entries in the mirror's last receipt.
    entries: Option<u64>,
    /// The time of the last audit activity.
    audited: Option<Time>,
    /// The last challenge's nonce, and the number of verdicts on it.
    challenge: Option<(u64, u32)>,
    /// The nonce of the challenge that the mirror has yet to pass or fail under its current lease.
    undecided: Option<u64>,
    /// The end of the lease, according to the owner's status.
    lease: Option<Time>,
}

fn unless(fine: bool, why: &str) -> Result<(), String> {
    if fine { Ok(()) } else { Err(why.to_owned()) }
}

impl UsedMirror {
    fn fails(&mut self, now: Time) {
        let most_ms = (PAUSE_MS << self.failures.min(12)).min(PAUSE_MOST_MS);
        self.next = Some((now.after_ms(most_ms / 2), now.after_ms(most_ms)));
        (self.asked, self.failures) = (None, self.failures + 1);
    }

    /// Schedules the next request: soon if the mirror lags but is progressing, and by a third of
    /// the lease in any case.
    fn holds(&mut self, now: Time, receipt: &Receipt, entries: u64) {
        let third = now.after_ms((receipt.lease_ms / 3).max(PAUSE_MS));
        let soon = now.after_ms(2 * SETTLE_MS).min(third);
        self.next = Some(match (receipt.entries < entries, self.entries < Some(receipt.entries)) {
            (false, _) => (third, third),
            (true, true) => (soon, soon),
            (true, false) => (soon, third),
        });
        (self.asked, self.failures) = (None, 0);
        self.audited.get_or_insert(now);
    }
}

impl OwnerChecker {
    /// Applies a record to the model.
    pub(super) fn note(&mut self, body: &Body) {
        match body {
            Body::Using(using) => {
                let new = || UsedMirror {
                    using: using.clone(),
                    asked: None,
                    next: None,
                    failures: 0,
                    entries: None,
                    audited: None,
                    challenge: None,
                    undecided: None,
                    lease: None,
                };
                self.mirrors.entry(using.mirror).or_insert_with(new).using = using.clone();
            }
            Body::Unused(mirror) => drop(self.mirrors.remove(mirror)),
            Body::Receipt(Signed { statement, .. }) => {
                let Some(used) = self.mirrors.get_mut(&statement.mirror()) else { return };
                used.entries = match statement {
                    Statement::Receipt(receipt) => Some(receipt.entries),
                    Statement::Notice(_) | Statement::Token(_) => None,
                };
            }
            _ => {}
        }
    }

    /// Checks a step in which `party` handled `input` with the effects `did`.
    pub(super) fn judge(
        &mut self,
        cx: Cx,
        input: &Input<Mirror>,
        did: &[Effect<Mirror>],
        party: &Mirror,
    ) -> Result<(), String> {
        self.now = cx.now;
        // A challenge lapses with its lease, because the mirror may then evict the store.
        for used in self.mirrors.values_mut() {
            used.undecided.take_if(|_| used.lease.is_none_or(|until| until <= cx.now));
        }
        let mut due = match input {
            Input::Start => Vec::new(),
            Input::Tick => self.time_passes(did),
            &Input::Link { peer, up } => self.links(peer, up),
            Input::Command(command) => self.on_command(command),
            Input::Message { from, message } => {
                let due = self.on_message(cx.me, *from, message, party)?;
                due.into_iter().map(|action| (*from, action)).collect()
            }
        };
        let mut done: Vec<(NodeId, OwnerAction)> = did.iter().filter_map(action_of).collect();
        due.retain(|action| {
            done.iter().position(|it| it == action).map(|at| done.remove(at)).is_none()
        });
        if !due.is_empty() || !done.is_empty() {
            return Err(format!(
                "an owner's actions must match the model: unexpected {done:?}, missing {due:?}; input: {input:?}"
            ));
        }
        for done in did {
            self.may(input, done).map_err(|why| format!("{why}: {done:?}"))?;
        }
        self.is_in_time(matches!(input, Input::Tick), party)
    }

    /// Times out unanswered requests, and returns the requests that are due.
    fn time_passes(&mut self, did: &[Effect<Mirror>]) -> Vec<(NodeId, OwnerAction)> {
        let (now, mut due) = (self.now, Vec::new());
        for (mirror, used) in &mut self.mirrors {
            if used.asked.is_some_and(|(_, since)| since.after_ms(ASK_MS) <= now) {
                used.fails(now);
            }
            let asks = did.iter().any(|done| action_of(done) == Some((*mirror, OwnerAction::Asks)));
            let at = used.next.map(|(earliest, latest)| if asks { earliest } else { latest });
            if at.is_some_and(|at| at <= now) {
                due.push(*mirror);
            }
        }
        due.into_iter().filter_map(|mirror| self.asks(mirror)).collect()
    }

    fn links(&mut self, peer: NodeId, up: bool) -> Vec<(NodeId, OwnerAction)> {
        _ = if up { self.linked.insert(peer) } else { self.linked.remove(&peer) };
        let Some(used) = self.mirrors.get_mut(&peer) else { return Vec::new() };
        (used.asked, used.next, used.audited) = (None, None, used.audited.map(|_| self.now));
        if up {
            used.failures = used.failures.min(FAILURES_KEPT);
        }
        self.asks(peer).into_iter().collect()
    }

    /// Returns the expected request to a mirror, if one can be sent.
    fn asks(&self, mirror: NodeId) -> Option<(NodeId, OwnerAction)> {
        (self.own.is_some() && self.linked.contains(&mirror)).then_some((mirror, OwnerAction::Asks))
    }

    fn on_command(&mut self, command: &Command) -> Vec<(NodeId, OwnerAction)> {
        let changes =
            |mirror| self.asks(mirror).into_iter().chain([(mirror, OwnerAction::Writes)]).collect();
        let target = match command {
            Command::Use(using) => return changes(using.mirror),
            Command::Leave(mirror) if self.mirrors.contains_key(mirror) => return changes(*mirror),
            Command::Renew(target) => *target,
            Command::Own { founding, entries, .. } => {
                let before = self.own.replace((founding.store(), *entries));
                if let Some((_, had)) = before.filter(|(store, _)| *store == founding.store()) {
                    let settled_at = self.now.after_ms(SETTLE_MS);
                    for used in self.mirrors.values_mut().filter(|_| had != *entries) {
                        used.next =
                            used.next.map(|(from, to)| (from.min(settled_at), to.min(settled_at)));
                    }
                    return Vec::new();
                }
                None
            }
            _ => return Vec::new(),
        };
        let meant =
            self.mirrors.keys().filter(|mirror| target.is_none_or(|target| target == **mirror));
        meant.filter_map(|mirror| self.asks(*mirror)).collect()
    }

    fn on_message(
        &mut self,
        me: NodeId,
        from: NodeId,
        message: &Message,
        party: &Mirror,
    ) -> Result<Vec<OwnerAction>, String> {
        let (now, side) = (self.now, party.sides().find(|side| side.using.mirror == from));
        let (until, here) = (side.and_then(|side| side.until), self.mirrors.get_mut(&from));
        if let Message::Notice(signed @ Signed { statement: Statement::Notice(notice), .. }) =
            message
        {
            if (notice.mirror, notice.owner) != (from, me) || !signed.is_signed(remembered) {
                return Ok(Vec::new());
            }
            let mut due = vec![OwnerAction::Notes(notice.serial), OwnerAction::Noticed];
            if let Some(used) = here.filter(|_| self.own.is_some_and(|own| own.0 == notice.store)) {
                due.push(OwnerAction::Writes);
                if !used.using.leaving {
                    used.fails(now);
                    unless(
                        until.is_none(),
                        "an owner must drop its lease after an eviction notice, but still relies on it",
                    )?;
                }
            }
            return Ok(due);
        }
        let (Some(used), Some((store, entries))) = (here, self.own) else { return Ok(Vec::new()) };
        let reason = match (message, used.asked) {
            (Message::Receipt(signed), Some(_)) if !signed.is_signed(remembered) => {
                Refusal::ReceiptForged
            }
            (
                Message::Receipt(Signed { statement: Statement::Receipt(it), .. }),
                Some((serial, since)),
            ) if (it.mirror, it.owner, it.store, Some(it.serial)) == (from, me, store, serial) => {
                used.holds(now, it, entries);
                unless(
                    until == Some(since.after_ms(it.lease_ms)),
                    "an owner must count a lease from the time of its request, but computed a different expiry",
                )?;
                return Ok(vec![OwnerAction::Writes, OwnerAction::Held]);
            }
            (Message::Refused { serial, reason }, Some((pending, _)))
                if pending == Some(*serial) =>
            {
                *reason
            }
            (Message::Deleted(of), _) if *of == store && used.using.leaving => {
                return Ok(vec![OwnerAction::Writes, OwnerAction::Deleted]);
            }
            (Message::Deleted(of), _) if *of == store => {
                used.fails(now);
                return unless(until.is_none(), "an owner must drop its lease when its store is deleted, but still relies on it")
                    .map(|()| Vec::new());
            }
            _ => return Ok(Vec::new()),
        };
        if reason == Refusal::Starting {
            used.failures = used.failures.min(FAILURES_KEPT);
        }
        used.fails(now);
        unless(
            side.is_some_and(|side| side.refusal == Some(reason)),
            "an owner's status must show the mirror's refusal reason, but does not",
        )?;
        Ok(vec![OwnerAction::NotHeld(reason)])
    }

    fn may(&mut self, input: &Input<Mirror>, done: &Effect<Mirror>) -> Result<(), String> {
        let (now, store) = (self.now, self.own.map(|(store, _)| store));
        match done {
            Effect::Persist(Record { body, .. }) => {
                self.note(body);
                match (body, input) {
                    (Body::Using(using), Input::Command(Command::Use(requested))) => unless(
                        *using == **requested,
                        "an owner must record a mirror's settings as given, but recorded others",
                    ),
                    (Body::Using(using), _) => unless(
                        using.leaving,
                        "an owner may rewrite a mirror's settings unasked only to mark it as being left, but wrote others",
                    ),
                    (Body::Unused(mirror), Input::Command(_)) => unless(
                        !self.linked.contains(mirror),
                        "an owner must ask a connected mirror to delete its store before \
                             dropping that mirror, but did not",
                    ),
                    _ => Ok(()),
                }
            }
            Effect::Send { to, message, .. } => {
                let Some(used) = self.mirrors.get_mut(to) else { return Ok(()) };
                let using = &used.using;
                let (serial, fine) = match message {
                    Message::Ask { serial, founding, priority, token, .. } => {
                        let same = (*priority, token) == (using.priority, &using.token);
                        (Some(*serial), same && Some(founding.store()) == store && !using.leaving)
                    }
                    Message::Delete(of) => (None, Some(*of) == store && using.leaving),
                    Message::Challenge { nonce, places, .. } => {
                        unless(
                            used.undecided.replace(*nonce).is_none_or(|open| open == *nonce),
                            "a mirror must not get a new challenge in place of one that it has not answered",
                        )?;
                        used.challenge =
                            used.challenge.filter(|it| it.0 == *nonce).or(Some((*nonce, 0)));
                        // These scenarios never prune a store.
                        return unless(
                            places.len() == PLACES,
                            "an audit must sample 8 positions, but sampled a different number",
                        );
                    }
                    _ => return Ok(()),
                };
                (used.asked, used.next) = (Some((serial, now)), None);
                unless(
                    fine,
                    "a request must match the owner's store and its settings for that mirror, but does not",
                )
            }
            Effect::Emit { event: Event::Compare { .. }, .. } => {
                self.mirrors.values_mut().for_each(|used| used.audited = used.audited.map(|_| now));
                Ok(())
            }
            Effect::Emit {
                event: Event::News(MirrorNotification::Audited { mirror, verdict }),
                ..
            } => self.may_judge(input, mirror, *verdict),
            _ => Ok(()),
        }
    }

    fn may_judge(
        &mut self,
        input: &Input<Mirror>,
        mirror: &NodeId,
        verdict: Verdict,
    ) -> Result<(), String> {
        let used = self
            .mirrors
            .get_mut(mirror)
            .ok_or("an owner may audit only a mirror that it uses, but audited another")?;
        used.audited = used.audited.map(|_| self.now);
        used.undecided.take_if(|_| !matches!(verdict, Verdict::Contained | Verdict::Offline));
        let (nonce, silences) = used.challenge.unzip();
        let proven = match input {
            Input::Message { from, message: Message::Shown { nonce: of, proofs } } => {
                (from == mirror && Some(*of) == nonce).then(|| proofs.iter().flatten().count())
            }
            _ => None,
        };
        used.challenge.iter_mut().for_each(|(_, silences)| *silences += 1);
        let fine = match verdict {
            Verdict::Passed => proven == Some(PLACES),
            Verdict::Failed => proven.is_some_and(|proven| proven > 0) || silences >= Some(2),
            Verdict::Offline => !self.linked.contains(mirror),
            Verdict::Contained => nonce.is_some() || !self.linked.contains(mirror),
            Verdict::Unknown => proven != Some(PLACES),
        };
        unless(fine, "an audit's verdict must match the mirror's response, but does not")
    }

    /// Checks that the owner will wake for its next request and keeps auditing.
    fn is_in_time(&mut self, has_woken: bool, party: &Mirror) -> Result<(), String> {
        let used = self.mirrors.values().map(|used| &used.using);
        unless(
            used.eq(party.sides().map(|side| &side.using)),
            "the mirrors in use must match the owner's records, but differ",
        )?;
        for ((mirror, used), side) in self.mirrors.iter_mut().zip(party.sides()) {
            used.lease = side.until.filter(|_| !used.using.leaving);
            let next = used.next.filter(|_| self.linked.contains(mirror)).map(|(_, latest)| latest);
            let by = used.asked.map(|(_, since)| since.after_ms(ASK_MS)).or(next);
            let wakes = by.is_none_or(|by| party.deadline().is_some_and(|at| at <= by));
            unless(
                wakes,
                "an owner must wake when a request to a mirror is due, but its timer is later or unset",
            )?;
            used.audited = used.audited.map(|at| if used.using.leaving { self.now } else { at });
            let by = used.audited.map(|at| at.after_ms(2 * AUDIT_EVERY_MS + SHOW_MS));
            unless(
                !has_woken || by.is_none_or(|by| by > self.now),
                "an owner must audit each mirror periodically, but an audit is overdue",
            )?;
        }
        Ok(())
    }
}

/// Summarizes an owner's effect, with the mirror that it concerns.
fn action_of(effect: &Effect<Mirror>) -> Option<(NodeId, OwnerAction)> {
    Some(match effect {
        Effect::Persist(record) => match &record.body {
            Body::Using(Using { mirror, .. }) | Body::Unused(mirror) => {
                (*mirror, OwnerAction::Writes)
            }
            Body::Receipt(signed) => (signed.statement.mirror(), OwnerAction::Writes),
            _ => return None,
        },
        Effect::Send { to, message, .. } => match message {
            Message::Ask { .. } | Message::Delete(_) => (*to, OwnerAction::Asks),
            Message::Noted(serial) => (*to, OwnerAction::Notes(*serial)),
            _ => return None,
        },
        Effect::Emit { event: Event::News(notification), .. } => match notification {
            MirrorNotification::Held(receipt) => (receipt.mirror, OwnerAction::Held),
            MirrorNotification::NotHeld { mirror, reason } => {
                (*mirror, OwnerAction::NotHeld(*reason))
            }
            MirrorNotification::Noticed(notice) => (notice.mirror, OwnerAction::Noticed),
            MirrorNotification::Deleted(mirror) => (*mirror, OwnerAction::Deleted),
            _ => return None,
        },
        _ => return None,
    })
}
