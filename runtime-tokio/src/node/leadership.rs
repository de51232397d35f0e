//! Leader election: campaigning for a named election, holding leadership through a guard that
//! detects its loss, and stepping down.
//!
//! ```no_run
//! # async fn run(node: quorate_runtime_tokio::Node) -> Result<(), Box<dyn std::error::Error>> {
//! use std::time::Duration;
//! use quorate_runtime_tokio::node::leadership::Campaign;
//!
//! let candidacy = node.cluster().campaign(Campaign::new("billing")).await?;
//! let guard = candidacy.wait_for_leadership(Duration::from_secs(60)).await?;
//! println!("leading, with the token {}", guard.token());
//! tokio::select! {
//!     loss = guard.lost() => println!("lost: {loss}"), // stop at once
//!     () = work() => guard.release().await?,
//! }
//! # Ok(()) }
//! # async fn work() {}
//! ```
//!
//! Each leadership has its own lease, which a background task renews. The guard does not rely on
//! that task. It checks this process's own clock ([`quorate_cluster::cluster::Guard`]), so it expires
//! in time even if no message arrives, the process was paused, or the machine was suspended: the
//! clock [includes suspended time](crate::clock). That still cannot stop an operation that has
//! already started. Writes that carry the [fencing token](Guard::token) are safe even then: the
//! registry rejects a stale token ([`WriteOptions::fence`](super::cluster::WriteOptions)), and an external store
//! can do so with a [`Watermark`](super::lock::Watermark).

use std::future::poll_fn;
use std::pin::pin;
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use quorate_cluster::client::{self, Candidate, Port, Response, Stage};
use quorate_cluster::cluster;
use quorate_cluster::registry::Reply;
use quorate_machine::Time;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout};
use tracing::{debug, warn};

use super::cluster::{Cluster, ClusterError, Fence, millis};
use super::port::Calls;
use crate::clock::Clock;
use crate::host::handle::Stopped;
use crate::task;

pub use quorate_cluster::cluster::Loss;

/// An effectively unlimited timeout (one year), for waiting indefinitely for leadership.
pub const FOREVER: Duration = Duration::from_secs(365 * 24 * 3_600);

/// Timeout for withdrawing a candidacy while a caller is waiting.
pub(super) const WITHDRAW_TIMEOUT: Duration = Duration::from_secs(1);

/// Default time to live of a candidate's lease, counted from each renewal.
pub const DEFAULT_TTL: Duration = Duration::from_secs(10);

/// The parameters of a candidacy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Campaign {
    /// The name of the election.
    pub name: Bytes,
    /// A value that clients see when they look up the holder.
    pub value: Bytes,
    /// Candidates with a higher priority are granted the lock first. Priority never preempts the
    /// current holder.
    pub priority: u8,
    /// The lease's time to live: how long an unresponsive holder keeps the lock.
    pub ttl: Duration,
    /// If set, the application must call [`Guard::heartbeat`]
    /// at least this often, so that a hung application is replaced.
    pub heartbeat: Option<Duration>,
}

impl Campaign {
    /// Creates a campaign for `name` with [`DEFAULT_TTL`], priority 0, an empty value and no
    /// heartbeat.
    #[must_use]
    pub fn new(name: impl Into<Bytes>) -> Campaign {
        let (name, value, priority, ttl) = (name.into(), Bytes::new(), 0, DEFAULT_TTL);
        Campaign { name, value, priority, ttl, heartbeat: None }
    }
}

impl Cluster {
    /// Enters an election with a new lease. The candidate becomes the leader immediately, or joins
    /// the queue.
    ///
    /// # Errors
    ///
    /// Returns the cluster's error.
    pub async fn campaign(&self, campaign: Campaign) -> Result<Candidacy, ClusterError> {
        let Campaign { name, value, priority, ttl, heartbeat } = campaign;
        let candidate = Candidate::new(client::Campaign {
            name: name.clone(),
            value,
            priority,
            ttl_ms: millis(ttl),
            heartbeat_ms: heartbeat.map(millis),
            timeout_ms: millis(self.timeout()),
        });
        let mut driver = Driver::new(self, Clock::start());
        let mut entry = Entry { cluster: self.clone(), clock: driver.clock, candidate: None };
        let candidate = entry.candidate.insert(candidate);
        loop {
            driver.step(candidate);
            driver.wait().await?;
            match &driver.response {
                Some(Response::Answer(_, Ok(Reply::Granted { .. }))) => {}
                Some(Response::Answer(_, Err(error))) => return Err(error.clone().into()),
                _ => return Ok(Candidacy { name, entry, driver }),
            }
        }
    }
}

/// Runs a [`Candidate`] on the clock and the node of this process.
#[derive(Debug)]
struct Driver {
    clock: Clock,
    port: Port,
    calls: Calls,
    /// The response for the next step.
    response: Option<Response>,
}

impl Driver {
    fn new(cluster: &Cluster, clock: Clock) -> Driver {
        let (port, calls) = (Port::new(cluster.me, 0), Calls::new(cluster.clone()));
        Driver { clock, port, calls, response: None }
    }

    fn step(&mut self, candidate: &mut Candidate) {
        self.port.step(self.clock.now(), self.response.take(), |port| candidate.poll(port));
        self.port.take_calls().into_iter().for_each(|call| self.calls.perform(call));
    }

    /// Waits until the next step is due. Cancel safe.
    async fn wait(&mut self) -> Result<(), Stopped> {
        let deadline = self.port.deadline();
        tokio::select! {
            biased;
            response = self.calls.next() => self.response = Some(response?),
            () = self.clock.until(deadline.unwrap_or_default()), if deadline.is_some() => {}
        }
        Ok(())
    }

    /// Runs `candidate` until it is granted the lock, has failed or has left.
    async fn run(&mut self, candidate: &mut Candidate) -> Result<(), ClusterError> {
        loop {
            self.step(candidate);
            match candidate.stage() {
                Stage::Granted(_) | Stage::Left(Ok(())) => return Ok(()),
                Stage::Failed(error) | Stage::Left(Err(error)) => return Err(error.into()),
                _ => self.wait().await?,
            }
        }
    }
}

/// A candidate that has to leave its election. Dropping the entry does that in the background.
#[derive(Debug)]
struct Entry {
    cluster: Cluster,
    clock: Clock,
    candidate: Option<Candidate>,
}

impl Entry {
    fn leave(&mut self) -> impl Future<Output = Result<(), ClusterError>> + use<> {
        let (cluster, clock, candidate) = (self.cluster.clone(), self.clock, self.candidate.take());
        async move {
            let Some(mut candidate) = candidate else { return Ok(()) };
            // A departure needs no response to an earlier call, so it can have a driver of its own.
            let mut driver = Driver::new(&cluster, clock);
            candidate.leave(&mut driver.port);
            driver.run(&mut candidate).await
        }
    }
}

impl Drop for Entry {
    fn drop(&mut self) {
        if self.candidate.is_some()
            && let Ok(runtime) = tokio::runtime::Handle::try_current()
        {
            let left = self.leave();
            drop(runtime.spawn(task::boxed(async move {
                if let Err(error) = left.await {
                    debug!(%error, "cannot revoke the lease; it will expire");
                }
            })));
        }
    }
}

/// A candidate in an election, which is either queued or already the leader. Dropping it withdraws
/// the candidacy.
#[derive(Debug)]
pub struct Candidacy {
    name: Bytes,
    entry: Entry,
    /// Holds back the answer to the campaign, so that a grant is validated, and its heartbeat
    /// starts, only when the caller asks for the guard.
    driver: Driver,
}

impl Candidacy {
    /// Returns whether this candidate is already the leader.
    #[must_use]
    pub fn is_held(&self) -> bool {
        matches!(self.driver.response, Some(Response::Answer(_, Ok(Reply::Held { .. }))))
    }

    /// Waits until this candidate is the leader, renewing its lease to keep its position in the
    /// queue. If the lease expired before this call, campaigns again.
    ///
    /// # Errors
    ///
    /// Returns [`ClusterError::TimedOut`] after `limit`, which withdraws the candidacy, or the
    /// cluster's error.
    pub async fn wait_for_leadership(mut self, limit: Duration) -> Result<Guard, ClusterError> {
        let Some(candidate) = &mut self.entry.candidate else { return Err(ClusterError::Stopped) };
        let granted = timeout(limit, self.driver.run(candidate)).await;
        if let Err(error) = granted.unwrap_or(Err(ClusterError::TimedOut)) {
            // If no quorum is available for the withdrawal, the lease simply expires.
            if timeout(WITHDRAW_TIMEOUT, self.entry.leave()).await.ok() != Some(Ok(())) {
                debug!("cannot revoke the lease; it will expire");
            }
            return Err(error);
        }
        let held = Arc::new(GuardState::new(self.name, self.driver.clock, candidate.clone()));
        drop(task::spawn(keep_renewing(self.driver, Arc::clone(&held))));
        Ok(Guard { held, entry: Some(self.entry) })
    }

    /// Withdraws the candidacy.
    ///
    /// # Errors
    ///
    /// Returns the cluster's error. The lease then expires on its own.
    pub async fn withdraw(mut self) -> Result<(), ClusterError> {
        self.entry.leave().await
    }
}

/// A held lock or leadership. Dropping the guard releases it.
#[derive(Debug)]
pub struct Guard {
    held: Arc<GuardState>,
    /// A copy of the candidate for releasing the lock, which does not depend on the renewal task.
    entry: Option<Entry>,
}

/// State shared between a guard and the task that renews its lease.
#[derive(Debug)]
struct GuardState {
    name: Bytes,
    token: u64,
    lease: u64,
    clock: Clock,
    /// Stays in [`Stage::Granted`], so that it always has a guard.
    candidate: Mutex<Candidate>,
    changed: Notify,
}

impl Guard {
    /// Returns the name of the lock or election.
    #[must_use]
    pub fn name(&self) -> &Bytes {
        &self.held.name
    }

    /// Returns the fencing token, which is greater than that of every earlier holder.
    #[must_use]
    pub fn token(&self) -> u64 {
        self.held.token
    }

    /// Returns the ID of the lease that backs the lock. Keys can be attached to it too.
    #[must_use]
    pub fn lease(&self) -> u64 {
        self.held.lease
    }

    /// Returns a fence that makes a registry write conditional on still holding this lock.
    #[must_use]
    pub fn fence(&self) -> Fence {
        Fence { name: self.held.name.clone(), token: self.held.token }
    }

    /// Checks against this process's own clock that the lock is still held.
    ///
    /// # Errors
    ///
    /// Returns the reason if the lock is lost. A loss is permanent.
    pub fn check(&self) -> Result<(), Loss> {
        self.held.check()
    }

    /// Returns the instant at which the lock expires unless it is renewed.
    #[must_use]
    pub fn valid_until(&self) -> Instant {
        self.held.clock.at(self.held.with_guard(|guard, _| guard.valid_until()))
    }

    /// Waits until the lock is lost, which is detected even without any message from the cluster.
    /// All work protected by the lock must then stop. Cancel safe.
    pub async fn lost(&self) -> Loss {
        self.held.lost().await
    }

    /// Waits until the lock is lost, or until only `margin` of its lease remains because no renewal
    /// succeeded. The margin is time for stopping the protected work cleanly. Cancel safe.
    pub async fn ending(&self, margin: Duration) {
        self.held.ending(margin).await;
    }

    /// Runs `work` only while the lock is held. The clock is checked before every poll, so a
    /// process that was paused does not continue. Once the lock is lost, the future never
    /// completes; use [`lost`](Self::lost) to detect that.
    pub(super) fn while_held<F: Future>(
        &self,
        work: F,
    ) -> impl Future<Output = F::Output> + use<F> {
        let state = Arc::clone(&self.held);
        async move {
            let mut work = pin!(work);
            poll_fn(|cx| match state.check() {
                Ok(()) => work.as_mut().poll(cx),
                Err(_) => Poll::Pending,
            })
            .await
        }
    }

    /// Reports that the application is alive. See [`Campaign::heartbeat`].
    pub fn heartbeat(&self) {
        self.held.with_guard(cluster::Guard::alive);
    }

    /// Releases the lock, which passes immediately to the next candidate. A holder that was [asked
    /// to step down](Loss::SteppedDown) calls this once its work has stopped.
    ///
    /// # Errors
    ///
    /// Returns the cluster's error. The lease then expires on its own.
    pub async fn release(mut self) -> Result<(), ClusterError> {
        self.held.lose(Loss::Released);
        let Some(entry) = &mut self.entry else { return Ok(()) };
        entry.leave().await
    }
}

impl Drop for Guard {
    fn drop(&mut self) {
        self.held.lose(Loss::Released);
    }
}

impl GuardState {
    fn new(name: Bytes, clock: Clock, candidate: Candidate) -> GuardState {
        let (Stage::Granted(token), Some(lease)) = (candidate.stage(), candidate.lease()) else {
            unreachable!("only a candidate that was granted the lock gets a guard");
        };
        let (candidate, changed) = (Mutex::new(candidate), Notify::new());
        GuardState { name, token, lease, clock, candidate, changed }
    }

    fn lock(&self) -> MutexGuard<'_, Candidate> {
        self.candidate.lock().expect("the mutex is poisoned")
    }

    /// Calls `f` with the guard and the current time.
    fn with_guard<T>(&self, f: impl FnOnce(&mut cluster::Guard, Time) -> T) -> T {
        f(self.lock().guard().expect("the candidate was granted the lock"), self.clock.now())
    }

    fn check(&self) -> Result<(), Loss> {
        self.with_guard(cluster::Guard::check)
    }

    fn lose(&self, loss: Loss) {
        self.with_guard(|guard, _| guard.lose(loss));
        self.changed.notify_waiters();
    }

    async fn lost(&self) -> Loss {
        loop {
            self.ending(Duration::ZERO).await;
            if let Err(loss) = self.check() {
                return loss;
            }
        }
    }

    async fn ending(&self, margin: Duration) {
        loop {
            let mut changed = pin!(self.changed.notified());
            changed.as_mut().enable();
            let margin = u64::try_from(margin.as_micros()).unwrap_or(u64::MAX);
            let until = self.with_guard(|guard, _| {
                Time(guard.lease_until().0.saturating_sub(margin)).min(guard.valid_until())
            });
            if self.check().is_err() || until <= self.clock.now() {
                return;
            }
            tokio::select! {
                () = changed => {}
                () = self.clock.until(until) => {}
            }
        }
    }
}

/// Renews the lease of a held lock and watches the lock, until it is lost.
async fn keep_renewing(mut driver: Driver, state: Arc<GuardState>) {
    let loss = loop {
        tokio::select! {
            biased;
            loss = state.lost() => break loss,
            due = driver.wait() => match due {
                Ok(()) => driver.step(&mut state.lock()),
                Err(Stopped) => break state.lost().await,
            },
        }
    };
    state.changed.notify_waiters();
    if loss != Loss::Released {
        let name = String::from_utf8_lossy(&state.name);
        warn!(%name, token = state.token, %loss, "lost");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Simulates a process pause: the lease has expired, but no timer has fired yet.
    #[tokio::test(start_paused = true)]
    async fn work_under_a_lock_stops_when_its_lease_expires() {
        let (clock, ttl) = (Clock::start(), Duration::from_secs(2));
        let mut candidate = Candidate::new(client::Campaign::new("n".into(), millis(ttl)));
        let mut port = Port::new(quorate_machine::NodeId([1; 32]), 0);
        port.step(clock.now(), None, |port| candidate.poll(port));
        for reply in [Reply::Granted { lease: 1, ttl_ms: millis(ttl) }, Reply::Held { token: 2 }] {
            let Some(client::Call::Ask(asked)) = port.take_calls().pop() else { panic!() };
            let answer = Response::Answer(asked.ticket, Ok(reply));
            port.step(clock.now(), Some(answer), |port| candidate.poll(port));
        }
        let state = GuardState::new("n".into(), clock, candidate);
        let guard = Guard { held: Arc::new(state), entry: None };
        let (go_on, receiver) = tokio::sync::oneshot::channel();
        let mut work = pin!(guard.while_held(receiver));
        tokio::select! {
            biased;
            _ = &mut work => panic!("the work completed before it was signalled"),
            () = std::future::ready(()) => {}
        }
        tokio::time::advance(ttl).await;
        go_on.send(()).unwrap();
        tokio::select! {
            biased;
            _ = &mut work => panic!("the work continued after the lease expired"),
            loss = guard.lost() => assert_eq!(loss, Loss::Expired),
        }
    }
}
