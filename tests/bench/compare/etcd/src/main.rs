//! Compares Quorate's registry with etcd from a client's point of view.
//!
//! Each system runs three local processes with separate directories on one disk, and makes every
//! write durable on a quorum before acknowledging it. Each of `clients` connections sequentially
//! writes 100-byte values to its own keys on the leader. Then the leader is killed with SIGKILL
//! while one client keeps writing to the other nodes. The failover time runs from the kill to the
//! first acknowledged write.
//!
//! etcd is accessed through its HTTP gateway (JSON with base64 keys and values), and Quorate
//! through its control socket (JSON lines on a Unix socket). Both are text protocols, and neither
//! client library is measured. Quorate's peers always use TLS; etcd's use plain TCP.

mod etcd;
mod load;
mod quorate;

use std::io;
use std::time::Duration;

use load::{Load, failover, run};

/// Duration of each load run, in seconds.
const SECONDS: u64 = 8;
/// Numbers of concurrent clients to measure.
const CLIENTS: [usize; 3] = [1, 16, 256];
/// Number of failovers to measure.
const FAILOVERS: usize = 5;

#[tokio::main(flavor = "current_thread")]
async fn main() -> io::Result<()> {
    let only = std::env::args().nth(1);
    let wanted = |name: &str| only.as_deref().is_none_or(|only| only == name);
    println!("                clients   writes/s   p50 ms   p99 ms   servers' CPU s a 10k writes");
    if wanted("quorate") {
        let mut cluster = quorate::Cluster::start().await?;
        report("quorate", &mut cluster).await?;
    }
    if wanted("etcd") {
        let mut cluster = etcd::Cluster::start().await?;
        report("etcd", &mut cluster).await?;
    }
    Ok(())
}

async fn report<C: Cluster>(name: &str, cluster: &mut C) -> io::Result<()> {
    for clients in CLIENTS {
        let leader = cluster.leader().await?;
        let before = cluster.cpu_seconds();
        let Load { writes, took, latencies_us } =
            run::<C>(cluster.endpoint(leader), clients, Duration::from_secs(SECONDS)).await?;
        let cpu = cluster.cpu_seconds() - before;
        let at = |percent: usize| f64::from(latencies_us[(latencies_us.len() - 1) * percent / 100]);
        println!(
            "{name:<16}{clients:>7}{:>11.0}{:>9.2}{:>9.2}{:>12.2}",
            writes as f64 / took.as_secs_f64(),
            at(50) / 1e3,
            at(99) / 1e3,
            cpu / writes as f64 * 1e4,
        );
    }
    let mut times = Vec::new();
    for _ in 0..FAILOVERS {
        times.push(failover(cluster).await?.as_millis());
    }
    times.sort_unstable();
    println!("{name:<16}failover, ms: {times:?}");
    Ok(())
}

/// A cluster of three processes.
pub(crate) trait Cluster {
    /// One client's connection.
    type Client: Client;

    /// Waits for a leader and returns its index.
    async fn leader(&mut self) -> io::Result<usize>;
    /// Returns a node's client address.
    fn endpoint(&self, node: usize) -> String;
    /// Kills a node with SIGKILL.
    fn kill(&mut self, node: usize) -> io::Result<()>;
    /// Restarts a node and waits until it accepts writes.
    async fn restart(&mut self, node: usize) -> io::Result<()>;
    /// Returns the total CPU time of the three processes, in seconds.
    fn cpu_seconds(&self) -> f64;
}

/// A client connection.
pub(crate) trait Client: Sized + 'static {
    /// Connects to `endpoint`.
    async fn connect(endpoint: &str) -> io::Result<Self>;
    /// Writes, and returns once the write is acknowledged.
    async fn put(&mut self, key: &str, value: &[u8]) -> io::Result<()>;
}

/// Returns a process's CPU time in seconds, from `/proc`.
pub(crate) fn cpu_of(pid: Option<u32>) -> f64 {
    let Some(stat) = pid.and_then(|pid| std::fs::read_to_string(format!("/proc/{pid}/stat")).ok())
    else {
        return 0.0;
    };
    let fields = stat.rsplit(')').next().unwrap_or_default().split_whitespace();
    // User and system time, in hundredths of a second.
    fields.skip(11).take(2).filter_map(|field| field.parse::<f64>().ok()).sum::<f64>() / 100.0
}
