//! Reference model of one node's sync sessions, following `docs/protocols/sync.md`: which messages
//! it accepts, and when a session ends or fails.

use std::sync::Arc;

use quorate_core::machine::sorted::SortedMap;
use quorate_core::machine::{Input, Machine, NodeId, Recorded, Time, earliest};
use quorate_core::sync::{
    ANTI_ENTROPY_MS, BACKOFF_MAX_MS, Body, Chain, Command, Event, MAX_TIPS_PER_MESSAGE, MAX_TURNS,
    Message, Nonce, OFFER_GAP_MS, Reason, SESSION_TIMEOUT_MS, Sync,
};

use super::findings::Findings;
use super::messages::{fits, is_sound, said};
use super::version_vectors::TipMap;
use crate::peer_protocols::environment::assert_timer;

/// The longest pause between two offers, with its jitter.
const PAUSE_MAX_MS: u64 = (ANTI_ENTROPY_MS + BACKOFF_MAX_MS) * 5 / 4;

#[derive(Clone, Debug, Default)]
pub(super) struct ScheduleModel {
    held: TipMap,
    peers: SortedMap<NodeId, SyncPeerModel>,
}

#[derive(Clone, Debug, Default)]
struct SyncPeerModel {
    is_linked: bool,
    offered: Option<Time>,
    /// The last accepted offer, and when it was accepted.
    taken: Option<(Nonce, Time)>,
    ours: Option<Session>,
    theirs: Option<Session>,
}

#[derive(Clone, Debug)]
struct Session {
    name: Nonce,
    /// Turn number of the awaited message.
    turn: u32,
    expires: Time,
    /// The last message that this side sent, other than `Wants`.
    last_sent: Body,
    /// The last author received of the other side's version vector.
    after: Option<NodeId>,
    /// The reported differences. `None` until a report arrives, even an empty one.
    found: Option<Vec<Chain>>,
}

/// The effects of one step for one peer that the model has not yet matched.
struct SyncStep<'a> {
    now: Time,
    peer: NodeId,
    sent: Option<&'a Message>,
    found: Option<Vec<Chain>>,
    /// The events other than `Differs`.
    events: Vec<&'a Event>,
    held: &'a TipMap,
    findings: &'a mut Findings,
}

impl SyncStep<'_> {
    fn expect_event(&mut self, event: &Event) {
        assert_eq!(self.events.first(), Some(&event), "the next sync event must match the model");
        self.events.remove(0);
    }

    fn expect_failure(&mut self, reason: Reason) {
        self.expect_event(&Event::Failed { peer: self.peer, reason });
    }
}

impl ScheduleModel {
    pub(super) fn held(&self) -> TipMap {
        self.held.clone()
    }

    /// Returns the open sessions with `peer`: id, awaited turn number, and whether this node
    /// initiated it.
    pub(super) fn sessions(&self, peer: NodeId) -> impl Iterator<Item = (Nonce, u32, bool)> {
        let both = self
            .peers
            .get(&peer)
            .into_iter()
            .flat_map(|it| [(&it.ours, true), (&it.theirs, false)]);
        both.filter_map(|(it, is_ours)| it.as_ref().map(|it| (it.name, it.turn, is_ours)))
    }

    pub(super) fn judge(
        &mut self,
        now: Time,
        input: &Input<Sync>,
        did: &Recorded<Sync>,
        findings: &mut Findings,
    ) {
        if let Input::Command(Command::Advance(tip)) = input {
            let tips = Arc::make_mut(&mut self.held);
            tips.remove(&tip.author);
            tips.extend((!tip.is_absent()).then_some((tip.author, *tip)));
            return assert!(
                did.sent.is_empty() && did.events.is_empty(),
                "Advance must send and emit nothing"
            );
        }
        if let Input::Link { peer, up: true } = input {
            self.peers.entry(*peer).or_default();
        }
        assert_eq!(
            did.sent_now, 0,
            "sync messages must wait for fsync, because a tip may not be durable yet"
        );
        for (&peer, it) in &mut self.peers {
            let mut sent =
                did.sent.iter().filter(|(to, _)| *to == peer).map(|(_, message)| message);
            let (events, tips) = (Vec::new(), &self.held);
            let mut step = SyncStep {
                now,
                peer,
                sent: sent.next(),
                found: None,
                events,
                held: tips,
                findings,
            };
            for event in did.events.iter().filter(|event| about(event) == peer) {
                let Event::Differs { chains, .. } = event else {
                    step.events.push(event);
                    continue;
                };
                assert!(
                    chains.len() <= MAX_TIPS_PER_MESSAGE,
                    "a Differs event must list at most {MAX_TIPS_PER_MESSAGE} chains: found {}",
                    chains.len()
                );
                step.found.get_or_insert_default().extend(chains);
            }
            it.takes(&mut step, input);
            let more = (step.sent.or(sent.next()).map(|it| said(&it.body)), step.found.is_some());
            assert!(
                more == (None, false) && step.events.is_empty(),
                "a step must do only what the model predicts: extra (message, differences) {more:?}, extra events {:?}",
                step.events
            );
        }
    }

    /// Checks that no session outlasts its timeout, and that an idle peer gets another offer.
    pub(super) fn check_timer(&self, now: Time, machine: &Sync) {
        for it in self.peers.values().filter(|it| it.is_linked) {
            let ours =
                it.ours.as_ref().map_or(now.after_ms(PAUSE_MAX_MS), |session| session.expires);
            assert_timer(
                machine.deadline(),
                earliest(Some(ours), it.theirs.as_ref().map(|it| it.expires)),
            );
        }
    }
}

fn about(event: &Event) -> NodeId {
    let (Event::Same { peer }
    | Event::Differs { peer, .. }
    | Event::Shown { peer, .. }
    | Event::Failed { peer, .. }) = event;
    *peer
}

impl SyncPeerModel {
    fn takes(&mut self, step: &mut SyncStep<'_>, input: &Input<Sync>) {
        let now = step.now;
        match *input {
            Input::Link { peer, up: true } if peer == step.peer => {
                (self.is_linked, self.taken) = (true, None);
            }
            Input::Link { peer, up: false } if peer == step.peer => {
                self.is_linked = false;
                self.end(step, Time(u64::MAX), Reason::Unlinked);
            }
            Input::Command(Command::Start { peer }) if peer == step.peer && !self.is_linked => {
                step.expect_failure(Reason::Unlinked);
            }
            Input::Command(Command::Start { peer }) if peer == step.peer => {
                self.offer(step);
            }
            Input::Tick if self.is_linked => {
                self.end(step, now, Reason::Timeout);
                self.offer(step);
            }
            Input::Message { from, ref message } if from == step.peer && self.is_linked => {
                self.on_message(step, message);
            }
            _ => {}
        }
    }

    /// Fails the sessions that expire by `by`.
    fn end(&mut self, step: &mut SyncStep<'_>, by: Time, reason: Reason) {
        let ended = [&mut self.ours, &mut self.theirs].map(|it| it.take_if(|it| it.expires <= by));
        if ended.iter().any(Option::is_some) {
            step.expect_failure(reason);
        }
    }

    fn offer(&mut self, step: &mut SyncStep<'_>) {
        let Some(Message { session, turn, body }) = step.sent.take() else { return };
        let now = step.now;
        assert!(
            self.ours.is_none() && self.offered.is_none_or(|at| at.after_ms(OFFER_GAP_MS) <= now),
            "a sync offer must wait for the previous session, and for {OFFER_GAP_MS} ms after its start"
        );
        assert!(
            matches!(body, Body::Offer { chains, .. } if *chains == step.held.len() as u64),
            "a session must start with an Offer that has the node's chain count"
        );
        assert_eq!(*turn, 0, "an Offer must have turn number 0");
        step.findings.offered(*session, step.held.clone());
        (self.ours, self.offered) = (Some(Session::new(*session, body, now)), Some(now));
    }

    fn on_message(&mut self, step: &mut SyncStep<'_>, message: &Message) {
        let Message { session: name, turn, ref body } = *message;
        if let (Body::Offer { chains, .. }, 0) = (body, turn) {
            let is_ignored = |(last, at): (Nonce, Time)| {
                last == name || step.now < at.after_ms(OFFER_GAP_MS / 4)
            };
            if !self.taken.is_some_and(is_ignored) {
                self.taken = Some((name, step.now));
                step.findings.taken(
                    name,
                    step.held,
                    *chains,
                    &step.sent.expect("a new sync offer must be answered").body,
                );
                self.answer(step, Session::new(name, body, step.now), body);
            }
            return;
        }
        let side = if body.is_request() { &mut self.theirs } else { &mut self.ours };
        let Some(mut session) = side.take_if(|it| (it.name, it.turn) == (name, turn)) else {
            return;
        };
        let is_long = turn + u32::from(!body.is_request()) > MAX_TURNS;
        // The model can judge whether cells and requests for more are valid only in an honest
        // session.
        let is_doubtful = matches!(body, Body::Cells { .. } | Body::More { .. } | Body::Fetch)
            && !step.findings.is_honest(name)
            && matches!(step.events[..], [Event::Failed { .. }]);
        if is_long || is_doubtful || !fits(&session.last_sent, body, session.after) {
            assert!(
                !step.findings.is_honest(name),
                "an honest peer must follow the session protocol, but it {} out of turn",
                said(body)
            );
            return step.expect_failure(Reason::Misbehaved);
        }
        if let Body::Tell { tips, .. } | Body::Whole { tips, .. } = body {
            session.after = tips.last().map(|tip| tip.author);
        }
        if let Some(found) = step.found.take() {
            session.found.get_or_insert_default().extend(found);
        }
        if body.is_request() {
            self.answer(step, session, body);
        } else {
            self.ask(step, session, body);
        }
    }

    fn answer(&mut self, step: &mut SyncStep<'_>, mut session: Session, received: &Body) {
        let is_last = match received {
            Body::Tell { last, .. } | Body::Differ { last, .. } => *last,
            _ => false,
        };
        let ends = is_last && !matches!(session.last_sent, Body::Whole { last: false, .. });
        let answer =
            session.take_sent(step, received).expect("every request in a session must be answered");
        assert!(
            fits(received, answer, None),
            "an answer must suit its request: the node {} to a peer that {}",
            said(answer),
            said(received)
        );
        session.turn += 1;
        self.theirs = None;
        if *answer == Body::Same {
            step.expect_event(&Event::Same { peer: step.peer });
        } else if ends {
            step.findings.answered(
                session.name,
                &session.found.expect("a session that finds a difference must report it"),
            );
        } else {
            self.theirs = Some(session);
        }
    }

    fn ask(&mut self, step: &mut SyncStep<'_>, mut session: Session, received: &Body) {
        session.turn += 1;
        if let Some(question) = session.take_sent(step, received) {
            assert!(
                question.is_request() && is_sound(question, None) && *received != Body::Same,
                "the initiator may send only well-formed requests, and none after Same"
            );
            self.ours = Some(session);
            return;
        }
        if *received == Body::Same {
            step.expect_event(&Event::Same { peer: step.peer });
        } else {
            assert!(
                matches!(received, Body::Wants { .. }),
                "a session may end only after Same or Wants, but it ended when the peer {}",
                said(received)
            );
            let behind = matches!(step.events[..], [Event::Shown { behind: true, .. }]);
            step.expect_event(&Event::Shown { peer: step.peer, behind });
            step.findings.shown(
                session.name,
                &session.found.expect("a session that finds a difference must report it"),
                behind,
            );
        }
    }
}

impl Session {
    fn new(name: Nonce, offer: &Body, now: Time) -> Session {
        let expires = now.after_ms(SESSION_TIMEOUT_MS);
        Session { name, turn: 0, expires, last_sent: offer.clone(), after: None, found: None }
    }

    /// Returns the message that this side sends in this step, if any, and restarts the session's
    /// timeout.
    fn take_sent<'a>(&mut self, step: &mut SyncStep<'a>, received: &Body) -> Option<&'a Body> {
        let Message { session, turn, body } = step.sent.take()?;
        assert_eq!(
            (*session, *turn),
            (self.name, self.turn),
            "a sync message must carry its session's id and current turn number"
        );
        step.findings.check_message(self.name, received, body);
        self.expires = step.now.after_ms(SESSION_TIMEOUT_MS);
        if !matches!(body, Body::Wants { .. }) {
            self.last_sent = body.clone();
        }
        Some(body)
    }
}
