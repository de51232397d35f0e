//! Keeps a backup of something that has no primary to ship it: the cluster's own state, or the data of an
//! application that is not running.
//!
//! Every backup is whole, and nothing is queued. So one backup catches up with an outage of any length.

use alloc::format;
use alloc::string::String;
use core::fmt::Display;

use quorate_apps::record::{APPS, Key, NODES};
use quorate_apps::values::Name;
use quorate_cluster::client::{ClusterError, Connection};
use quorate_cluster::cluster::Read;
use quorate_cluster::registry::Item;

use super::coverage::Progress;
use crate::keys::Keys;
use crate::secrets;

/// Interval at which urgent changes are looked for.
const TICK_MS: u64 = 2_000;
/// The same for gradual changes, which cost more to find.
const SCAN_MS: u64 = 10_000;
/// The shortest time between a backup and the next one for gradual changes.
const PACE_MS: u64 = 60_000;
/// The same if it is unknown whether anything has changed.
const BLIND_PACE_MS: u64 = 180_000;
/// Interval between checks that the location still has the backup.
const VERIFY_MS: u64 = 30_000;
/// The shortest pause after a failure.
const RETRY_MS: u64 = 10_000;

/// A hash that changes with some state.
pub type Version = [u8; 32];

/// What is backed up, with its location.
pub trait Source {
    /// Why a step has failed.
    type Error: Display;
    /// Identifies a stored backup.
    type Receipt;

    /// Reads a clock that never goes back.
    fn monotonic_ms(&self) -> u64;
    /// Returns the Unix time.
    fn wall_ms(&self) -> u64;
    /// Waits for `ms` milliseconds.
    async fn sleep(&self, ms: u64);
    /// Passes the progress on to the other nodes.
    fn publish(&self, progress: Progress);

    /// Returns the version of what must be backed up within seconds.
    async fn urgent(&self) -> Result<Version, ClusterError>;
    /// Returns the version of the rest, if that can be known.
    async fn gradual(&self) -> Option<Version>;
    /// Stores a backup. Also returns what it lacks, if it is incomplete.
    async fn store(&self) -> Result<(Self::Receipt, Option<String>), Self::Error>;
    /// Applies the retention policy. Returns a warning if that fails.
    async fn prune(&self, backup: &Self::Receipt) -> Option<String>;
    /// Returns whether the backup is intact, and this mesh has stored none after it.
    async fn is_latest(&self, backup: &Self::Receipt) -> Result<bool, Self::Error>;
}

/// The latest complete backup.
struct Saved<S: Source> {
    receipt: S::Receipt,
    urgent: Version,
    gradual: Option<Version>,
    progress: Progress,
    scanned_ms: u64,
    verified_ms: u64,
    /// When a gradual change may cause the next one.
    next_ms: u64,
}

struct Failed {
    why: String,
    pause_ms: u64,
}

/// Stores a backup at once, and another after each change. Returns some time after a failure, so that
/// another node can try, which may reach the location or have what this one lacks.
pub async fn follow<S: Source>(source: &S) {
    let mut saved = None;
    loop {
        let began_ms = source.monotonic_ms();
        if let Err(Failed { why, pause_ms }) = step(source, &mut saved).await {
            let current_ms = saved.and_then(|it| it.progress.current_ms);
            source.publish(Progress { current_ms, error: Some(why) });
            return source.sleep(pause_ms.max(source.monotonic_ms() - began_ms)).await;
        }
        source.sleep(TICK_MS).await;
    }
}

async fn step<S: Source>(source: &S, saved: &mut Option<Saved<S>>) -> Result<(), Failed> {
    let (at_ms, now_ms) = (source.wall_ms(), source.monotonic_ms());
    // An election is no fault of the location. If it lasts, the backup shows as behind.
    let Ok(urgent) = source.urgent().await else { return Ok(()) };
    let Some(last) = saved.as_mut().filter(|it| it.urgent == urgent) else {
        *saved = Some(save(source, urgent, at_ms).await?);
        return Ok(());
    };
    if now_ms < last.scanned_ms + SCAN_MS {
        return Ok(());
    }

    last.scanned_ms = now_ms;
    let is_unchanged = last.gradual.is_some() && source.gradual().await == last.gradual;
    let is_due = !is_unchanged && now_ms >= last.next_ms;
    if is_due || !last.verify(source, now_ms).await? {
        *saved = Some(save(source, urgent, at_ms).await?);
    } else if is_unchanged {
        last.progress.current_ms = Some(at_ms);
        source.publish(last.progress.clone());
    }
    Ok(())
}

/// `urgent` was read after the time `at_ms`.
async fn save<S: Source>(source: &S, urgent: Version, at_ms: u64) -> Result<Saved<S>, Failed> {
    // The versions are read first, so that a change which the backup misses counts as one.
    let gradual = source.gradual().await;
    let began_ms = source.monotonic_ms();
    let (receipt, missing) = source.store().await.map_err(failed)?;
    bug!(version_is_read_after_the_backup => let urgent = source.urgent().await.unwrap_or(urgent));
    if let Some(why) = missing {
        source.prune(&receipt).await;
        return Err(Failed { why, pause_ms: PACE_MS });
    }

    let mut progress = Progress { current_ms: Some(at_ms), error: None };
    source.publish(progress.clone());
    progress.error = source.prune(&receipt).await;
    source.publish(progress.clone());

    // Gradual changes take at most half of the time.
    let now_ms = source.monotonic_ms();
    let pace_ms = if gradual.is_some() { PACE_MS } else { BLIND_PACE_MS };
    let next_ms = now_ms + pace_ms.max(now_ms - began_ms);
    Ok(Saved {
        receipt,
        urgent,
        gradual,
        progress,
        scanned_ms: now_ms,
        verified_ms: now_ms,
        next_ms,
    })
}

fn failed(error: impl Display) -> Failed {
    Failed { why: format!("{error}"), pause_ms: RETRY_MS }
}

impl<S: Source> Saved<S> {
    /// Returns `false` if the location was emptied, or if a node that was paused has since stored older
    /// data, which a restore would take for the latest.
    async fn verify(&mut self, source: &S, now_ms: u64) -> Result<bool, Failed> {
        if now_ms < self.verified_ms + VERIFY_MS {
            return Ok(true);
        }
        self.verified_ms = now_ms;
        bug!(late_backup_stays_the_latest => return Ok(true));
        let is_latest = source.is_latest(&self.receipt).await.map_err(failed)?;
        if is_latest && self.progress.error.is_some() {
            self.progress.error = source.prune(&self.receipt).await;
        }
        Ok(is_latest)
    }
}

/// Returns the version of the definitions, the nodes' labels and the secrets.
pub async fn definitions(cluster: &impl Connection) -> Result<Version, ClusterError> {
    let mut all = cluster.list_keys(APPS, Read::Linearizable).await?.1;
    all.extend(cluster.list_keys(NODES, Read::Linearizable).await?.1);
    all.retain(|it| matches!(Key::read(&it.key), Some(Key::App(_) | Key::Card(_))));
    all.extend(cluster.list_keys(secrets::VALUES, Read::Linearizable).await?.1);
    Ok(version(all.into_iter()))
}

/// Returns the version of a stopped application's data. A start or a restore rewrites one of these records.
pub async fn stopped_data(cluster: &impl Connection, name: &Name) -> Result<Version, ClusterError> {
    let (_, all) = cluster.list_keys(&Key::App(name.clone()).text(), Read::Linearizable).await?;
    let is_own = |item: &Item| matches!(Key::read(&item.key), Some(Key::App(of) | Key::Database(of, _)) if of == *name);
    Ok(version(all.into_iter().filter(is_own)))
}

/// Returns the version of the users' keys in the registry, and of `stores`, which describes those.
/// Quorate's own keys do not count, because some change all the time.
pub fn contents(registry: impl Iterator<Item = Item>, stores: &[u8]) -> Version {
    let lasting = registry.filter(|it| it.lease.is_none() && !it.key.starts_with(b".quorate/"));
    *blake3::keyed_hash(&version(lasting), stores).as_bytes()
}

fn version(items: impl Iterator<Item = Item>) -> Version {
    // Revisions only grow, so a write adds a new one, and a deletion takes one away.
    let mut hasher = blake3::Hasher::new();
    for item in items {
        hasher.update(&item.key).update(&item.mod_revision.to_le_bytes());
    }
    *hasher.finalize().as_bytes()
}
