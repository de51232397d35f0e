//! Measures a program's [`Grace`] on the boot clock.

use std::time::Duration;

use nix::unistd::Pid;
use quorate_core::apps::activation::stop::Grace;
use quorate_core::apps::activation::stop::saving::{Activity, Counters, Observer, SAMPLE_MS};
use quorate_core::machine::Time;
use quorate_platform::process::descendants;

use super::boot_ns;
use super::syncs::Syncs;
use crate::backend::saving::measure;

pub(super) struct StopTimer {
    limit_ms: u64,
    running: Option<(Grace, Observer)>,
    /// When to call `has_expired`.
    pub(super) check_at: Option<u64>,
    /// How long the program has waited for its volumes.
    pub(super) volume_wait: Duration,
    is_extended: bool,
    is_extension_reported: bool,
}

impl StopTimer {
    pub(super) fn new(limit_ms: u64) -> StopTimer {
        StopTimer {
            limit_ms,
            running: None,
            check_at: None,
            volume_wait: Duration::ZERO,
            is_extended: false,
            is_extension_reported: false,
        }
    }

    /// Returns the time, and for how many microseconds the program has waited for the replicas.
    fn read(&self, syncs: Option<&Syncs>) -> (Time, u64) {
        let now = Time(boot_ns() / 1_000);
        let waited = syncs.map_or(Duration::ZERO, Syncs::waited) + self.volume_wait;
        (now, waited.as_micros() as u64)
    }

    /// Does nothing if the timer has been started before.
    pub(super) fn start(&mut self, syncs: Option<&Syncs>) {
        if self.running.is_none() {
            let (now, waited_us) = self.read(syncs);
            let grace = Grace::new(now, waited_us, self.limit_ms);
            self.running = Some((grace, Observer::new(sample())));
            self.check_at = Some(now.after_ms(self.limit_ms.min(SAMPLE_MS)).0 * 1_000);
        }
    }

    /// Gives a program that is being stopped more time, because it is still saving.
    pub(super) fn extend(&mut self, syncs: Option<&Syncs>) {
        let (now, waited_us) = self.read(syncs);
        if let Some((grace, _)) = &mut self.running {
            grace.on_saving(now, waited_us);
            self.is_extended = true;
        }
    }

    /// Returns `true` once, after the first extension.
    pub(super) fn take_first_extension(&mut self) -> bool {
        self.is_extended && !std::mem::replace(&mut self.is_extension_reported, true)
    }

    pub(super) fn has_expired(&mut self, syncs: Option<&Syncs>) -> bool {
        let activity = self.running.as_mut().map(|(_, observer)| observer.observe(sample()));
        if activity == Some(Activity::Saving) {
            self.extend(syncs);
        }
        let (now, waited_us) = self.read(syncs);
        let next = self.running.as_ref().and_then(|(grace, _)| grace.check(now, waited_us));
        self.check_at = next.map(|at| at.min(now.after_ms(SAMPLE_MS)).0.saturating_mul(1_000));
        next.is_none()
    }
}

fn sample() -> Counters {
    measure(&descendants(Pid::this()))
}
