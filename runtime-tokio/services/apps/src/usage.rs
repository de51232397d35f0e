//! Measures the processor time and memory of a program, and keeps a short history.

use std::collections::{BTreeMap, VecDeque};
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
#[derive(Debug, Default)]
pub(crate) struct History {
    pub(crate) total: VecDeque<Sample>,
    /// Those of each service of a stack.
    pub(crate) services: BTreeMap<String, VecDeque<Sample>>,
}

/// Processes that are measured together, with all their descendants.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Subject {
    /// The main process of a plain program.
    Program(i32),
    /// The first process of a container of this service.
    Container(String, i32),
}

/// Samples the current `subjects` until the history has no reader.
pub(crate) async fn record(subjects: impl Fn() -> Vec<Subject>, history: watch::Sender<History>) {
    let mut previous = None::<(Instant, BTreeMap<Subject, (u64, u64)>)>;
    while !history.is_closed() {
        let all = subjects().into_iter().filter_map(|it| measure(&it).map(|used| (it, used)));
        let Ok(now) = spawn_blocking(|| all.collect::<BTreeMap<_, _>>()).await else { return };
        if let Some((since, before)) = previous.replace((Instant::now(), now.clone()))
            && !now.is_empty()
        {
            let elapsed_ms = (since.elapsed().as_millis() as u64).max(1);
            let empty = Sample { at_ms: wall().0, millicores: 0, memory_bytes: 0 };
            let mut total = empty;
            let mut services = BTreeMap::new();
            for (subject, (cpu_ms, memory_bytes)) in &now {
                let before_ms = before.get(subject).map_or(0, |(cpu_ms, _)| *cpu_ms);
                let own = match subject {
                    Subject::Container(service, _) => {
                        Some(services.entry(service).or_insert(empty))
                    }
                    Subject::Program(_) => None,
                };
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

/// Returns the processor time in milliseconds and the memory, or `None` if the processes have ended or the
/// system has no `/proc`.
fn measure(subject: &Subject) -> Option<(u64, u64)> {
    let setting = |name| u64::try_from(sysconf(name).ok()??).ok();
    let page_bytes = setting(SysconfVar::PAGE_SIZE)?;
    let (mut ticks, all) = match *subject {
        // They all descend from its watchdog, which adopts the orphans.
        Subject::Program(main) => {
            let watchdog = counters(main)?.parent;
            (counters(watchdog)?.exited_ticks, descendants(Pid::from_raw(watchdog)))
        }
        Subject::Container(_, first) => {
            counters(first)?;
            (0, [vec![Pid::from_raw(first)], descendants(Pid::from_raw(first))].concat())
        }
    };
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
