//! Acquires and holds a lock or leadership on behalf of this process.
//!
//! The process itself is the holder. It runs a [`Candidate`] on its own clock, and translates the
//! candidate's calls into control requests. If the connection to the node breaks, the process
//! reconnects (also to a restarted node) for as long as the lease lasts. It never contacts another
//! node.

use std::path::{Path, PathBuf};
use std::sync::{LazyLock, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use quorate_control::protocol::cluster::HolderDoc;
use quorate_control::protocol::{Blob, Failure};
use quorate_control::session::REPLY_GRACE;
use quorate_core::client::{Campaign, Candidate, Port, Response, Stage};
use quorate_core::cluster::Loss;
use quorate_core::machine::{NodeId, Time};
use quorate_core::registry::Reply;
use quorate_runtime_tokio::clock::Clock;
use tokio::time::timeout;

use super::calls::{BEST_EFFORT_TIMEOUT, Calls, holder, millis};

/// The clock against which this process measures its lease.
static CLOCK: LazyLock<Clock> = LazyLock::new(Clock::start);

/// The parameters of a campaign for a lock or election.
#[derive(Clone, Debug)]
pub(super) struct CampaignParams {
    pub(super) name: Blob,
    pub(super) value: Blob,
    pub(super) priority: u8,
    pub(super) ttl: Duration,
}

/// A candidate for a lock, with its lease. The candidate is either queued or the holder.
#[derive(Debug)]
pub(super) struct Candidacy {
    data: PathBuf,
    wanted: CampaignParams,
    candidate: Mutex<Candidate>,
    driver: tokio::sync::Mutex<Driver>,
}

/// Connects the candidate to the node.
#[derive(Debug)]
struct Driver {
    port: Port,
    calls: Calls,
}

/// An acquired lock, with its fencing token.
#[derive(Debug)]
pub(super) struct HeldLock {
    pub(super) candidacy: Candidacy,
    pub(super) token: u64,
    lease: u64,
}

/// The immediate result of a campaign.
pub(super) enum CampaignOutcome {
    Held(HeldLock),
    /// The lock has another holder. The number is how many candidates are ahead in the queue.
    Queued(Candidacy, u32),
}

/// Creates a lease and campaigns for the lock with it. `limit` is the timeout for each request.
pub(super) async fn campaign(
    data: &Path,
    wanted: CampaignParams,
    limit: Duration,
) -> Result<CampaignOutcome, Failure> {
    let candidate = Mutex::new(Candidate::new(Campaign {
        value: wanted.value.0.clone().into(),
        priority: wanted.priority,
        timeout_ms: millis(limit),
        ..Campaign::new(wanted.name.0.clone().into(), millis(wanted.ttl))
    }));
    // The node replaces this placeholder with its own id.
    let port = Port::new(NodeId([0; 32]), 0);
    let driver = Driver { port, calls: Calls::new(data) }.into();
    let candidacy = Candidacy { data: data.to_owned(), wanted, candidate, driver };
    let answered = candidacy.run(|_, response| match response? {
        Response::Answer(_, Ok(Reply::Held { token })) => Some(Some(Ok(*token))),
        Response::Answer(_, Ok(Reply::Queued { before, .. })) => Some(Some(Err(*before))),
        Response::Answer(_, Err(_)) => Some(None),
        _ => None,
    });
    match answered.await {
        Some(Ok(token)) => Ok(CampaignOutcome::Held(candidacy.hold(token))),
        Some(Err(before)) => Ok(CampaignOutcome::Queued(candidacy, before)),
        None => {
            let failure = candidacy.driver.lock().await.calls.take_failure();
            candidacy.leave().await;
            Err(failure.expect("a request has failed"))
        }
    }
}

impl Candidacy {
    /// Returns the lock's current holder.
    pub(super) async fn holder(&self) -> Result<Option<HolderDoc>, Failure> {
        holder(&self.data, self.wanted.name.clone()).await
    }

    /// Waits until the lock is granted to this lease and returns the fencing token. Fails if the
    /// lease is lost first, so that the caller can report why it has to queue again.
    pub(super) async fn granted(&self) -> Result<u64, Loss> {
        let granted = self.run(|candidate, _| match candidate.stage() {
            Stage::Queued => None,
            Stage::Granted(token) => Some(Ok(token)),
            // A candidate keeps its lease until it has given back a grant that it cannot use.
            _ if candidate.lease().is_some() => Some(Err(Loss::SteppedDown)),
            _ => Some(Err(Loss::Taken)),
        });
        tokio::select! {
            biased;
            () = self.near_expiry(Duration::ZERO) => Err(Loss::Expired),
            granted = granted => granted,
        }
    }

    pub(super) fn hold(self, token: u64) -> HeldLock {
        let lease = self.candidate().lease().expect("a granted lock has a lease");
        HeldLock { candidacy: self, token, lease }
    }

    /// Leaves the queue and revokes the lease. If that fails, the lease expires on its own.
    pub(super) async fn leave(&self) {
        let _ = timeout(BEST_EFFORT_TIMEOUT + REPLY_GRACE, self.depart()).await;
    }

    async fn depart(&self) -> Result<(), Failure> {
        let mut driver = self.driver.lock().await;
        self.candidate().leave(&mut driver.port);
        drop(driver);
        let left = self.run(|candidate, _| match candidate.stage() {
            Stage::Left(left) => Some(left),
            _ => None,
        });
        match left.await {
            Ok(()) => Ok(()),
            Err(_) => self.driver.lock().await.calls.take_failure().map_or(Ok(()), Err),
        }
    }

    fn candidate(&self) -> MutexGuard<'_, Candidate> {
        self.candidate.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Runs the candidate until `verdict`, which sees it after each step with that step's response,
    /// returns a value. The calls of the last step wait for the next run. Cancel safe.
    async fn run<T>(&self, verdict: impl Fn(&mut Candidate, Option<&Response>) -> Option<T>) -> T {
        let mut driver = self.driver.lock().await;
        let Driver { port, calls } = &mut *driver;
        let mut response = None;
        loop {
            port.step(CLOCK.now(), response.clone(), |port| self.candidate().poll(port));
            if let Some(reached) = verdict(&mut self.candidate(), response.take().as_ref()) {
                return reached;
            }
            port.take_calls().into_iter().for_each(|call| calls.perform(call));
            let deadline = port.deadline();
            tokio::select! {
                biased;
                next = calls.next() => response = Some(next),
                () = CLOCK.until(deadline.unwrap_or_default()), if deadline.is_some() => {}
            }
        }
    }

    /// Waits until at most `margin` of the lease remains.
    async fn near_expiry(&self, margin: Duration) {
        let margin = u64::try_from(margin.as_micros()).unwrap_or(u64::MAX);
        loop {
            let at = Time(self.candidate().lease_until().0.saturating_sub(margin));
            if CLOCK.now() >= at {
                return;
            }
            CLOCK.until(at).await;
        }
    }
}

impl HeldLock {
    pub(super) fn lease(&self) -> u64 {
        self.lease
    }

    pub(super) fn name(&self) -> &Blob {
        &self.candidacy.wanted.name
    }

    /// Returns whether the lock is still held, according to this process's clock.
    pub(super) fn is_valid(&self) -> bool {
        loss(&mut self.candidacy.candidate()).is_none()
    }

    /// Renews the lease until the lock is lost, or until only `margin` of the lease remains because
    /// no renewal succeeded.
    pub(super) async fn lost(&self, margin: Duration) -> Loss {
        tokio::select! {
            biased;
            () = self.candidacy.near_expiry(margin) => Loss::Expired,
            loss = self.candidacy.run(|candidate, _| loss(candidate)) => loss,
        }
    }

    /// Returns whether the lease has expired, so that the lock may have another holder.
    pub(super) fn is_expired(&self) -> bool {
        CLOCK.now() >= self.candidacy.candidate().lease_until()
    }

    /// Waits until the lease expires, without renewing it.
    pub(super) async fn expired(&self) {
        self.candidacy.near_expiry(Duration::ZERO).await;
    }

    /// Returns how much of the lease to reserve for a graceful exit: `grace`, but at most 30% of
    /// the TTL.
    pub(super) fn margin(&self, grace: Duration) -> Duration {
        grace.min(self.candidacy.wanted.ttl * 3 / 10)
    }

    /// Releases the lock and revokes the lease.
    pub(super) async fn release(&self) -> Result<(), Failure> {
        self.candidacy.depart().await
    }
}

/// Returns why a candidate that was granted the lock does not hold it now.
fn loss(candidate: &mut Candidate) -> Option<Loss> {
    candidate.guard().map_or(Some(Loss::Expired), |guard| guard.check(CLOCK.now()).err())
}
