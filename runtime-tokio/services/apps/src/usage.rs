//! Measures the processor time and memory of a program, and keeps a short history.

use std::collections::VecDeque;
use std::fs;
use std::time::Duration;

use nix::unistd::{Pid, SysconfVar, sysconf};
use quorate_platform::process::descendants;
use quorate_runtime_tokio::host::wall;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep};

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
pub(crate) type History = VecDeque<Sample>;

/// Samples the process `main` until nobody reads the history.
pub(crate) async fn record(main: i32, history: watch::Sender<History>) {
    let mut previous = None::<(Instant, u64)>;
    while !history.is_closed() {
        let Ok(Some((cpu_ms, memory_bytes))) = spawn_blocking(move || measure(main)).await else {
            return;
        };
        if let Some((since, before_ms)) = previous.replace((Instant::now(), cpu_ms)) {
            let elapsed_ms = (since.elapsed().as_millis() as u64).max(1);
            let millicores = cpu_ms.saturating_sub(before_ms) * 1_000 / elapsed_ms;
            history.send_modify(|all| {
                all.drain(..all.len().saturating_sub(MAX_SAMPLES - 1));
                all.push_back(Sample { at_ms: wall().0, millicores, memory_bytes });
            });
        }
        sleep(INTERVAL).await;
    }
}

/// Returns the processor time in milliseconds and the memory of a program's processes, or `None` if it
/// has ended or the system has no `/proc`. They all descend from its watchdog, which adopts the orphans.
fn measure(main: i32) -> Option<(u64, u64)> {
    let setting = |name| u64::try_from(sysconf(name).ok()??).ok();
    let page_bytes = setting(SysconfVar::PAGE_SIZE)?;
    let watchdog = counters(main)?.parent;
    let all = descendants(Pid::from_raw(watchdog));
    let mut ticks = counters(watchdog)?.exited_ticks;
    let mut bytes = 0;
    for process in all.iter().map(|it| it.as_raw()) {
        let Counters { own_ticks, exited_ticks, pages, .. } = counters(process).unwrap_or_default();
        ticks += own_ticks + exited_ticks;
        // That figure costs a walk of the page tables, so a single process does without it.
        let shared = (all.len() > 1).then(|| share(process));
        bytes += shared.flatten().unwrap_or(pages * page_bytes);
    }
    Some((ticks * 1_000 / setting(SysconfVar::CLK_TCK)?, bytes))
}

/// Returns a process's resident memory, with each page divided among the processes that share it.
fn share(process: i32) -> Option<u64> {
    let totals = fs::read_to_string(format!("/proc/{process}/smaps_rollup")).ok()?;
    let line = totals.lines().find_map(|line| line.strip_prefix("Pss:"))?;
    Some(line.trim().strip_suffix(" kB")?.parse::<u64>().ok()? << 10)
}

#[derive(Default)]
struct Counters {
    parent: i32,
    own_ticks: u64,
    /// The clock ticks of the children that it has waited for.
    exited_ticks: u64,
    pages: u64,
}

fn counters(process: i32) -> Option<Counters> {
    let stat = fs::read(format!("/proc/{process}/stat")).ok()?;
    let stat = String::from_utf8_lossy(&stat);
    // The name before the fields may contain anything.
    let fields: Vec<&str> = stat.rsplit_once(") ")?.1.split(' ').collect();
    // The numbers are those of proc_pid_stat(5).
    let field = |number: usize| fields.get(number - 3)?.parse::<u64>().ok();
    Some(Counters {
        parent: field(4)?.try_into().ok()?,
        own_ticks: field(14)? + field(15)?,
        exited_ticks: field(16)? + field(17)?,
        pages: field(24)?,
    })
}
