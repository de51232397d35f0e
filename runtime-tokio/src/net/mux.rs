//! Multiplexing: one connection per peer carries all streams between two nodes. [`quorate_core`'s
//! multiplexer](quorate_mesh::mux) schedules the streams and does flow control.
//!
//! One task per connection moves bytes in both directions. It ends when the peer closes the
//! connection, when the idle timeout expires, when the connection has had no streams for a while,
//! or when the process's [`Connections`] is dropped. Accepting a connection does not yet confirm it:
//! until the accepting side has written something, the connection closes with its last stream.
//! Multiplexing therefore does not let unknown peers hold more connections open.
//!
//! If both ends dial simultaneously, only [one connection](simultaneous_dial) remains. Unread data on all
//! connections together is limited by a [`budget`].

use std::fmt;
use std::future::Future;
use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, Weak};
use std::task::Waker;
use std::time::Duration;

use quorate_machine::sorted::SortedMap;
use quorate_machine::{NodeId, Time};
use quorate_mesh::mux::upload::WriteSlot;
use quorate_mesh::mux::{Change, Mux, StreamId, Violation};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, ReadHalf, WriteHalf};
use tokio::sync::{Notify, mpsc};
use tokio::time::{Instant, timeout};
use tokio_rustls::TlsStream;
use tokio_util::sync::{CancellationToken, DropGuard};
use tracing::{Instrument, debug};

use crate::net::Liveness;
use crate::net::metrics::Offence;
use crate::net::tls::{self, Identity};
use crate::net::traffic::{Tallies, Tally};
use crate::net::upload::{UploadHandle, UploadLimiter};
use crate::task;

pub(crate) use flow::WeakConnections;
pub(crate) use peer_stream::Stream;
pub(crate) use stream::{MuxStream, Priority};

mod budget;
mod flow;
mod peer_stream;
#[cfg(all(target_os = "linux", not(madsim)))]
mod send_queue;
mod simultaneous_dial;
mod stream;

/// Time without any stream after which a connection is closed.
const UNUSED_TIMEOUT: Duration = Duration::from_secs(60);
/// Size of a connection's read buffer, in bytes.
const READ_BYTES: usize = 32 << 10;

/// The process's connections, by peer.
#[derive(Clone)]
pub(crate) struct Connections(Arc<Table>);

struct Table {
    /// All open connections of each peer, oldest first.
    lines: Mutex<SortedMap<NodeId, Vec<Connection>>>,
    /// Closed connections with unread data. That data stays in memory as long as one of their
    /// streams is alive.
    ended: Mutex<Vec<Weak<Shared>>>,
    /// Notified when a connection closes or becomes usable.
    changed: Notify,
    tallies: Tallies,
    /// The upload limit for all connections, if one is set.
    upload: OnceLock<UploadLimiter>,
    /// Overrides the [`budget`] for unread bytes on all connections.
    unread_bytes: OnceLock<u64>,
    stop: CancellationToken,
    /// Ends new and existing connections. It is cancelled while the process is isolated.
    connected: Mutex<CancellationToken>,
    /// Cancels the connection tasks when the table is dropped.
    _guard: DropGuard,
}

/// The endpoints of a connection and how it was established.
#[derive(Clone, Debug)]
pub(crate) struct ConnectionInfo {
    pub(crate) me: NodeId,
    pub(crate) peer: NodeId,
    pub(crate) dialled: bool,
    /// The remote `ip:port`. Empty for a relayed connection.
    pub(crate) at: String,
    /// The relay that forwards the connection, if the two nodes cannot reach each other directly.
    pub(crate) relay: Option<NodeId>,
}

/// A handle to an open multiplexed connection.
#[derive(Clone)]
pub(crate) struct Connection(Arc<Shared>);

struct Shared {
    ends: ConnectionInfo,
    is_paced: bool,
    table: Weak<Table>,
    state: Mutex<ConnectionState>,
    /// Notified when there is data to write.
    writable: Notify,
}

struct ConnectionState {
    mux: Mux,
    /// Wakers of the tasks blocked on reading a stream. `writers` is the same for writing.
    readers: SortedMap<StreamId, Waker>,
    writers: SortedMap<StreamId, Waker>,
    /// Wakers of the tasks waiting for the gathered batch to be written.
    flushing: Vec<Waker>,
    gathered: u64,
    written: u64,
    /// Low-water mark of unread bytes since this connection last triggered a budget check.
    unread_low_water: u64,
    /// The peer's counters. Set once this end has confirmed the connection, so that unknown peers
    /// are not tracked.
    tally: Option<Tally>,
    last_received: Instant,
    began: Instant,
    /// Whether any data has arrived from the peer.
    is_answered: bool,
    /// Whether this end has signalled that the peer may use the connection.
    is_promised: bool,
    /// Whether streams may be opened.
    in_use: bool,
    empty_since: Instant,
    over: bool,
    /// Whether the connection was closed to enforce the [`budget`].
    is_abandoned: bool,
    arrivals: mpsc::UnboundedSender<StreamId>,
}

/// The streams that the peer opens on a connection.
pub(crate) struct IncomingStreams {
    line: Connection,
    streams: mpsc::UnboundedReceiver<StreamId>,
}

impl Default for Connections {
    fn default() -> Self {
        let stop = CancellationToken::new();
        let _guard = stop.clone().drop_guard();
        let (lines, ended, tallies) = (Mutex::default(), Mutex::default(), Tallies::default());
        let (news, upload, unread_bytes) = (Notify::new(), OnceLock::new(), OnceLock::new());
        let connected = Mutex::new(stop.child_token());
        let table = Table {
            lines,
            ended,
            changed: news,
            tallies,
            upload,
            unread_bytes,
            stop,
            connected,
            _guard,
        };
        Connections(Arc::new(table))
    }
}

impl fmt::Debug for Connections {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(lock(&self.0.lines).keys()).finish()
    }
}

impl Connections {
    /// Returns the per-peer counters.
    pub(crate) fn tallies(&self) -> &Tallies {
        &self.0.tallies
    }

    /// Limits the combined upload rate of all connections created from now on, in bytes per second.
    /// Only the first call has an effect.
    pub(crate) fn limit_upload(&self, bytes_per_s: u64) {
        let _ = self.0.upload.set(UploadLimiter::new(bytes_per_s));
    }

    /// Registers a connection to `peer` with the upload limiter, if there is one.
    fn upload_handle(&self, peer: NodeId) -> Option<UploadHandle> {
        self.0.upload.get().map(|upload| upload.register(peer))
    }

    /// Opens a stream on an existing live connection to `peer`, if there is one. Also returns its
    /// remote address.
    pub(crate) fn reuse(&self, peer: NodeId, pulse: Liveness) -> Option<(MuxStream, String)> {
        let mut live = self.in_use(peer).filter(|line| line.is_live(pulse));
        live.find_map(|line| Some((line.open()?, line.0.ends.at.clone())))
    }

    /// Opens streams to the directly connected nodes other than `peer`, as candidate relays to it.
    /// Starts with the IDs that follow `peer`, so that relay load is spread out.
    pub(crate) fn relay_candidates(
        &self,
        peer: NodeId,
        pulse: Liveness,
    ) -> impl Iterator<Item = (NodeId, MuxStream)> {
        let lines = lock(&self.0.lines);
        let others = lines.keys().copied().filter(|other| *other != peer);
        let (before, after): (Vec<_>, Vec<_>) = others.partition(|other| *other < peer);
        drop(lines);
        let all = after.into_iter().chain(before);
        all.filter_map(move |other| Some((other, self.direct(other, pulse)?)))
    }

    /// Opens a stream on a direct connection to `peer`, if there is one.
    pub(crate) fn direct(&self, peer: NodeId, pulse: Liveness) -> Option<MuxStream> {
        let is_direct = |line: &Connection| line.0.ends.relay.is_none() && line.is_live(pulse);
        self.in_use(peer).filter(is_direct).find_map(|line| line.open())
    }

    /// Returns the peers that are connected only through relays.
    pub(crate) fn relayed(&self) -> Vec<NodeId> {
        let lines = lock(&self.0.lines);
        let relayed =
            lines.iter().filter(|(_, all)| all.iter().all(|line| line.0.ends.relay.is_some()));
        relayed.map(|(peer, _)| *peer).collect()
    }

    /// Closes all connections, as if the process had exited.
    #[cfg(all(test, not(madsim)))]
    pub(crate) fn stop(&self) {
        self.0.stop.cancel();
    }

    /// Sets the limit on unread bytes for all connections together.
    #[cfg(all(test, not(madsim)))]
    pub(crate) fn limit_unread(&self, bytes: u64) {
        let _ = self.0.unread_bytes.set(bytes);
    }

    /// Ends all connections, and any new one at once, until it is called with `false`.
    pub(crate) fn isolate(&self, isolated: bool) {
        let mut connected = lock(&self.0.connected);
        if isolated {
            connected.cancel();
        } else if connected.is_cancelled() {
            *connected = self.0.stop.child_token();
        }
    }

    /// Returns the number of connections to `peer`.
    #[cfg(test)]
    pub(crate) fn count(&self, peer: NodeId) -> usize {
        lock(&self.0.lines).get(&peer).map_or(0, Vec::len)
    }

    /// Returns the connections to `peer` on which streams may be opened.
    fn in_use(&self, peer: NodeId) -> impl Iterator<Item = Connection> + use<> {
        let all = lock(&self.0.lines).get(&peer).cloned().unwrap_or_default();
        all.into_iter().filter(|line| line.state().in_use)
    }

    /// Starts multiplexing on a new connection. Its task runs until the connection is no longer
    /// needed.
    pub(crate) fn begin<S>(
        &self,
        identity: &Identity,
        stream: TlsStream<S>,
        ends: ConnectionInfo,
        pulse: Liveness,
    ) -> (Connection, IncomingStreams)
    where
        S: AsyncRead + AsyncWrite + Send + Unpin + 'static,
    {
        let (arrivals, streams) = mpsc::unbounded_channel();
        let now = Instant::now();
        let is_paced = tls::is_paced(&stream);
        let state = ConnectionState {
            mux: if is_paced { Mux::paced(ends.dialled) } else { Mux::new(ends.dialled) },
            readers: SortedMap::new(),
            writers: SortedMap::new(),
            flushing: Vec::new(),
            gathered: 0,
            written: 0,
            unread_low_water: 0,
            tally: None,
            last_received: now,
            began: now,
            is_answered: false,
            is_promised: false,
            in_use: false,
            empty_since: now,
            over: false,
            is_abandoned: false,
            arrivals,
        };
        let shared = Shared {
            ends,
            is_paced,
            table: Arc::downgrade(&self.0),
            state: Mutex::new(state),
            writable: Notify::new(),
        };
        let line = Connection(Arc::new(shared));
        lock(&self.0.lines).entry(line.0.ends.peer).or_default().push(line.clone());
        let expiry = identity.expiry(&stream);
        #[cfg(all(target_os = "linux", not(madsim)))]
        let stream = send_queue::Drained::new(stream);
        let (read, write) = tokio::io::split(stream);
        let upload = self.upload_handle(line.0.ends.peer);
        let carried = line.clone().run(read, (write, upload), pulse);
        let stopped = lock(&self.0.connected).clone().run_until_cancelled_owned(carried);
        let ended = line.clone();
        // Boxing means that tokio's task code is instantiated only once for all stream types.
        let task: Pin<Box<dyn Future<Output = ()> + Send>> = Box::pin(async move {
            tokio::select! {
                _ = stopped => {}
                () = expiry => debug!("closed a connection whose key was replaced"),
            }
            ended.end();
        });
        task::spawn(task.in_current_span());
        (line.clone(), IncomingStreams { line, streams })
    }
}

impl Connection {
    fn is(&self, other: &Connection) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }

    /// Returns whether data has arrived recently. A silent connection may be broken without having
    /// timed out yet.
    fn is_live(&self, pulse: Liveness) -> bool {
        self.state().last_received.elapsed() <= pulse.keepalive * 2
    }

    /// Opens a stream, or returns `None` if the connection is closed.
    pub(crate) fn open(&self) -> Option<MuxStream> {
        let mut state = self.state();
        let id = if state.over { None } else { state.mux.open() }?;
        drop(state);
        Some(self.stream(id))
    }

    fn stream(&self, id: StreamId) -> MuxStream {
        MuxStream::new(self.clone(), id)
    }

    fn state(&self) -> MutexGuard<'_, ConnectionState> {
        lock(&self.0.state)
    }

    async fn run<S: AsyncRead + AsyncWrite + Unpin>(
        self,
        read: ReadHalf<S>,
        write: (WriteHalf<S>, Option<UploadHandle>),
        pulse: Liveness,
    ) {
        let peer = self.0.ends.peer.short();
        let ended = tokio::select! {
            ended = self.receive_all(read, pulse.idle) => ended,
            ended = self.send_all(write, pulse.keepalive) => ended,
        };
        match ended {
            Ok(()) => debug!(%peer, "closed an unused connection"),
            Err(error) => debug!(%peer, %error, "the connection has ended"),
        }
    }

    async fn receive_all(
        &self,
        mut from: impl AsyncRead + Unpin,
        idle: Duration,
    ) -> io::Result<()> {
        let (mut bytes, peer) = (vec![0; READ_BYTES], self.0.ends.peer);
        loop {
            let count = match timeout(idle, from.read(&mut bytes)).await {
                Ok(read) => read?,
                Err(_) => return Err(io::ErrorKind::TimedOut.into()),
            };
            if count == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            let mut state = self.state();
            if state.is_abandoned {
                return Err(io::ErrorKind::OutOfMemory.into());
            }
            state.last_received = Instant::now();
            let is_first = !std::mem::replace(&mut state.is_answered, true);
            let unread_bytes = state.mux.all_unread_bytes();
            state.update_time();
            let received = state.mux.receive(&bytes[..count]);
            state.count(peer);
            if let Err(violation) = received {
                let is_deaf = violation == Violation::Deaf;
                let offence = if is_deaf { Offence::ReadsTooLittle } else { Offence::BreaksRules };
                state.tally.iter().for_each(|tally| tally.offended(peer, offence, 1));
                return Err(io::Error::other(violation));
            }
            state.wake_streams();
            let (has_more, has_grown) = (!state.mux.is_silent(), state.has_grown(unread_bytes));
            drop(state);
            if has_grown {
                self.enforce_budget();
            }
            if has_more {
                self.0.writable.notify_one();
            }
            if is_first {
                self.notify_changed();
            }
        }
    }

    async fn send_all(
        &self,
        (mut to, upload): (impl AsyncWrite + Unpin, Option<UploadHandle>),
        keepalive: Duration,
    ) -> io::Result<()> {
        let mut batch = Vec::new();
        loop {
            batch.clear();
            let slot = match &upload {
                Some(upload) => self.wait_for_upload(upload).await,
                None => None,
            };
            {
                let mut state = self.state();
                if state.over {
                    break;
                }
                if state.is_unneeded() {
                    state.over = true;
                    break;
                }
                state.update_time();
                match slot {
                    Some(WriteSlot { class, bytes, .. }) => {
                        state.mux.gather_of(class, bytes, &mut batch);
                    }
                    None if upload.is_some() => {}
                    None => state.mux.gather(&mut batch),
                }
                state.gathered += 1;
                state.count(self.0.ends.peer);
                state.wake_streams();
            }
            if let (Some(upload), Some(_)) = (&upload, slot) {
                upload.wrote(batch.len());
            }
            if batch.is_empty() {
                self.written();
                let paced = self.state().mux.wait_us().map(Duration::from_micros);
                let wait = paced.unwrap_or(keepalive).min(keepalive);
                if timeout(wait, self.0.writable.notified()).await.is_err() && wait == keepalive {
                    self.state().mux.keep_alive();
                }
                continue;
            }
            to.write_all(&batch).await?;
            to.flush().await?;
            self.written();
        }
        to.shutdown().await
    }

    /// Waits until the upload limiter lets this connection write. Returns `None` if it has nothing
    /// to write.
    async fn wait_for_upload(&self, upload: &UploadHandle) -> Option<WriteSlot> {
        loop {
            let waits = {
                let state = self.state();
                if state.over { [false; 3] } else { state.mux.waits() }
            };
            if waits == [false; 3] {
                upload.leave_queue();
                return None;
            }
            tokio::select! {
                biased;
                slot = poll_fn(|cx| upload.poll_slot(waits, cx)) => return Some(slot),
                () = self.0.writable.notified() => {}
            }
        }
    }

    /// Records that all gathered data has been written, and wakes the tasks that are flushing.
    fn written(&self) {
        let mut state = self.state();
        state.written = state.gathered;
        state.flushing.drain(..).for_each(Waker::wake);
    }

    /// Marks the connection as closed, wakes all its waiters, and removes it from the table.
    fn end(&self) {
        let mut state = self.state();
        state.over = true;
        state.count(self.0.ends.peer);
        let (readers, writers) =
            (std::mem::take(&mut state.readers), std::mem::take(&mut state.writers));
        let waiting = readers.into_values().chain(writers.into_values());
        let waiting: Vec<Waker> = waiting.chain(state.flushing.drain(..)).collect();
        // Drop the sender, so that the task waiting for inbound streams sees the end.
        state.arrivals = mpsc::unbounded_channel().0;
        drop(state);
        waiting.into_iter().for_each(Waker::wake);
        if let Some(table) = self.0.table.upgrade() {
            let mut lines = lock(&table.lines);
            if let Some(all) = lines.get_mut(&self.0.ends.peer) {
                all.retain(|line| !line.is(self));
                if all.is_empty() {
                    lines.remove(&self.0.ends.peer);
                }
            }
            drop(lines);
            self.track_unread_after_close(&table);
            table.changed.notify_waiters();
        }
    }

    /// Marks the connection as usable, so that streams may be opened on it.
    pub(crate) fn mark_in_use(&self) {
        self.state().in_use = true;
        self.notify_changed();
    }

    /// Closes a redundant connection.
    fn give_up(&self) {
        self.state().over = true;
        self.0.writable.notify_one();
    }

    fn notify_changed(&self) {
        self.0.table.upgrade().iter().for_each(|table| table.changed.notify_waiters());
    }

    /// Confirms that this end wants the connection, and starts counting its traffic.
    fn confirm(&self) {
        let Some(table) = self.0.table.upgrade() else { return };
        self.state().tally = Some(table.tallies.of(self.0.ends.peer));
    }
}

impl ConnectionState {
    fn update_time(&mut self) {
        self.mux.set_time(Time(self.began.elapsed().as_micros() as u64));
    }

    fn is_confirmed(&self) -> bool {
        self.tally.is_some()
    }

    fn count(&mut self, peer: NodeId) {
        if let Some(tally) = &self.tally {
            let carried = self.mux.carried();
            tally.carried(carried);
            tally.stalled(self.mux.stalls());
            if carried.refused > 0 {
                tally.offended(peer, Offence::TooManyStreams, carried.refused);
            }
        }
    }

    /// Wakes the tasks whose streams have become readable or writable, and announces new streams.
    fn wake_streams(&mut self) {
        for change in self.mux.changes() {
            let waiting = match change {
                Change::Readable(id) => self.readers.remove(&id),
                Change::Writable(id) => self.writers.remove(&id),
                Change::Opened(id) => {
                    if self.arrivals.send(id).is_err() {
                        self.leave(id);
                    }
                    None
                }
            };
            waiting.into_iter().for_each(Waker::wake);
        }
    }

    /// Releases a stream whose handle was dropped.
    fn leave(&mut self, id: StreamId) {
        self.mux.leave(id);
        self.readers.remove(&id);
        self.writers.remove(&id);
        self.close_if_unconfirmed();
    }

    /// Closes the connection if it has no streams and this end has never confirmed it.
    fn close_if_unconfirmed(&mut self) {
        if self.mux.streams() == 0 {
            self.empty_since = Instant::now();
            self.over |= !self.is_confirmed();
        }
    }

    fn is_unneeded(&self) -> bool {
        let unused = self.empty_since.elapsed();
        self.mux.streams() == 0 && self.is_confirmed() && unused >= UNUSED_TIMEOUT
    }
}

impl IncomingStreams {
    /// Returns the next inbound stream, or `None` once the connection is closed. Cancel safe.
    pub(crate) async fn next(&mut self) -> Option<MuxStream> {
        self.streams.recv().await.map(|id| self.line.stream(id))
    }

    pub(crate) fn ends(&self) -> &ConnectionInfo {
        &self.line.0.ends
    }
}

impl Drop for IncomingStreams {
    fn drop(&mut self) {
        let mut state = self.line.state();
        self.streams.close();
        while let Ok(id) = self.streams.try_recv() {
            state.leave(id);
        }
        state.close_if_unconfirmed();
        drop(state);
        self.line.0.writable.notify_one();
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
