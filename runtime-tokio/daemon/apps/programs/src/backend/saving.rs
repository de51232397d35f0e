//! Measures whether a program that has been asked to stop is still
//! [saving](quorate_core::apps::activation::stop::saving).

use std::fs;
use std::time::Duration;

use nix::unistd::Pid;
use quorate_core::apps::activation::stop::saving::{Activity, Counters, Observer, SAMPLE_MS};
use quorate_core::apps::definition::Definition;
use quorate_core::apps::program::backend::Backend;
use quorate_platform::proc;
use quorate_platform::process::descendants;
use tokio::time::sleep;

use super::{meter, notify};

/// The notification by which a proxy asks the watchdog for more time.
pub(crate) const SAVING: &str = "X_SAVING=1";
pub(crate) const SAMPLE_INTERVAL: Duration = Duration::from_millis(SAMPLE_MS);
/// The length of the clock ticks in `/proc`, in milliseconds.
const TICK_MS: u64 = 10;

/// Adds up the counters of processes. Those that have ended, or that this user may not inspect, have none.
pub(crate) fn measure(processes: &[Pid]) -> Counters {
    let mut all = Counters::default();
    for process in processes {
        if let Some(io) = proc::io(process) {
            all.disk_bytes += io.write_bytes;
            all.output_bytes += io.wchar;
        }
        if let Some(stat) = proc::stat(process) {
            all.cpu_ms += (stat.utime + stat.stime + proc::exited_ticks(&stat)) * TICK_MS;
        }
        all.is_blocked |= proc::threads(process).any(|thread| thread.state == 'D');
    }
    all
}

/// Returns a process and its descendants.
pub(super) fn tree(first: i32) -> Vec<Pid> {
    let first = Pid::from_raw(first);
    [vec![first], descendants(first)].concat()
}

/// Keeps telling the watchdog that a unit or container is saving, for as long as it is. Never completes.
pub(super) async fn report(definition: &Definition) {
    // A stack reports by itself, and a custom backend's processes are the watchdog's descendants.
    let (group, first) = match definition.backend() {
        Backend::Unit(unit) => (meter::unit_group(unit, definition).await.ok().flatten(), None),
        _ if definition.image.is_some() => {
            (None, meter::container_process(definition).await.ok().flatten())
        }
        _ => (None, None),
    };
    let sample = || {
        let listed = group.as_ref().and_then(|it| fs::read_to_string(it.join("cgroup.procs")).ok());
        let members = listed.iter().flat_map(|it| it.lines()).filter_map(|it| it.parse().ok());
        let all = members.map(Pid::from_raw).chain(first.into_iter().flat_map(tree));
        measure(&all.collect::<Vec<_>>())
    };

    let mut observer = Observer::new(sample());
    loop {
        sleep(SAMPLE_INTERVAL).await;
        if observer.observe(sample()) == Activity::Saving {
            notify(SAVING);
        }
    }
}
