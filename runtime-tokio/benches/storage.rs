//! Compares durable inserts through `Storage` (without its WAL) with raw redb, using the same keys
//! in the same run.
//!
//! `cargo bench -p quorate-runtime-tokio --bench storage [-- DIRECTORY]` prints, for each batch
//! size, the median wall-clock and CPU time per record over all rounds, and the ratio of the two
//! rates. The two variants alternate in going first, so that background load on the machine affects
//! both.

use std::path::Path;
use std::time::Instant;

use bytes::Bytes;
use quorate_runtime_tokio::disk::storage::Storage;
use redb::backends::FileBackend;
use redb::{Database, TableDefinition};

const RECORD_BYTES: usize = 340;
const ROUNDS: usize = 15;
const CACHE_BYTES: usize = 64 << 20;
const LOG: TableDefinition<'_, u64, &[u8]> = TableDefinition::new("log");

/// Benchmark cases, as (records per commit, commits per round).
const CASES: [(u64, u64); 3] = [(1, 200), (64, 60), (1000, 8)];

fn main() {
    let mut args = std::env::args().skip(1).filter(|arg| !arg.starts_with("--"));
    let parent = args.next_back().map_or_else(std::env::temp_dir, Into::into);
    println!("{RECORD_BYTES}-byte records in {}, medians of {ROUNDS} rounds", parent.display());
    println!("batch   raw wall  ours wall  ratio    raw CPU   ours CPU  ratio   (µs per record)");
    for (batch, commits) in CASES {
        let dir = tempfile::tempdir_in(&parent).expect("failed to create a temporary directory");
        case(dir.path(), batch, commits);
    }
}

fn case(dir: &Path, batch: u64, commits: u64) {
    let raw = Database::create(dir.join("raw.redb")).expect("failed to open raw redb");
    let storage = Storage::open_on(dir, CACHE_BYTES, |file| Ok(FileBackend::new(file)));
    let storage = storage.expect("failed to open the storage");
    let body = Bytes::from(vec![0x5a; RECORD_BYTES]);
    let mut samples: [Vec<f64>; 4] = Default::default();
    for round in 0..ROUNDS as u64 {
        let positions = |commit| {
            let first = (round * commits + commit) * batch;
            first..first + batch
        };
        let mut raw_side = || {
            for commit in 0..commits {
                insert_raw(&raw, positions(commit), &body);
            }
        };
        let mut our_side = || {
            for commit in 0..commits {
                let records: Vec<_> = positions(commit).map(|at| (at, body.clone())).collect();
                storage.append(&records).expect("failed to commit to the storage");
            }
        };
        let records = (batch * commits) as f64;
        let mut sides: [(usize, &mut dyn FnMut()); 2] = [(0, &mut raw_side), (1, &mut our_side)];
        if round % 2 == 1 {
            sides.reverse();
        }
        for (side, run) in sides {
            let (wall, cpu) = (Instant::now(), cpu_us());
            run();
            samples[side].push(wall.elapsed().as_secs_f64() * 1e6 / records);
            samples[2 + side].push((cpu_us() - cpu) / records);
        }
    }
    let [raw_wall, wall, raw_cpu, cpu] = samples.map(median);
    println!(
        "{batch:5} {raw_wall:10.2} {wall:10.2} {:6.2} {raw_cpu:10.2} {cpu:10.2} {:6.2}",
        raw_wall / wall,
        raw_cpu / cpu
    );
}

fn insert_raw(database: &Database, positions: std::ops::Range<u64>, body: &[u8]) {
    let write = database.begin_write().expect("failed to begin a redb transaction");
    let mut log = write.open_table(LOG).expect("failed to open the redb table");
    for position in positions {
        log.insert(position, body).expect("failed to insert into redb");
    }
    drop(log);
    write.commit().expect("failed to commit the redb transaction");
}

/// Returns the CPU time that this thread has used, in microseconds, or NaN if the system does not
/// report it.
fn cpu_us() -> f64 {
    let text = std::fs::read_to_string("/proc/thread-self/schedstat").unwrap_or_default();
    text.split(' ').next().and_then(|ns| ns.parse::<f64>().ok()).unwrap_or(f64::NAN) / 1e3
}

fn median(mut samples: Vec<f64>) -> f64 {
    samples.sort_by(f64::total_cmp);
    samples[samples.len() / 2]
}
