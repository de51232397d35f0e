//! Benchmarks the latency of durable store writes, with and without the record log's WAL, for
//! several numbers of clients. Each client writes sequentially.
//!
//! `cargo bench -p quorate-runtime-tokio --bench writes [-- DIRECTORY]`. The two variants alternate
//! in going first, so that background load on the machine affects both.

use std::path::Path;
use std::time::{Duration, Instant};

use quorate_runtime_tokio::disk::storage::Storage;
use quorate_runtime_tokio::node::data_dir::DataDir;
use quorate_runtime_tokio::node::{Node, Options};
use redb::backends::FileBackend;

const CLIENTS: [usize; 3] = [1, 16, 256];
const ROUNDS: usize = 6;
const ROUND: Duration = Duration::from_secs(2);
const CACHE_BYTES: usize = 64 << 20;

/// Accumulated measurements of one variant over all rounds.
#[derive(Default)]
struct Side {
    times: Vec<Duration>,
    ran: Duration,
    cpu: f64,
}

#[tokio::main]
async fn main() {
    let mut args = std::env::args().skip(1).filter(|arg| !arg.starts_with("--"));
    let parent = args.next_back().map_or_else(std::env::temp_dir, Into::into);
    println!("values of 100 bytes in {}, {ROUNDS} rounds of {ROUND:?}", parent.display());
    println!("clients  write-ahead    writes/s    p50 ms    p99 ms  p99.9 ms  CPU µs/write");
    for clients in CLIENTS {
        let mut sides = [Side::default(), Side::default()];
        for round in 0..2 * ROUNDS {
            let ahead = (round / 2 + round) % 2;
            let dir =
                tempfile::tempdir_in(&parent).expect("failed to create a temporary directory");
            run(dir.path(), ahead == 1, clients, &mut sides[ahead]).await;
        }
        for (ahead, mut side) in ["no", "yes"].into_iter().zip(sides) {
            side.times.sort_unstable();
            let count = side.times.len();
            let at = |part: f64| side.times[(count as f64 * part) as usize].as_secs_f64() * 1e3;
            println!(
                "{clients:7} {ahead:>12} {:11.0} {:9.2} {:9.2} {:9.2} {:11.0}",
                count as f64 / side.ran.as_secs_f64(),
                at(0.5),
                at(0.99),
                at(0.999),
                side.cpu * 1e6 / count as f64,
            );
        }
    }
}

async fn run(dir: &Path, ahead: bool, clients: usize, side: &mut Side) {
    let mut data = DataDir::open(dir, true).expect("failed to create the node");
    if !ahead {
        // A record log opened on a custom backend has no WAL.
        let other = dir.join("plain");
        data.storage = Storage::open_on(&other, CACHE_BYTES, |file| Ok(FileBackend::new(file)))
            .expect("failed to open the record log");
    }
    let (node, running) =
        Node::start(data, Options::offline()).await.expect("failed to start the node");
    // Warm up: the first writes are not representative of the steady state.
    for n in 0..100u64 {
        node.put(&n.to_be_bytes(), b"first").await.expect("the write failed");
    }
    let (started_at, cpu) = (Instant::now(), cpu_seconds());
    let writers = (0..clients as u64).map(|client| {
        let node = node.clone();
        tokio::spawn(async move {
            let mut times = Vec::new();
            for n in 0u64.. {
                let at = Instant::now();
                if at - started_at >= ROUND {
                    break;
                }
                let key = [client.to_be_bytes(), n.to_be_bytes()].concat();
                node.put(&key, &[7; 100]).await.expect("the write failed");
                times.push(at.elapsed());
            }
            times
        })
    });
    for writer in writers.collect::<Vec<_>>() {
        side.times.extend(writer.await.expect("a client task panicked"));
    }
    side.ran += started_at.elapsed();
    side.cpu += cpu_seconds() - cpu;
    running.stop().await.expect("failed to shut down cleanly");
}

/// Returns the CPU time that this process has used, in seconds.
fn cpu_seconds() -> f64 {
    quorate_platform::limits::processor_time().expect("a clock").as_secs_f64()
}
