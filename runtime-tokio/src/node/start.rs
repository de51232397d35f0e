//! Starting and stopping a node.

use std::fmt;
use std::io;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use quorate_cluster::cluster;
use quorate_mesh::handshake::feature;
use quorate_node::{Command, Config, Node as Machine};
use quorate_store::identity::verify;
use tokio::sync::watch;
use tokio_util::task::AbortOnDropHandle;
use tracing::warn;

use super::address::{Addresses, follow_listener, follow_machine};
use super::blobs::reconciler::reconcile_blobs;
use super::capacity::{self, Capacity};
use super::data_dir::sources::SourcesWriter;
use super::data_dir::{DataDir, OldJournal, rebuild};
use super::keys::SharedKeys;
use super::progress::Progress;
use super::reader::SnapshotCache;
use super::recorder::RecorderSettings;
use super::{Node, NodeCodec, NodeDelegate, NodeError, NodeShared};
use crate::host::handle::Handle;
use crate::host::{self, HostError, Running, Settings, Setup, Starting};
use crate::net::Liveness;
use crate::net::dial::Dialler;
use crate::net::relay;
use crate::net::shared_listener::Rooms;
use crate::net::tls;
use crate::net::{Listener, Net, TokioNet};
use crate::node::content::{BlobRetention, Cache};
use crate::task;

/// The default port on which a node listens.
pub const DEFAULT_PORT: u16 = 4470;

/// Failure detector interval of a secondary store, in milliseconds. It and `ROOM_KEEPALIVE` are
/// long, because the main store's links to the same machines detect failures sooner and there may
/// be a thousand stores.
const ROOM_INTERVAL_MS: u64 = 10_000;
const ROOM_KEEPALIVE: Duration = Duration::from_secs(12);

/// Options for starting a node.
#[derive(Clone, Debug)]
pub struct Options<N: Net = TokioNet> {
    /// The network on which to listen and dial.
    pub net: N,
    /// The endpoints of the other hosts in this process that share the node's listener.
    pub rooms: Rooms<N::Stream>,
    /// The address to listen on. `None` runs the node offline, which is how commands operate on a
    /// data directory when no node is running.
    pub listen: Option<String>,
    /// The address to advertise to peers, as `host` or `host:port`. Defaults to the listen address
    /// or, if that is a wildcard, to the machine's current reachable address.
    pub advertise: Option<String>,
    /// Addresses to which the node maintains links, whichever node answers there.
    pub peers: Vec<String>,
    /// The history retention period. Entries superseded longer ago than this are pruned once every
    /// member has confirmed the checkpoint. With `None`, history is retained until it is
    /// [pruned](Node::prune) explicitly.
    pub keep_history: Option<Duration>,
    /// The retention policy for blobs.
    pub keeping: BlobRetention,
    /// The host's limits and timeouts. Its `listen` field is overridden by the one in these
    /// options.
    pub settings: Settings,
    /// The node's cluster configuration: election timing, campaign priority, and when the consensus
    /// log is compacted into a snapshot.
    pub cluster: cluster::Config,
}

impl Options {
    /// Returns options for a node that listens on `addr` with real sockets.
    #[must_use]
    pub fn listening(addr: impl Into<String>) -> Options {
        Options { listen: Some(addr.into()), ..Options::offline() }
    }

    /// Returns options for a node that neither listens nor dials.
    #[must_use]
    pub fn offline() -> Options {
        Options {
            net: TokioNet,
            rooms: Rooms::default(),
            listen: None,
            advertise: None,
            peers: Vec::new(),
            keep_history: None,
            keeping: BlobRetention::default(),
            settings: Settings::default(),
            cluster: cluster::Config::default(),
        }
    }
}

/// The context of a node that shares another node's listener through a named endpoint.
#[derive(Clone, Debug)]
pub(crate) struct SharedListener {
    pub(crate) rooms: Rooms<<TokioNet as Net>::Stream>,
    pub(crate) name: String,
    /// The advertised address of the process's listener, which may change.
    pub(crate) listener: Arc<Addresses>,
    /// The history retention period of the node that owns the listener.
    pub(crate) keep_history: Option<Duration>,
    /// The blob retention policy of the node that owns the listener.
    pub(crate) blob_retention: BlobRetention,
    /// The memory limit for all stores of the process.
    pub(crate) capacity: Arc<Capacity>,
    /// The keys of the node that owns the listener.
    pub(crate) keys: Arc<SharedKeys>,
}

impl SharedListener {
    fn address(&self) -> Option<String> {
        self.listener.now().map(|address| format!("{address}/{}", self.name))
    }
}

/// The running tasks of a node. Dropping this value stops the node asynchronously.
#[derive(Debug)]
pub struct RunningNode {
    pub(super) running: Running<NodeDelegate>,
    /// The task that keeps the advertised address up to date.
    pub(super) _follower: Option<AbortOnDropHandle<()>>,
    /// The task that relays connections for peers and handles this node's own relayed connections.
    pub(super) _relay: Option<AbortOnDropHandle<()>>,
    /// The store's directory, and the task that records who else has the store.
    pub(super) store: Option<(PathBuf, SourcesWriter)>,
}

impl RunningNode {
    /// Waits until the node stops on its own, which happens only after an error. Cancel safe.
    ///
    /// # Errors
    ///
    /// Returns the error that stopped it.
    pub async fn stopped(&mut self) -> Result<(), HostError> {
        let result = self.running.stopped().await;
        result
            .inspect_err(|error| note_damage(self.store.as_ref().map(|(dir, _)| dir), error, false))
    }

    /// Shuts the node down gracefully: makes all writes durable and flushes pending messages.
    ///
    /// # Errors
    ///
    /// Fails if the record log failed, during shutdown or earlier.
    pub async fn stop(self) -> Result<(), HostError> {
        let (dir, sources) = self.store.unzip();
        if let Some(sources) = sources {
            sources.finish().await;
        }
        self.running.stop().await.inspect_err(|error| note_damage(dir.as_ref(), error, false))
    }
}

/// Has the log in `dir` rebuilt at the next start, if `error` shows that it is damaged.
fn note_damage(dir: Option<&PathBuf>, error: &HostError, is_starting: bool) {
    if let (Some(dir), HostError::Storage(error)) = (dir, error)
        && (error.is_damage() || (is_starting && error.is_unusable()))
    {
        rebuild::request(dir, &error.problem());
    }
}

impl Node {
    /// Starts a node on the data directory `data`: restores its state, starts listening, and
    /// creates a store if it has none.
    ///
    /// # Errors
    ///
    /// Returns [`NodeError::Host`] if the record log cannot be read or the listen address cannot be
    /// bound.
    pub fn start(
        data: DataDir,
        options: Options,
    ) -> Starting<'static, (Node, RunningNode), NodeError> {
        Node::start_telling(data, options, Progress::default())
    }

    /// Like [`start`](Node::start), but reports to `progress`, since replaying a large record log
    /// takes a while.
    ///
    /// # Errors
    ///
    /// See [`start`](Node::start).
    pub fn start_telling(
        data: DataDir,
        options: Options,
        progress: Progress,
    ) -> Starting<'static, (Node, RunningNode), NodeError> {
        Node::start_recording(data, options, progress, None)
    }

    /// Like [`start_telling`](Node::start_telling), with an optional flight recorder. See
    /// [`capture`](Node::capture).
    ///
    /// # Errors
    ///
    /// See [`start`](Node::start).
    pub fn start_recording(
        data: DataDir,
        options: Options,
        progress: Progress,
        recorder: Option<RecorderSettings>,
    ) -> Starting<'static, (Node, RunningNode), NodeError> {
        Box::pin(Node::begin(data, options, progress, None, recorder))
    }

    /// Like [`start`](Node::start), but on any network, such as simulated sockets.
    ///
    /// # Errors
    ///
    /// See [`start`](Node::start).
    pub async fn start_on<N: Net>(
        data: DataDir,
        options: Options<N>,
    ) -> Result<(Node, RunningNode), NodeError> {
        Node::begin(data, options, Progress::default(), None, None).await
    }

    /// Starts a node on its own named endpoint, sharing the listener of another node in this
    /// process.
    pub(crate) async fn start_in(
        room: SharedListener,
        data: DataDir,
    ) -> Result<(Node, RunningNode), NodeError> {
        let options = Options {
            rooms: room.rooms.clone(),
            keep_history: room.keep_history,
            keeping: room.blob_retention,
            ..Options::offline()
        };
        // The future holds the whole machine, and every caller would keep copies of it on the stack.
        Box::pin(Node::begin(data, options, Progress::default(), Some(room), None)).await
    }

    #[expect(clippy::too_many_lines, reason = "long names and messages wrap")]
    async fn begin<N: Net>(
        data: DataDir,
        options: Options<N>,
        progress: Progress,
        room: Option<SharedListener>,
        recorder: Option<RecorderSettings>,
    ) -> Result<(Node, RunningNode), NodeError> {
        let DataDir { seed, storage, journal, suspect, old_journal, blob_store } = data;
        let Options { net, rooms, listen, advertise, peers, .. } = options;
        let Options { keep_history, keeping: blob_retention, mut settings, cluster, .. } = options;
        let alone = listen.is_none() && peers.is_empty() && room.is_none();
        let outside = net.clone();
        let (net, listens) = PreboundNet::new(net, listen.as_deref(), !alone).await?;
        let everywhere = listens.clone().filter(|_| advertise.is_none());
        let everywhere = everywhere.and_then(|listens| Some((net.outward(&listens)?, listens)));
        let address =
            advertised_address(advertise, everywhere.as_ref(), room.as_ref(), listens.as_deref());
        if address.as_ref().is_some_and(|addr| addr.len() > quorate_mesh::handshake::MAX_ADDRESS) {
            return Err(NodeError::AddressTooLong);
        }
        settings.listen.clone_from(&listens);
        settings.room = room.as_ref().map(|room| room.name.clone()).or(settings.room);
        let keys = match &room {
            Some(room) => Arc::clone(&room.keys),
            None => SharedKeys::new(storage.keys(), seed)?,
        };
        let (memory_bytes, identity, is_main) =
            (settings.memory_bytes, keys.identity(), room.is_none());
        let id = identity.id();
        let (suspicion, blob_store) =
            (Arc::new(watch::Sender::new(suspect)), blob_store.map(Arc::new));
        let config = Config { identity, verify, address: address.clone(), suspect };
        let machine = machine(config, cluster, room.is_some(), &old_journal);
        if room.is_some() {
            settings.keepalive = settings.keepalive.max(ROOM_KEEPALIVE);
        }
        let delegate = NodeDelegate::new(old_journal, Arc::clone(&suspicion), blob_store.clone());
        let delegate = delegate.with_progress(progress, storage.next_position());
        let (catching_up, moves) = (delegate.catching_up(), delegate.subscribe_changes());
        let identity = keys.tls.clone();
        // A node that shares a listener also relies on the relay service of the listener's owner.
        let dialler = || dialler(outside.clone(), identity.clone(), rooms.clone(), &settings);
        let (relay, connections) = (listens.is_some().then(dialler), rooms.lines.downgrade());
        let probe = storage.probe();
        let dir = storage.keys().map(|(_, dir)| dir);
        let setup = Setup {
            machine,
            delegate,
            net,
            rooms,
            codec: NodeCodec,
            identity,
            storage,
            journal: Some(journal),
            settings,
        };
        let recorder_limit = recorder.as_ref().map(|recorder| recorder.limit_bytes);
        let running = host::start_recording(setup, recorder.map(RecorderSettings::start)).await;
        let running = running.inspect_err(|error| note_damage(dir.as_ref(), error, true))?;
        let shared = room.as_ref().map(|room| Arc::clone(&room.capacity));
        let capacity = shared.unwrap_or_else(|| Arc::new(Capacity::of(memory_bytes)));
        let handle = running.handle();
        let damaged_at_start = corrupt_records(&handle).await?;
        begin(&handle, (suspect || damaged_at_start > 0, &suspicion), alone, peers).await?;
        handle.command(Command::KeepHistory(keep_history.map(in_ms))).await?;
        wait_for_decryption(&handle).await?;
        let addresses = Arc::new(Addresses::new(address));
        let everywhere = everywhere.map(|(_, listens)| (outside, listens));
        let follower = follow_address(everywhere, room, &addresses, &handle);
        let about = Arc::new(NodeShared {
            id,
            keys,
            provider_ttl: std::sync::OnceLock::new(),
            external: std::sync::OnceLock::new(),
            listens,
            addresses,
            suspect: suspicion,
            catching_up,
            moves,
            moments: SnapshotCache::default(),
            keep_history,
            recorder_limit,
            capacity,
            blob_store,
            blob_retention,
            blob_cache: Cache::default(),
            connections,
            probe,
            damaged_at_start,
        });
        let node = Node { handle, about };
        node.follow_keys(is_main).await?;
        node.spawn_store_tasks();
        let relay = relay.map(|relay| task::spawn(relay::serve(relay, node.clone())));
        let relay = relay.map(AbortOnDropHandle::new);
        let store = dir.map(|dir| (dir.clone(), SourcesWriter::start(node.clone(), dir)));
        Ok((node, RunningNode { running, _follower: follower, _relay: relay, store }))
    }
}

impl Node {
    /// Spawns the tasks that follow the store's changes to track its index size and its blobs.
    fn spawn_store_tasks(&self) {
        task::spawn(capacity::follow(Arc::clone(&self.about), self.handle.clone()));
        if let Some(blob_store) = self.blob_store() {
            let retention = self.blob_retention();
            let moves = self.about.moves.clone();
            task::spawn(reconcile_blobs(self.clone(), blob_store, retention, moves));
        }
    }
}

/// Creates a dialler with the same settings as the node's host.
fn dialler<N: Net>(
    net: N,
    identity: tls::Identity,
    rooms: Rooms<N::Stream>,
    settings: &Settings,
) -> Dialler<N> {
    let pulse = Liveness { keepalive: settings.keepalive, idle: settings.idle_timeout };
    Dialler { net, identity, rooms, limit: settings.handshake_timeout, pulse }
}

/// Creates a node's state machine, before any records are restored.
fn machine(
    config: Config,
    cluster: cluster::Config,
    is_further: bool,
    old_journal: &OldJournal,
) -> Machine {
    let mut machine = Machine::new(config);
    if crate::trace::tracer().is_some() {
        machine.advertise(feature::TRACE_CONTEXT);
    }
    machine.configure_cluster(cluster);
    machine.announce_cluster_changes();
    if is_further {
        machine.ask_peers_every(ROOM_INTERVAL_MS);
    }
    leave_cluster_if_outdated(&mut machine, old_journal);
    machine
}

fn in_ms(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

/// Keeps the node out of its cluster if its journal may be missing votes or acknowledged entries.
fn leave_cluster_if_outdated(machine: &mut Machine, old_journal: &OldJournal) {
    if old_journal.is_noted() {
        machine.stand_aside();
        warn!(
            "the journal may be out of date: this node will not participate in its cluster until \
             it is removed and added again, or the operator trusts the disk"
        );
    }
}

/// Returns the address that the node initially advertises.
fn advertised_address(
    advertise: Option<String>,
    everywhere: Option<&(String, String)>,
    room: Option<&SharedListener>,
    listens: Option<&str>,
) -> Option<String> {
    match (advertise, everywhere, room) {
        (Some(host), ..) => Some(with_port(host, listens)),
        (None, Some((outward, _)), _) => Some(outward.clone()),
        (None, None, Some(room)) => room.address(),
        (None, None, None) => listens.map(ToOwned::to_owned),
    }
}

/// Spawns a task that updates the advertised address from the shared listener, if there is one, or
/// else from the machine's address.
fn follow_address<N: Net>(
    everywhere: Option<(N, String)>,
    room: Option<SharedListener>,
    addresses: &Arc<Addresses>,
    handle: &Handle<NodeDelegate>,
) -> Option<AbortOnDropHandle<()>> {
    let (addresses, handle) = (Arc::clone(addresses), handle.clone());
    let follower = match (everywhere, room) {
        (_, Some(SharedListener { name, listener, .. })) => {
            task::spawn(follow_listener((listener, name), addresses, handle))
        }
        (Some(everywhere), None) => task::spawn(follow_machine(everywhere, addresses, handle)),
        (None, None) => return None,
    };
    Some(AbortOnDropHandle::new(follower))
}

/// Returns how many corrupt records were found while the log was replayed.
async fn corrupt_records(handle: &Handle<NodeDelegate>) -> Result<u64, NodeError> {
    let lost = |machine: &Machine, delegate: &mut NodeDelegate| {
        delegate.corruptions().max(machine.status().damaged)
    };
    Ok(handle.query(lost).await?)
}

/// Waits until the encrypted entries that precede their key in the log have been decrypted, so that
/// everything readable before a restart is readable after it.
async fn wait_for_decryption(handle: &Handle<NodeDelegate>) -> Result<(), NodeError> {
    let bell = handle.with_delegate(|delegate, _| delegate.synced()).await?;
    loop {
        let mut rung = std::pin::pin!(bell.notified());
        rung.as_mut().enable();
        if !handle.query(|machine, _| machine.is_opening()).await? {
            return Ok(());
        }
        rung.await;
    }
}

/// Sends the initial commands to a newly started node.
async fn begin(
    handle: &Handle<NodeDelegate>,
    (suspect, suspicion): (bool, &watch::Sender<bool>),
    alone: bool,
    peers: Vec<String>,
) -> Result<(), NodeError> {
    if suspect {
        suspicion.send_replace(true);
    }
    handle.command(Command::Found).await?;
    if suspect {
        handle.command(Command::SuspectDisk).await?;
    } else if alone {
        // An offline node will never have peers, so it must not wait for them.
        handle.command(Command::TrustDisk).await?;
    }
    let dial = move |_: &mut NodeDelegate,
                     actions: &mut crate::host::delegate::Actions<'_, Machine>| {
        peers.into_iter().for_each(|addr| actions.dial(addr, None));
    };
    if !alone {
        handle.with_delegate(dial).await?;
    }
    Ok(())
}

/// A network with a pre-bound listener. The state machine needs the listen address before the host
/// starts. If the node is offline, all dials fail.
struct PreboundNet<N: Net> {
    net: N,
    listener: Arc<Mutex<Option<N::Listener>>>,
    online: bool,
}

impl<N: Net> fmt::Debug for PreboundNet<N> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Bound").field("net", &self.net).finish_non_exhaustive()
    }
}

impl<N: Net> Clone for PreboundNet<N> {
    fn clone(&self) -> Self {
        let (net, listener) = (self.net.clone(), Arc::clone(&self.listener));
        Self { net, listener, online: self.online }
    }
}

impl<N: Net> PreboundNet<N> {
    async fn new(
        net: N,
        listen: Option<&str>,
        online: bool,
    ) -> Result<(Self, Option<String>), HostError> {
        let (mut listener, mut listens) = (None, None);
        if let Some(addr) = listen {
            let at = |error| HostError::Bind { addr: addr.to_owned(), error };
            let bound = net.bind(addr).await.map_err(at)?;
            listens = Some(bound.local_addr().map_err(at)?);
            listener = Some(bound);
        }
        Ok((Self { net, listener: Arc::new(Mutex::new(listener)), online }, listens))
    }
}

impl<N: Net> Net for PreboundNet<N> {
    type Stream = N::Stream;
    type Listener = N::Listener;

    async fn bind(&self, addr: &str) -> io::Result<N::Listener> {
        let bound = self.listener.lock().ok().and_then(|mut listener| listener.take());
        match bound {
            Some(listener) => Ok(listener),
            None => self.net.bind(addr).await,
        }
    }

    async fn connect(&self, addr: &str) -> io::Result<N::Stream> {
        if !self.online {
            return Err(io::Error::new(io::ErrorKind::NetworkDown, "this node runs offline"));
        }
        self.net.connect(addr).await
    }

    async fn resolve(&self, addr: &str) -> io::Result<Vec<String>> {
        if self.online { self.net.resolve(addr).await } else { Ok(vec![addr.to_owned()]) }
    }

    fn outward(&self, listens: &str) -> Option<String> {
        self.net.outward(listens)
    }
}

/// Appends the port of `listens` to `host`, unless `host` already has one.
fn with_port(host: String, listens: Option<&str>) -> String {
    let name_and_port = host.rsplit_once(':').filter(|(name, port)| {
        port.parse::<u16>().is_ok() && (!name.contains(':') || name.ends_with(']'))
    });
    let port = listens.and_then(|addr| addr.rsplit_once(':')).map(|(_, port)| port);
    match (name_and_port, port) {
        (None, Some(port)) if host.contains(':') && !host.starts_with('[') => {
            format!("[{host}]:{port}")
        }
        (None, Some(port)) => format!("{host}:{port}"),
        _ => host,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_advertised_host_gets_the_port_that_is_listened_on() {
        let with = |host: &str| with_port(host.to_owned(), Some("0.0.0.0:4470"));
        assert_eq!(with("db1.example"), "db1.example:4470");
        assert_eq!(with("db1.example:99"), "db1.example:99");
        assert_eq!(with("::1"), "[::1]:4470");
        assert_eq!(with("[::1]"), "[::1]:4470");
        assert_eq!(with("[::1]:99"), "[::1]:99");
    }
}
