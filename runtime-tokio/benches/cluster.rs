//! Benchmarks registry writes and reads on three complete nodes in one process.
//!
//! `cargo bench -p quorate-runtime-tokio --bench cluster [-- DIRECTORY]` prints, for each number of
//! clients, durable writes and linearizable reads per second, CPU time per operation (all three
//! nodes and the clients combined), and client latency. Each node has its own runtime and
//! communicates over loopback, like a separate process. The clients are spread over all three
//! nodes, so two thirds of their requests are forwarded to the leader. Clients call the library
//! directly, with no socket between them and their node.

use std::path::Path;
use std::time::{Duration, Instant};

use quorate_runtime_tokio::node::cluster::{Cluster, MemberRole, Read, WriteOptions};
use quorate_runtime_tokio::node::data_dir::DataDir;
use quorate_runtime_tokio::node::{Node, Options, RunningNode};
use tokio::runtime::Runtime;

const VALUE_BYTES: usize = 256;
const KEYS: usize = 10_000;
const CLIENTS: [usize; 3] = [1, 16, 256];
const RUN: Duration = Duration::from_secs(4);

fn main() {
    let mut args = std::env::args().skip(1).filter(|arg| !arg.starts_with("--"));
    let parent = args.next().map_or_else(std::env::temp_dir, Into::into);
    let dir = tempfile::tempdir_in(parent).expect("failed to create a temporary directory");
    let runtime = || {
        let mut builder = tokio::runtime::Builder::new_multi_thread();
        builder.worker_threads(2).enable_all().build().expect("a runtime")
    };
    let runtimes = [runtime(), runtime(), runtime()];
    runtime().block_on(run(dir.path(), &runtimes));
}

async fn run(dir: &Path, runtimes: &[Runtime; 3]) {
    let mut nodes: Vec<(Node, RunningNode)> = Vec::new();
    for (n, runtime) in runtimes.iter().enumerate() {
        let dir = dir.join(n.to_string());
        let start = async move {
            let data = DataDir::open(&dir, true).expect("failed to open the data directory");
            Node::start(data, Options::listening("127.0.0.1:0"))
                .await
                .expect("failed to start the node")
        };
        nodes.push(runtime.spawn(start).await.expect("failed to start the node"));
    }
    let first = &nodes[0].0;
    for (node, _) in &nodes[1..] {
        let ticket = first.invite(node.id()).await.expect("invites");
        node.join(ticket).await.expect("joins");
    }
    let clusters: Vec<_> = nodes.iter().map(|(node, _)| node.cluster()).collect();
    clusters[0].init().await.expect("failed to create the cluster");
    for (node, _) in &nodes[1..] {
        clusters[0].add(node.id(), MemberRole::Voter).await.expect("failed to add the member");
    }
    println!("clients   op         ops/s     CPU µs/op   p50 ms   p99 ms");
    for clients in CLIENTS {
        measure("writes", &clusters, clients, |cluster, n| async move {
            let key = format!("key {}", n % KEYS);
            cluster
                .put(key, vec![0x5a; VALUE_BYTES], WriteOptions::default())
                .await
                .expect("the write failed");
        })
        .await;
    }
    for clients in CLIENTS {
        measure("reads", &clusters, clients, |cluster, n| async move {
            let key = format!("key {}", n % KEYS);
            cluster.get(key, Read::Linearizable).await.expect("the read failed");
        })
        .await;
    }
}

async fn measure<F: Future<Output = ()> + Send + 'static>(
    what: &str,
    clusters: &[Cluster],
    clients: usize,
    act: impl Fn(Cluster, usize) -> F + Copy + Send + 'static,
) {
    let (start, cpu) = (Instant::now(), cpu_us());
    let client = |client: usize| {
        let cluster = clusters[client % clusters.len()].clone();
        async move {
            let (mut waits, mut n) = (Vec::new(), client * 7_919);
            while start.elapsed() < RUN {
                let started_at = Instant::now();
                act(cluster.clone(), n).await;
                waits.push(started_at.elapsed().as_secs_f64() * 1e3);
                n += 1;
            }
            waits
        }
    };
    let tasks: Vec<_> = (0..clients).map(|n| tokio::spawn(client(n))).collect();
    let mut waits = Vec::new();
    for task in tasks {
        waits.extend(task.await.expect("a client task panicked"));
    }
    let (took, cpu) = (start.elapsed().as_secs_f64(), cpu_us() - cpu);
    waits.sort_by(f64::total_cmp);
    let n = waits.len();
    println!(
        "{clients:7}   {what:6} {:9.0} {:13.1} {:8.2} {:8.2}",
        n as f64 / took,
        cpu / n as f64,
        waits[n / 2],
        waits[n * 99 / 100],
    );
}

/// Returns the CPU time that this process has used, in microseconds.
fn cpu_us() -> f64 {
    quorate_platform::limits::processor_time().expect("a clock").as_secs_f64() * 1e6
}
