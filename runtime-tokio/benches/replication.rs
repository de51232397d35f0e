//! Benchmarks host overhead. Three hosts run in one process, each with a consensus log on its own
//! journal. Clients propose entries to the leader and wait for each to commit.
//!
//! `cargo bench -p quorate-runtime-tokio --bench replication [-- DIRECTORY [THREADS]]` prints, for
//! each number of clients, entries per second, CPU time per entry (all three hosts and the clients
//! combined), and client latency. Each host has its own runtime with `THREADS` worker threads. The
//! measurement covers all the work of a cluster node except the registry: TLS over loopback,
//! `fdatasync`, and the replies.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use bytes::Bytes;
use quorate_core::log::{Command, Event, Log, Members, Message, Payload, Record, Timing};
use quorate_core::machine::NodeId;
use quorate_runtime_tokio::disk::journal::Journal;
use quorate_runtime_tokio::disk::storage::Storage;
use quorate_runtime_tokio::host::delegate::{Actions, Delegate};
use quorate_runtime_tokio::host::{self, Running, Settings, Setup};
use quorate_runtime_tokio::net::TokioNet;
use quorate_runtime_tokio::net::frame::{Codec, Lane, WireError};
use quorate_runtime_tokio::net::shared_listener::Rooms;
use quorate_runtime_tokio::net::tls::Identity;
use tokio::runtime::Runtime;
use tokio::sync::oneshot;

const ENTRY_BYTES: usize = 256;
const CLIENTS: [usize; 4] = [1, 16, 64, 256];
const RUN: Duration = Duration::from_secs(3);

#[derive(Clone, Copy, Debug)]
struct Postcard;

impl Codec<Log> for Postcard {
    fn encode_message(&self, message: &Message, out: &mut Vec<u8>) {
        postcard::to_extend(message, out).expect("serializing into a Vec cannot fail");
    }
    fn decode_message(&self, bytes: Bytes) -> Result<Message, WireError> {
        postcard::from_bytes(&bytes).map_err(|error| WireError(error.to_string()))
    }
    fn encode_record(&self, record: &Record, out: &mut Vec<u8>) {
        postcard::to_extend(record, out).expect("serializing into a Vec cannot fail");
    }
    fn decode_record(&self, _: Lane, bytes: Bytes) -> Result<Record, WireError> {
        postcard::from_bytes(&bytes).map_err(|error| WireError(error.to_string()))
    }
    fn record_lane(&self, _: &Record) -> Lane {
        Lane::Journal
    }
    fn message_lane(&self, _: &Message) -> Lane {
        Lane::Journal
    }
    fn event_lane(&self, _: &Event) -> Lane {
        Lane::Journal
    }
}

/// Batches the proposals of one event-loop iteration, and replies to each client when its entry
/// commits.
#[derive(Debug, Default)]
struct Clients {
    gathered: (Vec<Bytes>, Vec<oneshot::Sender<()>>),
    proposed: BTreeMap<u64, Vec<oneshot::Sender<()>>>,
    waiting: BTreeMap<u64, oneshot::Sender<()>>,
    ticket: u64,
    applied: u64,
    leads: Arc<Mutex<Option<NodeId>>>,
    me: Option<NodeId>,
}

impl Delegate for Clients {
    type Machine = Log;

    fn event(&mut self, event: Event, actions: &mut Actions<'_, Log>) {
        match event {
            Event::Leading(_) => *self.leads.lock().expect("the mutex is poisoned") = self.me,
            Event::Proposed { ticket, first } => {
                let answers = self.proposed.remove(&ticket).unwrap_or_default();
                self.waiting.extend((first.index..).zip(answers));
            }
            Event::Committed { from, entries } => {
                for (index, entry) in (from..).zip(&entries) {
                    let data = matches!(entry.payload, Payload::Data(_));
                    if let Some(answer) = self.waiting.remove(&index).filter(|_| data) {
                        let _ = answer.send(());
                    }
                    self.applied = index;
                }
                if self.applied % 4096 < 64 {
                    let (index, data) = (self.applied, Bytes::new());
                    actions.command(Command::Compact { index, data });
                }
            }
            _ => {}
        }
    }

    fn turned(&mut self, actions: &mut Actions<'_, Log>) {
        let (data, answers) = std::mem::take(&mut self.gathered);
        if !data.is_empty() {
            self.ticket += 1;
            self.proposed.insert(self.ticket, answers);
            actions.command(Command::Propose { ticket: self.ticket, data });
        }
    }
}

fn main() {
    let mut args = std::env::args().skip(1).filter(|arg| !arg.starts_with("--"));
    let parent = args.next().map_or_else(std::env::temp_dir, Into::into);
    let threads: usize =
        args.next().map_or(2, |arg| arg.parse().expect("THREADS must be a number"));
    let dir = tempfile::tempdir_in(parent).expect("failed to create a temporary directory");
    let runtime = || {
        let mut builder = tokio::runtime::Builder::new_multi_thread();
        builder.worker_threads(threads).enable_all().build().expect("a runtime")
    };
    let hosts = [runtime(), runtime(), runtime()];
    runtime().block_on(run(dir.path(), &hosts));
}

async fn run(dir: &Path, runtimes: &[Runtime; 3]) {
    let leads = Arc::new(Mutex::new(None));
    let mut hosts = Vec::new();
    for n in 0..3u8 {
        let (dir, leads) = (dir.join(n.to_string()), Arc::clone(&leads));
        let host = runtimes[n as usize].spawn(async move { start(&dir, n, leads).await });
        hosts.push(host.await.expect("failed to start the host"));
    }
    let addrs: Vec<_> =
        hosts.iter().map(|host| host.local_addr().expect("listens").to_owned()).collect();
    let ids: Vec<_> = (0..3).map(|n| identity(n).id()).collect();
    for (n, host) in hosts.iter().enumerate() {
        let others: Vec<_> = (n + 1..3).map(|m| (addrs[m].clone(), ids[m])).collect();
        let dial = move |_: &mut Clients, actions: &mut Actions<'_, Log>| {
            others.into_iter().for_each(|(addr, id)| actions.dial(addr, Some(id)));
        };
        host.handle().with_delegate(dial).await.expect("runs");
        host.handle().command(Command::Found(Members::of(ids.clone()))).await.expect("runs");
    }
    let leader = loop {
        if let Some(leader) = *leads.lock().expect("the mutex is poisoned") {
            break leader;
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    };
    let leader = &hosts
        [ids.iter().position(|id| *id == leader).expect("the leader should be one of the hosts")];
    println!("clients   entries/s   CPU µs/entry   p50 ms   p99 ms   groups   entries/group");
    for clients in CLIENTS {
        measure(leader, clients).await;
    }
}

async fn measure(leader: &Running<Clients>, clients: usize) {
    let before = leader.handle().metrics().await.expect("runs");
    let (start, cpu) = (Instant::now(), cpu_us());
    let client = || {
        let handle = leader.handle();
        async move {
            let mut waits = Vec::new();
            while start.elapsed() < RUN {
                let (started_at, (sender, receiver)) = (Instant::now(), oneshot::channel());
                let propose = move |delegate: &mut Clients, _: &mut Actions<'_, Log>| {
                    delegate.gathered.0.push(vec![0x5a; ENTRY_BYTES].into());
                    delegate.gathered.1.push(sender);
                };
                handle.with_delegate(propose).await.expect("runs");
                receiver.await.expect("the leader lost its leadership");
                waits.push(started_at.elapsed().as_secs_f64() * 1e3);
            }
            waits
        }
    };
    let tasks: Vec<_> = (0..clients).map(|_| tokio::spawn(client())).collect();
    let mut waits = Vec::new();
    for task in tasks {
        waits.extend(task.await.expect("a client task panicked"));
    }
    let (took, cpu) = (start.elapsed().as_secs_f64(), cpu_us() - cpu);
    waits.sort_by(f64::total_cmp);
    let after = leader.handle().metrics().await.expect("runs");
    let (n, groups) = (waits.len(), after.groups - before.groups);
    println!(
        "{clients:7} {:11.0} {:14.1} {:8.2} {:8.2} {groups:8} {:15.1}",
        n as f64 / took,
        cpu / n as f64,
        waits[n / 2],
        waits[n * 99 / 100],
        n as f64 / groups as f64
    );
}

fn identity(n: u8) -> Identity {
    Identity::from_seed(&[n + 1; 32]).expect("a key")
}

async fn start(dir: &Path, n: u8, leads: Arc<Mutex<Option<NodeId>>>) -> Running<Clients> {
    let identity = identity(n);
    let delegate = Clients { leads, me: Some(identity.id()), ..Clients::default() };
    let setup = Setup {
        machine: Log::new(Timing::default(), 0),
        delegate,
        net: TokioNet,
        rooms: Rooms::default(),
        codec: Postcard,
        identity,
        storage: Storage::open(dir).expect("failed to open the record log"),
        journal: Some(Journal::open(&dir.join("journal")).expect("failed to open the journal")),
        settings: Settings { listen: Some("127.0.0.1:0".into()), ..Settings::default() },
    };
    host::start(setup).await.expect("failed to start the host")
}

/// Returns the CPU time that this process has used, in microseconds.
fn cpu_us() -> f64 {
    quorate_platform::limits::processor_time().expect("a clock").as_secs_f64() * 1e6
}
