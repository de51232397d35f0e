//! etcd only deletes a holder whose lease has ended. Every node therefore watches for locks that are
//! free although they have candidates, and for holders that do not step down.

use bytes::Bytes;
use quorate_machine::sorted::{SortedMap, SortedSet};
use quorate_machine::{Cx, Time};

use crate::job::Job;
use crate::keyspace::Keyspace;

/// Time that the next holder's node gets to act first, and the interval between attempts, in
/// milliseconds.
pub(super) const HANDOVER_MS: u64 = 1_000;

#[derive(Clone, Debug, Default)]
pub(super) struct Handovers {
    /// For each lock, the token of the holder to evict, and when to act.
    locks: SortedMap<Bytes, (Option<u64>, Time)>,
    due: SortedSet<(Time, Bytes)>,
}

impl Handovers {
    pub(super) fn deadline(&self) -> Option<Time> {
        self.due.first().map(|(at, _)| *at)
    }

    /// Examines a lock that has changed in the mirror.
    pub(super) fn examine(&mut self, cx: &Cx, name: Bytes, keyspace: &Keyspace) {
        let lock = keyspace.lock(&name);
        let others_ms =
            if lock.successor().is_some_and(|it| it.node == cx.me) { 0 } else { HANDOVER_MS };
        let delay_ms = match (&lock.holder, lock.step_down) {
            // This node learned of the request after it was committed. Every later renewal reports
            // it and gains the holder no time.
            (Some(_), Some(request)) => Some(request.ttl_ms.saturating_add(others_ms)),
            (None, request) if request.is_some() || !lock.queue.is_empty() => Some(others_ms),
            _ => None,
        };
        bug!(eviction_without_waiting => let delay_ms = delay_ms.map(|_| 0));
        let before = self.locks.remove(&name);
        before.inspect(|(_, at)| _ = self.due.remove(&(*at, name.clone())));
        if let Some(at) = delay_ms.map(|ms| cx.now.after_ms(ms)) {
            let earlier = before.filter(|(token, _)| *token == lock.token());
            self.schedule(name, lock.token(), earlier.map_or(at, |(_, earlier)| earlier.min(at)));
        }
    }

    fn schedule(&mut self, name: Bytes, token: Option<u64>, at: Time) {
        self.due.insert((at, name.clone()));
        self.locks.insert(name, (token, at));
    }

    /// Returns a job that is due. It is due again until the mirror shows its effect.
    pub(super) fn next(&mut self, now: Time) -> Option<Job> {
        self.deadline().filter(|at| *at <= now)?;
        let (_, name) = self.due.pop_first()?;
        let (token, _) = self.locks[&name];
        self.schedule(name.clone(), token, now.after_ms(HANDOVER_MS));
        Some(Job::hand_over(name, token))
    }
}
