//! Tracks each client request of a node, following the module comment of
//! `core/cluster/src/cluster.rs`.
//!
//! - A request is forwarded in the step in which a leader becomes known, with its remaining
//!   timeout.
//! - It is resent to the same leader on reconnect, or after 500 ms with exponential backoff.
//! - It gets a new serial number only once it is certain that it was not proposed, and then within
//!   50 ms.
//! - The leader's reply reaches the client in the same step. An error states whether the request
//!   may have been applied.

use quorate_core::cluster::{
    Answer, Body, ClientRequest, Cluster, Command, Error, Event, Forwarded, Request,
};
use quorate_core::log::Ballot;
use quorate_core::machine::sorted::SortedMap;
use quorate_core::machine::{Input, Machine as _, NodeId, Time};
use quorate_core::registry::{self, Reply};

use super::step::{Step, keeps_data};
use super::unless;
use super::{ClusterChecker, TIMEOUT_MAX_MS};

/// Delay before retrying a request that certainly was not proposed.
const RETRY_MS: u64 = 50;
/// Initial delay before an unanswered request is resent to the leader.
const REPEAT_MS: u64 = 500;
/// Time for which a renewal waits to be batched with others.
const COLLECT_MS: u64 = 20;

/// The pending requests, by request id.
#[derive(Clone, Debug, Default)]
pub(super) struct RequestTracker {
    waiting: SortedMap<u64, TrackedRequest>,
    life: Option<u64>,
    /// Number of requests forwarded to leaders.
    pub(super) forwarded: u64,
}

#[derive(Clone, Debug)]
struct TrackedRequest {
    request: Request,
    until: Time,
    with: RequestState,
    /// Whether an earlier attempt ended without a reply.
    again: bool,
    /// Whether this node has handled the request as leader. The checker cannot see whether it was
    /// then proposed.
    was_here: bool,
    /// Whether the request must be resent to its leader in this step.
    repeats: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum RequestState {
    Nobody,
    /// The request is not retried before this time, unless the leader changes.
    Paused(Time),
    /// This node has handled the request as leader since this time.
    Here(Ballot, Time),
    There {
        ballot: Ballot,
        serial: u64,
        sent: Time,
        gap_ms: u64,
    },
    /// The client must get this reply in this step.
    Over(Box<Result<Reply, Error>>),
    /// A snapshot may contain the request, so the client must get an unknown outcome in this step.
    Hidden,
    /// The request is untracked: it looks like another one, or the node cannot see its outcome.
    Unseen,
}

impl TrackedRequest {
    fn is_harmless(&self) -> bool {
        matches!(self.request, Request::Query { .. } | Request::KeepAlive { .. })
    }

    fn put_back(&mut self, with: RequestState) {
        (self.with, self.again) = (with, true);
    }

    /// Updates the request's state for a tick or a link change.
    fn on_input(&mut self, input: &Input<Cluster>, now: Time) {
        let (harmless, tick) = (self.is_harmless(), matches!(input, Input::Tick));
        if tick && self.until <= now {
            return;
        }
        match &mut self.with {
            RequestState::Paused(until) if tick && *until <= now => {
                self.with = RequestState::Nobody;
            }
            RequestState::There { ballot, sent, gap_ms, .. } => {
                let link = match input {
                    Input::Link { peer, up } if *peer == ballot.node => Some(*up),
                    _ => None,
                };
                let late = tick && sent.after_ms(*gap_ms) <= now;
                if harmless && (late || link == Some(false)) {
                    self.put_back(RequestState::Nobody);
                } else if late || link == Some(true) {
                    (*sent, *gap_ms, self.repeats) = (now, gap_ms.saturating_mul(2), true);
                }
            }
            _ => {}
        }
    }

    /// Updates the request's state after the node has applied entries of ballot `applied`. `jumps`
    /// is whether it installed a snapshot instead.
    fn passes(&mut self, applied: Ballot, jumps: bool, sees: bool, now: Time) {
        let changes = matches!(self.request, Request::Change(_));
        match self.with {
            RequestState::There { ballot, .. } if jumps && changes && ballot <= applied => {
                self.with = RequestState::Hidden;
            }
            RequestState::There { ballot, .. }
                if ballot < applied || jumps && ballot == applied =>
            {
                self.put_back(if changes && !sees {
                    RequestState::Unseen
                } else {
                    RequestState::Nobody
                });
            }
            RequestState::Here(ballot, _) if ballot < applied => {
                self.put_back(RequestState::Paused(now.after_ms(RETRY_MS)));
            }
            _ => {}
        }
    }

    /// Updates the request's state for a change of leader.
    fn observes(&mut self, event: &Event, now: Time) {
        let proposed = matches!(self.request, Request::Change(_) | Request::KeepAlive { .. });
        match (event, &self.with) {
            (Event::Stopped(_), RequestState::Here(..)) if !proposed => {
                self.put_back(RequestState::Nobody);
            }
            (Event::Leading(ballot), RequestState::Nobody | RequestState::Paused(_)) => {
                (self.with, self.was_here) = (RequestState::Here(*ballot, now), true);
            }
            (Event::LeaderChanged(_), RequestState::Paused(_)) => self.with = RequestState::Nobody,
            _ => {}
        }
    }

    /// Returns whether `result` is a valid reply in the request's state.
    fn allows_reply(&self, result: &Result<Reply, Error>, step: &Step, now: Time) -> bool {
        let removed_before = matches!(self.request, Request::Remove { .. }) && self.again;
        let sudden = step.ceases() || step.jump().is_some();
        match (&self.with, result) {
            (_, Err(Error::NotAMember(_))) if removed_before => false,
            (_, Err(Error::Unknown(_))) if self.is_harmless() => false,
            (RequestState::Over(expected), _)
                if matches!(**expected, Err(Error::NotAMember(_))) =>
            {
                removed_before || **expected == *result
            }
            (RequestState::Over(expected), _) => **expected == *result,
            (RequestState::Unseen, _) => true,
            (RequestState::Hidden, _) => matches!(result, Err(Error::Unknown(_))),
            (RequestState::Nobody | RequestState::Paused(_), Err(Error::Unknown(_)))
                if !self.was_here =>
            {
                false
            }
            (_, Err(Error::Unknown(_))) => sudden || self.until <= now,
            (
                RequestState::There { .. },
                Err(Error::Unavailable(_) | Error::Removed | Error::OldCopy | Error::Halted),
            ) => self.is_harmless(),
            _ => true,
        }
    }
}

impl RequestTracker {
    fn takes(&mut self, incoming: &ClientRequest, step: &Step, now: Time) {
        let mut request = incoming.request.clone();
        if let Request::Change(registry::Command::Grant { node, .. }) = &mut request {
            *node = step.me;
        }
        let until = now.after_ms(incoming.timeout_ms.min(TIMEOUT_MAX_MS));
        let mut with = step
            .before
            .leads
            .map_or(RequestState::Nobody, |ballot| RequestState::Here(ballot, now));
        let near = |other: &&mut TrackedRequest| other.until.0.abs_diff(until.0) < 1_000;
        for twin in self.waiting.values_mut().filter(near).filter(|it| it.request == request) {
            (twin.with, with) = (RequestState::Unseen, RequestState::Unseen);
        }
        let (was_here, again, repeats) = (step.before.leads.is_some(), false, false);
        self.waiting.insert(
            incoming.ticket,
            TrackedRequest { request, until, with, again, was_here, repeats },
        );
    }

    fn is_answered(&mut self, under: Ballot, answer: &Answer, now: Time) {
        let of = (under, answer.serial);
        let is_it = |it: &&mut TrackedRequest| matches!(it.with, RequestState::There { ballot, serial, .. } if (ballot, serial) == of);
        let Some(waiting) = self.waiting.values_mut().find(is_it) else { return };
        match &answer.result {
            Some(result) => waiting.with = RequestState::Over(Box::new(result.clone())),
            None => waiting.put_back(RequestState::Paused(now.after_ms(RETRY_MS))),
        }
    }

    fn forwards(&mut self, under: Ballot, one: &Forwarded, now: Time) -> Result<(), String> {
        self.forwarded += 1;
        let is_it = |it: &&mut TrackedRequest| {
            it.until.since_us(now) / 1_000 == one.timeout_ms && it.request == one.request
        };
        let mut found = false;
        for waiting in self.waiting.values_mut().filter(is_it) {
            found = true;
            match waiting.with {
                RequestState::Unseen => {}
                // Expired requests cannot be distinguished from each other.
                _ if one.timeout_ms == 0 => waiting.with = RequestState::Unseen,
                RequestState::There { ballot, serial, .. }
                    if (ballot, serial) == (under, one.serial) =>
                {
                    unless(
                        std::mem::take(&mut waiting.repeats),
                        "a request may be resent only after its backoff or a reconnect, but was resent earlier",
                    )?;
                }
                RequestState::There { .. } | RequestState::Over(_) | RequestState::Hidden => {
                    return Err("a request that may have been applied must not be sent under a new number, but it was".to_owned());
                }
                RequestState::Nobody | RequestState::Paused(_) | RequestState::Here(..) => {
                    let (ballot, serial) = (under, one.serial);
                    waiting.with =
                        RequestState::There { ballot, serial, sent: now, gap_ms: REPEAT_MS };
                }
            }
        }
        unless(
            found,
            "a forwarded request must match a pending one and its remaining timeout, but none matches",
        )
    }

    /// Applies a step's effects to the pending requests, before its messages and replies are
    /// checked.
    fn follows(&mut self, step: &Step, cluster: &Cluster, now: Time) {
        if let Some(Command::Ask(incoming)) = step.command() {
            incoming.iter().for_each(|incoming| self.takes(incoming, step, now));
        }
        if let Some((_, Body::Answers { life, ballot, answers })) = step.heard()
            && self.life == Some(*life)
        {
            answers.iter().for_each(|answer| self.is_answered(*ballot, answer, now));
        }
        let (log, revision) = (cluster.log(), cluster.registry().revision());
        let applied = log.get(revision).map_or(log.base().ballot, |entry| entry.ballot);
        let sees = step.before.keeps_data && keeps_data(cluster);
        for (of, waiting) in &mut self.waiting {
            waiting.on_input(&step.input, now);
            if step.ceases() && step.heard().is_some() {
                // The entries that the node applied last were discarded with its log.
                waiting.with = RequestState::Unseen;
            } else if revision > step.before.revision {
                waiting.passes(applied, step.jump().is_some(), sees, now);
            }
            let waits = |it: &&Event| !matches!(it, Event::Answer { ticket, .. } if ticket == of);
            step.said.iter().take_while(waits).for_each(|event| waiting.observes(event, now));
        }
    }
}

impl ClusterChecker {
    pub(super) fn check_requests(&mut self, step: &Step, cluster: &Cluster) -> Result<(), String> {
        let (now, asking) = (self.now, &mut self.asking);
        if asking.waiting.is_empty() && step.command().is_none() {
            return Ok(());
        }
        asking.follows(step, cluster, now);
        for (to, message) in &step.sent {
            let Body::Requests { life, ballot, requests } = &message.body else { continue };
            unless(
                *to == ballot.node && *asking.life.get_or_insert(*life) == *life,
                "requests must go to the leader of their ballot under one incarnation, but did not",
            )?;
            requests.iter().try_for_each(|one| asking.forwards(*ballot, one, now))?;
        }
        for event in &step.said {
            let Event::Answer { ticket, result } = event else { continue };
            let Some(waiting) = asking.waiting.remove(ticket) else { continue };
            let stays = self.leads.is_some() && self.leads == step.before.leads;
            let is_transfer =
                matches!(waiting.request, Request::HandOver { to } if to != Some(step.me));
            if !waiting.allows_reply(result, step, now) || stays && is_transfer && result.is_ok() {
                return Err(format!(
                    "a reply must be consistent with the request's progress: found {result:?} for {}",
                    brief(&waiting)
                ));
            }
        }
        self.check_pending(step.me, cluster)
    }

    /// Checks that every pending request has a reason to be pending.
    fn check_pending(&mut self, me: NodeId, cluster: &Cluster) -> Result<(), String> {
        let (now, wakes) = (self.now, cluster.deadline());
        let wakes = |by: Time| wakes.is_some_and(|at| at <= by);
        let leader = self.leader.0.filter(|it| it.node != me && self.links.contains_key(&it.node));
        let is_free = self.is_free(cluster);
        for waiting in self.asking.waiting.values_mut() {
            let repeats = std::mem::take(&mut waiting.repeats);
            if let (Some(ballot), RequestState::Nobody | RequestState::Paused(_)) =
                (self.leads, &waiting.with)
            {
                (waiting.with, waiting.was_here) = (RequestState::Here(ballot, now), true);
            }
            let fine = match waiting.with {
                RequestState::Nobody => leader.is_none(),
                RequestState::Paused(until) => leader.is_none() || wakes(until),
                RequestState::There { ballot, sent, gap_ms, .. } => {
                    wakes(sent.after_ms(gap_ms))
                        && !(repeats && self.links.contains_key(&ballot.node))
                }
                RequestState::Here(ballot, since) if is_free && self.leads == Some(ballot) => {
                    let by = since.after_ms(COLLECT_MS);
                    let idles = match waiting.request {
                        Request::Change(_) => true,
                        Request::KeepAlive { .. } => by <= now || !wakes(by),
                        _ => false,
                    };
                    if idles {
                        self.slow.get_or_insert_with(|| format!("an idle leader must propose a pending request promptly, but it delays {}", brief(waiting)));
                    }
                    true
                }
                RequestState::Here(..) | RequestState::Unseen => true,
                RequestState::Over(_) | RequestState::Hidden => false,
            };
            if !fine {
                return Err(format!(
                    "a pending request must be forwarded, retried or answered promptly: the \
                     leader is {leader:?}, but the node delays {}",
                    brief(waiting)
                ));
            }
        }
        Ok(())
    }
}

fn brief(TrackedRequest { request, with, .. }: &TrackedRequest) -> String {
    format!("{:.120} (in state {with:?})", format!("{request:?}"))
}
