//! Starts and stops sessions to match the demand, and lends the running one to calls.

use std::collections::BTreeSet;
use std::ops::Deref;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Mutex, OwnedRwLockReadGuard, RwLock, watch};
use tokio::time::{Instant, sleep, timeout_at};

use crate::config::Settings;
use crate::demand::{Demand, Lease, Mode};
use crate::error::{QuorateError, Result};
use crate::executor::to_completion;
use crate::session::{Session, TRANSFER_BYTES};

/// Delay before the background task retries a session that failed to start.
const START_RETRY: Duration = Duration::from_secs(5);

#[derive(Debug)]
pub(crate) struct Engine {
    pub(crate) settings: Settings,
    pub(crate) demand: Arc<watch::Sender<Demand>>,
    /// The directories of the stores that have accepted a write since the node was opened.
    pub(crate) written: Mutex<BTreeSet<PathBuf>>,
    /// Calls hold the read lock, so a session never stops in the middle of a write.
    session: Arc<RwLock<Option<Session>>>,
    transition: Mutex<()>,
}

/// Access to the running session. A task must not hold two: a pending stop would deadlock it.
#[derive(Debug)]
pub(crate) struct SessionGuard {
    session: OwnedRwLockReadGuard<Option<Session>, Session>,
    _lease: Lease,
}

impl Deref for SessionGuard {
    type Target = Session;

    fn deref(&self) -> &Session {
        &self.session
    }
}

impl Engine {
    pub(crate) fn new(settings: Settings) -> Arc<Engine> {
        let (suspended, sync_requested) = (settings.start_suspended, settings.auto_sync);
        let demand = Demand { suspended, sync_requested, ..Demand::default() };
        Arc::new(Engine {
            settings,
            demand: Arc::new(watch::Sender::new(demand)),
            written: Mutex::default(),
            session: Arc::default(),
            transition: Mutex::default(),
        })
    }

    pub(crate) fn lease(&self, mode: Mode) -> Lease {
        Lease::new(Arc::clone(&self.demand), mode, self.settings.idle_timeout)
    }

    /// Returns the current epoch, or the reason why no session of `mode` can run.
    pub(crate) fn check(&self, mode: Mode) -> Result<u64> {
        let demand = self.demand.borrow();
        match mode {
            _ if demand.closed => Err(QuorateError::Closed),
            Mode::Online if demand.suspended => Err(QuorateError::Suspended),
            _ => Ok(demand.epoch),
        }
    }

    /// Returns a session that supports `mode`, and starts one if necessary.
    pub(crate) async fn acquire(self: &Arc<Self>, mode: Mode) -> Result<SessionGuard> {
        self.check(mode)?;
        let lease = self.lease(mode);
        loop {
            let slot = Arc::clone(&self.session).read_owned().await;
            let epoch = self.check(mode)?;
            let usable = |session: &&Session| session.mode >= mode && is_current(session, epoch);
            if let Ok(session) =
                OwnedRwLockReadGuard::try_map(slot, |slot| slot.as_ref().filter(usable))
            {
                return Ok(SessionGuard { session, _lease: lease });
            }
            self.reconcile().await?;
        }
    }

    /// Waits until `condition` holds.
    pub(crate) async fn wait_until(&self, condition: impl FnMut(&Demand) -> bool) {
        // This cannot fail: `self` owns the sender.
        let _ = self.demand.subscribe().wait_for(condition).await;
    }

    /// Stops and starts sessions until the running one matches the demand.
    pub(crate) async fn reconcile(self: &Arc<Self>) -> Result<()> {
        let engine = Arc::clone(self);
        to_completion(async move {
            let _transition = engine.transition.lock().await;
            engine.stop_if_unwanted().await;
            engine.start_if_wanted().await
        })
        .await
    }

    async fn stop_if_unwanted(&self) {
        let demand = self.demand.borrow().clone();
        match &*self.session.read().await {
            Some(session)
                if demand.wanted() != Some(session.mode) || !is_current(session, demand.epoch) =>
            {
                session.closing.cancel();
            }
            _ => return,
        }
        let Some(session) = self.session.write().await.take() else { return };
        let failure = session.stop().await.err().map(|error| error.to_string());
        self.demand.send_modify(|demand| {
            demand.running = None;
            demand.last_failure = failure.or(demand.last_failure.take());
        });
    }

    async fn start_if_wanted(&self) -> Result<()> {
        let demand = self.demand.borrow().clone();
        let (None, Some(mode)) = (demand.running, demand.wanted()) else { return Ok(()) };
        let number = demand.sessions + 1;
        let session = Session::start(&self.settings, mode, demand.epoch, number).await?;
        let has_peers = session.main.node.contacts().await.is_ok_and(|all| !all.is_empty());
        let mut slot = self.session.write().await;
        *slot = Some(session);
        self.demand.send_modify(|demand| {
            (demand.running, demand.sessions, demand.has_peers) = (Some(mode), number, has_peers);
        });
        Ok(())
    }

    /// Follows the demand until the node is shut down. Sets no timer while the node is stopped.
    pub(crate) async fn supervise(self: Arc<Self>) {
        let mut changes = self.demand.subscribe();
        let mut last_sample = (0, 0);
        loop {
            let closed = changes.borrow_and_update().closed;
            let reconciled = self.reconcile().await;
            if closed {
                return;
            }
            let deadline = self.demand.borrow().next_deadline();
            if let Err(error) = reconciled {
                self.demand.send_modify(|demand| demand.last_failure = Some(error.to_string()));
                tokio::select! {
                    () = sleep(START_RETRY) => {}
                    () = self.wait_until(|demand| demand.closed || demand.running.is_some()) => {}
                }
            } else if let Some(deadline) = deadline {
                let _ = timeout_at(deadline, changes.changed()).await;
            } else {
                let _ = changes.changed().await;
            }
            self.expire_idle_periods(&mut last_sample).await;
        }
    }

    /// Ends the idle periods that are over. Peers pull blobs without any call on this side, so a
    /// session that is still transferring data gets another period.
    async fn expire_idle_periods(&self, last_sample: &mut (u64, u64)) {
        let now = Instant::now();
        let is_over = |until: &mut Instant| *until <= now;
        let online_is_over = self.demand.borrow().online.idle_until.is_some_and(|at| at <= now);
        let mut is_transferring = false;
        if online_is_over && let Some(session) = &*self.session.read().await {
            let sample = (session.number, session.traffic_bytes().await);
            let before = if last_sample.0 == sample.0 { last_sample.1 } else { 0 };
            is_transferring = sample.1.saturating_sub(before) >= TRANSFER_BYTES;
            *last_sample = sample;
        }
        self.demand.send_if_modified(|demand| {
            let local = demand.local.idle_until.take_if(is_over).is_some();
            let online = demand.online.idle_until.take_if(is_over).is_some();
            if online && is_transferring {
                demand.online.idle_until = Some(now + self.settings.idle_timeout);
            }
            local || online
        });
    }
}

fn is_current(session: &Session, epoch: u64) -> bool {
    session.epoch == epoch && !session.closing.is_cancelled() && !session.has_failed()
}
