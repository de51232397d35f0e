//! Keeps a standby's replicated directories close to their archive, and intact.

use std::io;
use std::path::Path;
use std::sync::PoisonError;
use std::time::{Duration, Instant};

use nix::sys::statvfs::statvfs;
use quorate_files::{Config, StandbyCheck, extract_on_standby};
use quorate_replica_host::databases::damage::DamageReporter;
use quorate_replica_host::databases::scrub::{ExtractedPass, Progress};
use tokio::task::spawn_blocking;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use tracing::{debug, warn};

/// Minimum interval between two extractions.
const INTERVAL: Duration = Duration::from_secs(2);
/// An extraction is followed by a pause this many times as long, up to `MAX_INTERVAL`.
const DUTY_CYCLE: u32 = 10;
const MAX_INTERVAL: Duration = Duration::from_secs(60);
/// The space that an extraction leaves to the replicas, whose failure would block commits.
const RESERVED_BYTES: u64 = 1 << 30;
/// Number of consecutive failures that is logged. Fewer are normal, since the archive keeps changing.
const FAILURES_TO_REPORT: u32 = 10;

/// Extracts the archive whenever it has changed, until it is dropped.
pub(crate) async fn keep_extracted(config: Config) {
    let cancelled = CancellationToken::new();
    let _cancel_on_drop = cancelled.clone().drop_guard();
    let mut generation = None;
    let mut failures = 0;
    let mut pause = INTERVAL;
    loop {
        sleep(pause).await;
        let started_at = Instant::now();
        let own = config.clone();
        let cancelled = cancelled.clone();
        let extract = move || {
            let mut progress = |_, _| check(&own.state, &cancelled);
            extract_on_standby(&own, generation, &mut progress).map_err(io::Error::other)
        };
        let directory = config.state.display();
        match spawn_blocking(extract).await.unwrap_or_else(|error| Err(error.into())) {
            Ok(extracted) => {
                generation = extracted;
                failures = 0;
            }
            Err(error) if failures + 1 == FAILURES_TO_REPORT => {
                warn!(%directory, %error, "cannot extract the files ahead of a takeover, which will be slower");
                failures += 1;
            }
            Err(error) => {
                debug!(%directory, %error, "an extraction on a standby was interrupted");
                failures += 1;
            }
        }
        pause = (started_at.elapsed() * DUTY_CYCLE).clamp(INTERVAL, MAX_INTERVAL);
    }
}

/// The directories that a standby has extracted, as a part of a scrub.
#[derive(Clone)]
pub(crate) struct Extracted {
    pub(crate) config: Config,
    pub(crate) pass: ExtractedPass,
    pub(crate) damage: DamageReporter,
    pub(crate) is_stopped: bool,
}

impl Extracted {
    pub(crate) async fn scrub(&self, index: u64) -> Progress {
        let this = self.clone();
        spawn_blocking(move || this.step(index)).await?
    }

    fn step(&self, index: u64) -> Progress {
        let state = &self.config.state;
        let mut pass = self.pass.lock().unwrap_or_else(PoisonError::into_inner);
        let check = match pass.take().filter(|(of, _)| index > 0 && of == state) {
            Some((_, check)) => Some(check),
            None if self.is_stopped => StandbyCheck::of_stopped(&self.config)?,
            None => StandbyCheck::new(&self.config)?,
        };
        let Some(mut check) = check else { return Ok((0, None)) };
        let verified = check.step(index)?;
        *pass = verified.next.map(|_| (state.clone(), check));
        if let Some(file) = &verified.damaged {
            self.damage.rewritten(file);
            if !self.is_stopped {
                // If this extraction fails, the file is extracted at the next takeover.
                extract_on_standby(&self.config, None, &mut |_, _| check_space(state))?;
            }
        }
        Ok((verified.bytes, verified.next))
    }
}

fn check(directory: &Path, cancelled: &CancellationToken) -> Result<(), String> {
    if cancelled.is_cancelled() {
        return Err("this node is no longer a standby".to_owned());
    }
    check_space(directory)
}

fn check_space(directory: &Path) -> Result<(), String> {
    match free_bytes(directory) {
        Some(free) if free < RESERVED_BYTES => Err("the disk has less than 1 GiB free".to_owned()),
        _ => Ok(()),
    }
}

/// Returns the free space of the disk on which `path` is, or would be created.
pub(crate) fn free_bytes(path: &Path) -> Option<u64> {
    let disk = path.ancestors().find_map(|it| statvfs(it).ok())?;
    #[allow(clippy::useless_conversion, reason = "the types differ between platforms")]
    Some(u64::from(disk.blocks_available()).saturating_mul(disk.fragment_size()))
}
