//! Continuous shipping: a primary takes snapshots of its application, and appends the changed pages
//! to the latest one.
//!
//! [`take_snapshots`] and [`ship_increments`] run side by side. Neither waits for the other, and no
//! commit waits for them.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::fmt::Display;
use core::mem;
use core::ops::DerefMut;

use bytes::Bytes;
use quorate_apps::definition::snapshots::{ChainSize, MAX_INCREMENT_BYTES, Snapshots};
use quorate_apps::values::Name;
use quorate_apps::zone::proof::Positions;

/// Interval at which each loop looks for work.
const TICK_MS: u64 = 1_000;
/// Maximum delay before a failed snapshot is retried.
const RETRY_MS: u64 = 30_000;
/// Maximum interval between checks that the location still has the snapshot.
const VERIFY_INTERVAL_MS: u64 = 60_000;

/// An application's primary, with the location of its snapshots.
pub trait Primary: Sized {
    /// Why a step has failed.
    type Error: Display;
    /// The replicas that were open at one time.
    type Replicas;
    /// The state of a database, against which its next change is computed.
    type Baseline: Clone;
    /// Identifies a stored snapshot.
    type Receipt;
    /// Appends increments to one snapshot.
    type Writer;

    /// Returns the application's setting.
    fn settings(&self) -> &Snapshots;
    /// Locks the state that the loops share.
    fn shared(&self) -> impl DerefMut<Target = Shared<Self>>;
    /// Reads a clock that never goes back.
    fn monotonic_ms(&self) -> u64;
    /// Returns the Unix time.
    fn wall_ms(&self) -> u64;
    /// Waits for `ms` milliseconds.
    async fn sleep(&self, ms: u64);
    /// Returns when this node last finished a scrub.
    fn last_scrub_ms(&self) -> Option<u64>;
    /// Writes to the log.
    fn warn(&self, warning: Warning<'_>);

    /// Returns handles that must not be kept, because they keep the replicas open.
    fn replicas(&self) -> Self::Replicas;
    /// Returns the replicas' positions, unless one of them may be missing commits.
    async fn positions(&self, replicas: &Self::Replicas) -> Option<Positions>;
    /// Reads what has changed in the database `name`.
    async fn change(
        &self,
        replicas: &Self::Replicas,
        name: &Name,
        since: Self::Baseline,
        max_bytes: u64,
    ) -> Result<Change<Self::Baseline>, Self::Error>;

    /// Stores a snapshot.
    async fn store_snapshot(&self) -> Result<Snapshot<Self>, Self::Error>;
    /// Applies the retention policy. Returns a warning if that fails, or the snapshot is incomplete.
    async fn prune(&self, snapshot: Self::Receipt) -> Option<String>;
    /// Prepares to append to a snapshot.
    async fn append_to(&self, snapshot: &Self::Receipt) -> Result<Self::Writer, Self::Error>;
    /// Returns whether the snapshot is still intact, with its increments up to `last`.
    async fn exists(&self, writer: &Self::Writer, last: u64) -> Result<bool, Self::Error>;
    /// Stores an increment durably. A request that has failed can still take effect later.
    async fn put(
        &self,
        writer: &Self::Writer,
        number: u64,
        increment: &Increment,
    ) -> Result<(), Self::Error>;
}

/// A snapshot that has just been stored.
#[derive(Debug)]
pub struct Snapshot<P: Primary> {
    /// Identifies it at the location.
    pub receipt: P::Receipt,
    /// The time up to which it has every commit.
    pub created_ms: u64,
    /// Its size.
    pub bytes: u64,
    /// Whether nothing in it is missing or corrupt.
    pub is_complete: bool,
    /// The state of each database, in the order in which they were copied, if all came from this node.
    pub baselines: Option<Vec<(Name, P::Baseline)>>,
}

/// What has changed in a database since a baseline.
#[derive(Debug)]
pub enum Change<Baseline> {
    /// The changed pages, which may be none, and the state that they lead to.
    Pages(Bytes, Baseline),
    /// The change is too large, or the baseline can no longer be used.
    Unavailable,
    /// The replica is not open.
    Closed,
}

/// The changes to some databases since the previous increment.
#[derive(Clone, Debug)]
pub struct Increment {
    /// The time up to which it has every commit.
    pub at_ms: u64,
    /// The name and the change of each database that has changed.
    pub changes: Vec<(String, Bytes)>,
}

impl Increment {
    fn bytes(&self) -> u64 {
        self.changes.iter().map(|(_, change)| change.len() as u64).sum()
    }
}

/// An event for the log.
#[derive(Clone, Copy, Debug)]
pub enum Warning<'a> {
    /// A snapshot or its retention has failed for this reason.
    SnapshotFailed(&'a str),
    /// The location has lost some of the latest snapshot or its increments.
    SnapshotDamaged,
}

/// What an operator is told.
#[derive(Clone, Debug)]
pub struct Report {
    /// The time up to which the location has every commit.
    pub current_ms: Option<u64>,
    /// Why it is falling behind.
    pub warning: Option<String>,
    /// Whether a new snapshot has come into use since the previous report.
    pub is_new: bool,
}

/// What the loops tell each other.
#[expect(missing_debug_implementations, reason = "it holds the pages of an increment")]
pub struct Shared<P: Primary> {
    /// A new snapshot, to which the next increments belong.
    chain: Option<Chain<P>>,
    /// Whether the current snapshot is gone, or is not worth continuing.
    needs_snapshot: bool,
    snapshot_error: Option<String>,
    ship_error: Option<String>,
    current_ms: Option<u64>,
    is_new: bool,
}

impl<P: Primary> Default for Shared<P> {
    fn default() -> Shared<P> {
        Shared {
            chain: None,
            needs_snapshot: false,
            snapshot_error: None,
            ship_error: None,
            current_ms: None,
            is_new: false,
        }
    }
}

impl<P: Primary> Shared<P> {
    /// Returns the status, and begins the next report.
    pub fn take_report(&mut self) -> Report {
        let warning = self.snapshot_error.as_ref().or(self.ship_error.as_ref()).cloned();
        Report { current_ms: self.current_ms, warning, is_new: mem::take(&mut self.is_new) }
    }

    /// Asks for a snapshot, unless a new one is already waiting.
    fn request_snapshot(&mut self) {
        self.needs_snapshot |= self.chain.is_none();
    }
}

/// Takes a snapshot at once, and another whenever one is due. Never returns.
pub async fn take_snapshots<P: Primary>(primary: &P) {
    let every_ms = primary.settings().every.0;
    loop {
        let began_ms = primary.monotonic_ms();
        let elapsed_ms = || primary.monotonic_ms() - began_ms;
        // They are read first, so that a commit which the snapshot misses counts as a change.
        let before = current_positions(primary).await;
        let error = match take_snapshot(primary, before.clone()).await {
            Ok(warning) => warning,
            Err(why) => Some(format!("the last snapshot has failed: {why}")),
        };
        primary.shared().snapshot_error.clone_from(&error);
        if let Some(error) = error {
            primary.warn(Warning::SnapshotFailed(&error));
            primary.sleep(every_ms.min(RETRY_MS).max(elapsed_ms())).await;
            continue;
        }
        // Snapshots take at most half of the time.
        primary.sleep(elapsed_ms()).await;
        while !primary.shared().needs_snapshot
            && (elapsed_ms() < every_ms || current_positions(primary).await == before)
        {
            primary.sleep(TICK_MS).await;
        }
    }
}

async fn current_positions<P: Primary>(primary: &P) -> Option<Positions> {
    primary.positions(&primary.replicas()).await
}

/// Returns a warning if the snapshot is incomplete or its retention has failed.
async fn take_snapshot<P: Primary>(
    primary: &P,
    positions: Option<Positions>,
) -> Result<Option<String>, P::Error> {
    let snapshot = primary.store_snapshot().await?;
    bug!(positions_are_read_after_the_snapshot => let positions = current_positions(primary).await);
    if snapshot.is_complete {
        let chain = Chain {
            writer: primary.append_to(&snapshot.receipt).await?,
            size: ChainSize { snapshot_bytes: snapshot.bytes, ..ChainSize::default() },
            baselines: snapshot.baselines,
            positions,
            pending: None,
            current_ms: snapshot.created_ms,
            last_increment_ms: 0,
            is_overtaken: false,
        };
        let mut shared = primary.shared();
        shared.chain = Some(chain);
        shared.needs_snapshot = false;
    }
    Ok(primary.prune(snapshot.receipt).await)
}

/// Appends the changes to the latest snapshot that [`take_snapshots`] has stored. Never returns.
pub async fn ship_increments<P: Primary>(primary: &P) {
    let settings = primary.settings();
    let interval_ms = if settings.ship.0 == 0 { TICK_MS } else { settings.ship.0 };
    let tick_ms = interval_ms.min(TICK_MS);
    let verify_interval_ms = VERIFY_INTERVAL_MS.min(settings.every.0);
    let mut chain: Option<Chain<P>> = None;
    let mut error = None;
    let mut due_ms = primary.monotonic_ms();
    let mut verified_ms = due_ms;
    let mut scrubbed_ms = primary.last_scrub_ms();
    loop {
        let began_ms = primary.monotonic_ms();
        let new = primary.shared().chain.take();
        let is_new = new.is_some();
        if let Some(new) = new {
            chain = Some(new.after(chain));
            error = None;
        }
        if let Some(chain) = chain.as_mut().filter(|_| began_ms >= due_ms) {
            let was_scrubbed =
                mem::replace(&mut scrubbed_ms, primary.last_scrub_ms()) != scrubbed_ms;
            let verify = was_scrubbed || began_ms - verified_ms >= verify_interval_ms;
            if verify {
                verified_ms = began_ms;
            }
            let shipped = chain.ship(primary, verify).await;
            error = shipped.err().map(|why| format!("changes are not shipped: {why}"));
            due_ms = began_ms + interval_ms;
        }
        {
            let mut shared = primary.shared();
            shared.ship_error.clone_from(&error);
            shared.current_ms = chain.as_ref().map(|chain| chain.current_ms);
            shared.is_new |= is_new;
        }
        let elapsed_ms = primary.monotonic_ms() - began_ms;
        primary.sleep(tick_ms.saturating_sub(elapsed_ms).max(tick_ms / 4)).await;
    }
}

/// A snapshot and its increments.
struct Chain<P: Primary> {
    writer: P::Writer,
    size: ChainSize,
    /// The state after the last increment, including a pending one. `None` if none can follow.
    baselines: Option<Vec<(Name, P::Baseline)>>,
    /// The replicas' positions just before that state was read.
    positions: Option<Positions>,
    /// An increment that may not be stored yet.
    pending: Option<Increment>,
    /// The time up to which the location has every commit.
    current_ms: u64,
    /// The time of this primary's last increment, in this chain or an earlier one.
    last_increment_ms: u64,
    /// Whether a restore prefers an earlier chain, until this one has an increment.
    is_overtaken: bool,
}

impl<P: Primary> Chain<P> {
    /// Takes over from the chain that was continued while this one's snapshot was taken.
    fn after(mut self, previous: Option<Chain<P>>) -> Chain<P> {
        self.last_increment_ms = previous.map_or(0, |it| it.last_increment_ms);
        self.is_overtaken = self.last_increment_ms > self.current_ms;
        bug!(overtaken_snapshot_gets_no_increment => self.is_overtaken = false);
        self
    }

    /// Stores what has changed since the last call. `verify` also checks that the earlier data is
    /// still at its location, which someone may have emptied.
    async fn ship(&mut self, primary: &P, verify: bool) -> Result<(), P::Error> {
        if verify && !primary.exists(&self.writer, self.size.increments).await? {
            primary.warn(Warning::SnapshotDamaged);
            self.baselines = None;
            self.positions = None;
            self.pending = None;
            primary.shared().request_snapshot();
        }
        // A failed upload is repeated unchanged: the baselines have moved on, and it may yet arrive.
        if self.pending.is_none() {
            self.pending = self.next_increment(primary).await?;
        }
        let Some(increment) = &self.pending else { return Ok(()) };
        if let Err(error) = primary.put(&self.writer, self.size.increments + 1, increment).await {
            bug!(failed_increment_is_dropped => self.pending = None);
            // The location may have been deleted.
            primary.shared().request_snapshot();
            return Err(error);
        }
        self.size.increments += 1;
        self.size.increment_bytes += increment.bytes();
        self.current_ms = increment.at_ms;
        self.pending = None;
        if self.size.needs_snapshot() {
            primary.shared().request_snapshot();
        }
        Ok(())
    }

    async fn next_increment(&mut self, primary: &P) -> Result<Option<Increment>, P::Error> {
        let at_ms = primary.wall_ms();
        let replicas = primary.replicas();
        let Some(positions) = primary.positions(&replicas).await else { return Ok(None) };
        if self.positions.as_ref() == Some(&positions) {
            self.current_ms = at_ms;
            return Ok(None);
        }
        if primary.settings().ship.0 == 0 {
            return Ok(None);
        }
        // A copy, so that no baseline moves unless every database can be read.
        let Some(mut baselines) = self.baselines.clone() else {
            primary.shared().request_snapshot();
            return Ok(None);
        };
        let mut increment = Increment { at_ms, changes: Vec::new() };
        let mut has_changed = false;
        for (name, baseline) in &mut baselines {
            bug!(increment_skips_a_later_database => has_changed = false);
            // A later database may have changed since its position was read, and rows of an earlier
            // one may refer to that change.
            let before = self.positions.as_ref().and_then(|it| it.get(name));
            has_changed |= before != positions.get(name);
            if !has_changed {
                continue;
            }
            let room = MAX_INCREMENT_BYTES.saturating_sub(increment.bytes());
            match primary.change(&replicas, name, baseline.clone(), room).await? {
                Change::Pages(pages, now) => {
                    if !pages.is_empty() {
                        increment.changes.push((name.to_string(), pages));
                    }
                    *baseline = now;
                }
                Change::Unavailable => {
                    self.baselines = None;
                    primary.shared().request_snapshot();
                    return Ok(None);
                }
                Change::Closed => return Ok(None),
            }
        }
        self.baselines = Some(baselines);
        self.positions = Some(positions);
        // An overtaken snapshot may have commits that the earlier chain lacks. An empty increment
        // makes a restore choose it.
        if increment.changes.is_empty() && !self.is_overtaken {
            return Ok(None);
        }
        self.is_overtaken = false;
        self.last_increment_ms = at_ms;
        Ok(Some(increment))
    }
}
