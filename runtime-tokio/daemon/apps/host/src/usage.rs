//! Measures the processor time and memory of a program, and keeps a short history.

mod meter;
mod processes;

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use quorate_programs::backend::meter::Totals;
use quorate_runtime_tokio::host::wall;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

pub(crate) use meter::Meter;
use meter::Readings;

const INTERVAL: Duration = Duration::from_secs(5);
/// Number of samples that are kept, which covers ten minutes.
const MAX_SAMPLES: usize = 120;

/// What a program and its descendants use.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Sample {
    /// When it was taken, in milliseconds since the Unix epoch.
    pub at_ms: u64,
    /// The processor time since the previous sample, in thousandths of a core.
    pub millicores: u64,
    /// The resident memory. Pages that its processes share count once.
    pub memory_bytes: u64,
}

/// The latest samples, oldest first.
#[derive(Debug, Default)]
pub(crate) struct History {
    pub(crate) total: VecDeque<Sample>,
    /// Those of each service of a stack.
    pub(crate) services: BTreeMap<String, VecDeque<Sample>>,
}

/// Samples the `meter` until the history has no reader.
pub(crate) async fn record(mut meter: Meter, history: watch::Sender<History>) {
    let mut previous = None::<(Instant, Readings)>;
    while !history.is_closed() {
        let now = meter.read().await;
        // After a failed reading, the last good one remains the base.
        if !now.is_empty()
            && let Some((since, before)) = previous.replace((Instant::now(), now.clone()))
        {
            let elapsed_ms = (since.elapsed().as_millis() as u64).max(1);
            let empty = Sample { at_ms: wall().0, millicores: 0, memory_bytes: 0 };
            let mut total = empty;
            let mut services = BTreeMap::new();
            for (subject, Totals { cpu_ms, memory_bytes }) in &now {
                let before_ms = before.get(subject).map_or(0, |totals| totals.cpu_ms);
                let own =
                    subject.as_ref().map(|(service, _)| services.entry(service).or_insert(empty));
                for sample in own.into_iter().chain([&mut total]) {
                    sample.millicores += cpu_ms.saturating_sub(before_ms) * 1_000 / elapsed_ms;
                    sample.memory_bytes += memory_bytes;
                }
            }
            history.send_modify(|all| {
                append(&mut all.total, total);
                // A service that does not run uses nothing.
                for (service, samples) in &mut all.services {
                    append(samples, services.remove(service).unwrap_or(empty));
                }
                let new = services.into_iter().map(|(service, it)| (service.clone(), [it].into()));
                all.services.extend(new);
            });
        }
        sleep(INTERVAL).await;
    }
}

fn append(samples: &mut VecDeque<Sample>, sample: Sample) {
    samples.drain(..samples.len().saturating_sub(MAX_SAMPLES - 1));
    samples.push_back(sample);
}
