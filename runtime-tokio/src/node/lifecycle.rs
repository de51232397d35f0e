//! Runs an application that is active on one node of a cluster and passive on the others. Its
//! lifecycle hooks are called in order and with timeouts, and each kind of failure has a defined
//! outcome.
//!
//! The state machine [`quorate_cluster::hooks`] defines the order and the outcomes. This module
//! supplies its clock, runs the election, and calls the application's code. In short: *became
//! passive* takes priority and cancels any running hook, and leadership is released only after it
//! has finished. If lease renewals fail, it starts while the lease is still valid, and the
//! application is halted by force before the lease expires. Another node therefore becomes active
//! only after this one has become passive or has been halted.

use std::pin::Pin;
use std::time::Duration;

use quorate_cluster::hooks::{Command, Event, Hook, Hooks};
use quorate_machine::{Cx, Events, Input, Machine, NodeId, WallTime};
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use super::cluster::{Cluster, ClusterError, ClusterView, Health, millis};
use super::leadership::{Campaign, FOREVER, Guard};
use super::observe::Observer;
use super::observe::RETRY;
use crate::clock::Clock;

use quorate_cluster::hooks::PARTING_PERCENT;
pub use quorate_cluster::hooks::{Outcome, Timeouts};

/// The result of a hook. An error message is logged.
pub type Result = std::result::Result<(), String>;

/// An application with active/passive lifecycle hooks. A hook is cancelled by dropping its future.
pub trait Application: Sync {
    /// Called when this node becomes the leader, to start the application. Use the fencing token
    /// `token` for external writes. If the hook fails or times out, the application is made passive
    /// and another node gets its turn.
    fn became_active(&self, token: u64) -> impl Future<Output = Result> + Send;
    /// Called when leadership is lost or about to be, to stop the application. If the hook fails or
    /// times out, [`halt`](Self::halt) is called.
    fn became_passive(&self, token: u64) -> impl Future<Output = Result> + Send;
    /// Called when another node becomes the leader, or when there is no leader.
    fn leader_changed(&self, leader: Option<NodeId>) -> impl Future<Output = Result> + Send {
        let _ = leader;
        async { Ok(()) }
    }
    /// Called when this node's view of the cluster's health changes.
    fn health_changed(&self, health: Health) -> impl Future<Output = Result> + Send {
        let _ = health;
        async { Ok(()) }
    }
    /// Called when the application failed to become passive and may still be running. Must stop it
    /// by any means necessary.
    fn halt(&self, token: u64);
}

impl Cluster {
    /// Campaigns and runs the hooks of `application` until `stop` is cancelled. On return the
    /// application is passive and leadership has been released. Becoming passive may take
    /// [`Timeouts::passive_ms`], but at most 30 % of the lease's TTL, since other nodes are waiting
    /// for it.
    ///
    /// # Errors
    ///
    /// Returns [`ClusterError::Stopped`] if the node stops. All other errors are retried.
    pub async fn run(
        &self,
        campaign: Campaign,
        timeouts: Timeouts,
        application: &impl Application,
        stop: CancellationToken,
    ) -> std::result::Result<(), ClusterError> {
        let mut life = self.life().await?;
        life.mark_changed();
        let parting = Duration::from_millis(timeouts.passive_ms);
        let parting = parting.min(campaign.ttl * PARTING_PERCENT / 100);
        let timeouts = Timeouts { passive_ms: millis(parting), ..timeouts };
        let mut run = LifecycleDriver {
            cluster: self,
            application,
            clock: Clock::start(),
            hooks: Hooks::new(timeouts),
            running: None,
            office: ElectionState::Resting(Instant::now()),
            observer: self.observe(campaign.name.clone()),
            observe_at: Instant::now(),
            yield_next: false,
            passive_timeout: parting,
            life,
            campaign,
        };
        run.serve(stop).await
    }
}

type Running<'a> = Pin<Box<dyn Future<Output = Result> + Send + 'a>>;
type Campaigning = Pin<Box<dyn Future<Output = std::result::Result<Guard, ClusterError>> + Send>>;

type Returning = Pin<Box<dyn Future<Output = std::result::Result<(), ClusterError>> + Send>>;

/// This node's state in the election.
enum ElectionState {
    /// Idle until the given instant, when it campaigns again.
    Resting(Instant),
    /// Waiting in the queue of candidates.
    Campaigning(Campaigning),
    /// Holding leadership.
    Held(Guard),
    /// Becoming passive, because leadership is lost or is to be released.
    Leaving(Guard),
    /// Releasing leadership.
    Returning(Returning),
}

struct LifecycleDriver<'a, A> {
    cluster: &'a Cluster,
    application: &'a A,
    campaign: Campaign,
    clock: Clock,
    hooks: Hooks,
    running: Option<(u64, Running<'a>)>,
    office: ElectionState,
    observer: Observer,
    /// When to retry observing the leader after an error.
    observe_at: Instant,
    /// Whether to delay the next campaign so that another node gets its turn first.
    yield_next: bool,
    /// Timeout for becoming passive.
    passive_timeout: Duration,
    life: watch::Receiver<ClusterView>,
}

/// An event in the election.
#[allow(clippy::large_enum_variant, reason = "an event is handled at once, and never stored")]
enum ElectionEvent {
    /// A new campaign starts.
    Campaign(Campaigning),
    /// This node became the leader, or the campaign failed.
    Granted(std::result::Result<Guard, ClusterError>),
    /// Leadership is lost, or is about to be.
    Lost,
    /// Leadership was released, or was left to expire with its lease.
    Returned,
}

impl<A: Application> LifecycleDriver<'_, A> {
    async fn serve(&mut self, stop: CancellationToken) -> std::result::Result<(), ClusterError> {
        loop {
            let stopping = stop.is_cancelled();
            if stopping && self.step_down() {
                return Ok(());
            }
            let (clock, deadline) = (self.clock, self.hooks.deadline());
            tokio::select! {
                biased;
                () = stop.cancelled(), if !stopping => {}
                // Check this before polling the application, since leadership may have been lost.
                news = next_election_event(&mut self.office, self.cluster, &self.campaign, self.passive_timeout) => {
                    self.on_election_event(news)?;
                }
                (run, success) = ended(&mut self.running) => {
                    self.step(Input::Command(Command::Ended { run, success }));
                }
                () = clock.until(deadline.unwrap_or_default()), if deadline.is_some() => {
                    self.step(Input::Tick);
                }
                changed = self.life.changed() => {
                    changed.map_err(|_| ClusterError::Stopped)?;
                    let health = self.life.borrow_and_update().health;
                    self.happened(Hook::HealthChanged(health));
                }
                holder = next_leader(&mut self.observer, self.observe_at) => match holder {
                    Ok(leader) => self.happened(Hook::LeaderChanged { leader }),
                    Err(ClusterError::Stopped) => return Err(ClusterError::Stopped),
                    Err(_) => self.observe_at = Instant::now() + RETRY,
                },
            }
        }
    }

    /// Steps down for shutdown. Returns whether that has completed.
    fn step_down(&mut self) -> bool {
        let state = ElectionState::Resting(Instant::now() + FOREVER);
        match std::mem::replace(&mut self.office, state) {
            ElectionState::Held(guard) => self.leave(guard),
            leaving @ (ElectionState::Leaving(_) | ElectionState::Returning(_)) => {
                self.office = leaving;
            }
            ElectionState::Resting(_) | ElectionState::Campaigning(_) => {}
        }
        matches!(self.office, ElectionState::Resting(_)) && self.running.is_none()
    }

    fn on_election_event(&mut self, news: ElectionEvent) -> std::result::Result<(), ClusterError> {
        match news {
            ElectionEvent::Campaign(campaigning) => {
                self.office = ElectionState::Campaigning(campaigning);
            }
            ElectionEvent::Granted(Ok(guard)) => {
                let epoch = guard.token();
                self.office = ElectionState::Held(guard);
                self.happened(Hook::BecameActive { epoch });
            }
            ElectionEvent::Granted(Err(ClusterError::Stopped)) => {
                return Err(ClusterError::Stopped);
            }
            ElectionEvent::Granted(Err(error)) => {
                info!(%error, "the campaign failed; will retry");
                self.office = ElectionState::Resting(Instant::now() + RETRY);
            }
            ElectionEvent::Returned => {
                let rest =
                    if std::mem::take(&mut self.yield_next) { self.campaign.ttl } else { RETRY };
                self.office = ElectionState::Resting(Instant::now() + rest);
            }
            ElectionEvent::Lost => {
                let state = ElectionState::Resting(Instant::now());
                if let ElectionState::Held(guard) = std::mem::replace(&mut self.office, state) {
                    self.leave(guard);
                }
            }
        }
        Ok(())
    }

    fn leave(&mut self, guard: Guard) {
        let epoch = guard.token();
        self.office = ElectionState::Leaving(guard);
        self.happened(Hook::BecamePassive { epoch });
    }

    fn happened(&mut self, hook: Hook) {
        self.step(Input::Command(Command::Happened(hook)));
    }

    fn step(&mut self, input: Input<Hooks>) {
        let (me, now) = (self.cluster.me, self.clock.now());
        let cx = Cx { me, now, wall: WallTime::ZERO, entropy: 0 };
        let mut events = Events::<Hooks>::default();
        self.hooks.handle(cx, input, &mut events);
        for event in events.0 {
            match event {
                Event::Run { run, hook } => {
                    let running = call(self.application, hook);
                    let running = match (&self.office, hook) {
                        (ElectionState::Held(guard), Hook::BecameActive { .. }) => {
                            Box::pin(guard.while_held(running))
                        }
                        _ => running,
                    };
                    self.running = Some((run, running));
                }
                Event::Cancel { run } => drop(self.running.take_if(|(run_id, _)| *run_id == run)),
                Event::Over { hook, outcome } => self.on_hook_finished(hook, outcome),
                Event::StepDown { epoch } => {
                    warn!(
                        token = epoch,
                        "the application did not become active: stepping down for another node"
                    );
                    let state = ElectionState::Resting(Instant::now());
                    // The application becomes passive next, and leadership is released after that.
                    if let ElectionState::Held(guard) = std::mem::replace(&mut self.office, state) {
                        self.yield_next = true;
                        self.office = ElectionState::Leaving(guard);
                    }
                }
                Event::Halt { epoch } => {
                    warn!(token = epoch, "the application did not become passive: halting it");
                    self.application.halt(epoch);
                }
            }
        }
    }

    fn on_hook_finished(&mut self, hook: Hook, outcome: Outcome) {
        if matches!(outcome, Outcome::Failed | Outcome::TimedOut) {
            warn!(?hook, ?outcome, "a hook failed");
        }
        if !matches!(hook, Hook::BecamePassive { .. }) {
            return;
        }
        match std::mem::replace(&mut self.office, ElectionState::Resting(Instant::now())) {
            ElectionState::Leaving(guard) => {
                self.office = ElectionState::Returning(Box::pin(guard.release()));
            }
            other => self.office = other,
        }
    }
}

fn call<A: Application>(application: &A, hook: Hook) -> Running<'_> {
    match hook {
        Hook::BecameActive { epoch } => Box::pin(application.became_active(epoch)),
        Hook::BecamePassive { epoch } => Box::pin(application.became_passive(epoch)),
        Hook::LeaderChanged { leader } => Box::pin(application.leader_changed(leader)),
        Hook::HealthChanged(health) => Box::pin(application.health_changed(health)),
    }
}

/// Waits for the running hook to finish, or forever if none is running.
async fn ended(running: &mut Option<(u64, Running<'_>)>) -> (u64, bool) {
    let Some((run, hook)) = running else { return std::future::pending().await };
    let result = hook.await;
    let run = *run;
    *running = None;
    if let Err(reason) = &result {
        warn!(reason, "a hook returned an error");
    }
    (run, result.is_ok())
}

async fn next_election_event(
    state: &mut ElectionState,
    cluster: &Cluster,
    campaign: &Campaign,
    parting: Duration,
) -> ElectionEvent {
    match state {
        ElectionState::Resting(until) => {
            sleep_until(*until).await;
            let (cluster, campaign) = (cluster.clone(), campaign.clone());
            ElectionEvent::Campaign(Box::pin(async move {
                cluster.campaign(campaign).await?.wait_for_leadership(FOREVER).await
            }))
        }
        ElectionState::Campaigning(campaigning) => ElectionEvent::Granted(campaigning.await),
        ElectionState::Held(guard) => {
            guard.ending(parting).await;
            ElectionEvent::Lost
        }
        ElectionState::Leaving(_) => std::future::pending().await,
        ElectionState::Returning(returning) => {
            // If the release fails, leadership expires with the lease.
            let _ = returning.await;
            ElectionEvent::Returned
        }
    }
}

/// Sleeps until `at`, then waits for the next update on which node is the leader.
async fn next_leader(
    observer: &mut Observer,
    at: Instant,
) -> std::result::Result<Option<NodeId>, ClusterError> {
    sleep_until(at).await;
    Ok(observer.next().await?.map(|holder| holder.node))
}
