//! Ephemeral keys: a set of keys that exist in the registry for as long as their owner is alive.

use alloc::string::String;
use alloc::vec::Vec;

use quorate_machine::Time;
use quorate_machine::sorted::{SortedMap, SortedSet};

use super::port::{Port, TIMEOUT_MS};
use crate::cluster::{Error, Request, renewal_due};
use crate::registry::{Command, MAX_OPS, Op, Refusal, Reply};

/// Delay before a failed request is retried, in milliseconds.
const RETRY_MS: u64 = 200;
/// A transaction takes no further key once it has this many bytes.
const BATCH_BYTES: usize = 256 << 10;
quorate_machine::limit!(BATCH_BYTES: usize, 1..=512);

/// Keeps a set of keys attached to one lease, and rewrites them under a new lease if that expires.
/// It has no lease while it has no keys.
#[derive(Clone, Debug)]
pub struct Session {
    ttl_ms: u64,
    wanted: SortedMap<String, Vec<u8>>,
    /// The keys whose value in the registry may differ from `wanted`, other than those in `pending`.
    dirty: SortedSet<String>,
    lease: Option<u64>,
    renew_at: Time,
    /// The ticket of the renewal in flight, and when it was sent.
    renewal: Option<(u64, Time)>,
    /// The ticket of the write in flight, when it was sent, and what it is.
    pending: Option<(u64, Time, Pending)>,
    retry_at: Time,
    /// When the last successful request was sent, until the owner takes that.
    answered: Option<Time>,
}

/// The write in flight.
#[derive(Clone, Debug)]
enum Pending {
    Grant,
    Keys(Vec<String>),
    Revoke,
}

impl Session {
    /// Creates a session without keys, whose leases last `ttl_ms` milliseconds.
    #[must_use]
    pub fn new(ttl_ms: u64) -> Session {
        Session {
            ttl_ms,
            wanted: SortedMap::new(),
            dirty: SortedSet::new(),
            lease: None,
            renew_at: Time::ZERO,
            renewal: None,
            pending: None,
            retry_at: Time::ZERO,
            answered: None,
        }
    }

    /// Sets `key` to `value`, or deletes it if `value` is `None`. Takes effect with the next poll.
    pub fn set(&mut self, key: String, value: Option<Vec<u8>>) {
        if self.wanted.get(&key) == value.as_ref() {
            return;
        }
        match value {
            Some(value) => self.wanted.insert(key.clone(), value),
            None => self.wanted.remove(&key),
        };
        self.dirty.insert(key);
    }

    /// Deletes all keys, which revokes the lease.
    pub fn clear(&mut self) {
        self.dirty.extend(core::mem::take(&mut self.wanted).into_keys());
    }

    /// Returns whether the registry has acknowledged the current value or absence of `key`.
    #[must_use]
    pub fn is_written(&self, key: &str) -> bool {
        let is_pending = matches!(&self.pending, Some((_, _, Pending::Keys(keys))) if keys.iter().any(|it| it == key));
        !is_pending && !self.dirty.contains(key)
    }

    /// Returns whether the session has no keys, no lease and no request in flight.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        self.wanted.is_empty() && self.lease.is_none() && self.pending.is_none()
    }

    /// Returns the lease to which the keys are attached.
    #[must_use]
    pub fn lease(&self) -> Option<u64> {
        self.lease
    }

    /// If a request has succeeded since the last call, returns when it was sent.
    pub fn take_answered(&mut self) -> Option<Time> {
        self.answered.take()
    }

    /// Takes the session's responses and makes its next calls.
    pub fn poll(&mut self, port: &mut Port) {
        self.poll_renewal(port);
        if let Some((ticket, ..)) = self.pending {
            let Some(answer) = port.answer(ticket) else { return };
            self.on_answer(port.now(), answer);
        }
        if self.lease.is_none() {
            self.dirty.retain(|key| self.wanted.contains_key(key));
        }
        let must_revoke = self.lease.is_some() && self.wanted.is_empty();
        if (must_revoke || !self.dirty.is_empty()) && port.reached(self.retry_at) {
            let (command, pending) = self.next_write(port);
            self.pending = Some((port.change(command), port.now(), pending));
        }
    }

    fn next_write(&mut self, port: &Port) -> (Command, Pending) {
        let Some(lease) = self.lease else {
            let grant = Command::Grant { ttl_ms: self.ttl_ms, node: port.me() };
            return (grant, Pending::Grant);
        };
        if self.wanted.is_empty() {
            return (Command::Revoke { lease }, Pending::Revoke);
        }
        let (mut then, mut keys, mut bytes) = (Vec::new(), Vec::new(), 0);
        while then.len() < MAX_OPS
            && bytes < BATCH_BYTES::get()
            && let Some(name) = self.dirty.pop_first()
        {
            let (key, value) = (name.clone().into(), self.wanted.get(&name));
            bytes += name.len() + value.map_or(0, Vec::len);
            then.push(match value {
                Some(value) => Op::Put { key, value: value.clone().into(), lease: Some(lease) },
                None => Op::Delete { key },
            });
            keys.push(name);
        }
        let txn = Command::Txn { compare: Vec::new(), then, otherwise: Vec::new(), fence: None };
        (txn, Pending::Keys(keys))
    }

    fn on_answer(&mut self, now: Time, answer: Result<Reply, Error>) {
        let (_, sent, pending) = self.pending.take().expect("a write was in flight");
        if answer.is_ok() {
            self.answered = Some(sent);
        }

        match (pending, answer) {
            (Pending::Grant, Ok(Reply::Granted { lease, .. })) => {
                (self.lease, self.renew_at) = (Some(lease), renewal_due(sent, self.ttl_ms, 0));
            }
            (Pending::Keys(_), Ok(_)) => {}
            (Pending::Revoke, Ok(_)) | (_, Err(Error::Refused(Refusal::UnknownLease))) => {
                self.on_lease_ended();
            }
            (pending, _) => {
                // The write may have taken effect, so the keys' values are unknown.
                if let Pending::Keys(keys) = pending {
                    self.dirty.extend(keys);
                }
                self.retry_at = now.after_ms(RETRY_MS);
            }
        }
    }

    fn poll_renewal(&mut self, port: &mut Port) {
        let Some(lease) = self.lease else { return };
        match self.renewal {
            None if port.reached(self.renew_at) => {
                let timeout_ms = TIMEOUT_MS.min(self.ttl_ms / 3);
                let ticket = port.ask(Request::KeepAlive { lease }, timeout_ms);
                self.renewal = Some((ticket, port.now()));
            }
            None => {}
            Some((ticket, sent)) => {
                let Some(answer) = port.answer(ticket) else { return };
                self.renewal = None;
                match answer {
                    Ok(_) => {
                        self.renew_at = renewal_due(sent, self.ttl_ms, 0);
                        self.answered = Some(sent);
                    }
                    Err(Error::Refused(Refusal::UnknownLease)) => self.on_lease_ended(),
                    Err(_) => self.renew_at = port.now().after_ms(RETRY_MS),
                }
            }
        }
    }

    /// The lease's keys are gone, and a write that is still in flight cannot bring one back.
    fn on_lease_ended(&mut self) {
        (self.lease, self.renewal, self.pending) = (None, None, None);
        self.dirty = self.wanted.keys().cloned().collect();
    }
}
