//! The host: a single task that owns a state machine and drives it.
//!
//! Readers, writers, diallers and disk I/O run in other tasks and pass their results to this one,
//! which is the only task that touches the machine. Each event-loop iteration takes a bounded
//! number of inputs from each source in a fixed order, so a flood of messages or commands cannot
//! delay a timer or a commit. While the disk is behind, the host takes no new input, and the
//! bounded inboxes apply backpressure to peers and callers.
//!
//! A storage error stops the host, because it must not acknowledge anything that it cannot make
//! durable.

pub mod delegate;
pub mod handle;
pub(crate) mod image;
pub(crate) mod log;
pub mod observer;
pub(crate) mod outbox;
pub(crate) mod random;
mod recorder;
pub(crate) mod restore;

use std::collections::VecDeque;
use std::fmt;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::{Duration, UNIX_EPOCH};

use quorate_machine::{Cx, Input, Machine, WallTime, earliest};
use tokio::sync::mpsc;
use tokio::task::{JoinHandle, yield_now};
use tokio::time::sleep;
use tokio_util::sync::{CancellationToken, DropGuard};
use tracing::{Instrument, error, info, info_span};

use crate::disk::journal::Journal;
use crate::disk::storage::{Storage, StorageError};
use crate::host::delegate::Delegate;
pub use crate::host::handle::HostError;
use crate::host::handle::{Handle, Request};
use crate::host::log::{Done, Log, ReadDone};
use crate::host::outbox::{Outbox, OutboxParts};
use crate::host::random::random_u64;
pub use crate::host::random::secret;
pub use crate::host::recorder::FlightRecorder;
use crate::host::recorder::Stepper;
use crate::host::restore::restore;
use crate::net::accept::Acceptor;
use crate::net::connect::dial;
use crate::net::dial::Dialler;
use crate::net::frame::{Codec, LanePositions};
use crate::net::handshakes::Handshakes;
use crate::net::link::{Arrival, DialFailure, Inbox, LINK_QUEUE_BYTES};
use crate::net::metrics::Metrics;
use crate::net::shared_listener::Rooms;
use crate::net::tasks::Tasks;
use crate::net::tls::Identity;
pub use crate::net::{HANDSHAKE_TIMEOUT, IDLE_TIMEOUT, KEEPALIVE};
use crate::net::{Listener, Liveness, Net};
use crate::task;
pub use quorate_mesh::dial::{MAX_DIALS, MAX_HEARSAY, MAX_HEARSAY_PER_PEER, RELEASED_MS};

/// Default maximum number of concurrent links.
pub const MAX_CONNECTIONS: usize = 256;

/// Default maximum number of concurrent inbound handshakes. A further connection evicts the oldest
/// handshake of the source that has the most.
pub const MAX_HANDSHAKES: usize = 64;

/// Default maximum number of concurrent inbound handshakes from one source (an IPv4 address or an
/// IPv6 /64). A further connection evicts that source's oldest handshake.
pub const MAX_HANDSHAKES_PER_SOURCE: usize = 16;

/// Maximum number of inputs taken from one source per event-loop iteration.
const INPUTS_PER_ITERATION: usize = 64;

/// Maximum time that the event loop sleeps.
const MAX_SLEEP: Duration = Duration::from_secs(3_600);

/// The components needed to start a host.
#[derive(Debug)]
pub struct Setup<E: Delegate, N: Net, C> {
    /// A newly created state machine. The host restores its persisted records into it.
    pub machine: E::Machine,
    /// The application's callbacks.
    pub delegate: E,
    /// The network on which to listen and dial.
    pub net: N,
    /// The endpoints of other hosts that share the same listener. Use the default if there are
    /// none.
    pub rooms: Rooms<N::Stream>,
    /// The codec for messages and records.
    pub codec: C,
    /// This node's key pair.
    pub identity: Identity,
    /// The record log.
    pub storage: Storage,
    /// The journal, which is needed if the codec writes records to the journal lane.
    pub journal: Option<Journal>,
    /// Limits, timeouts and the listen address.
    pub settings: Settings,
}

/// Limits and timeouts of a host.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The address to listen on, if any.
    pub listen: Option<String>,
    /// The name of this host's endpoint, if it shares another host's listener. See
    /// [`shared_listener`](crate::net::shared_listener).
    pub room: Option<String>,
    /// See [`MAX_CONNECTIONS`].
    pub max_connections: usize,
    /// See [`MAX_HANDSHAKES`].
    pub max_handshakes: usize,
    /// See [`MAX_HANDSHAKES_PER_SOURCE`].
    pub max_handshakes_per_source: usize,
    /// See [`HANDSHAKE_TIMEOUT`].
    pub handshake_timeout: Duration,
    /// See [`KEEPALIVE`]. Must be well below the peers' `idle_timeout`.
    pub keepalive: Duration,
    /// See [`IDLE_TIMEOUT`].
    pub idle_timeout: Duration,
    /// See [`LINK_QUEUE_BYTES`]. A message larger than this closes the link it is sent on.
    pub link_queue_bytes: usize,
    /// The computer's memory size in bytes. `None` means that it is detected.
    pub memory_bytes: Option<u64>,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            listen: None,
            room: None,
            max_connections: MAX_CONNECTIONS,
            max_handshakes: MAX_HANDSHAKES,
            max_handshakes_per_source: MAX_HANDSHAKES_PER_SOURCE,
            handshake_timeout: HANDSHAKE_TIMEOUT,
            keepalive: KEEPALIVE,
            idle_timeout: IDLE_TIMEOUT,
            link_queue_bytes: LINK_QUEUE_BYTES,
            memory_bytes: None,
        }
    }
}

/// A boxed future that starts a host. If a non-generic, non-`async` function returns this type, the
/// host is compiled once with this crate instead of in every program that calls the function.
pub type Starting<'a, T, E> = Pin<Box<dyn Future<Output = Result<T, E>> + Send + 'a>>;

/// Restores the state machine from the record log, binds the listener, and starts the host. All its
/// tasks run on the current tokio runtime and end before [`Running::stop`] returns. The restore
/// reads the whole log on the calling task.
pub async fn start<E, N, C>(setup: Setup<E, N, C>) -> Result<Running<E>, HostError>
where
    E: Delegate,
    E::Machine: Machine<Message: Send, Record: Send, Command: Send, Event: Send> + Send + 'static,
    N: Net,
    C: Codec<E::Machine>,
{
    start_recording(setup, None).await
}

/// Like [`start`], with an optional flight recorder. See [`Handle::capture`].
///
/// # Errors
///
/// If the record log cannot be read, or the listen address cannot be bound.
pub async fn start_recording<E, N, C>(
    setup: Setup<E, N, C>,
    recorder: Option<FlightRecorder<E::Machine>>,
) -> Result<Running<E>, HostError>
where
    E: Delegate,
    E::Machine: Machine<Message: Send, Record: Send, Command: Send, Event: Send> + Send + 'static,
    N: Net,
    C: Codec<E::Machine>,
{
    let Setup { mut machine, mut delegate, net, rooms, codec, identity, storage, journal, .. } =
        setup;
    let settings = setup.settings;
    let span = info_span!("host", me = %identity.id().short());
    let images =
        span.in_scope(|| restore(&storage, journal.as_ref(), &codec, &mut machine, &mut delegate))?;
    let (inbox, arrivals) = Inbox::new();
    let (handle, requests) = Handle::new();
    let (tasks, stop) = (Tasks::new(span.clone()), CancellationToken::new());
    let outbox = Outbox::new(OutboxParts {
        me: identity.id(),
        delegate,
        codec,
        log: Log::new(storage, journal, images),
        link_queue_bytes: settings.link_queue_bytes,
        max_connections: settings.max_connections,
    });

    let mut local_addr = None;
    let limit = settings.handshake_timeout;
    let pulse = Liveness { keepalive: settings.keepalive, idle: settings.idle_timeout };
    if let Some(addr) = settings.listen.clone() {
        let bound = net.bind(&addr).await;
        let bound = bound.and_then(|listener| listener.local_addr().map(|addr| (listener, addr)));
        let (listener, bound) = bound.map_err(|error| HostError::Bind { addr, error })?;
        local_addr = Some(bound);
        let door = Acceptor {
            rooms: rooms.clone(),
            identity: identity.clone(),
            closings: Arc::clone(&outbox.closings),
            tasks: tasks.clone(),
            limit,
            pulse,
            handshakes: Handshakes::new(
                settings.max_handshakes,
                settings.max_handshakes_per_source,
            ),
        };
        tasks.spawn(task::boxed(door.accept_all(listener, inbox.clone())));
    }

    // Peers that this process dialled can also open streams to it. Only the listening host and
    // hosts with a named endpoint accept them.
    let door = settings.room.as_deref().or(settings.listen.as_ref().map(|_| ""));
    if let Some(room) = door {
        let (mut connections, inbox) = (rooms.doors.open(room), inbox.clone());
        tasks.spawn(task::boxed(async move {
            while let Some(connected) = connections.recv().await {
                inbox.put(Arrival::Connected(Box::new(connected))).await;
            }
        }));
    }

    let LanePositions { store, journal } = outbox.log.next();
    span.in_scope(|| info!(addr = local_addr, log = store, journal, "starting"));
    let guard = tasks.stop.clone().drop_guard();
    let stop_guard = stop.clone().drop_guard();
    let host = Host {
        machine,
        stepper: Stepper::new(recorder),
        outbox,
        dialler: Arc::new(Dialler { net, identity, rooms, limit, pulse }),
        inbox,
        arrivals,
        requests,
        tasks,
        stop,
        steps: 0,
        _guard: guard,
    };
    let task = Some(task::spawn(host.run().instrument(span)));
    Ok(Running { handle, local_addr, stop: stop_guard, task })
}

/// A running host. Dropping this value stops the host asynchronously; [`stop`](Self::stop) waits
/// until it has stopped.
#[derive(Debug)]
pub struct Running<E: Delegate> {
    handle: Handle<E>,
    local_addr: Option<String>,
    stop: DropGuard,
    task: Option<JoinHandle<Result<(), HostError>>>,
}

impl<E: Delegate> Running<E> {
    /// Returns a handle to the host.
    #[must_use]
    pub fn handle(&self) -> Handle<E> {
        self.handle.clone()
    }

    /// Returns the bound listen address, including the port that was assigned.
    #[must_use]
    pub fn local_addr(&self) -> Option<&str> {
        self.local_addr.as_deref()
    }

    /// Waits until the host stops on its own, which happens only after an error. Cancel safe. After
    /// the first result, further calls return `Ok` immediately.
    pub async fn stopped(&mut self) -> Result<(), HostError> {
        let Some(task) = &mut self.task else { return Ok(()) };
        let result = task.await;
        self.task = None;
        result.unwrap_or_else(|error| Err(HostError::Panicked(error.to_string())))
    }

    /// Shuts the host down gracefully: stops taking input, makes all persisted records durable,
    /// releases the effects that waited for them, closes the links, and waits for every task to
    /// end.
    pub async fn stop(self) -> Result<(), HostError> {
        let Self { stop, mut task, .. } = self;
        drop(stop);
        let Some(task) = task.take() else { return Ok(()) };
        task.await.unwrap_or_else(|error| Err(HostError::Panicked(error.to_string())))
    }
}

/// Returns the current wall-clock time.
#[must_use]
pub fn wall() -> WallTime {
    // A clock set before 1970 reads as the Unix epoch.
    let since = quorate_platform::sys::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    WallTime(since.as_millis() as u64)
}

struct Host<E: Delegate, N: Net, C> {
    machine: E::Machine,
    stepper: Stepper<E::Machine>,
    outbox: Outbox<E, C>,
    dialler: Arc<Dialler<N>>,
    inbox: Inbox<N::Stream, E::Machine>,
    arrivals: mpsc::Receiver<Arrival<N::Stream, E::Machine>>,
    requests: mpsc::Receiver<Request<E>>,
    tasks: Tasks,
    stop: CancellationToken,
    steps: u64,
    /// Cancels the other tasks if the host's task is dropped or panics.
    _guard: DropGuard,
}

impl<E, N, C> Host<E, N, C>
where
    E: Delegate,
    E::Machine: Machine<Message: Send, Record: Send, Command: Send, Event: Send> + Send + 'static,
    N: Net,
    C: Codec<E::Machine>,
{
    async fn run(mut self) -> Result<(), HostError> {
        self.step(Input::Start);
        let result = match self.serve().await {
            Ok(()) => self.drain().await,
            failed => failed,
        };
        if let Err(error) = &result {
            error!(%error, "the record log failed");
        }
        self.requests.close();
        // Wake the senders that are waiting for space in the inbox.
        self.arrivals.close();
        while self.arrivals.try_recv().is_ok() {}
        self.tasks.finish().await;
        // The results of running jobs are no longer needed, but their threads must end.
        self.outbox.delegate.stopping();
        while !self.outbox.jobs.is_empty() {
            next_job_result(&mut self.outbox.jobs).await;
        }
        if result.is_ok() {
            self.snapshot_if_due(true);
        }
        self.outbox.log.close().await;
        info!("host stopped");
        Ok(result?)
    }

    /// Drives the state machine until a stop is requested.
    async fn serve(&mut self) -> Result<(), StorageError> {
        loop {
            self.poll_once();
            self.snapshot_if_due(false);
            self.start_writes();
            let busy = !self.outbox.local.is_empty();
            let open = !busy && !self.outbox.is_full();
            let wake = self.next_wakeup();
            tokio::select! {
                biased;
                () = self.stop.cancelled() => return Ok(()),
                done = self.outbox.log.done() => self.on_storage_done(done?),
                () = sleep(wake) => {}
                command = next_job_result(&mut self.outbox.jobs), if open => {
                    self.step(Input::Command(command));
                }
                Some(request) = self.requests.recv(), if open => self.on_request(request),
                Some(arrival) = self.arrivals.recv(), if open => self.on_arrival(arrival),
                () = yield_now(), if busy => {}
            }
        }
    }

    fn start_writes(&mut self) {
        self.outbox.log.start(&mut || self.outbox.delegate.seal(&self.machine));
    }

    /// Takes an index snapshot of the state machine if one is due. Another thread writes it to
    /// disk.
    fn snapshot_if_due(&mut self, last: bool) {
        if self.outbox.log.images.is_due(last) {
            let image = self.outbox.delegate.image(&self.machine);
            self.outbox.log.images.take(self.outbox.log.next().store, image);
        }
    }

    /// Makes all persisted records durable and releases the effects that waited for them.
    async fn drain(&mut self) -> Result<(), StorageError> {
        loop {
            self.outbox.release();
            self.start_writes();
            if self.outbox.log.is_flushed() {
                return Ok(());
            }
            self.outbox.log.done().await?;
        }
    }

    /// Runs one event-loop iteration, which does a bounded amount of work.
    fn poll_once(&mut self) {
        self.tick();
        self.dial();
        self.take_inputs();
        self.outbox.delegate.inspect(&self.machine);
        let logged = self.outbox.log.next();
        self.outbox.call_delegate(logged, |delegate, actions| delegate.turned(actions));
    }

    /// Processes pending inputs. The host's own inputs go first, so that a message cannot overtake
    /// the notification that its link is up.
    fn take_inputs(&mut self) {
        for _ in 0..INPUTS_PER_ITERATION {
            if let Some(input) = self.outbox.local.pop_front() {
                self.step(input);
                continue;
            }
            if self.outbox.is_full() {
                return;
            }
            let (request, arrival) = (self.requests.try_recv(), self.arrivals.try_recv());
            if request.is_err() && arrival.is_err() {
                return;
            }
            if let Ok(request) = request {
                self.on_request(request);
            }
            if let Ok(arrival) = arrival {
                self.on_arrival(arrival);
            }
        }
    }

    /// Returns the time until the next timer or dial is due.
    fn next_wakeup(&mut self) -> Duration {
        let now = self.outbox.clock.now();
        let due = earliest(self.machine.deadline(), self.outbox.dials.deadline());
        due.map_or(MAX_SLEEP, |due| Duration::from_micros(due.since_us(now)).min(MAX_SLEEP))
    }

    fn step(&mut self, input: Input<E::Machine>) {
        self.step_annotated(input, &[]);
    }

    fn step_annotated(&mut self, input: Input<E::Machine>, annotation: &[u8]) {
        let cx = Cx {
            me: self.outbox.me,
            now: self.outbox.clock.now(),
            wall: wall(),
            entropy: random_u64(),
        };
        self.steps += 1;
        if let Some(observer) = self.outbox.delegate.observer() {
            observer.before_step(cx, &input, annotation);
        }
        self.stepper.step(&mut self.machine, cx, input, &mut self.outbox);
        self.outbox.after_step(&self.machine);
        self.outbox.release();
    }

    fn tick(&mut self) {
        let now = self.outbox.clock.now();
        if self.machine.deadline().is_some_and(|deadline| deadline <= now) {
            self.step(Input::Tick);
        }
    }

    fn dial(&mut self) {
        let now = self.outbox.clock.now();
        if self.outbox.dials.deadline().is_none_or(|due| due > now) {
            return;
        }
        let outbox = &mut self.outbox;
        let due = outbox.dials.due(now, |peer| outbox.links.contains_key(peer));
        for target in due {
            let (dialler, inbox) = (Arc::clone(&self.dialler), self.inbox.clone());
            self.tasks.spawn(task::boxed(async move {
                let arrival = match dial(&dialler, target).await {
                    Ok(connected) => Arrival::Connected(Box::new(connected)),
                    Err(refused) => Arrival::Refused(refused),
                };
                inbox.put(arrival).await;
            }));
        }
    }

    fn on_request(&mut self, request: Request<E>) {
        match request {
            Request::Command(command) => self.step(Input::Command(command)),
            Request::Query(query) => {
                let answer = query(&self.machine, &mut self.outbox.delegate);
                self.outbox.hold(answer);
                self.outbox.release();
            }
            Request::WithDelegate(act) => self.outbox.call_delegate(self.outbox.log.next(), act),
            Request::Capture(reply) => {
                let capture = self.stepper.capture(&self.machine);
                // The capsule must not reveal a signed entry that a crash could still undo.
                self.outbox.hold(Box::new(move || drop(reply.send(capture))));
                self.outbox.release();
            }
            Request::Metrics(reply) => {
                let (connections, other_connections) = self.dialler.rooms.lines.tallies().read();
                let metrics = self.outbox.metrics(self.steps);
                drop(reply.send(Metrics { connections, other_connections, ..metrics }));
            }
        }
    }

    fn on_arrival(&mut self, arrival: Arrival<N::Stream, E::Machine>) {
        match arrival {
            Arrival::Connected(connected) => {
                let stop = self.tasks.stop.child_token();
                if let Some(link) = self.outbox.connected(*connected, stop) {
                    let closings = Arc::clone(&self.outbox.closings);
                    let (codec, inbox) = (self.outbox.codec.clone(), self.inbox.clone());
                    self.tasks.spawn_to_end(link.run(codec, inbox, closings, self.dialler.pulse));
                }
            }
            Arrival::Refused(DialFailure { target, reason, error }) => {
                self.outbox.closings.unlinked(&target.addr, reason);
                self.outbox.on_dial_failed(&target, &error);
                let expected = target.expected;
                let unreachable = expected.filter(|peer| self.outbox.dials.is_unreachable(*peer));
                if let Some(command) =
                    unreachable.and_then(|peer| self.outbox.delegate.unreachable(peer))
                {
                    self.step(Input::Command(command));
                }
            }
            Arrival::Message { link, peer, message, annotation, _room } => {
                if self.outbox.is_current(peer, link) {
                    self.step_annotated(Input::Message { from: peer, message }, &annotation);
                }
            }
            Arrival::Part { link, peer } => {
                if self.outbox.is_current(peer, link)
                    && let Some(command) = self.outbox.delegate.arriving(peer)
                {
                    self.step(Input::Command(command));
                }
            }
            Arrival::Closed { link, peer, reason } => {
                if self.outbox.is_current(peer, link) {
                    self.outbox.unlink(peer, reason);
                }
            }
        }
    }

    fn on_storage_done(&mut self, done: Done<E::Machine>) {
        match done {
            Done::Commit { lane, started_at, took } => {
                if let Some(observer) = self.outbox.delegate.observer() {
                    let position = self.outbox.log.durable().of(lane);
                    observer.synced(lane, position, started_at.elapsed(), took);
                }
                self.outbox.release();
            }
            Done::Upkeep => {}
            Done::Read(ReadDone { commands, corrupted }) => {
                if !corrupted.is_empty() {
                    self.outbox.log.images.disable();
                }
                for report in corrupted {
                    error!(%report, "corrupt record not served");
                    self.outbox.delegate.corrupted(report);
                }
                self.outbox.local.extend(commands.into_iter().map(Input::Command));
            }
        }
    }
}

/// Waits for any background job and returns its result. A panic in the job propagates to the host.
async fn next_job_result<T>(jobs: &mut VecDeque<JoinHandle<T>>) -> T {
    let any = poll_fn(|cx| {
        let finished =
            jobs.iter_mut().enumerate().find_map(|(at, job)| match Pin::new(job).poll(cx) {
                Poll::Ready(result) => Some((at, result)),
                Poll::Pending => None,
            });
        finished.map_or(Poll::Pending, Poll::Ready)
    });
    let (at, result) = any.await;
    jobs.remove(at);
    result.unwrap_or_else(|error| panic!("a background job of the delegate failed: {error}"))
}

impl<E: Delegate, N: Net, C> fmt::Debug for Host<E, N, C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Host").field("steps", &self.steps).finish_non_exhaustive()
    }
}
