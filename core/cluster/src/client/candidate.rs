//! A candidate for a lock: obtains a lease, queues, holds the lock and releases it.

use bytes::Bytes;
use quorate_machine::Time;

use super::is_gone;
use super::port::{Port, TIMEOUT_MS};
use crate::cluster::{Error, Guard, Loss, Read, Request, WatchUpdate, renewal_due};
use crate::registry::{Change, Command, Holder, Query, Refusal, Reply, Target};

/// Delay before a failed renewal is retried, and between polls of a lock that cannot be watched, in
/// milliseconds.
const RETRY_MS: u64 = 100;
/// Delay before a holder tries again to watch its lock, in milliseconds.
const REWATCH_MS: u64 = 1_000;

/// The parameters of a candidacy.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Campaign {
    /// The name of the lock.
    pub name: Bytes,
    /// A value that clients see when they look up the holder.
    pub value: Bytes,
    /// Candidates with a higher priority are granted the lock first.
    pub priority: u8,
    /// The lease's time to live, in milliseconds.
    pub ttl_ms: u64,
    /// The interval within which the holder must call [`Guard::alive`], in milliseconds.
    pub heartbeat_ms: Option<u64>,
    /// The timeout of each request other than a renewal, in milliseconds.
    pub timeout_ms: u64,
}

impl Campaign {
    /// Creates a campaign with priority 0, an empty value and no heartbeat.
    #[must_use]
    pub fn new(name: Bytes, ttl_ms: u64) -> Campaign {
        let (value, priority, heartbeat_ms) = (Bytes::new(), 0, None);
        Campaign { name, value, priority, ttl_ms, heartbeat_ms, timeout_ms: TIMEOUT_MS }
    }
}

/// How far a [`Candidate`] has come.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Stage {
    /// It is obtaining a lease, joining the queue or validating a grant.
    Entering,
    /// It is waiting for the lock. If its lease expires, it enters again.
    Queued,
    /// It was granted the lock with this fencing token. Only its [`Guard`] knows whether it still
    /// holds it.
    Granted(u64),
    /// A request failed before the lock was granted. [`Candidate::leave`] cleans up.
    Failed(Error),
    /// It is releasing the lock or leaving the queue.
    Leaving,
    /// It has left. After an error, its lease expires on its own.
    Left(Result<(), Error>),
}

/// One candidacy for a lock, under a lease of its own.
#[derive(Clone, Debug)]
pub struct Candidate {
    campaign: Campaign,
    lease: Option<u64>,
    /// When the last acknowledged grant or renewal of the lease was sent.
    sent: Time,
    /// How long that request took, in milliseconds.
    latency_ms: u64,
    state: State,
    renewal: Renewal,
    observer: Observer,
}

#[derive(Clone, Debug)]
enum State {
    New,
    Granting {
        ticket: u64,
        sent: Time,
    },
    Campaigning(u64),
    Queued,
    /// The lock is granted, and the lease is being renewed so that it starts with the heartbeat.
    Validating(u64),
    Holding {
        token: u64,
        guard: Guard,
    },
    Failed(Error),
    /// `reenters` is set if the grant came too late to be used, or was already wanted back.
    Releasing {
        ticket: u64,
        reenters: bool,
    },
    Revoking {
        ticket: u64,
        reenters: bool,
        released: Result<(), Error>,
    },
    Left(Result<(), Error>),
}

#[derive(Clone, Copy, Debug)]
enum Renewal {
    NotBefore(Time),
    Sent { ticket: u64, at: Time },
}

/// The result of a renewal.
enum Renewed {
    InTime,
    /// The lease still exists, but had expired by this process's clock. A request to step down ends
    /// a grant and not its lease, so a grant may have come and gone unnoticed. A watch that lags
    /// would still report it.
    AfterLapse,
    /// The lease holds the lock, and is asked to release it.
    SteppingDown,
    Gone,
    Failed(Error),
}

/// How a candidate learns who holds the lock.
#[derive(Clone, Copy, Debug)]
enum Observer {
    None,
    Watch(u64),
    /// This node cannot watch, so a queued candidate polls and a holder tries again at this time.
    Sleeping(Time),
    Polling(u64),
}

impl Candidate {
    /// Creates a candidate, which enters when it is first polled.
    #[must_use]
    pub fn new(campaign: Campaign) -> Candidate {
        Candidate {
            campaign,
            lease: None,
            sent: Time::ZERO,
            latency_ms: 0,
            state: State::New,
            renewal: Renewal::NotBefore(Time::ZERO),
            observer: Observer::None,
        }
    }

    /// Returns how far the candidate has come.
    #[must_use]
    pub fn stage(&self) -> Stage {
        match &self.state {
            State::New
            | State::Granting { .. }
            | State::Campaigning(_)
            | State::Validating(_)
            | State::Releasing { reenters: true, .. }
            | State::Revoking { reenters: true, .. } => Stage::Entering,
            State::Queued => Stage::Queued,
            State::Holding { token, .. } => Stage::Granted(*token),
            State::Failed(error) => Stage::Failed(error.clone()),
            State::Releasing { .. } | State::Revoking { .. } => Stage::Leaving,
            State::Left(result) => Stage::Left(result.clone()),
        }
    }

    /// Returns the candidate's current lease. Keys can be attached to it.
    #[must_use]
    pub fn lease(&self) -> Option<u64> {
        self.lease
    }

    /// Returns the time until which the current lease lasts at least, by this process's clock.
    #[must_use]
    pub fn lease_until(&self) -> Time {
        Guard::new(self.sent, self.campaign.ttl_ms, None).lease_until()
    }

    /// Returns the guard of a granted lock. Check it before every protected action.
    pub fn guard(&mut self) -> Option<&mut Guard> {
        if let State::Holding { guard, .. } = &mut self.state { Some(guard) } else { None }
    }

    /// Releases the lock or leaves the queue, and revokes the lease. Poll until [`Stage::Left`].
    pub fn leave(&mut self, port: &mut Port) {
        match &mut self.state {
            State::Releasing { reenters, .. } | State::Revoking { reenters, .. } => {
                *reenters = false;
            }
            State::Left(_) => {}
            State::Holding { token, .. } | State::Validating(token) => {
                let token = *token;
                self.release(port, Some(token), false);
            }
            _ => self.release(port, None, false),
        }
    }

    /// Takes the candidate's responses and makes its next calls.
    pub fn poll(&mut self, port: &mut Port) {
        match self.state {
            State::New => self.enter(port),
            State::Granting { ticket, sent } => match port.answer(ticket) {
                Some(Ok(Reply::Granted { lease, .. })) => {
                    (self.lease, self.sent) = (Some(lease), sent);
                    self.latency_ms = port.now().since_us(sent) / 1_000;
                    self.join_queue(port);
                }
                Some(other) => self.fail(port, other),
                None => {}
            },
            State::Campaigning(ticket) => match port.answer(ticket) {
                Some(Ok(Reply::Held { token })) => self.on_grant(port, token),
                Some(Ok(Reply::Queued { revision, .. })) => {
                    self.watch(port, Some(revision + 1));
                    self.state = State::Queued;
                }
                Some(Err(error)) if is_gone(&error) => self.enter(port),
                Some(other) => self.fail(port, other),
                None => _ = self.renew_while_waiting(port),
            },
            State::Queued => self.poll_queue(port),
            State::Validating(token) => match self.poll_renewal(port) {
                Some(Renewed::InTime | Renewed::SteppingDown) => self.hold(port, token),
                Some(Renewed::AfterLapse) => self.join_queue(port),
                Some(Renewed::Gone) => self.release(port, Some(token), true),
                Some(Renewed::Failed(error)) => self.fail(port, Err(error)),
                None => {}
            },
            State::Holding { token, .. } => self.poll_holder(port, token),
            State::Releasing { .. } | State::Revoking { .. } => self.poll_departure(port),
            State::Failed(_) | State::Left(_) => {}
        }
    }

    fn change(&self, port: &mut Port, command: Command) -> u64 {
        port.ask(Request::Change(command), self.campaign.timeout_ms)
    }

    fn enter(&mut self, port: &mut Port) {
        self.stop_observing(port);
        (self.lease, self.renewal) = (None, Renewal::NotBefore(Time::ZERO));
        let grant = Command::Grant { ttl_ms: self.campaign.ttl_ms, node: port.me() };
        self.state = State::Granting { ticket: self.change(port, grant), sent: port.now() };
    }

    /// Campaigns with the existing lease, which is idempotent.
    fn join_queue(&mut self, port: &mut Port) {
        let lease = self.lease.expect("only a candidate with a lease campaigns");
        self.stop_observing(port);
        self.renewal = Renewal::NotBefore(Time::ZERO);
        let Campaign { name, value, priority, .. } = self.campaign.clone();
        let campaign = Command::Campaign { name, lease, priority, value };
        self.state = State::Campaigning(self.change(port, campaign));
    }

    fn fail(&mut self, port: &mut Port, answer: Result<Reply, Error>) {
        self.stop_observing(port);
        self.state = State::Failed(error_of(answer));
    }

    fn watch(&mut self, port: &mut Port, from: Option<u64>) {
        self.stop_observing(port);
        self.observer = Observer::Watch(port.watch(Target::Name(self.campaign.name.clone()), from));
    }

    fn stop_observing(&mut self, port: &mut Port) {
        if let Observer::Watch(watch) = core::mem::replace(&mut self.observer, Observer::None) {
            port.unwatch(watch);
        }
    }

    fn renew(&mut self, port: &mut Port) {
        let lease = self.lease.expect("only a candidate with a lease renews it");
        // An answer that arrives after the next renewal is due is useless.
        let ticket = port.ask(Request::KeepAlive { lease }, self.campaign.ttl_ms / 3);
        self.renewal = Renewal::Sent { ticket, at: port.now() };
    }

    /// Renews the lease when that is due, and returns the result when it arrives.
    fn poll_renewal(&mut self, port: &mut Port) -> Option<Renewed> {
        match self.renewal {
            Renewal::NotBefore(at) => {
                let due = renewal_due(self.sent, self.campaign.ttl_ms, self.latency_ms);
                if port.reached(at.max(due)) {
                    self.renew(port);
                }
                None
            }
            Renewal::Sent { ticket, at } => {
                let answer = port.answer(ticket)?;
                self.renewal = Renewal::NotBefore(port.now().after_ms(RETRY_MS));
                Some(match answer {
                    Ok(Reply::Renewed { stepping_down, .. }) if stepping_down.is_empty() => {
                        self.latency_ms = port.now().since_us(at) / 1_000;
                        let has_lapsed = self.lease_until() <= port.now();
                        (self.sent, self.renewal) = (self.sent.max(at), Renewal::NotBefore(at));
                        if has_lapsed { Renewed::AfterLapse } else { Renewed::InTime }
                    }
                    // This gains no time, because the cluster's deadline runs from its request.
                    Ok(Reply::Renewed { .. }) => Renewed::SteppingDown,
                    Err(error) if is_gone(&error) => Renewed::Gone,
                    other => Renewed::Failed(error_of(other)),
                })
            }
        }
    }

    /// Keeps the lease of a candidate without the lock alive. Returns whether its state is unchanged.
    fn renew_while_waiting(&mut self, port: &mut Port) -> bool {
        match self.poll_renewal(port) {
            Some(Renewed::Gone) => self.enter(port),
            Some(Renewed::AfterLapse) => self.join_queue(port),
            // The lock was granted and is already wanted back, so starting work is pointless.
            Some(Renewed::SteppingDown) => self.release(port, None, true),
            Some(Renewed::InTime | Renewed::Failed(_)) | None => return true,
        }
        false
    }

    fn poll_queue(&mut self, port: &mut Port) {
        if !self.renew_while_waiting(port) {
            return;
        }
        let lease = self.lease.expect("a queued candidate has a lease");
        let own_token = |holder: &Holder| (holder.lease == lease).then_some(holder.token);
        let sleep = Observer::Sleeping(port.now().after_ms(RETRY_MS));
        let mut granted = None;
        match self.observer {
            Observer::Watch(watch) => match port.update(watch) {
                Some(WatchUpdate::Changed { changes, .. }) => {
                    granted = changes.iter().filter_map(holder_of).flatten().find_map(own_token);
                }
                Some(WatchUpdate::Compacted { .. }) => self.join_queue(port),
                Some(WatchUpdate::Ended(_)) => {
                    self.stop_observing(port);
                    self.observer = sleep;
                }
                Some(WatchUpdate::Began { .. }) | None => {}
            },
            Observer::Sleeping(until) if port.reached(until) => {
                let name = self.campaign.name.clone();
                let read = Request::Query { query: Query::Name { name }, read: Read::Linearizable };
                self.observer = Observer::Polling(port.ask(read, self.campaign.timeout_ms));
            }
            Observer::Polling(ticket) => {
                let Some(answer) = port.answer(ticket) else { return };
                self.observer = sleep;
                match answer {
                    Ok(Reply::Name { name, .. }) => {
                        granted = name.holder.as_ref().and_then(own_token);
                    }
                    Err(Error::Unavailable(_) | Error::Refused(Refusal::UnknownName)) => {}
                    other => self.fail(port, other),
                }
            }
            Observer::Sleeping(_) | Observer::None => {}
        }
        if let Some(token) = granted {
            self.on_grant(port, token);
        }
    }

    fn on_grant(&mut self, port: &mut Port, token: u64) {
        self.stop_observing(port);
        if self.campaign.heartbeat_ms.is_none() {
            return self.hold(port, token);
        }
        self.renew(port);
        self.state = State::Validating(token);
    }

    fn hold(&mut self, port: &mut Port, token: u64) {
        let Campaign { ttl_ms, heartbeat_ms, .. } = self.campaign;
        let mut guard = Guard::new(self.sent, ttl_ms, heartbeat_ms);
        // If the lease was not renewed in time, another candidate may hold the lock by now.
        if guard.lease_until() <= port.now() {
            return self.release(port, Some(token), true);
        }
        guard.alive(port.now());
        self.watch(port, Some(token));
        self.state = State::Holding { token, guard };
    }

    fn poll_holder(&mut self, port: &mut Port, token: u64) {
        let now = port.now();
        if self.guard().is_none_or(|guard| guard.check(now).is_err()) {
            return self.stop_observing(port);
        }
        let (renewed, mut loss) = (self.poll_renewal(port), self.watch_for_loss(port, token));
        match renewed {
            Some(Renewed::SteppingDown) => loss = loss.or(Some(Loss::SteppedDown)),
            Some(Renewed::Gone) => loss = loss.or(Some(Loss::Taken)),
            _ => {}
        }
        let sent = self.sent;
        let guard = self.guard().expect("the candidate was granted the lock");
        guard.renewed(sent, now);
        if let Some(loss) = loss {
            guard.lose(loss);
        }
        port.reached(guard.valid_until());
    }

    /// Returns the reason if the next watch update ends the grant `token`. Renewals also report a
    /// loss, but later.
    fn watch_for_loss(&mut self, port: &mut Port, token: u64) -> Option<Loss> {
        match self.observer {
            Observer::Watch(watch) => match port.update(watch)? {
                WatchUpdate::Changed { changes, .. } => {
                    return match changes.iter().filter_map(holder_of).next_back()? {
                        Some(holder) if holder.token == token => {
                            holder.stepping_down.map(|_| Loss::SteppedDown)
                        }
                        // The watch may also deliver changes from before this grant.
                        Some(holder) if holder.token < token => None,
                        _ => Some(Loss::Taken),
                    };
                }
                WatchUpdate::Compacted { oldest } => self.watch(port, Some(oldest)),
                WatchUpdate::Ended(_) => {
                    self.stop_observing(port);
                    self.observer = Observer::Sleeping(port.now().after_ms(REWATCH_MS));
                }
                WatchUpdate::Began { .. } => {}
            },
            Observer::Sleeping(until) if port.reached(until) => self.watch(port, Some(token)),
            _ => {}
        }
        None
    }

    fn release(&mut self, port: &mut Port, token: Option<u64>, reenters: bool) {
        self.stop_observing(port);
        port.progress();
        let name = self.campaign.name.clone();
        let command = match (token, self.lease) {
            (Some(token), _) => Command::Release { name, token },
            (None, Some(lease)) => Command::Withdraw { name, lease },
            // A lease that is granted later has nothing attached, and expires.
            (None, None) => return self.state = State::Left(Ok(())),
        };
        self.state = State::Releasing { ticket: self.change(port, command), reenters };
    }

    fn poll_departure(&mut self, port: &mut Port) {
        let outcome = |answer: Result<Reply, Error>| {
            answer.err().filter(|error| !is_gone(error)).map_or(Ok(()), Err)
        };
        match self.state.clone() {
            State::Releasing { ticket, reenters } => match port.answer(ticket) {
                // The lock was granted in the meantime.
                Some(Err(Error::Refused(Refusal::Holds { token }))) => {
                    self.release(port, Some(token), reenters);
                }
                Some(answer) => {
                    let lease = self.lease.expect("only a candidate with a lease releases it");
                    let ticket = self.change(port, Command::Revoke { lease });
                    self.state = State::Revoking { ticket, reenters, released: outcome(answer) };
                }
                None => {}
            },
            State::Revoking { ticket, reenters, released } => match port.answer(ticket) {
                Some(_) if reenters => self.enter(port),
                Some(answer) => self.state = State::Left(released.and(outcome(answer))),
                None => {}
            },
            _ => {}
        }
    }
}

/// Returns the error of an answer that is not the expected one. A reply of the wrong kind leaves
/// the request's outcome unknown.
fn error_of(answer: Result<Reply, Error>) -> Error {
    answer.err().unwrap_or_else(|| Error::Unknown(<_>::default()))
}

/// Returns the new holder, or `Some(None)` for none, if `change` concerns a lock.
#[allow(clippy::option_option, reason = "a change may concern a key, or a lock without a holder")]
fn holder_of(change: &Change) -> Option<Option<&Holder>> {
    if let Change::Name { holder, .. } = change { Some(holder.as_ref()) } else { None }
}
