//! Checks a leader's handling of membership and the log's clock against
//! `docs/protocols/cluster.md`.
//!
//! - Each membership change serves a pending request or is routine work: removing a node that is in
//!   another cluster or was removed from the mesh, or promoting a learner that has caught up. A
//!   witness must have answered first, and a majority must be connected.
//! - Invalid requests are refused immediately. While all members respond, no request or routine
//!   work is delayed for long.
//! - The log's clock follows the leader's, and is advanced every 500 ms and when a lease expires.

use std::collections::BTreeSet;

use quorate_core::cluster::{Body, Cluster, Command, Error, Event, Request, Seat};
use quorate_core::log::{Ballot, Members};
use quorate_core::machine::sorted::SortedMap;
use quorate_core::machine::{Input, NodeId, Time};

use super::super::committed_log::role_of;
use super::step::Step;
use super::unless;
use super::{ClusterChecker, TIMEOUT_MAX_MS};

/// Maximum number of members of a cluster.
pub(super) const MEMBERS_MAX: usize = 64;
/// Interval at which the log's clock is advanced while leases exist.
const BEAT_MS: u64 = 500;
/// Membership work is overdue after this many election timeouts and `CHORE_LOOKS` checks.
const CHORE_TIMEOUTS: u64 = 3;
const CHORE_LOOKS: u32 = 6;

/// A node's pending membership requests and its state as leader.
#[derive(Clone, Debug, Default)]
pub(super) struct LeaderTracker {
    wishes: Vec<MembershipRequest>,
    expelled: BTreeSet<NodeId>,
    /// The committed membership.
    settled: Members,
    office: Option<LeaderTerm>,
}

/// A pending membership request.
#[derive(Clone, Debug)]
struct MembershipRequest {
    /// The forwarding node, if any, and the request id or serial number.
    of: (Option<NodeId>, u64),
    request: Request,
    since: Time,
    until: Time,
    /// The ballot in which a node was added for this request alone.
    added: Option<Ballot>,
}

#[derive(Clone, Debug)]
struct LeaderTerm {
    ballot: Ballot,
    /// The log's clock in milliseconds and the local time when the term began.
    clock: (u64, Time),
    /// The prospective witnesses that were probed, each with the time and whether it has replied.
    called: SortedMap<NodeId, (Time, bool)>,
    /// Nodes that may be removed because they are in another cluster. Those in `strays` must be.
    elsewhere: BTreeSet<NodeId>,
    strays: BTreeSet<NodeId>,
    /// Since when, and for how many checks, the leader has had unblocked work; and its last log
    /// index at the previous check.
    idle: (Time, u32, u64),
    /// The request that must be answered in the next step, with its deadline and expected error.
    owes: Option<(u64, Time, Option<Error>)>,
}

impl LeaderTracker {
    fn wishes(&mut self, of: (Option<NodeId>, u64), request: &Request, now: Time, ms: u64) {
        if let Request::Add { .. } | Request::Remove { .. } | Request::Promote { .. } = request {
            let until = now.after_ms(ms.min(TIMEOUT_MAX_MS));
            self.wishes.push(MembershipRequest {
                of,
                request: request.clone(),
                since: now,
                until,
                added: None,
            });
        }
    }

    fn hears(&mut self, step: &Step, members: &Members, now: Time) {
        self.wishes.retain(|request| request.until > now);
        match step.command() {
            Some(Command::Expel(expelled)) => self.expelled.clone_from(expelled),
            Some(Command::Ask(batch)) => {
                for it in batch {
                    self.wishes((None, it.ticket), &it.request, now, it.timeout_ms);
                }
            }
            _ => {}
        }
        let Some((from, body)) = step.heard() else { return };
        if let Body::Requests { requests, .. } = body {
            for it in requests {
                self.wishes((Some(from), it.serial), &it.request, now, it.timeout_ms);
            }
        }
        let Some(term) = &mut self.office else { return };
        term.called.entry(from).and_modify(|(_, answered)| *answered = true);
        if *body == Body::Elsewhere {
            term.called.remove(&from);
            term.elsewhere.insert(from);
            term.strays.extend(members.learners.get(&from));
        }
    }

    /// Removes the requests that this step answered, and records its probes of witnesses.
    fn answers(&mut self, step: &Step, now: Time) {
        let before = self.wishes.len();
        self.wishes.retain(|request| request.of.0.is_some() || step.answer(request.of.1).is_none());
        for (to, message) in &step.sent {
            match (&message.body, &mut self.office) {
                (Body::Answers { answers, .. }, _) => {
                    let answered = |of| answers.iter().any(|it| (Some(*to), it.serial) == of);
                    self.wishes.retain(|request| !answered(request.of));
                }
                (Body::Call, Some(term)) => drop(term.called.insert(*to, (now, false))),
                _ => {}
            }
        }
        if let Some(term) = self.office.as_mut().filter(|_| self.wishes.len() < before) {
            term.idle.1 = 0;
        }
    }

    /// Returns whether there is a reason to change the role of `node` from `seats[0]` to
    /// `seats[1]`.
    fn may_seat(&mut self, node: NodeId, seats: [Option<Seat>; 2], cluster: &Cluster) -> bool {
        let Some(term) = &mut self.office else { return true };
        let names = |it: &&mut MembershipRequest| matches!(it.request, Request::Add { node: of, .. } if of == node);
        if let ([only], None) =
            (&mut self.wishes.iter_mut().filter(names).collect::<Vec<_>>()[..], seats[0])
        {
            only.added = Some(term.ballot);
        }
        let wished = |request: Request| {
            self.wishes.iter().filter(|it| it.request == request).map(|it| it.since).min()
        };
        let added = |seat| wished(Request::Add { node, seat });
        term.idle.1 = 0;
        term.strays.remove(&node);
        match seats {
            [None, Some(Seat::Learner)] => added(Seat::Learner).or(added(Seat::Voter)).is_some(),
            [None, Some(Seat::Witness)] => {
                let probe = term.called.remove(&node).filter(|(_, answered)| *answered);
                probe.zip(added(Seat::Witness)).is_some_and(|((at, _), since)| since <= at)
            }
            [Some(Seat::Learner), Some(Seat::Voter)] => {
                wished(Request::Promote { node }).is_some()
                    || cluster.registry().aspirants().contains(&node)
            }
            [Some(_), None] => {
                wished(Request::Remove { node }).is_some()
                    || self.expelled.contains(&node)
                    || term.elsewhere.contains(&node)
            }
            _ => false,
        }
    }
}

impl ClusterChecker {
    pub(super) fn check_leader(&mut self, step: &Step, cluster: &Cluster) -> Result<(), String> {
        let (now, governing) = (self.now, &mut self.governing);
        governing.office.take_if(|term| Some(term.ballot) != self.leads);
        governing.hears(step, &self.members.1, now);
        let stays = governing.office.is_some();
        if stays {
            self.refuses(step, cluster)?;
            self.changes(step, cluster)?;
            self.welcomes(step, cluster)?;
        }
        self.check_removal_notices(step, cluster, stays)?;
        if let (Some(ballot), false) = (self.leads, stays) {
            let (clock, idle) = ((cluster.registry().clock_ms(), now), (now, 0, 0));
            let (probes, elsewhere, strays, owes) = Default::default();
            self.governing.office =
                Some(LeaderTerm { ballot, clock, called: probes, elsewhere, strays, idle, owes });
        }
        self.governing.answers(step, now);
        self.check_log_clock(cluster)
    }

    /// Returns whether the node leads, with no uncommitted entry and no requested transfer.
    pub(super) fn is_free(&self, cluster: &Cluster) -> bool {
        let log = cluster.log();
        self.leads.is_some() && log.commit() == log.last().index && self.named.is_empty()
    }

    /// Checks that an idle leader answers impossible and already satisfied requests by its next
    /// step.
    fn refuses(&mut self, step: &Step, cluster: &Cluster) -> Result<(), String> {
        let owes = self.verdict_on(step).filter(|_| cluster.log().last().index == step.before.last);
        let Some(term) = &mut self.governing.office else { return Ok(()) };
        let linked = matches!(step.input, Input::Link { .. });
        let same = !linked && !matches!(step.heard(), Some((_, Body::Elsewhere)));
        let owed = term.owes.take().filter(|(_, until, _)| same && self.now < *until);
        let (answered, owes) = match owes {
            Some(it) if step.answer(it.0).is_some() => (Some(it), None),
            owes => (None, owes),
        };
        term.owes = owes;
        for (ticket, _, due) in owed.into_iter().chain(answered) {
            let answer = step.answer(ticket);
            if answer.is_none_or(|answer| answer.as_ref().err() != due.as_ref()) {
                return Err(format!(
                    "an idle leader must answer a membership request by its next step: for \
                     request {ticket} expected error {due:?}, found reply {answer:?}"
                ));
            }
        }
        Ok(())
    }

    /// Returns the id, deadline and expected error of this step's request, if its outcome is
    /// certain.
    fn verdict_on(&self, step: &Step) -> Option<(u64, Time, Option<Error>)> {
        let Some(Command::Ask(request)) = step.command() else { return None };
        let [request] = &request[..] else { return None };
        let alone = self.governing.wishes.iter().all(|it| it.of == (None, request.ticket));
        if !alone || step.before.revision < step.before.last || request.timeout_ms == 0 {
            return None;
        }
        let (members, me) = (&self.members.1, step.me);
        let able = members.voters.iter().filter(|node| members.leads(node));
        let but = |node: NodeId| able.clone().any(|other| *other != node);
        let due = match request.request {
            Request::Remove { node }
            | Request::Promote { node }
            | Request::HandOver { to: Some(node) }
                if !members.has(&node) && node != me =>
            {
                Some(Error::NotAMember(node))
            }
            Request::Remove { node } if !but(node) => Some(Error::LastVoter),
            Request::Promote { node } | Request::HandOver { to: Some(node) }
                if members.witnesses.contains(&node) =>
            {
                Some(Error::WrongSeat(node))
            }
            Request::Promote { node } if members.voters.contains(&node) => None,
            Request::HandOver { to: Some(node) } if node == me => None,
            Request::HandOver { to: Some(node) } if !members.leads(&node) => {
                Some(Error::WrongSeat(node))
            }
            Request::HandOver { .. } if !but(me) => Some(Error::LastVoter),
            Request::Dissolve => Some(Error::OthersTakePart),
            Request::Add { node, seat } => match role_of(members, &node) {
                Some(has) if has == seat => None,
                Some(Seat::Learner) if seat == Seat::Voter => return None,
                Some(_) => Some(Error::OtherSeat(node)),
                None if members.all().count() == MEMBERS_MAX => Some(Error::TooManyMembers),
                None if node == me || self.links.contains_key(&node) => return None,
                None => Some(Error::Unreachable(node)),
            },
            _ => return None,
        };
        Some((request.ticket, self.now.after_ms(request.timeout_ms), due))
    }

    /// Checks that a membership change proposed in this step has a reason.
    fn changes(&mut self, step: &Step, cluster: &Cluster) -> Result<(), String> {
        if cluster.log().members_since() <= step.before.last {
            return Ok(());
        }
        let (before, members) = (&self.members.1, cluster.log().members());
        let all: BTreeSet<NodeId> = before.all().chain(members.all()).collect();
        for node in all {
            let seats = [role_of(before, &node), role_of(members, &node)];
            if seats[0] != seats[1] && !self.governing.may_seat(node, seats, cluster) {
                return Err(format!(
                    "a membership change must have a request or another documented cause: \
                     {node:?} changed role without one, [from, to] = {seats:?}"
                ));
            }
        }
        let here =
            members.voters.iter().filter(|it| **it == step.me || self.links.contains_key(it));
        let decides = members.voters == before.voters || 2 * here.count() > members.voters.len();
        let forced = self.governing.office.as_ref().is_some_and(|it| !it.elsewhere.is_empty());
        unless(
            decides || forced,
            "a leader may change the voters only if it is connected to a majority of the new ones, but it is not",
        )
    }

    /// Checks that adding a node succeeds only after that node has acknowledged the log.
    fn welcomes(&self, step: &Step, cluster: &Cluster) -> Result<(), String> {
        for request in self.governing.wishes.iter().filter(|request| request.added == self.leads) {
            if let (Request::Add { node, .. }, (None, ticket)) = (&request.request, request.of)
                && step.answer(ticket).is_some_and(Result::is_ok)
            {
                let has_responded = cluster.log().matched(node).is_none_or(|matched| matched > 0);
                unless(
                    has_responded,
                    "adding a node may succeed only after that node has acknowledged the log, but it succeeded earlier",
                )?;
            }
        }
        Ok(())
    }

    /// Checks that the leader notifies removed nodes, and that no member gets a removal notice.
    fn check_removal_notices(
        &mut self,
        step: &Step,
        cluster: &Cluster,
        stays: bool,
    ) -> Result<(), String> {
        let (Some(id), log) = (self.cluster, cluster.log()) else { return Ok(()) };
        let before = &mut self.governing.settled;
        for (to, message) in step.sent.iter().filter(|(_, message)| message.cluster == id) {
            if let Body::Removed { at } = message.body {
                let so = at <= log.commit() && (at < log.members_since() || !log.members().has(to));
                unless(
                    so,
                    "a removal notice must refer to a committed removal, but one was sent to a \
                     member or for an uncommitted index",
                )?;
            }
        }
        if cluster.registry().revision() == step.before.revision && step.snapshot.is_none() {
            return Ok(());
        }
        let committed = log.settled_members();
        if before != committed {
            let removed = |node: NodeId| {
                let is_removal = |body: &Body| matches!(body, Body::Removed { .. });
                step.sent.iter().any(|(to, message)| *to == node && is_removal(&message.body))
            };
            let all = before.all().filter(|it| *it != step.me && !committed.has(it)).all(removed);
            before.clone_from(committed);
            unless(
                all || !stays,
                "a leader must notify each node whose removal commits, but did not",
            )?;
        }
        Ok(())
    }

    fn check_log_clock(&mut self, cluster: &Cluster) -> Result<(), String> {
        let Some(LeaderTerm { clock: (clock_ms, since), .. }) = self.governing.office else {
            return Ok(());
        };
        let (registry, now_ms) = (cluster.registry(), clock_ms + self.now.since_us(since) / 1_000);
        if let Some(ends_ms) = registry.next_deadline_ms().filter(|_| self.is_free(cluster))
            && (ends_ms <= now_ms || registry.clock_ms() + BEAT_MS < now_ms)
        {
            let told_ms = registry.clock_ms();
            let why = || {
                format!(
                    "a leader must advance the log's clock every 500 ms and at each lease expiry: \
                     at {now_ms} ms the log's clock reads {told_ms} ms, and a lease expires at \
                     {ends_ms} ms"
                )
            };
            self.slow.get_or_insert_with(why);
        }
        unless(
            registry.clock_ms() <= now_ms,
            "the log's clock must not run faster than the leader's, but it is ahead",
        )
    }

    /// Checks periodically that no membership work is delayed while all members respond and keep
    /// up.
    pub(super) fn check_membership_work(
        &mut self,
        me: NodeId,
        cluster: &Cluster,
    ) -> Result<(), String> {
        let LeaderTracker { wishes, expelled, office: Some(term), .. } = &mut self.governing else {
            return Ok(());
        };
        let (log, now, election_us) = (cluster.log(), self.now, self.election_us);
        let members = log.members();
        let out = members.all().find(|it| expelled.contains(it));
        let out = out.filter(|out| members.voters.iter().any(|it| it != out && members.leads(it)));
        let answers = |node: NodeId| {
            let lately = log.last_answered(&node).is_some_and(|at| now.since_us(at) < election_us);
            let near = log.matched(&node) >= Some(term.idle.2.max(1));
            lately && near && self.links.contains_key(&node)
        };
        let excused = |it: &NodeId| *it == me || term.strays.contains(it);
        let well = members.all().filter(|it| !excused(it)).all(answers);
        // A prospective witness may not reply, which blocks all later requests.
        let calls =
            |it: &MembershipRequest| matches!(it.request, Request::Add { seat: Seat::Witness, .. });
        let chore = wishes.iter().any(|it| it.of.0.is_none())
            || !term.strays.is_empty()
            || out.is_some()
            || cluster.registry().aspirants().iter().any(|it| members.learners.contains(it));
        let idles = chore && well && log.commit() >= term.idle.2 && !wishes.iter().any(calls);
        let (since, checks, _) = term.idle;
        let (since, checks) =
            if idles && checks > 0 { (since, checks + 1) } else { (now, idles.into()) };
        term.idle = (since, checks, log.last().index);
        if checks > CHORE_LOOKS && now.since_us(since) > CHORE_TIMEOUTS * election_us {
            let strays = &term.strays;
            return Err(format!(
                "a leader whose members all respond must finish membership work: still pending \
                 are requests {wishes:?}, learners in other clusters {strays:?}, expelled member \
                 {out:?}, or a promotion"
            ));
        }
        Ok(())
    }
}

/// Returns the errors that a step sent to other nodes' clients.
pub(super) fn errors_sent(step: &Step) -> impl Iterator<Item = &Error> {
    let answers = step.sent.iter().flat_map(|(_, message)| match &message.body {
        Body::Answers { answers, .. } => &answers[..],
        _ => &[],
    });
    answers.filter_map(|answer| answer.result.as_ref()?.as_ref().err())
}

/// Returns the errors that a step gave to local clients, except those relayed from a leader.
pub(super) fn errors_returned(step: &Step) -> impl Iterator<Item = &Error> {
    let own = !matches!(step.heard(), Some((_, Body::Answers { .. })));
    step.said.iter().filter(move |_| own).filter_map(|event| match event {
        Event::Answer { result, .. } => result.as_ref().err(),
        _ => None,
    })
}
