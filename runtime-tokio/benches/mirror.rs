//! Benchmarks a mirror that holds many stores: startup time, the cost of admitting another store,
//! of a lease renewal and of a garbage collection, and read latency during the collection.
//!
//! `cargo bench -p quorate-runtime-tokio --bench mirror [-- STORES ENTRIES]`. Each store has
//! `ENTRIES` entries, which are written to disk in the mirror's layout before measurement starts.

use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use quorate_core::entry::{Draft, Entry, Op};
use quorate_core::hash::Hash;
use quorate_core::hlc::Hlc;
use quorate_core::identity::Identity;
use quorate_core::machine::WallTime;
use quorate_core::mirror::accounting::{Terms, Trust};
use quorate_core::mirror::{Command, Using};
use quorate_core::node::{Body, Record, StoreRecord};
use quorate_core::store::Founding;
use quorate_runtime_tokio::disk::storage::Storage;
use quorate_runtime_tokio::mirror::{Host, Mirror, RunningMirror, reconciler};
use quorate_runtime_tokio::net::frame::Codec;
use quorate_runtime_tokio::node::data_dir::DataDir;
use quorate_runtime_tokio::node::{Node, NodeCodec, Options, RunningNode};

/// Number of owners that the mirror admits, one at a time.
const NEWCOMERS: usize = 20;
/// Number of garbage collections. Each removes a fraction of the stored data. They alternate with
/// idle periods, so that background load on the machine affects both measurements.
const COLLECTIONS: usize = 8;
const PART: u64 = 20;
/// Number of reads between two checks for the end of a collection.
const READS: usize = 200;
const IDLE_READS: usize = 5_000;
const SETTLE: Duration = Duration::from_secs(5);
const TIMEOUT: Duration = Duration::from_secs(600);

/// A node together with its mirroring component.
struct Party {
    node: Node,
    mirror: Mirror,
    running: (RunningNode, RunningMirror),
}

#[tokio::main]
async fn main() {
    let mut args = std::env::args().skip(1).filter_map(|arg| arg.parse::<usize>().ok());
    let (stores, entries) = (args.next().unwrap_or(1_000), args.next().unwrap_or(1_000));
    let home = tempfile::tempdir().expect("failed to create a temporary directory");
    let data = home.path().join("mirror");
    drop(DataDir::open(&data, true).expect("failed to create the node"));
    (0..stores).for_each(|n| put_store(&data.join(reconciler::DIR), n, entries));
    println!("{stores} stores of {entries} entries each");

    // The first start adds the stores to the accounting.
    stop(start_mirror(&data, stores).await).await;
    let mirror = start_mirror(&data, stores).await;

    let mut admissions = Vec::new();
    let mut renewals = Vec::new();
    for n in 0..NEWCOMERS {
        let owner = start(&home.path().join(format!("owner{n}")), None).await;
        let trust = Some(Trust { quota_bytes: Some(10_000_000) });
        let trusted = Command::Trust { node: owner.node.id(), trust };
        mirror.mirror.command(trusted).await.expect("the mirror has stopped");
        let id = mirror.node.id();
        let address = mirror.node.address().expect("the node is not listening").to_owned();
        let using = Using { mirror: id, address, token: None, priority: 0, leaving: false };
        admissions.push(time_to_receipt(&owner, Command::Use(Box::new(using))).await);
        renewals.push(time_to_receipt(&owner, Command::Renew(None)).await);
        stop(owner).await;
    }
    println!("admission, link and receipt included: {:.2?}", median(admissions));
    println!("renewal, receipt included: {:.2?}", median(renewals));

    let (mut calm, mut busy) = (Vec::new(), Vec::new());
    let mut collections = Vec::new();
    for _ in 0..COLLECTIONS {
        read(&mirror.node, IDLE_READS, &mut calm).await;
        let before = store_count(&data);
        let (took, evicted) = collect(&mirror).await;
        collections.push(took);
        let left = before.saturating_sub(evicted);
        while store_count(&data) > left {
            read(&mirror.node, READS, &mut busy).await;
        }
    }
    println!(
        "collection of 1/{PART} of the data, planned and persisted: {:.2?}",
        median(collections)
    );
    println!(
        "reads of the node's own store, p99: {:.2?} when idle; {:.2?} during a collection, over {} reads",
        p99(&mut calm),
        p99(&mut busy),
        busy.len()
    );
    stop(mirror).await;
}

/// Starts the mirror, and reports the time until it has accounted for all stores, and its memory.
async fn start_mirror(data: &Path, stores: usize) -> Party {
    let started_at = Instant::now();
    let mirror = start(data, Some(Terms::default())).await;
    let has_all = move |machine: &quorate_core::mirror::Mirror| {
        machine.accounting().filter(|accounting| accounting.stores().count() == stores).map(drop)
    };
    let found = mirror.mirror.until(TIMEOUT, has_all).await.expect("the mirror has stopped");
    assert!(found.is_some(), "the mirror did not find its stores");
    let took = started_at.elapsed();
    tokio::time::sleep(SETTLE).await;
    println!("start: {took:.2?}; memory {SETTLE:?} later: {} MB", resident_kb() / 1_000);
    mirror
}

/// Collects a fraction of the stored data. Returns how long the decision took and how many stores
/// it removes.
async fn collect(mirror: &Party) -> (Duration, usize) {
    let staying = |machine: &quorate_core::mirror::Mirror| {
        let accounting = machine.accounting().expect("a mirror");
        let low_bytes = accounting.staying_bytes() / PART * (PART - 1);
        (low_bytes, accounting.plan(low_bytes).len())
    };
    let (low_bytes, evicted) = mirror.mirror.look(staying).await.expect("the mirror has stopped");
    let started_at = Instant::now();
    mirror.mirror.command(Command::Collect { low_bytes }).await.expect("the mirror has stopped");
    mirror.mirror.look(|_| ()).await.expect("the mirror has stopped");
    (started_at.elapsed(), evicted)
}

async fn start(data: &Path, terms: Option<Terms>) -> Party {
    let opened = DataDir::open(data, true).expect("failed to open the data directory");
    let (seed, options) = (opened.seed, Options::listening("127.0.0.1:0"));
    let rooms = options.rooms.clone();
    let (node, running) = Node::start(opened, options).await.expect("failed to start the node");
    node.put(b"key", b"value").await.expect("the write failed");
    let host = Host { node: node.clone(), data, seed, rooms };
    let (mirror, mirroring) = Mirror::start(terms, host).await.expect("failed to start mirroring");
    Party { node, mirror, running: (running, mirroring) }
}

async fn stop(party: Party) {
    let (node, mirroring) = party.running;
    mirroring.stop().await.expect("failed to shut down cleanly");
    node.stop().await.expect("failed to shut down cleanly");
}

/// Sends `command` to the owner and returns the time until the mirror's receipt arrives.
async fn time_to_receipt(owner: &Party, command: Command) -> Duration {
    let receipt = |machine: &quorate_core::mirror::Mirror| {
        machine.sides().find_map(|side| Some(side.receipt.as_ref()?.serial))
    };
    let before = owner.mirror.look(receipt).await.expect("the owner has stopped");
    let started_at = Instant::now();
    owner.mirror.command(command).await.expect("the owner has stopped");
    let new = move |machine: &quorate_core::mirror::Mirror| {
        receipt(machine).filter(|serial| Some(*serial) != before)
    };
    let answered = owner.mirror.until(TIMEOUT, new).await.expect("the owner has stopped");
    assert!(answered.is_some(), "the mirror did not respond");
    started_at.elapsed()
}

async fn read(node: &Node, count: usize, times: &mut Vec<Duration>) {
    for _ in 0..count {
        let started_at = Instant::now();
        node.get(b"key").await.expect("the read failed");
        times.push(started_at.elapsed());
    }
}

/// Returns the 99th percentile of `times`.
fn p99(times: &mut [Duration]) -> Duration {
    times.sort_unstable();
    times[times.len() * 99 / 100]
}

fn median(mut times: Vec<Duration>) -> Duration {
    times.sort_unstable();
    times[times.len() / 2]
}

/// Writes a store to disk in the mirror's layout.
fn put_store(dir: &Path, n: usize, entries: usize) {
    let mut seed = [3; 32];
    seed[..8].copy_from_slice(&(n as u64).to_le_bytes());
    let identity = Identity::from_seed(seed);
    let founding = Founding { founder: identity.id(), nonce: [0; 16] };
    let store = founding.store();
    let store_dir = dir.join(store.to_string());
    fs::create_dir_all(&store_dir).expect("a folder");
    let bytes = postcard::to_vec(&founding).expect("serialization failed");
    fs::write(store_dir.join("founding"), bytes).expect("a file");
    let mut prev = Hash::ZERO;
    let bodies = (1..=entries as u64).map(|seq| {
        let (key, value) = (seq.to_be_bytes(), [7; 100]);
        let ops = [Op::Put { key: &key, value: &value }];
        let (parents, hlc) = (Vec::new(), Hlc::at(WallTime(1_700_000_000_000 + seq)));
        let draft = Draft { store, seq, prev, parents, hlc, ops: &ops };
        let entry =
            Entry::sign(&identity, draft).expect("the entry should be within the size limit");
        prev = entry.hash();
        Body::Entry(entry.bytes().clone())
    });
    let first = Body::Founding { founding, contacts: Vec::new() };
    let records = std::iter::once(first).chain(bodies).zip(0..).map(|(body, position)| {
        let record =
            Record::Store(StoreRecord { position, wall: WallTime(1_800_000_000_000), body });
        let mut bytes = Vec::new();
        NodeCodec.encode_record(&record, &mut bytes);
        (position, bytes.into())
    });
    let records: Vec<_> = records.collect();
    Storage::open(&store_dir)
        .expect("failed to open the record log")
        .append(&records)
        .expect("failed to append the records");
}

/// Returns the number of stores on the mirror's disk, without the retired ones.
fn store_count(data: &Path) -> usize {
    let all = fs::read_dir(data.join(reconciler::DIR)).expect("the mirror has a directory");
    all.flatten().filter(|entry| entry.path().extension().is_none()).count()
}

fn resident_kb() -> u64 {
    quorate_platform::limits::resident_bytes().expect("Linux") / 1024
}
