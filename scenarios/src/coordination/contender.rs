//! An application that competes for a lock through the production [`Candidate`]: it campaigns, holds
//! the lock, works and releases it.
//!
//! A contender works only while its guard is valid by its own clock. It presents its fencing token
//! to an external store and to the registry. After losing the lock it later tries to release it with
//! the old token, which must never affect the new holder.

use bytes::Bytes;
use quorate_core::client::{Call, Campaign, Candidate, Port, Response, Stage};
use quorate_core::cluster::{Loss, Request};
use quorate_core::machine::sorted::SortedMap;
use quorate_core::machine::{NodeId, Time};
use quorate_core::registry::{Command, Fence, Op, Reply};
use serde::{Deserialize, Serialize};

/// The lock that a contender campaigns for, and its timing.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct CampaignSpec {
    /// The name of the lock.
    pub name: String,
    /// Candidates with a higher priority get the lock first.
    pub priority: u8,
    /// The TTL of the lease, in milliseconds.
    pub ttl_ms: u64,
    /// How long the lock is held before it is released, in milliseconds.
    pub hold_ms: u64,
    /// The maximum interval between application heartbeats, in milliseconds, if they are required.
    pub heartbeat_ms: Option<u64>,
    /// Delay between losing the lock and reusing the old token, in milliseconds.
    pub late_ms: u64,
}

/// An event emitted by a contender.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum ContenderEvent {
    /// The contender has acquired the lock.
    Holds {
        /// The name of the lock.
        name: String,
        /// The fencing token.
        token: u64,
    },
    /// The contender has lost or released the lock.
    Lost {
        /// The reason for the loss.
        loss: Loss,
    },
    /// The registry reported a loss while the contender's guard was still valid.
    Early(String),
    /// The contender presents its fencing token to the external store.
    Uses {
        /// The name of the lock.
        name: String,
        /// The fencing token.
        token: u64,
        /// The holder's lease.
        lease: u64,
    },
}

/// Delay before the next campaign.
const RETRY_MS: u64 = 150;
/// Minimum lease TTL for the last round.
const FINISH_TTL_MS: u64 = 2_500;
/// Interval between a holder's fenced writes.
const WORK_MS: u64 = 120;

/// A client that campaigns for a lock, again and again.
#[derive(Clone, Debug)]
pub(super) struct Contender {
    port: Port,
    app: Application,
    /// When each pending request was sent.
    sent: SortedMap<u64, Time>,
    /// When the latest grant or renewal that the cluster acknowledged was sent.
    acknowledged: Time,
}

#[derive(Clone, Debug)]
struct Application {
    spec: CampaignSpec,
    candidate: Option<Candidate>,
    /// The TTL of the candidate's leases.
    ttl_ms: u64,
    /// The fencing token of the current or latest turn.
    token: u64,
    events: Vec<ContenderEvent>,
    alive_at: Time,
    try_at: Time,
    work_at: Time,
    end_at: Time,
    hung_until: Time,
    /// An old fencing token, and the time at which to reuse it.
    late: Option<(Time, u64)>,
    finishing: bool,
    writes: u32,
}

impl Contender {
    /// Creates a contender whose tickets and watch ids are above `ids_above`.
    pub(super) fn new(spec: CampaignSpec, now: Time, ids_above: u64) -> Contender {
        let app = Application {
            ttl_ms: spec.ttl_ms,
            spec,
            candidate: None,
            token: 0,
            events: Vec::new(),
            alive_at: now,
            try_at: now,
            work_at: now,
            end_at: now,
            hung_until: now,
            late: None,
            finishing: false,
            writes: 0,
        };
        // The requesting node overwrites the owner of a lease with its own id.
        let port = Port::new(NodeId([9; 32]), ids_above);
        Contender { port, app, sent: SortedMap::new(), acknowledged: Time::ZERO }
    }

    /// Allows at most one more round, with a lease long enough to complete it. With slow networks
    /// and disks a short lease can expire before every grant, which starves lower-priority
    /// candidates. No protocol can prevent that.
    pub(super) fn finish(&mut self) {
        let app = &mut self.app;
        app.finishing = true;
        app.spec.ttl_ms = app.spec.ttl_ms.max(FINISH_TTL_MS);
        app.spec.hold_ms = app.spec.hold_ms.min(WORK_MS);
        app.end_at = Time::ZERO;
    }

    pub(super) fn hang(&mut self, until: Time) {
        self.app.hung_until = until;
    }

    pub(super) fn done(&self) -> bool {
        self.app.is_done()
    }

    /// Returns the lease id, even if the lease is no longer valid.
    pub(super) fn lease(&self) -> Option<u64> {
        self.app.candidate.as_ref()?.lease()
    }

    /// Returns the stage of the current campaign, if there is one.
    pub(super) fn stage(&self) -> Option<Stage> {
        self.app.candidate.as_ref().map(Candidate::stage)
    }

    /// Returns a short description of the contender's state.
    pub(super) fn describe(&self, now: Time) -> String {
        let name = &self.app.spec.name;
        match (self.stage(), self.counts_on(now)) {
            (None, _) => format!("`{name}` {}", if self.done() { "Done" } else { "Idle" }),
            (Some(stage), Some(lease)) => format!("`{name}` {stage:?} with lease {lease}"),
            (Some(stage), None) => format!("`{name}` {stage:?}"),
        }
    }

    /// Returns the lock's name and fencing token, if the grant is valid by this node's clock.
    pub(super) fn holds(&self, now: Time) -> Option<(&str, u64)> {
        let Stage::Granted(token) = self.stage()? else { return None };
        self.app.candidate.clone()?.guard()?.check(now).ok()?;
        Some((&self.app.spec.name, token))
    }

    /// Returns the lease id while the contender relies on the lease.
    pub(super) fn counts_on(&self, now: Time) -> Option<u64> {
        let candidate = self.app.candidate.as_ref()?;
        let is_queued = candidate.stage() == Stage::Queued && now < candidate.lease_until();
        candidate.lease().filter(|_| is_queued || self.holds(now).is_some())
    }

    pub(super) fn deadline(&self) -> Option<Time> {
        self.port.deadline()
    }

    /// Takes `response`, performs the actions due at `now` and returns their effects.
    pub(super) fn step(
        &mut self,
        now: Time,
        response: Option<Response>,
    ) -> (Vec<ContenderEvent>, Vec<Call>) {
        if let Some(Response::Answer(ticket, answer)) = &response
            && let Some(sent) = self.sent.remove(ticket)
            && matches!(answer, Ok(Reply::Granted { .. } | Reply::Renewed { .. }))
        {
            self.acknowledged = self.acknowledged.max(sent);
        }
        self.port.step(now, response, |port| self.app.poll(port));
        if let Some(guard) = self.app.candidate.as_mut().and_then(Candidate::guard) {
            assert!(
                guard.valid_until() <= self.acknowledged.after_us(900 * self.app.ttl_ms),
                "a guard must expire within 90 % of the TTL after an acknowledged request was sent"
            );
        }
        let calls = self.port.take_calls();
        for call in &calls {
            if let Call::Ask(asked) = call {
                self.sent.insert(asked.ticket, now);
            }
        }
        (std::mem::take(&mut self.app.events), calls)
    }
}

impl Application {
    fn is_done(&self) -> bool {
        self.finishing && self.token > 0 && self.candidate.is_none()
    }

    fn name(&self) -> Bytes {
        Bytes::copy_from_slice(self.spec.name.as_bytes())
    }

    fn poll(&mut self, port: &mut Port) {
        if let Some((_, token)) = self.late.take_if(|(at, _)| port.reached(*at)) {
            self.try_old(port, token);
        }
        if self.candidate.is_none() && !self.is_done() && port.reached(self.try_at) {
            let CampaignSpec { priority, ttl_ms, heartbeat_ms, .. } = self.spec;
            let campaign = Campaign::new(self.name(), ttl_ms);
            let campaign = Campaign { priority, heartbeat_ms, timeout_ms: 1_000, ..campaign };
            (self.candidate, self.ttl_ms) = (Some(Candidate::new(campaign)), ttl_ms);
        }
        let Some(mut candidate) = self.candidate.take() else { return };
        candidate.poll(port);
        let is_over = match candidate.stage() {
            Stage::Granted(token) => self.hold(port, &mut candidate, token),
            Stage::Left(_) => true,
            stage => {
                let needs_longer_lease = stage == Stage::Entering && self.ttl_ms < self.spec.ttl_ms;
                if needs_longer_lease || matches!(stage, Stage::Failed(_)) {
                    candidate.leave(port);
                    port.progress();
                }
                false
            }
        };
        if is_over {
            self.try_at = port.now().after_ms(RETRY_MS);
            port.progress();
        } else {
            self.candidate = Some(candidate);
        }
    }

    /// Works while the lock is held. Returns whether the candidate is abandoned.
    fn hold(&mut self, port: &mut Port, candidate: &mut Candidate, token: u64) -> bool {
        let (now, name) = (port.now(), self.spec.name.clone());
        if self.token != token {
            (self.token, self.alive_at, self.work_at) = (token, now, now);
            self.end_at = now.after_ms(self.spec.hold_ms);
            self.events.push(ContenderEvent::Holds { name: name.clone(), token });
        }
        let lease = candidate.lease().expect("a holder has a lease");
        let guard = candidate.guard().expect("a holder has a guard");
        if guard.check(now).is_ok() && port.reached(self.hung_until) {
            if let Some(heartbeat_ms) = self.spec.heartbeat_ms
                && port.reached(self.alive_at)
            {
                guard.alive(now);
                self.alive_at = now.after_ms(heartbeat_ms / 3);
                port.progress();
            }
            if port.reached(self.end_at) {
                guard.lose(Loss::Released);
            } else if port.reached(self.work_at) {
                self.work_at = now.after_ms(WORK_MS);
                self.events.push(ContenderEvent::Uses { name: name.clone(), token, lease });
                self.fenced(port, token);
            }
        }
        let Err(loss) = guard.check(now) else { return false };
        self.events.push(ContenderEvent::Lost { loss });
        // A guard keeps the first reason, so it was still valid when the registry reported this.
        if loss == Loss::Taken {
            self.events.push(ContenderEvent::Early(format!(
                "a lease must expire on its holder's clock first: the registry reported the loss \
                 of lock {name}, which the holder still considers valid"
            )));
        }
        let is_orderly = matches!(loss, Loss::Released | Loss::SteppedDown);
        if !is_orderly {
            self.late = Some((now.after_ms(self.spec.late_ms), token));
        }
        // A hung application releases nothing, and neither does every other one that lost its lease.
        if is_orderly || (loss != Loss::Zombie && token.is_multiple_of(2)) {
            candidate.leave(port);
            return false;
        }
        // The candidate cancels its watch.
        candidate.poll(port);
        true
    }

    /// Sends a fenced write, alternately as a put and as a transaction.
    fn fenced(&mut self, port: &mut Port, token: u64) {
        let fence = Some(Fence { name: self.name(), token });
        let key = Bytes::from(format!("guarded/{}", self.spec.name));
        let value = Bytes::from(token.to_string());
        self.writes += 1;
        let command = if self.writes.is_multiple_of(2) {
            Command::Put { key, value, lease: None, previous: None, fence }
        } else {
            let then = vec![Op::Put { key, value, lease: None }];
            Command::Txn { compare: Vec::new(), then, otherwise: Vec::new(), fence }
        };
        port.ask(Request::Change(command), 2_000);
    }

    /// Tries to write and to release the lock with an old fencing token.
    fn try_old(&mut self, port: &mut Port, token: u64) {
        self.fenced(port, token);
        self.fenced(port, token);
        port.ask(Request::Change(Command::Release { name: self.name(), token }), 2_000);
    }
}
