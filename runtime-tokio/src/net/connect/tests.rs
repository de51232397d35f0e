//! Connection tests on simulated links with latency and limited bandwidth. Time is paused, and
//! advances only when all tasks are waiting.

use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use quorate_machine::NodeId;
use quorate_mesh::mux::Class;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, DuplexStream, duplex, split};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, sleep_until};

use super::*;
use crate::net::accept::greet;
use crate::net::shared_listener::{Rooms, greeting, read_endpoint_name};
use crate::net::tls::Identity;
use crate::net::{Listener, Liveness};

const PULSE: Liveness =
    Liveness { keepalive: Duration::from_secs(5), idle: Duration::from_secs(20) };
const LIMIT: Duration = Duration::from_secs(5);
/// Size of the simulated kernel send buffer, in bytes.
const UNSENT_BYTES: usize = 16 << 10;
const PACKET_BYTES: usize = 1_400;
/// Maximum queueing delay at the sending end of a link.
const QUEUE: Duration = Duration::from_millis(3);

/// A simulated network in which an address is an index into a list of listeners.
#[derive(Clone, Debug)]
pub(crate) struct Pipes {
    listeners: Arc<Mutex<Vec<mpsc::UnboundedSender<DuplexStream>>>>,
    /// One-way latency.
    latency: Duration,
    bytes_per_ms: usize,
}

pub(crate) struct NullListener;

impl Listener for NullListener {
    type Stream = DuplexStream;

    async fn accept(&mut self) -> io::Result<(DuplexStream, String)> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn local_addr(&self) -> io::Result<String> {
        Err(io::ErrorKind::Unsupported.into())
    }
}

impl Net for Pipes {
    type Stream = DuplexStream;
    type Listener = NullListener;

    async fn bind(&self, _: &str) -> io::Result<NullListener> {
        Ok(NullListener)
    }

    async fn connect(&self, addr: &str) -> io::Result<DuplexStream> {
        let (here, near) = duplex(UNSENT_BYTES);
        let (far, remote) = duplex(UNSENT_BYTES);
        let ((near_in, near_out), (far_in, far_out)) = (split(near), split(far));
        tokio::spawn(self.clone().carry(near_in, far_out));
        tokio::spawn(self.clone().carry(far_in, near_out));
        // The TCP handshake takes one round trip.
        sleep(2 * self.latency).await;
        let listener =
            addr.parse().ok().and_then(|at: usize| self.listeners.lock().unwrap().get(at).cloned());
        listener
            .ok_or(io::ErrorKind::HostUnreachable)?
            .send(remote)
            .map_err(|_| io::ErrorKind::ConnectionRefused)?;
        Ok(here)
    }
}

impl Pipes {
    pub(crate) fn new(way_ms: u64, bytes_per_ms: usize) -> Pipes {
        Pipes { listeners: Arc::default(), latency: Duration::from_millis(way_ms), bytes_per_ms }
    }

    /// Returns an address that accepts connections but never responds, for as long as the returned
    /// receiver is alive.
    pub(crate) fn mute(&self) -> (String, mpsc::UnboundedReceiver<DuplexStream>) {
        let (sender, coming) = mpsc::unbounded_channel();
        let mut listeners = self.listeners.lock().unwrap();
        listeners.push(sender);
        ((listeners.len() - 1).to_string(), coming)
    }

    async fn carry(
        self,
        mut from: impl AsyncRead + Unpin + Send + 'static,
        mut to: impl AsyncWrite + Unpin + Send + 'static,
    ) {
        let (sender, mut receiver) = mpsc::unbounded_channel::<(Instant, Vec<u8>)>();
        tokio::spawn(async move {
            while let Some((at, bytes)) = receiver.recv().await {
                sleep_until(at).await;
                if to.write_all(&bytes).await.is_err() {
                    return;
                }
            }
            let _ = to.shutdown().await;
        });
        let (mut packet, mut free_at) = (vec![0; PACKET_BYTES], Instant::now());
        while let Ok(count @ 1..) = from.read(&mut packet).await {
            let takes = Duration::from_micros((count * 1_000 / self.bytes_per_ms) as u64);
            free_at = free_at.max(Instant::now()) + takes;
            let _ = sender.send((free_at + self.latency, packet[..count].to_vec()));
            // Timers fire up to a millisecond late, so wake up early to keep the link saturated.
            sleep_until(free_at - QUEUE).await;
        }
    }
}

/// A simulated process with two endpoints: `echo` sends back the bytes that it receives, and `sink`
/// only counts them.
pub(crate) struct Process {
    pub(crate) at: usize,
    pub(crate) dialler: Arc<Dialler<Pipes>>,
    received_bytes: Arc<AtomicU64>,
}

impl Process {
    /// Starts a process. If `is_old`, it acts like an older release without stream multiplexing.
    pub(crate) fn start(net: &Pipes, seed: u8, is_old: bool) -> Process {
        let identity = Identity::from_seed(&[seed; 32]).unwrap();
        let rooms = Rooms::default();
        let (sender, mut coming) = mpsc::unbounded_channel();
        let at = {
            let mut listeners = net.listeners.lock().unwrap();
            listeners.push(sender);
            listeners.len() - 1
        };
        let received_bytes: Arc<AtomicU64> = Arc::default();
        for name in ["echo", "sink"] {
            let (mut streams, received_bytes) =
                (rooms.doors.open(name), Arc::clone(&received_bytes));
            tokio::spawn(async move {
                while let Some(Connected { stream, .. }) = streams.recv().await {
                    tokio::spawn(serve_stream(stream, name == "echo", Arc::clone(&received_bytes)));
                }
            });
        }
        let dialler = Dialler { net: net.clone(), identity, rooms, limit: LIMIT, pulse: PULSE };
        let dialler = Arc::new(dialler);
        let process = Process { at, dialler: Arc::clone(&dialler), received_bytes };
        tokio::spawn(async move {
            while let Some(stream) = coming.recv().await {
                let Dialler { identity, rooms, .. } = &*dialler;
                let (identity, rooms) = (identity.clone(), rooms.clone());
                tokio::spawn(async move {
                    if is_old {
                        let (peer, stream) = identity.accept(stream).await.unwrap();
                        let mut stream = Stream::own(&identity, stream, peer, rooms.lines.clone());
                        let room = read_endpoint_name(&mut stream).await.ok().unwrap();
                        let (addr, at) = (String::new(), String::new());
                        let connected = Connected { peer, stream, addr, at, dialled: None };
                        assert!(rooms.doors.enter(&room, connected).await);
                    } else if let Ok((connected, room, more)) =
                        greet(&identity, stream, "", &rooms, PULSE).await
                    {
                        spawn(route_all(rooms.doors.clone(), more.unwrap(), LIMIT));
                        assert!(rooms.doors.enter(&room, connected).await);
                    }
                });
            }
        });
        process
    }

    pub(crate) fn id(&self) -> NodeId {
        self.dialler.identity.id()
    }

    /// Opens a stream to the endpoint `room` of `other`.
    pub(crate) async fn open(&self, other: &Process, room: &str) -> Stream<DuplexStream> {
        self.open_at(&other.at.to_string(), other, room).await.unwrap()
    }

    /// Like `open`, but dials the address `at`, where `other` may not be listening.
    pub(crate) async fn open_at(
        &self,
        at: &str,
        other: &Process,
        room: &str,
    ) -> Result<Stream<DuplexStream>, String> {
        let target = Target { addr: format!("{at}/{room}"), expected: Some(other.id()) };
        let greeting = greeting(&target.addr);
        let dialled = dial(&self.dialler, target).await;
        let mut stream = dialled.map_err(|refused| refused.error)?.stream;
        stream.write_all(&greeting).await.unwrap();
        Ok(stream)
    }

    /// Returns the number of connections to `other`.
    pub(crate) fn connections(&self, other: &Process) -> usize {
        self.dialler.rooms.lines.count(other.id())
    }
}

async fn serve_stream(
    mut stream: Stream<DuplexStream>,
    answers: bool,
    received_bytes: Arc<AtomicU64>,
) {
    let mut some = vec![0; 16 << 10];
    while let Ok(count @ 1..) = stream.read(&mut some).await {
        received_bytes.fetch_add(count as u64, Ordering::Relaxed);
        if answers {
            stream.write_all(&some[..count]).await.unwrap();
            stream.flush().await.unwrap();
        }
    }
    let _ = stream.shutdown().await;
}

/// Sends a message, waits for its echo, and returns the round-trip time.
pub(crate) async fn ping(stream: &mut Stream<DuplexStream>) -> Duration {
    let (began, mut answer) = (Instant::now(), [0; 100]);
    stream.write_all(&[7; 100]).await.unwrap();
    stream.flush().await.unwrap();
    stream.read_exact(&mut answer).await.unwrap();
    assert_eq!(answer, [7; 100]);
    began.elapsed()
}

/// Writes as fast as the stream allows for the duration `time`.
async fn flood(mut stream: Stream<DuplexStream>, time: Duration) {
    let end = Instant::now() + time;
    while Instant::now() < end {
        let _ = timeout(end - Instant::now(), stream.write_all(&[0; 8 << 10])).await;
    }
}

#[tokio::test(start_paused = true)]
async fn simultaneous_dials_leave_one_connection_and_lose_no_data() {
    cross().await;
}

#[tokio::test(start_paused = true)]
async fn planted_bug_both_hang_up_is_detected() {
    if !quorate_machine::limits::CAN_VARY {
        return crate::not_run::needs("a build with planted bugs");
    }
    quorate_machine::planted::plant(Some(&crate::planted::both_hang_up));
    let tasks = tokio::task::LocalSet::new();
    let crossed = tasks.run_until(tasks.spawn_local(cross())).await;
    let panic = crossed.unwrap_err().into_panic().downcast::<String>().unwrap();
    assert!(panic.contains("ConnectionAborted"), "{panic}");
}

/// Two processes dial each other, simultaneously or with a small delay.
async fn cross() {
    let way_ms = 20;
    for after_ms in [0, 1, 10, 19, 20, 21, 39, 40, 41, 59, 60, 61, 79, 80, 81, 99, 100, 101, 120] {
        for (first, second) in [(0, after_ms), (after_ms, 0)] {
            let net = Pipes::new(way_ms, 100_000);
            let (one, other) = (Process::start(&net, 1, false), Process::start(&net, 2, false));
            let speak = async |from: &Process, to: &Process, after_ms| {
                sleep(Duration::from_millis(after_ms)).await;
                // Open two streams concurrently: neither waits for the other.
                let (mut one, mut other) =
                    tokio::join!(from.open(to, "echo"), from.open(to, "echo"));
                ping(&mut one).await;
                ping(&mut other).await;
                (one, other)
            };
            let streams = tokio::join!(speak(&one, &other, first), speak(&other, &one, second));
            sleep(Duration::from_millis(4 * way_ms)).await;
            let counts = [one.connections(&other), other.connections(&one)];
            assert_eq!(counts, [1, 1], "{first} ms and {second} ms");
            drop(streams);
            ping(&mut one.open(&other, "echo").await).await;
            assert_eq!(one.connections(&other), 1, "the connection should be reused");
            let (counted, _) = one.dialler.rooms.lines.tallies().read();
            let counted = counted[&other.id()];
            assert!(counted.streams == 3 && counted.reused >= 1, "{counted:?}");
        }
    }
}

/// The simulated link runs at 10 Mbit/s.
#[tokio::test(start_paused = true)]
async fn a_bulk_transfer_delays_a_ping_by_at_most_two_batches() {
    let net = Pipes::new(10, 1_250);
    let (one, other) = (Process::start(&net, 1, false), Process::start(&net, 2, false));
    let mut pings = one.open(&other, "echo").await;
    pings.urgency().unwrap().set(Class::Control);
    let alone = ping(&mut pings).await;
    let copy = one.open(&other, "sink").await.in_bulk();
    let copying = tokio::spawn(flood(copy, Duration::from_secs(20)));
    let mut longest = Duration::ZERO;
    for n in 0..100 {
        sleep(Duration::from_millis(100 + n)).await;
        longest = longest.max(ping(&mut pings).await);
    }
    copying.await.unwrap();
    let received = other.received_bytes.load(Ordering::Relaxed);
    assert!(received > 20 * 1_200_000, "received {received} bytes: the link should be saturated");
    // One batch is being written, and another is in the kernel's send buffer.
    let two_batches = Duration::from_millis(2 * (16 << 10) / 1_250 + 4);
    assert!(
        longest <= alone + two_batches + QUEUE,
        "{longest:?} during a bulk transfer, {alone:?} on an idle link"
    );
}

#[tokio::test(start_paused = true)]
async fn the_upload_limit_is_shared_by_all_peers_including_old_releases() {
    let net = Pipes::new(5, 100_000);
    let one = Process::start(&net, 1, false);
    let others = [(2, false), (3, false), (4, true)].map(|(n, old)| Process::start(&net, n, old));
    one.dialler.rooms.limit_upload(1_000_000);
    let mut pings = one.open(&others[0], "echo").await;
    pings.urgency().unwrap().set(Class::Control);
    let time = Duration::from_secs(10);
    let mut copies = Vec::new();
    for other in &others {
        copies.push(tokio::spawn(flood(one.open(other, "sink").await.in_bulk(), time)));
    }
    let mut longest = Duration::ZERO;
    for _ in 0..50 {
        sleep(Duration::from_millis(100)).await;
        longest = longest.max(ping(&mut pings).await);
    }
    assert!(longest < Duration::from_millis(60), "{longest:?}");
    for copy in copies {
        copy.await.unwrap();
    }
    let received = others.each_ref().map(|other| other.received_bytes.load(Ordering::Relaxed));
    let all: u64 = received.iter().sum();
    assert!((9_500_000..=10_200_000).contains(&all), "{received:?}");
    assert!(
        received.iter().max().unwrap() - received.iter().min().unwrap() < all / 3 / 20,
        "{received:?}"
    );
}

/// One peer opens a million streams and another sends invalid frames. A third peer must be
/// unaffected.
#[tokio::test(start_paused = true)]
async fn misbehaving_peers_are_reported_and_do_not_affect_others() {
    let net = Pipes::new(5, 100_000);
    let [one, honest, greedy, rude] = [1, 2, 3, 4].map(|seed| Process::start(&net, seed, false));
    let mut pings = honest.open(&one, "echo").await;
    ping(&mut pings).await;
    let alone = ping(&mut pings).await;
    // The misbehaving peers write raw multiplexer frames: one valid stream, then a million more.
    let open = |stream: u32| [&[0][..], &stream.to_le_bytes()].concat();
    let misbehave = async |who: &Process, is_rude: bool| {
        let stream = net.connect(&one.at.to_string()).await.unwrap();
        let (_, stream) = who.dialler.identity.dial_shared(stream, None).await.unwrap();
        let (mut from, mut to) = split(stream);
        let payload = [&greeting("/echo")[..], b"hello"].concat();
        let head = [&[2, 1, 0, 0, 0][..], &(payload.len() as u16).to_le_bytes()].concat();
        to.write_all(&[open(1), head, payload].concat()).await.unwrap();
        to.flush().await.unwrap();
        sleep(Duration::from_millis(100)).await;
        tokio::spawn(async move { tokio::io::copy(&mut from, &mut tokio::io::sink()).await });
        if is_rude {
            to.write_all(&[99]).await.unwrap();
        }
        for thousand in 0..1_000 {
            let opens: Vec<u8> =
                (1..=1_000).flat_map(|n| open(2 * (1_000 * thousand + n) + 1)).collect();
            if to.write_all(&opens).await.is_err() {
                break;
            }
        }
        sleep(Duration::from_millis(100)).await;
    };
    let watch = async {
        let mut longest = Duration::ZERO;
        for _ in 0..30 {
            longest = longest.max(ping(&mut pings).await);
        }
        longest
    };
    let ((), (), longest) = tokio::join!(misbehave(&greedy, false), misbehave(&rude, true), watch);
    assert!(
        longest <= alone + Duration::from_millis(2),
        "{longest:?} under load, {alone:?} on an idle link"
    );
    let (counted, _) = one.dialler.rooms.lines.tallies().read();
    let [of_honest, of_greedy, of_rude] =
        [&honest, &greedy, &rude].map(|it| counted[&it.id()].offences);
    assert_eq!((of_honest, of_rude), ([0; 3], [0, 0, 1]));
    assert!(of_greedy[0] > 980_000, "{of_greedy:?}");
}

/// Each peer stays within its flow-control credit, but together they would exhaust memory.
#[tokio::test(start_paused = true)]
async fn the_peer_with_the_most_unread_data_is_disconnected() {
    const SOME_BYTES: usize = 60 << 10;
    let net = Pipes::new(5, 100_000);
    let [one, honest, little, much] = [1, 2, 3, 4].map(|seed| Process::start(&net, seed, false));
    one.dialler.rooms.lines.limit_unread(10 * SOME_BYTES as u64);
    let mut unread = one.dialler.rooms.doors.open("unread");
    tokio::spawn(async move {
        let mut open_streams = Vec::new();
        while let Some(Connected { mut stream, .. }) = unread.recv().await {
            stream.write_all(b"?").await.unwrap();
            open_streams.push(stream);
        }
    });
    let (mut pings, mut streams) = (honest.open(&one, "echo").await, Vec::new());
    for (who, count, is_linked) in [(&much, 8, 1), (&little, 1, 1), (&little, 4, 0)] {
        for _ in 0..count {
            let mut stream = who.open(&one, "unread").await;
            stream.write_all(&vec![0; SOME_BYTES]).await.unwrap();
            stream.flush().await.unwrap();
            streams.push(stream);
            ping(&mut pings).await;
        }
        sleep(Duration::from_millis(100)).await;
        assert_eq!(one.connections(&much), is_linked);
    }
    assert_eq!([&honest, &little].map(|it| one.connections(it)), [1, 1]);
    assert_eq!(
        much.connections(&one),
        0,
        "the evicted peer should notice the disconnect, so that it can redial"
    );
    assert_eq!(one.dialler.rooms.lines.tallies().read().0[&much.id()].offences, [0; 3]);
}
