//! Infers from the kernel's counters whether a program that has been asked to stop is still saving.

use quorate_machine::Time;

use super::{Grace, MAX_PAUSE_MS};

/// The interval at which the counters are read, in milliseconds.
pub const SAMPLE_MS: u64 = 250;
/// What a program must write to a disk to count as saving. A log grows more slowly.
const MIN_SAVED_BYTES: u64 = 64 << 10;
/// The processor time between two samples that counts as work, in milliseconds. Timers take less.
const MIN_BUSY_MS: u64 = 30;
/// The period of a stack's service that has none of its own, in milliseconds. It is systemd's default.
const SERVICE_PERIOD_MS: u64 = 90_000;

/// The totals of a program's processes. They fall when one exits.
#[derive(Clone, Copy, Debug, Default)]
pub struct Counters {
    /// What they have written to disks.
    pub disk_bytes: u64,
    /// What they have written to anything, including pipes.
    pub output_bytes: u64,
    /// Their processor time.
    pub cpu_ms: u64,
    /// Whether one waits for a disk, as in an fsync.
    pub is_blocked: bool,
}

/// What a program has done since the last sample.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Activity {
    /// Nothing that shows.
    Idle,
    /// It has computed, or written a little.
    Working,
    /// It has written to a disk, or is waiting for that.
    Saving,
}

/// Compares a program's samples.
#[derive(Clone, Debug)]
pub struct Observer {
    last: Counters,
    /// What the program has written to disks since it last counted as saving.
    unnoted_bytes: u64,
}

impl Observer {
    /// Begins with the counters at the time of the stop signal.
    #[must_use]
    pub fn new(first: Counters) -> Observer {
        Observer { last: first, unnoted_bytes: 0 }
    }

    /// Takes the next sample.
    pub fn observe(&mut self, now: Counters) -> Activity {
        let last = core::mem::replace(&mut self.last, now);
        self.unnoted_bytes += now.disk_bytes.saturating_sub(last.disk_bytes);
        // A process is also blocked for a moment when it starts another.
        if self.unnoted_bytes >= MIN_SAVED_BYTES || now.is_blocked && last.is_blocked {
            self.unnoted_bytes = 0;
            return Activity::Saving;
        }
        let is_working =
            now.output_bytes > last.output_bytes || now.cpu_ms >= last.cpu_ms + MIN_BUSY_MS;
        if is_working { Activity::Working } else { Activity::Idle }
    }
}

/// The time that one container of a stack has to exit.
///
/// Many containers ignore their stop signal, and Compose kills them after ten seconds. So a service without
/// a period of its own gets the long one only while it does something.
#[derive(Clone, Debug)]
pub struct ServiceGrace {
    grace: Grace,
    /// When it ends if the container stays idle.
    idle_until: Option<Time>,
}

impl ServiceGrace {
    /// `period_ms` is the service's `stop_grace_period`.
    #[must_use]
    pub fn new(now: Time, period_ms: Option<u64>) -> ServiceGrace {
        ServiceGrace {
            grace: Grace::new(now, 0, period_ms.unwrap_or(SERVICE_PERIOD_MS)),
            idle_until: period_ms.is_none().then(|| now.after_ms(MAX_PAUSE_MS)),
        }
    }

    /// Returns the time of a `pre_stop` hook, which may wait for anything.
    #[must_use]
    pub fn of_hook(now: Time, period_ms: Option<u64>) -> ServiceGrace {
        ServiceGrace::new(now, period_ms.max(Some(SERVICE_PERIOD_MS)))
    }

    /// Takes a sample, and returns whether the time is up.
    pub fn has_expired(&mut self, now: Time, activity: Activity) -> bool {
        if activity == Activity::Saving {
            self.grace.on_saving(now, 0);
        }
        if activity != Activity::Idle {
            self.idle_until = self.idle_until.map(|_| now.after_ms(MAX_PAUSE_MS));
        }
        self.grace.check(now, 0).is_none() || self.idle_until.is_some_and(|it| it <= now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns after how many seconds a container is killed whose counters are `at` each second.
    fn killed_after_s(period_ms: Option<u64>, at: impl Fn(u64) -> Counters) -> u64 {
        let mut observer = Observer::new(at(0));
        let mut grace = ServiceGrace::new(Time(0), period_ms);
        let is_over = |second: &u64| {
            grace.has_expired(Time(0).after_ms(second * 1_000), observer.observe(at(*second)))
        };
        (1..).find(is_over).unwrap()
    }

    fn written(bytes: u64) -> Counters {
        Counters { disk_bytes: bytes, output_bytes: bytes, ..Counters::default() }
    }

    #[test]
    fn a_service_lives_for_as_long_as_it_saves() {
        assert_eq!(killed_after_s(None, |_| written(1 << 30)), 10);
        assert_eq!(killed_after_s(None, |second| written(second * 100)), 90, "it only logs");
        assert_eq!(killed_after_s(None, |second| written(second.min(200) << 20)), 210);
        assert_eq!(killed_after_s(None, |second| written(second << 20)), 900);
        let computes = |second: u64| Counters { cpu_ms: second.min(40) * 900, ..written(0) };
        assert_eq!(killed_after_s(None, computes), 50);
        let flushes = |second| Counters { is_blocked: second <= 120, ..written(0) };
        assert_eq!(killed_after_s(None, flushes), 130);
    }

    #[test]
    fn a_period_of_its_own_holds_while_it_is_idle_and_grows_while_it_saves() {
        assert_eq!(killed_after_s(Some(30_000), |_| written(0)), 30);
        assert_eq!(killed_after_s(Some(2_000), |second| written(second.min(7) << 20)), 9);
    }

    #[test]
    fn a_wait_for_the_replicas_is_not_added_to_an_extension_twice() {
        let at = |second: u64| Time(0).after_ms(second * 1_000);
        let mut grace = Grace::new(at(0), 0, 20_000);
        grace.on_saving(at(75), 60_000_000);
        assert_eq!(grace.check(at(80), 60_000_000), Some(at(85)));
    }
}
