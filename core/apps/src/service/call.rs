//! Proxied calls to a service: which instance to call, for how long, and whether to retry on
//! another.
//!
//! - **Selection.** Healthy instances are called in round-robin order, and passing instances take
//!   precedence over those with a warning. A call can be restricted to the instance on one node.
//!   Only applications are called, so that permission to register an address does not let a user
//!   make nodes connect to it.
//! - **Deadline.** Each call has a deadline. Until then it also waits for an instance to appear,
//!   for example while a singleton moves.
//! - **Retries.** A call is retried on another instance only when that is safe: nothing was sent,
//!   or the call is idempotent. Once every instance has failed, the call pauses ([`Backoff`]).
//! - **Circuit breaking.** An instance that fails repeatedly is skipped ([`Breaker`]).
//!
//! This module only makes the decisions. The host supplies the service catalogue, sends the
//! requests and reports their outcomes.

use alloc::string::{String, ToString};
use alloc::vec::Vec;

use quorate_machine::sorted::{SortedMap, SortedSet};
use quorate_machine::{NodeId, Time};

use super::backoff::{self, Backoff};
use super::breaker::Breaker;
use super::catalog::{Catalog, Filter, Found};
use super::{Instance, State};
use crate::values::Name;
use crate::zone::ZoneId;

/// Delay before trying again when no instance is available, in milliseconds.
pub const AGAIN_MS: u64 = backoff::DEFAULT_MS;
/// Maximum number of circuit breakers. When it is exceeded, all are reset.
pub const MAX_KNOWN: usize = 4_096;
quorate_machine::limit!(pub MAX_KNOWN: usize, 1..=4);

/// The instances to which a call may go.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Whom {
    /// Any instance.
    Anybody,
    /// Only the instance on this node.
    On(NodeId),
    /// Only the instances in this other zone, or in this one for `None`.
    InZone(Option<ZoneId>),
    /// No instance yet, because the call is for the holder of a lock that has none.
    Nobody,
}

/// A call that has not been answered yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Call {
    service: Name,
    until: Time,
    may_repeat: bool,
    tried: SortedSet<String>,
    /// The error from the last failed attempt.
    last_error: String,
    backoff: Backoff,
    pause_ms: u64,
}

/// An instance to call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Target {
    /// The instance's ID within its service.
    pub id: String,
    /// The instance's IP address or host name.
    pub address: String,
    /// The instance's port.
    pub port: u16,
}

/// The next action for a call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Next {
    /// Call this instance and report the outcome.
    Ask(Target),
    /// No instance is available. Try again after [`Call::pause_ms`].
    Wait,
    /// The call has timed out. Contains the error from the last attempt.
    Late(String),
}

/// The outcome of one attempt to call an instance.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AttemptOutcome {
    /// The instance responded, with any status.
    Answer,
    /// The instance could not be reached, so it did not receive the request.
    Unreached(String),
    /// The instance may have received the request, but did not respond.
    Broken(String),
}

/// The state of a call after an attempt.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Then {
    /// The call has been answered.
    Answered,
    /// The call should be retried: see [`Caller::next`].
    GoOn,
    /// The call has timed out.
    Late(String),
    /// The call may have been executed and is not idempotent, so it cannot be retried.
    Broken(String),
}

/// The proxy's state across calls: the round-robin position and the circuit breakers.
#[derive(Clone, Debug, Default)]
pub struct Caller {
    round_robin: usize,
    breakers: SortedMap<(Name, String), Breaker>,
}

impl Call {
    /// Returns a call to `service` with deadline `until`. `may_repeat` is whether the call is
    /// idempotent.
    #[must_use]
    pub fn new(service: Name, until: Time, may_repeat: bool) -> Call {
        let why = "no instance is healthy".to_string();
        Call {
            service,
            until,
            may_repeat,
            tried: SortedSet::new(),
            last_error: why,
            backoff: Backoff::default(),
            pause_ms: AGAIN_MS,
        }
    }

    /// Sets the pauses between retries.
    #[must_use]
    pub fn with_backoff(self, backoff: Backoff) -> Call {
        Call { backoff, ..self }
    }

    /// Returns how long to wait after [`Next::Wait`], in milliseconds.
    #[must_use]
    pub fn pause_ms(&self) -> u64 {
        self.pause_ms
    }
}

impl Caller {
    /// Returns the next action for `call`.
    pub fn next(&mut self, now: Time, call: &mut Call, catalog: &Catalog, selector: Whom) -> Next {
        if now >= call.until {
            return Next::Late(call.last_error.clone());
        }
        if let Some(target) = self.choose(now, call, catalog, selector) {
            return Next::Ask(target);
        }
        // Waiting for an instance to appear burdens nobody, so only failures back off.
        call.pause_ms = if call.tried.is_empty() { AGAIN_MS } else { call.backoff.advance() };
        call.tried.clear();
        match now.after_ms(call.pause_ms) < call.until {
            true => Next::Wait,
            false => Next::Late(call.last_error.clone()),
        }
    }

    /// Records the outcome of an attempt on instance `id`, and returns how the call continues.
    pub fn heard(&mut self, now: Time, call: &mut Call, id: &str, came: AttemptOutcome) -> Then {
        let key = (call.service.clone(), id.to_string());
        let (why, is_safe) = match came {
            AttemptOutcome::Answer => {
                self.breakers.remove(&key);
                return Then::Answered;
            }
            AttemptOutcome::Unreached(why) => (why, true),
            AttemptOutcome::Broken(why) => {
                let may_repeat = call.may_repeat;
                bug!(asked_twice_whatever_it_does => let may_repeat = true);
                (why, may_repeat)
            }
        };
        if self.breakers.len() >= MAX_KNOWN::get() && !self.breakers.contains_key(&key) {
            self.breakers.clear();
        }
        self.breakers.entry(key).or_default().heard(now, false);
        if now >= call.until {
            return Then::Late(why);
        }
        if !is_safe {
            return Then::Broken(why);
        }
        call.tried.insert(id.to_string());
        call.last_error = why;
        Then::GoOn
    }

    /// Returns the next instance in round-robin order, or `None` if every healthy instance has been
    /// tried or has an open breaker.
    fn choose(
        &mut self,
        now: Time,
        call: &Call,
        catalog: &Catalog,
        selector: Whom,
    ) -> Option<Target> {
        let mut all = targets(catalog, &call.service, selector);
        if !all.is_empty() {
            let first = self.round_robin % all.len();
            self.round_robin = self.round_robin.wrapping_add(1);
            all.rotate_left(first);
        }
        let mut untried = all.into_iter().filter(|target| !call.tried.contains(&target.id));
        untried.find(|target| {
            let breaker = self.breakers.get_mut(&(call.service.clone(), target.id.clone()));
            breaker.is_none_or(|breaker| breaker.admits(now))
        })
    }
}

/// Returns the instances that may be called. If any is passing, only the passing ones are returned.
fn targets(catalog: &Catalog, service: &Name, selector: Whom) -> Vec<Target> {
    let filter = Filter { is_well: true, ..Filter::of(service.clone()) };
    let may = |instance: &Instance| {
        let is_meant = match selector {
            Whom::Anybody => true,
            Whom::On(node) => instance.node.0 == node,
            Whom::InZone(zone) => instance.origin.as_ref().map(|it| it.zone) == zone,
            Whom::Nobody => false,
        };
        instance.app.is_some() && is_meant
    };
    let found: Vec<Found<'_>> = catalog.find_where(&filter, may).collect();
    let is_passing = |found: &Found<'_>| found.instance.state == State::Passing;
    let any = found.iter().any(is_passing);
    let target = |found: &Found<'_>| Target {
        id: found.id.to_string(),
        address: found.instance.address.clone(),
        port: found.instance.service.port,
    };
    found.iter().filter(|found| !any || is_passing(found)).map(target).collect()
}

#[cfg(test)]
mod tests;
