//! Test support: a toy state machine in a real host, a peer that ignores the protocol, and a disk
//! whose fsyncs can be blocked.
#![allow(dead_code, unreachable_pub, reason = "each test crate uses only part of this module")]

use std::future::Future;
use std::path::Path;
use std::sync::{Arc, Condvar, Mutex};
use std::time::Duration;

use bytes::Bytes;
use quorate_core::machine::{Cx, Effects, Input, Machine, NodeId, Time};
use quorate_runtime_tokio::disk::journal::{Directory, Disk, Journal};
use quorate_runtime_tokio::disk::storage::{Corrupted, Storage};
use quorate_runtime_tokio::host::delegate::{Actions, Delegate};
use quorate_runtime_tokio::host::handle::{Handle, Metrics};
use quorate_runtime_tokio::host::{self, HostError, Running, Settings, Setup};
use quorate_runtime_tokio::net::TokioNet;
use quorate_runtime_tokio::net::frame::{Codec, Lane, WireError};
use quorate_runtime_tokio::net::shared_listener::Rooms;
use quorate_runtime_tokio::net::tls::Identity;
use redb::backends::InMemoryBackend;
use tokio::net::TcpStream;
use tokio::sync::mpsc;
use tokio_rustls::TlsStream;

/// Timeout after which a test is considered hung. It is not a performance threshold.
pub const HUNG: Duration = Duration::from_secs(60);

/// A toy state machine that stores its records in order and executes simple commands.
#[derive(Clone, Debug, Default)]
pub struct Toy {
    pub records: Vec<String>,
    pub ticks: u64,
    alarm: Option<Time>,
}

#[derive(Debug)]
pub enum Command {
    Persist(String),
    Send(NodeId, String),
    SendNow(NodeId, String),
    Emit(String),
    EmitNow(String),
    /// Requests a tick after this number of milliseconds.
    Alarm(u64),
    Many(Vec<Command>),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    Started(usize),
    Received(NodeId, String),
    Up(NodeId),
    Down(NodeId),
    Told(String),
    Ticked,
    Corrupted(u64),
}

impl Machine for Toy {
    type Message = String;
    type Record = String;
    type Command = Command;
    type Event = Event;

    fn restore(&mut self, record: String) {
        self.records.push(record);
    }

    fn handle(&mut self, cx: Cx, input: Input<Self>, fx: &mut dyn Effects<Self>) {
        match input {
            Input::Start => fx.emit(Event::Started(self.records.len())),
            Input::Message { from, message } => fx.emit(Event::Received(from, message)),
            Input::Command(command) => self.execute(command, cx, fx),
            Input::Link { peer, up } => {
                fx.emit(if up { Event::Up(peer) } else { Event::Down(peer) });
            }
            Input::Tick => {
                assert!(
                    self.alarm.is_some_and(|at| at <= cx.now),
                    "the machine was ticked before its deadline"
                );
                self.alarm = None;
                self.ticks += 1;
                fx.emit(Event::Ticked);
            }
        }
    }

    fn deadline(&self) -> Option<Time> {
        self.alarm
    }
}

impl Toy {
    fn execute(&mut self, command: Command, cx: Cx, fx: &mut dyn Effects<Self>) {
        match command {
            Command::Persist(record) => {
                self.records.push(record.clone());
                fx.persist(record);
            }
            Command::Send(to, message) => fx.send(to, message),
            Command::SendNow(to, message) => fx.send_now(to, message),
            Command::Emit(text) => fx.emit(Event::Told(text)),
            Command::EmitNow(text) => fx.emit_now(Event::Told(text)),
            Command::Alarm(ms) => self.alarm = Some(cx.now.after_ms(ms)),
            Command::Many(commands) => {
                commands.into_iter().for_each(|command| self.execute(command, cx, fx));
            }
        }
    }
}

/// A delegate that forwards events to the test.
#[derive(Debug)]
pub struct Probe {
    events: mpsc::UnboundedSender<Event>,
    pub seen: Vec<Event>,
    pub positions: Vec<(Lane, u64, String)>,
    pub logged: u64,
    pub barred: Option<NodeId>,
}

impl Delegate for Probe {
    type Machine = Toy;

    fn event(&mut self, event: Event, actions: &mut Actions<'_, Toy>) {
        self.seen.push(event.clone());
        self.logged = actions.logged(Lane::Store);
        // The test may have stopped listening.
        let _ = self.events.send(event);
    }

    fn admits(&mut self, peer: NodeId) -> bool {
        self.barred != Some(peer)
    }

    fn record(&mut self, lane: Lane, position: u64, record: &String) {
        self.positions.push((lane, position, record.clone()));
    }

    fn corrupted(&mut self, report: Corrupted) {
        let _ = self.events.send(Event::Corrupted(report.position));
    }
}

/// Texts that start with "journal" use the journal lane.
fn lane(text: &str) -> Lane {
    if text.starts_with("journal") { Lane::Journal } else { Lane::Store }
}

/// A codec that encodes strings as UTF-8.
#[derive(Clone, Copy, Debug)]
pub struct Utf8;

impl Codec<Toy> for Utf8 {
    fn encode_message(&self, message: &String, out: &mut Vec<u8>) {
        out.extend_from_slice(message.as_bytes());
    }
    fn decode_message(&self, bytes: Bytes) -> Result<String, WireError> {
        String::from_utf8(bytes.into()).map_err(|error| WireError(error.to_string()))
    }
    fn encode_record(&self, record: &String, out: &mut Vec<u8>) {
        out.extend_from_slice(record.as_bytes());
    }
    fn decode_record(&self, _: Lane, bytes: Bytes) -> Result<String, WireError> {
        self.decode_message(bytes)
    }
    fn record_lane(&self, record: &String) -> Lane {
        lane(record)
    }
    fn message_lane(&self, message: &String) -> Lane {
        lane(message)
    }
    fn event_lane(&self, event: &Event) -> Lane {
        match event {
            Event::Told(text) => lane(text),
            _ => Lane::Store,
        }
    }
}

pub fn identity(seed: u8) -> Identity {
    Identity::from_seed(&[seed; 32]).unwrap()
}

pub fn memory() -> Storage {
    Storage::with_backend(InMemoryBackend::new()).unwrap()
}

pub fn persist(text: impl Into<String>) -> Command {
    Command::Persist(text.into())
}

/// Returns settings that listen on an ephemeral loopback port.
pub fn listening() -> Settings {
    Settings { listen: Some("127.0.0.1:0".into()), ..Settings::default() }
}

/// A host that runs the toy state machine.
#[derive(Debug)]
pub struct Node {
    pub id: NodeId,
    pub running: Running<Probe>,
    pub handle: Handle<Probe>,
    events: mpsc::UnboundedReceiver<Event>,
}

impl Node {
    pub async fn start(seed: u8, storage: Storage, settings: Settings) -> Self {
        // The default on macOS is 256, too few for several tests at once.
        let _ = quorate_runtime_tokio::disk::open_files::raise();
        Self::try_start(seed, storage, settings).await.unwrap()
    }

    pub async fn try_start(
        seed: u8,
        storage: Storage,
        settings: Settings,
    ) -> Result<Self, HostError> {
        Self::with_journal(seed, storage, None, settings).await
    }

    pub async fn with_journal(
        seed: u8,
        storage: Storage,
        journal: Option<Journal>,
        settings: Settings,
    ) -> Result<Self, HostError> {
        let (sender, events) = mpsc::unbounded_channel();
        let delegate =
            Probe { events: sender, seen: vec![], positions: vec![], logged: 0, barred: None };
        let identity = identity(seed);
        let id = identity.id();
        let machine = Toy::default();
        let setup = Setup {
            machine,
            delegate,
            net: TokioNet,
            rooms: Rooms::default(),
            codec: Utf8,
            identity,
            storage,
            journal,
            settings,
        };
        let running = host::start(setup).await?;
        let handle = running.handle();
        Ok(Self { id, running, handle, events })
    }

    pub fn addr(&self) -> String {
        self.running.local_addr().unwrap().to_owned()
    }

    pub async fn command(&self, command: Command) {
        self.handle.command(command).await.unwrap();
    }

    pub async fn dial(&self, addr: String, expected: Option<NodeId>) {
        self.handle.with_delegate(move |_, actions| actions.dial(addr, expected)).await.unwrap();
    }

    /// Returns the next event.
    pub async fn event(&mut self) -> Event {
        hung(self.events.recv()).await.expect("the host has stopped")
    }

    /// Waits for the event `wanted`, skipping all others.
    pub async fn until(&mut self, wanted: Event) {
        while self.event().await != wanted {}
    }

    /// Polls the host's metrics until they satisfy `wanted`. Each poll is a round trip through the
    /// host.
    pub async fn until_counted(&self, wanted: impl Fn(&Metrics) -> bool) -> Metrics {
        hung(async {
            loop {
                let metrics = self.handle.metrics().await.unwrap();
                if wanted(&metrics) {
                    return metrics;
                }
                tokio::task::yield_now().await;
            }
        })
        .await
    }

    /// Sends `text` from `peer` to this node, and waits until this node's state machine has
    /// received it.
    pub async fn receive_from(&mut self, peer: &Node, text: &str) {
        peer.command(Command::Send(self.id, text.into())).await;
        self.until(Event::Received(peer.id, text.into())).await;
    }
}

/// Awaits `wait`, and fails the test if it hangs.
pub async fn hung<T>(wait: impl Future<Output = T>) -> T {
    tokio::time::timeout(HUNG, wait).await.expect("the test hung")
}

/// A clock that advances only when the test advances it, regardless of the machine's load.
#[derive(Debug)]
pub struct StoppedClock {
    /// Keeps a blocking task alive. Without one, tokio would auto-advance the paused clock whenever
    /// it is idle.
    _worker: std::sync::mpsc::Sender<()>,
}

impl StoppedClock {
    pub fn new() -> Self {
        let (_worker, ended) = std::sync::mpsc::channel::<()>();
        tokio::task::spawn_blocking(move || ended.recv());
        tokio::time::pause();
        Self { _worker }
    }

    /// Advances time in small steps until `wanted` completes, letting other tasks run after each
    /// step.
    pub async fn run<T>(&self, wanted: impl Future<Output = T>) -> T {
        let time = async {
            loop {
                tokio::time::advance(Duration::from_millis(5)).await;
                for _ in 0..64 {
                    tokio::task::yield_now().await;
                }
            }
        };
        tokio::select! {
            ended = wanted => ended,
            () = time => unreachable!("the loop that advances time never ends"),
        }
    }
}

impl Drop for StoppedClock {
    fn drop(&mut self) {
        tokio::time::resume();
    }
}

/// Opens a raw authenticated stream, on which a test can violate the protocol.
pub async fn stranger(seed: u8, addr: &str) -> TlsStream<TcpStream> {
    let stream = TcpStream::connect(addr).await.unwrap();
    identity(seed).dial(stream, None).await.unwrap().1
}

/// Controls a test disk: its fsyncs block while the gate is shut, and fail once the disk is full.
#[derive(Clone, Debug)]
pub struct Gate(Arc<(Mutex<GateState>, Condvar)>);

#[derive(Debug)]
pub struct Shut(Gate);

impl Drop for Shut {
    fn drop(&mut self) {
        let (state, changed) = &*self.0.0;
        state.lock().unwrap().shut = false;
        changed.notify_all();
    }
}

#[derive(Debug, Default)]
struct GateState {
    shut: bool,
    full: bool,
}

impl Gate {
    pub fn new() -> Self {
        Self(Arc::new((Mutex::new(GateState::default()), Condvar::new())))
    }

    pub fn storage(&self) -> Storage {
        Storage::with_backend(GatedDisk { gate: self.clone(), disk: InMemoryBackend::new() })
            .unwrap()
    }

    /// Opens a journal in `path` whose fsyncs are controlled by this gate.
    pub fn journal(&self, path: &Path) -> Journal {
        Journal::with_disk(GatedFiles { gate: self.clone(), files: Directory::new(path) }).unwrap()
    }

    /// Waits until the gate is open. Fails if the disk is full.
    fn pass(&self) -> std::io::Result<()> {
        let (state, changed) = &*self.0;
        let state = changed.wait_while(state.lock().unwrap(), |state| state.shut).unwrap();
        if state.full { Err(std::io::ErrorKind::StorageFull.into()) } else { Ok(()) }
    }

    /// Blocks fsyncs until the returned guard is dropped, which also happens if the test fails.
    pub fn shut(&self) -> Shut {
        self.0.0.lock().unwrap().shut = true;
        Shut(self.clone())
    }

    /// Makes all later fsyncs fail as on a full disk.
    pub fn fill(&self) {
        self.0.0.lock().unwrap().full = true;
    }
}

#[derive(Debug)]
struct GatedDisk {
    gate: Gate,
    disk: InMemoryBackend,
}

impl redb::StorageBackend for GatedDisk {
    fn len(&self) -> Result<u64, redb::BackendError> {
        self.disk.len()
    }
    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), redb::BackendError> {
        self.disk.read(offset, out)
    }
    fn set_len(&self, len: u64) -> Result<(), redb::BackendError> {
        self.disk.set_len(len)
    }
    fn sync_data(&self) -> Result<(), redb::BackendError> {
        self.gate.pass()?;
        self.disk.sync_data()
    }
    fn write(&self, offset: u64, data: &[u8]) -> Result<(), redb::BackendError> {
        self.disk.write(offset, data)
    }
}

#[derive(Debug)]
struct GatedFiles {
    gate: Gate,
    files: Directory,
}

impl Disk for GatedFiles {
    fn list(&self) -> std::io::Result<Vec<u64>> {
        self.files.list()
    }
    fn create(&mut self, file: u64) -> std::io::Result<()> {
        self.files.create(file)
    }
    fn read(&self, file: u64) -> std::io::Result<Vec<u8>> {
        self.files.read(file)
    }
    fn write(&mut self, file: u64, offset: u64, bytes: &[u8]) -> std::io::Result<()> {
        self.files.write(file, offset, bytes)
    }
    fn sync(&mut self, file: u64) -> std::io::Result<()> {
        self.gate.pass()?;
        self.files.sync(file)
    }
    fn sync_names(&mut self) -> std::io::Result<()> {
        self.files.sync_names()
    }
    fn remove(&mut self, file: u64) -> std::io::Result<()> {
        self.files.remove(file)
    }
    fn name(&self, file: u64) -> String {
        self.files.name(file)
    }
}
