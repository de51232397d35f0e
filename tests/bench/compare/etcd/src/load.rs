//! Client workloads.

use std::io;
use std::time::{Duration, Instant};

use tokio::task::LocalSet;
use tokio::time::{sleep, timeout};

use crate::{Client, Cluster};

/// The value of every write.
const VALUE: [u8; 100] = [b'v'; 100];
/// Number of keys per client.
const KEYS: u64 = 1_000;
/// Request timeout during a failover, after which the client tries another node.
const PATIENCE: Duration = Duration::from_millis(50);

/// The result of a load run.
pub(crate) struct Load {
    pub(crate) writes: usize,
    pub(crate) took: Duration,
    /// Latencies in microseconds, sorted.
    pub(crate) latencies_us: Vec<u32>,
}

/// Writes to `endpoint` from `clients` connections for the duration `time`.
pub(crate) async fn run<C: Cluster>(
    endpoint: String,
    clients: usize,
    time: Duration,
) -> io::Result<Load> {
    let set = LocalSet::new();
    let begun = Instant::now();
    let tasks: Vec<_> = (0..clients)
        .map(|client| set.spawn_local(write_for::<C::Client>(endpoint.clone(), client, time)))
        .collect();
    set.await;
    let took = begun.elapsed();
    let mut latencies_us = Vec::new();
    for task in tasks {
        latencies_us.extend(task.await??);
    }
    latencies_us.sort_unstable();
    Ok(Load { writes: latencies_us.len(), took, latencies_us })
}

async fn write_for<K: Client>(
    endpoint: String,
    client: usize,
    time: Duration,
) -> io::Result<Vec<u32>> {
    let mut connection = K::connect(&endpoint).await?;
    let (begun, mut latencies) = (Instant::now(), Vec::new());
    for n in 0u64.. {
        let sent = Instant::now();
        if sent - begun >= time {
            break;
        }
        connection.put(&format!("bench/{client}/{}", n % KEYS), &VALUE).await?;
        latencies.push(sent.elapsed().as_micros() as u32);
    }
    Ok(latencies)
}

/// Returns the time from killing the leader to the first acknowledged write.
pub(crate) async fn failover<C: Cluster>(cluster: &mut C) -> io::Result<Duration> {
    let leader = cluster.leader().await?;
    let others: Vec<String> =
        (0..3).filter(|node| *node != leader).map(|node| cluster.endpoint(node)).collect();
    cluster.kill(leader)?;
    let killed = Instant::now();
    let mut connections: [Option<C::Client>; 2] = [None, None];
    let took = 'trying: loop {
        for (endpoint, connection) in others.iter().zip(&mut connections) {
            let mut open = match connection.take() {
                Some(open) => open,
                None => C::Client::connect(endpoint).await?,
            };
            if let Ok(Ok(())) = timeout(PATIENCE, open.put("bench/failover", &VALUE)).await {
                break 'trying killed.elapsed();
            }
            // Drop the connection, so that a late response is not mistaken for the next one.
        }
        sleep(Duration::from_millis(1)).await;
    };
    cluster.restart(leader).await?;
    Ok(took)
}
