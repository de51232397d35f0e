//! The threads of an open replica.
//!
//! One thread handles its inputs and timers, and one runs its store. Each change of threads costs a commit
//! about as much as its fsync. So the device's thread calls the replica directly, under a lock, and performs a
//! small commit's fsync without it. The connection's task delivers the acknowledgements in the same way.

use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender, SyncSender, TrySendError};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError, RwLock, RwLockReadGuard};
use std::thread;
use std::time::{Duration, SystemTime};

use quorate_machine::{Cx, NodeId, Time, WallTime};
use quorate_platform::clock::boot_ns;
use quorate_volume::throttle::Sample;
use quorate_volume::{
    Error, File, Io, Message, Opened, Options, Output, Point, Replica, Session, Store,
};

use crate::answers::{Answer, Answers};
use crate::files::Files;
use crate::kernel;

/// Maximum number of inputs that wait for the replica. It is reached only if its disk hangs.
const MAX_INPUTS: usize = 4_096;
/// Maximum number of inputs that share one fsync.
const MAX_GROUP: usize = 64;
/// Maximum sleep of the replica's thread. The device's threads set timers without waking it.
const MAX_SLEEP: Duration = Duration::from_millis(100);
/// Maximum size of a commit whose fsync the device's thread performs, in bytes. Reads wait meanwhile.
const MAX_INLINE_SYNC_BYTES: u64 = 256 << 10;

/// Why a replica has stopped, or takes no more work.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Failure {
    /// An operation on its files has failed.
    #[error(transparent)]
    Replica(#[from] Error),
    /// It was closed, or one of its threads has died.
    #[error("the volume's replica has stopped on this node")]
    Stopped,
    /// Its queue is full.
    #[error("the volume's disk does not keep up with its inputs: check the disk")]
    Overloaded,
    /// A thread cannot be started.
    #[error("cannot start a thread for the volume: {0}")]
    Thread(String),
}

/// Receives a replica's outputs. It is called under the replica's lock, so it must not block.
pub trait Listener: Send + Sync {
    /// Sends a message, or drops it.
    fn send(&self, to: NodeId, message: Message);
    /// The view with this ID is open.
    fn on_snapshot(&self, id: u64, point: Point);
    /// The result of [`Replica::load`].
    fn on_loaded(&self, result: Result<(), Error>);
    /// The replica has handled some inputs.
    fn on_turn(&self, replica: &Replica);
    /// The replica has stopped. It is called once.
    fn on_stopped(&self, failure: &Failure);
}

type Input = Box<dyn FnOnce(&mut Replica, &mut Io<'_>) -> Result<(), Error> + Send>;
type StoreTask = Box<dyn FnOnce(&mut Store, &mut Files) -> Result<(), Error> + Send>;
type Queues = (SyncSender<Input>, Sender<StoreTask>);

pub(crate) struct State {
    pub(crate) replica: Replica,
    files: Files,
    /// Invariant: empty once the replica's threads have ended.
    answers: Answers,
    /// Invariant: empty between calls, unless the replica has stopped.
    outputs: Vec<Output>,
    /// The files for the log's fsync, unless one is in progress. Invariant: only the thread that has taken
    /// them syncs, so fsyncs never overlap.
    sync_files: Option<Files>,
    /// The number of threads that wait for [`Shared::changed`].
    sleepers: usize,
    /// Differs in each call.
    entropy: u64,
}

impl State {
    /// Returns whether an fsync is due, and no other thread is performing one.
    pub(crate) fn may_sync(&self) -> bool {
        self.sync_files.is_some() && self.replica.begin_sync().is_some()
    }
}

struct Shared {
    me: NodeId,
    state: Mutex<State>,
    changed: Condvar,
    /// The queues of the threads, until the replica has stopped. It has a lock of its own, because that
    /// of the state may be held on a disk that hangs. It is shared, because a sender wakes a thread that
    /// needs it at once. Invariant: once `None` it stays so, and [`Volume::lock`] then fails.
    queues: RwLock<Option<Queues>>,
    /// The number of inputs that have been submitted, and not handled.
    queued: AtomicUsize,
    /// What the device's flushes have done. It is read by a task, which must not wait for the state.
    sample: Mutex<Sample>,
    listener: Box<dyn Listener>,
    files: Files,
}

/// A handle to an open replica. The replica runs until [`stop`](Self::stop) or an error.
#[derive(Clone)]
pub struct Volume(Arc<Shared>);

impl std::fmt::Debug for Volume {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Volume").field(&self.0.files.path(File::Image)).finish()
    }
}

fn now() -> Time {
    Time(boot_ns() / 1_000)
}

fn context(me: NodeId, entropy: u64) -> Cx {
    let wall = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as u64;
    Cx { me, now: now(), wall: WallTime(wall), entropy }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Stops the replica when one of its threads ends, also by a panic.
struct StopOnDrop(Volume);

impl Drop for StopOnDrop {
    fn drop(&mut self) {
        self.0.stop();
        // A device's thread may still be in a call. It makes no further one.
        lock(&self.0.0.state).answers = Answers::default();
    }
}

impl Volume {
    /// Recovers the replica in `directory`, and starts its threads. They drop `guard` once nothing
    /// writes to the files any more. Also returns a file that was found damaged.
    pub fn open(
        directory: &Path,
        me: NodeId,
        options: &Options,
        listener: Box<dyn Listener>,
        guard: Arc<dyn Send + Sync>,
    ) -> Result<(Volume, Option<File>), Failure> {
        let entropy = getrandom::u64().map_err(|error| Failure::Thread(error.to_string()))?;
        let mut files = Files::open(directory)?;
        let Opened { replica, store, damaged, .. } =
            quorate_volume::open(&mut files, context(me, entropy), options)?;

        let (inputs, queued_inputs) = mpsc::sync_channel(MAX_INPUTS);
        let (tasks, queued_tasks) = mpsc::channel();
        let state = State {
            replica,
            files: files.clone(),
            answers: Answers::default(),
            outputs: Vec::new(),
            sync_files: Some(files.clone()),
            sleepers: 0,
            entropy,
        };
        let volume = Volume(Arc::new(Shared {
            me,
            state: Mutex::new(state),
            changed: Condvar::new(),
            queues: RwLock::new(Some((inputs, tasks))),
            queued: AtomicUsize::new(0),
            sample: Mutex::default(),
            listener,
            files,
        }));

        volume.spawn("volume", &guard, move |volume| volume.serve_inputs(&queued_inputs))?;
        volume.spawn("volume-store", &guard, move |volume| {
            volume.serve_store(store, &queued_tasks)
        })?;
        Ok((volume, damaged))
    }

    fn spawn(
        &self,
        name: &str,
        guard: &Arc<dyn Send + Sync>,
        work: impl FnOnce(&Volume) -> Result<(), Failure> + Send + 'static,
    ) -> Result<(), Failure> {
        let running = StopOnDrop(self.clone());
        let guard = Arc::clone(guard);
        let run = move || {
            kernel::become_io_flusher();
            if let Err(failure) = work(&running.0) {
                running.0.fail(&failure);
            }
            drop(running);
            drop(guard);
        };
        let spawned = thread::Builder::new().name(name.to_owned()).spawn(run);
        spawned.map(drop).map_err(|error| Failure::Thread(error.to_string()))
    }

    fn queues(&self) -> RwLockReadGuard<'_, Option<Queues>> {
        self.0.queues.read().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the replica's files, to measure them.
    #[must_use]
    pub fn files(&self) -> &Files {
        &self.0.files
    }

    /// Queues a call on the replica. If it has stopped, `input` is dropped instead.
    pub fn submit(
        &self,
        input: impl FnOnce(&mut Replica, &mut Io<'_>) -> Result<(), Error> + Send + 'static,
    ) -> Result<(), Failure> {
        let queues = self.queues();
        let (inputs, _) = queues.as_ref().ok_or(Failure::Stopped)?;
        self.0.queued.fetch_add(1, Ordering::SeqCst);
        let sent = inputs.try_send(Box::new(input));
        drop(queues);

        sent.map_err(|error| {
            self.0.queued.fetch_sub(1, Ordering::SeqCst);
            match error {
                TrySendError::Full(_) => Failure::Overloaded,
                TrySendError::Disconnected(_) => Failure::Stopped,
            }
        })
    }

    /// Passes a message from another replica on. It waits neither for the disk nor for another thread.
    pub fn deliver(&self, from: NodeId, message: Message) -> Result<(), Failure> {
        // It must not overtake an input, and a write that it unblocks would touch the disk.
        let state = self.0.state.try_lock().ok().filter(|state| {
            let is_next = self.0.queued.load(Ordering::SeqCst) == 0 && self.queues().is_some();
            is_next && state.replica.is_light(&message) && !state.answers.is_blocked()
        });
        let Some(mut state) = state else {
            return self.submit(move |replica, io| replica.on_message(io, from, message));
        };

        self.call(&mut state, |replica, io| replica.on_message(io, from, message))?;
        self.answer(&mut state)?;
        self.0.listener.on_turn(&state.replica);
        self.hand_over_sync(state)
    }

    /// Writes to the device.
    pub(crate) fn write(
        &self,
        write: (Session, u64, &[u8]),
        answer: Answer,
    ) -> Result<(), Failure> {
        let mut state = self.lock()?;
        self.with_answers(&mut state, |answers, replica, io| {
            answers.write((replica, io), write, answer)
        })?;
        self.answer(&mut state)?;

        match (1..=MAX_INLINE_SYNC_BYTES).contains(&state.answers.committing_bytes()) {
            true => self.sync(state).map(drop),
            false => self.hand_over_sync(state),
        }
    }

    /// Wakes the replica's thread if an fsync is due.
    fn hand_over_sync(&self, state: MutexGuard<'_, State>) -> Result<(), Failure> {
        let is_due = state.may_sync();
        drop(state);
        if is_due { self.submit(|_, _| Ok(())) } else { Ok(()) }
    }

    pub(crate) fn take_sample(&self) -> Sample {
        std::mem::take(&mut lock(&self.0.sample))
    }

    /// Lets the device's requests go on, after the replica has changed.
    fn answer(&self, state: &mut State) -> Result<(), Failure> {
        if state.answers.is_blocked() {
            self.with_answers(state, Answers::retry)?;
        }
        state.answers.poll(&state.replica, |flush| flush.measure(now(), &mut lock(&self.0.sample)));

        if state.sleepers > 0 {
            self.0.changed.notify_all();
        }
        Ok(())
    }

    fn with_answers(
        &self,
        state: &mut State,
        work: impl FnOnce(&mut Answers, &mut Replica, &mut Io<'_>) -> Result<(), Error>,
    ) -> Result<(), Failure> {
        // After an error they are dropped here, and so fail.
        let mut answers = std::mem::take(&mut state.answers);
        self.call(state, |replica, io| work(&mut answers, replica, io))?;
        state.answers = answers;
        Ok(())
    }

    /// Queues work behind the store's jobs. An error stops the replica.
    pub fn submit_to_store(
        &self,
        task: impl FnOnce(&mut Store, &mut Files) -> Result<(), Error> + Send + 'static,
    ) -> Result<(), Failure> {
        let queues = self.queues();
        let (_, tasks) = queues.as_ref().ok_or(Failure::Stopped)?;
        let sent = tasks.send(Box::new(task));
        drop(queues);
        sent.map_err(|_| Failure::Stopped)
    }

    /// Stops the replica at once, as a crash would.
    pub fn stop(&self) {
        self.fail(&Failure::Stopped);
    }

    pub(crate) fn fail(&self, failure: &Failure) {
        let queues = self.0.queues.write().unwrap_or_else(PoisonError::into_inner).take();
        if queues.is_some() {
            self.0.listener.on_stopped(failure);
            self.0.changed.notify_all();
        }
    }

    /// Locks the replica, unless it has stopped.
    pub(crate) fn lock(&self) -> Result<MutexGuard<'_, State>, Failure> {
        // A call that has panicked leaves the state undefined.
        let state = self.0.state.lock().map_err(|_| Failure::Stopped)?;
        self.queues().is_some().then_some(state).ok_or(Failure::Stopped)
    }

    /// Waits until the replica may have changed.
    pub(crate) fn wait<'a>(
        &'a self,
        mut state: MutexGuard<'a, State>,
    ) -> Result<MutexGuard<'a, State>, Failure> {
        state.sleepers += 1;
        let woken = self.0.changed.wait_timeout(state, MAX_SLEEP);
        let (mut state, _) = woken.map_err(|_| Failure::Stopped)?;
        state.sleepers -= 1;
        self.queues().is_some().then_some(state).ok_or(Failure::Stopped)
    }

    /// Calls the replica, and performs its outputs.
    pub(crate) fn call<T>(
        &self,
        state: &mut State,
        work: impl FnOnce(&mut Replica, &mut Io<'_>) -> Result<T, Error>,
    ) -> Result<T, Failure> {
        // The entropy only tells transfers apart.
        state.entropy = state.entropy.wrapping_add(1);
        let cx = context(self.0.me, state.entropy);
        let result =
            work(&mut state.replica, &mut Io::new(cx, &mut state.files, &mut state.outputs));
        let value = result.map_err(Failure::from).inspect_err(|failure| self.fail(failure))?;

        for output in state.outputs.drain(..) {
            match output {
                Output::Send(to, message) => self.0.listener.send(to, message),
                Output::Snapshot(id, point) => self.0.listener.on_snapshot(id, point),
                Output::Loaded(result) => self.0.listener.on_loaded(result),
                Output::Job(job) => {
                    let volume = self.clone();
                    self.submit_to_store(move |store, files| {
                        for done in store.run(files, job)? {
                            let submitted = volume.submit(|replica, io| replica.on_done(io, done));
                            submitted.unwrap_or_else(|failure| volume.fail(&failure));
                        }
                        Ok(())
                    })?;
                }
                other => unreachable!("the host does not know the output {other:?}"),
            }
        }
        Ok(value)
    }

    /// Performs the fsyncs that the replica waits for, unless another thread is doing so.
    pub(crate) fn sync<'a>(
        &'a self,
        mut state: MutexGuard<'a, State>,
    ) -> Result<MutexGuard<'a, State>, Failure> {
        while let Some(sync) = state.replica.begin_sync()
            && let Some(mut files) = state.sync_files.take()
        {
            drop(state);
            sync.run(&mut files)
                .map_err(Failure::from)
                .inspect_err(|failure| self.fail(failure))?;

            state = self.lock()?;
            quorate_machine::invariant!(state.sync_files.is_none(), "fsyncs never overlap");
            state.sync_files = Some(files);
            self.call(&mut state, |replica, io| replica.on_synced(io, sync))?;
            self.answer(&mut state)?;
        }
        Ok(state)
    }

    fn serve_inputs(&self, inputs: &Receiver<Input>) -> Result<(), Failure> {
        let mut sleep = Duration::ZERO;
        loop {
            let first = match inputs.recv_timeout(sleep) {
                Err(RecvTimeoutError::Disconnected) => return Ok(()),
                received => received.ok(),
            };

            let mut state = self.lock()?;
            for input in first.into_iter().chain(inputs.try_iter()).take(MAX_GROUP) {
                self.call(&mut state, input)?;
                self.0.queued.fetch_sub(1, Ordering::SeqCst);
            }

            let now = now();
            if state.replica.deadline().is_some_and(|at| at <= now) {
                self.call(&mut state, Replica::on_tick)?;
            }

            self.answer(&mut state)?;
            let state = self.sync(state)?;
            self.0.listener.on_turn(&state.replica);

            let left = state.replica.deadline().map(|at| Duration::from_micros(at.since_us(now)));
            sleep = left.unwrap_or(MAX_SLEEP).min(MAX_SLEEP);
        }
    }

    fn serve_store(&self, mut store: Store, tasks: &Receiver<StoreTask>) -> Result<(), Failure> {
        let mut files = self.0.files.clone();
        while let Ok(task) = tasks.recv()
            && self.queues().is_some()
        {
            task(&mut store, &mut files)?;
        }
        Ok(())
    }
}
