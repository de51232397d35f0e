//! Reads what processes use from `/proc`. Each function returns `None` if the processes have ended
//! or the system has no `/proc`.

use std::fs;
use std::path::Path;

use nix::unistd::{Pid, SysconfVar, sysconf};
use quorate_platform::proc;
use quorate_platform::process::descendants;
use quorate_programs::backend::meter::Totals;

/// Measures a plain program by its `main` process.
pub(super) fn of_program(main: i32) -> Option<Totals> {
    // Its processes all descend from its watchdog, which adopts the orphans.
    let watchdog = proc::stat(main)?.ppid;
    sum(proc::exited_ticks(&proc::stat(watchdog)?), &descendants(Pid::from_raw(watchdog)))
}

/// Measures a container by its `first` process.
pub(super) fn of_container(first: i32) -> Option<Totals> {
    proc::stat(first)?;
    sum(0, &[vec![Pid::from_raw(first)], descendants(Pid::from_raw(first))].concat())
}

/// Measures the processes in a cgroup and in those below it.
pub(super) fn of_group(group: &Path) -> Option<Totals> {
    let all = members(group);
    let totals = sum(0, &all).filter(|_| !all.is_empty())?;
    // Only the cgroup knows the time of the orphans, which systemd reaps. In version 1 it has no such file.
    let stat = fs::read_to_string(group.join("cpu.stat")).unwrap_or_default();
    let used_us =
        stat.lines().find_map(|line| line.strip_prefix("usage_usec ")?.parse::<u64>().ok());
    Some(Totals { cpu_ms: used_us.map_or(totals.cpu_ms, |us| us / 1_000), ..totals })
}

fn members(group: &Path) -> Vec<Pid> {
    let listed = fs::read_to_string(group.join("cgroup.procs")).unwrap_or_default();
    let own = listed.lines().filter_map(|line| line.parse().ok()).map(Pid::from_raw);
    let entries = fs::read_dir(group).into_iter().flatten().flatten();
    let below = entries.filter(|entry| entry.file_type().is_ok_and(|it| it.is_dir()));
    own.chain(below.flat_map(|entry| members(&entry.path()))).collect()
}

/// Adds what `all` use to the `ticks` of the processes that have exited.
fn sum(mut ticks: u64, all: &[Pid]) -> Option<Totals> {
    let setting = |name| u64::try_from(sysconf(name).ok()??).ok();
    let page_bytes = setting(SysconfVar::PAGE_SIZE)?;
    let mut memory_bytes = 0;
    for process in all {
        let Some(stat) = proc::stat(process) else { continue };
        ticks += stat.utime + stat.stime + proc::exited_ticks(&stat);
        // That figure costs a walk of the page tables, so a single process does without it.
        let shared = (all.len() > 1).then(|| proc::proportional_bytes(process));
        memory_bytes += shared.flatten().unwrap_or(stat.rss * page_bytes);
    }
    Some(Totals { cpu_ms: ticks * 1_000 / setting(SysconfVar::CLK_TCK)?, memory_bytes })
}
