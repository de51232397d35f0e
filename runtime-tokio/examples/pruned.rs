//! Measures the benefit of pruning and snapshots: `cargo run --release -p quorate-runtime-tokio
//! --example pruned -- [OVERWRITES] [KEYS]`.
//!
//! One node overwrites the keys repeatedly. A second node joins by replaying the history, both
//! prune, and a third node joins from the snapshot. A fresh store with the same values gives the
//! ideal disk usage for comparison.

use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::{Duration, Instant};

use quorate_core::node::Proposal;
use quorate_core::store::Change;
use quorate_runtime_tokio::node::data_dir::DataDir;
use quorate_runtime_tokio::node::{Node, Options, RunningNode};
use tokio::task::JoinSet;

type Outcome<T> = Result<T, Box<dyn std::error::Error>>;

#[tokio::main]
async fn main() -> Outcome<()> {
    let mut args = std::env::args().skip(1).map(|arg| arg.parse::<u64>());
    let overwrites = args.next().transpose()?.unwrap_or(1_000_000);
    let keys = args.next().transpose()?.unwrap_or(10_000);
    let home = tempfile::tempdir()?;
    let dir = |name: &str| home.path().join(name);

    let (ada, ada_runs) = up(&dir("ada")).await?;
    let begun = Instant::now();
    write(&ada, 0..overwrites, keys).await?;
    println!("{overwrites} overwrites of {keys} keys       {:>9.1?}", begun.elapsed());

    let replaying = join(&ada, &dir("ben")).await?;
    println!("joined by replaying the history     {:>9.1?}", replaying.took);
    let before = bytes(&dir("ada"))?;

    let begun = Instant::now();
    let plan = ada.prune(None, true).await?;
    let proposal = ada.pruned(Duration::from_secs(600)).await?;
    assert_eq!(
        proposal,
        Proposal::Settled,
        "pruning should complete, since all members are online"
    );
    println!(
        "pruned {} of {} entries   {:>9.1?}",
        plan.entries.1 - plan.entries.0,
        plan.entries.1,
        begun.elapsed()
    );

    let begun = Instant::now();
    while bytes(&dir("ada"))? > before / 4 {
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    println!("disk space reclaimed after          {:>9.1?}", begun.elapsed());

    let by_snapshot = join(&ada, &dir("cai")).await?;
    let times = replaying.took.as_secs_f64() / by_snapshot.took.as_secs_f64();
    println!(
        "joined from the snapshot            {:>9.1?}, {times:.0} times as fast",
        by_snapshot.took
    );

    ada_runs.stop().await?;

    let (fresh, fresh_runs) = up(&dir("fresh")).await?;
    write(&fresh, overwrites - keys..overwrites, keys).await?;
    fresh_runs.stop().await?;
    let (after, ideal) = (bytes(&dir("ada"))?, bytes(&dir("fresh"))?);
    println!(
        "on disk {before} bytes before, {after} after, {ideal} in a fresh store: {:.2} times",
        after as f64 / ideal as f64
    );
    Ok(())
}

async fn up(data: &Path) -> Outcome<(Node, RunningNode)> {
    Ok(Node::start(DataDir::open(data, true)?, Options::listening("127.0.0.1:0")).await?)
}

/// Writes one entry per number, with many writes in flight at once.
async fn write(node: &Node, numbers: std::ops::Range<u64>, keys: u64) -> Outcome<()> {
    let mut waiting = JoinSet::new();
    for n in numbers {
        let (key, value) = (format!("key{:06}", n % keys), format!("{n:0100}"));
        let change = Change::Put { key: key.into(), value: value.into() };
        waiting.spawn(node.submit(vec![change]).await?);
        while waiting.len() >= 1_000 {
            waiting.join_next().await.transpose()?.transpose()?;
        }
    }
    while let Some(written) = waiting.join_next().await {
        written??;
    }
    Ok(())
}

struct Joined {
    took: Duration,
    _node: (Node, RunningNode),
}

/// Joins a new node to `host` and measures the time until both have the same digest.
async fn join(host: &Node, data: &Path) -> Outcome<Joined> {
    let (node, running) = up(data).await?;
    let ticket = host.invite(node.id()).await?;
    let digest = host.digest().await?;
    let begun = Instant::now();
    node.join(ticket).await?;
    while node.digest().await? != digest {
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    Ok(Joined { took: begun.elapsed(), _node: (node, running) })
}

/// Returns the disk space allocated to the record log, in bytes.
fn bytes(data: &Path) -> Outcome<u64> {
    let log = std::fs::metadata(data.join(quorate_runtime_tokio::disk::storage::FILE_NAME))?;
    Ok(log.blocks() * 512)
}
