//! Finds and supervises processes.

use std::ffi::CStr;
use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::LazyLock;

use nix::sys::signal::{Signal, kill, killpg};
use nix::sys::wait::{WaitPidFlag, WaitStatus, waitpid};
use nix::unistd::Pid;

use crate::tool::ps;
use crate::{is_portable, proc};

/// The running binary on Linux, even after its file has been replaced.
pub const PROC_SELF_EXE: &str = "/proc/self/exe";

/// Returns the path of the running binary. In the portable variant, it leads to the new version
/// once the file has been replaced.
#[must_use]
pub fn own_executable() -> &'static Path {
    // Without a path, starting the binary fails, and the caller reports that.
    static PATH: LazyLock<PathBuf> =
        LazyLock::new(|| std::env::current_exe().and_then(fs::canonicalize).unwrap_or_default());
    if is_portable() { &PATH } else { Path::new(PROC_SELF_EXE) }
}

/// Makes the calling thread yield the processor to the others, for the rest of its life. Does nothing
/// in the portable variant, where that would affect the whole process.
pub fn lower_thread_priority() {
    /// The thread still gets about a tenth of a busy processor.
    const NICENESS: i32 = 10;
    if !is_portable() {
        // A failure costs only latency.
        let _ = rustix::process::nice(NICENESS);
    }
}

#[cfg(target_os = "linux")]
use nix::sys::prctl;

/// Never called, because other systems always use the portable variant.
#[cfg(not(target_os = "linux"))]
mod prctl {
    pub(super) use unsupported as set_pdeathsig;
    pub(super) use {unsupported as set_child_subreaper, unsupported as set_name};

    pub(super) fn unsupported<T>(_: T) -> nix::Result<()> {
        Err(nix::errno::Errno::ENOSYS)
    }
}

/// Sets the name under which `pkill` finds this process. Does nothing in the portable variant.
pub fn set_name(name: &CStr) {
    if !is_portable() {
        let _ = prctl::set_name(name);
    }
}

/// Makes this process the parent of its orphaned descendants. Does nothing in the portable variant.
///
/// # Errors
///
/// Fails if the system call fails.
pub fn adopt_orphans() -> io::Result<()> {
    if is_portable() { Ok(()) } else { Ok(prctl::set_child_subreaper(true)?) }
}

/// Requests `signal` when this process's parent dies. Does nothing in the portable variant, where
/// the parent needs a [`Sentinel`].
///
/// # Errors
///
/// Fails if the system call fails.
pub fn signal_on_parent_death(signal: Signal) -> io::Result<()> {
    if is_portable() { Ok(()) } else { Ok(prctl::set_pdeathsig(signal)?) }
}

/// Kills a process group if this process dies before it drops the sentinel.
///
/// It is a shell that waits for a pipe to close. It has its own name and process group, so it
/// survives whatever kills all processes of this binary.
#[derive(Debug)]
pub struct Sentinel(Child);

impl Sentinel {
    /// The first line names the group. A second line dismisses the sentinel.
    const SCRIPT: &str = r#"trap '' HUP INT TERM
        read -r group && [ "$group" ] && ! read -r dismissed && kill -s KILL -- "-$group""#;

    /// Starts a sentinel, which keeps `lock` open until it has exited.
    ///
    /// # Errors
    ///
    /// Fails if the shell cannot be started.
    pub fn start(group: Pid, lock: File) -> io::Result<Sentinel> {
        Sentinel::prepare(lock)?.watch(group)
    }

    /// Starts a sentinel for a group that does not exist yet. It does nothing until
    /// [`watch`](Sentinel::watch) is called.
    ///
    /// # Errors
    ///
    /// Fails if the shell cannot be started.
    pub fn prepare(lock: File) -> io::Result<Sentinel> {
        let mut command = Command::new("/bin/sh");
        command.args(["-c", Sentinel::SCRIPT]).env_clear().process_group(0);
        command.stdin(Stdio::piped()).stdout(lock).stderr(Stdio::null()).spawn().map(Sentinel)
    }

    /// Names the group of a prepared sentinel.
    ///
    /// # Errors
    ///
    /// Fails if the shell has exited.
    pub fn watch(mut self, group: Pid) -> io::Result<Sentinel> {
        let pipe = self.0.stdin.as_mut().ok_or(io::ErrorKind::BrokenPipe)?;
        pipe.write_all(format!("{group}\n").as_bytes())?;
        Ok(self)
    }
}

impl Drop for Sentinel {
    fn drop(&mut self) {
        // A panic may leave the group running, so then the pipe just closes.
        if let Some(pipe) = self.0.stdin.as_mut().filter(|_| !std::thread::panicking()) {
            let _ = pipe.write_all(b"\n");
        }
    }
}

/// Returns this process's children, including adopted orphans. The portable variant adopts none,
/// and returns nothing.
#[must_use]
pub fn children() -> Vec<Pid> {
    if is_portable() {
        return Vec::new();
    }
    children_of(Pid::this())
}

/// Returns a process's descendants, or as many as `MAX_DESCENDANTS`. Needs Linux.
#[must_use]
pub fn descendants(process: Pid) -> Vec<Pid> {
    const MAX_DESCENDANTS: usize = 4_096;
    let mut all = children_of(process);
    for next in 0..MAX_DESCENDANTS {
        let Some(&parent) = all.get(next) else { break };
        all.extend(children_of(parent));
    }
    all.truncate(MAX_DESCENDANTS);
    all
}

fn children_of(process: Pid) -> Vec<Pid> {
    let name = if process == Pid::this() { "self".to_owned() } else { process.to_string() };
    let tasks = fs::read_dir(format!("/proc/{name}/task")).into_iter().flatten().flatten();
    let lists = tasks.filter_map(|task| fs::read_to_string(task.path().join("children")).ok());
    let ids = |list: String| {
        list.split_whitespace().filter_map(|id| id.parse().ok()).collect::<Vec<i32>>()
    };
    lists.flat_map(ids).map(Pid::from_raw).collect()
}

/// Returns whether a process group has a member that is not a zombie. May block to run `ps`.
#[must_use]
pub fn is_group_running(group: Pid) -> bool {
    let id = group.to_string();
    let is_member = |line: &str| {
        let mut fields = line.split_whitespace();
        fields.next() == Some(id.as_str())
            && fields.next().is_some_and(|state| !state.starts_with('Z'))
    };
    killpg(group, None).is_ok()
        && ps(&["-A", "-o", "pgid=", "-o", "stat="]).is_some_and(|all| all.lines().any(is_member))
}

/// Returns whether a process exists and is not a zombie. May block to run `ps`.
#[must_use]
pub fn is_running(process: i32) -> bool {
    if is_portable() {
        return column(process, "stat=").is_some_and(|state| !state.starts_with('Z'));
    }
    proc::stat(process).is_some_and(|stat| stat.state != 'Z')
}

/// Returns the parent of a process. May block to run `ps`.
#[must_use]
pub fn parent(process: i32) -> Option<i32> {
    let parent = if is_portable() {
        column(process, "ppid=")?.parse().ok()?
    } else {
        proc::stat(process)?.ppid
    };
    (parent > 0).then_some(parent)
}

/// Returns a process's value in a column of `ps`.
fn column(process: i32, name: &str) -> Option<String> {
    Some(ps(&["-o", name, "-p", &process.to_string()])?.trim().to_owned())
}

/// Returns the running processes whose environment has `variable`, which is `NAME=VALUE` without
/// spaces. May block to run `ps`. macOS may hide the environment of its own programs.
#[must_use]
pub fn with_variable(variable: &str) -> Vec<i32> {
    if is_portable() {
        let all = if cfg!(target_vendor = "apple") { "-AEww" } else { "axeww" };
        let table = ps(&[all, "-o", "pid=", "-o", "command="]).unwrap_or_default();
        let matching = |line: &str| {
            let mut words = line.split_whitespace();
            words.next()?.parse().ok().filter(|_| words.any(|word| word == variable))
        };
        return table.lines().filter_map(matching).collect();
    }
    let has_it = |process: &i32| {
        let all = fs::read(format!("/proc/{process}/environ")).unwrap_or_default();
        all.split(|byte| *byte == 0).any(|one| one == variable.as_bytes())
    };
    proc::processes().filter(has_it).collect()
}

/// Returns whether this process ignores `signal`, as it does SIGHUP under `nohup`. The signal's
/// default action must be to terminate or stop a process.
#[must_use]
pub fn ignores(signal: Signal) -> bool {
    if is_portable() {
        // SIGQUIT would dump core. Shells ignore it together with SIGINT.
        let signal = if signal == Signal::SIGQUIT { Signal::SIGINT } else { signal };
        return child_survives(signal).unwrap_or(false);
    }
    proc::status(proc::OWN).is_some_and(|status| status.sigign >> (signal as i32 - 1) & 1 == 1)
}

/// Tries a signal on a child, which inherits ignored signals. `sigaction` would need `unsafe`.
fn child_survives(signal: Signal) -> io::Result<bool> {
    let mut command = Command::new("/bin/cat");
    // In an orphaned process group, as this one may be, SIGTSTP would be discarded.
    command.stdin(Stdio::piped()).stdout(Stdio::null()).process_group(0);
    let mut child = command.spawn()?;
    let id = Pid::from_raw(child.id().cast_signed());
    kill(id, signal)?;
    drop(child.stdin.take());
    let status = waitpid(id, Some(WaitPidFlag::WUNTRACED))?;
    if matches!(status, WaitStatus::Stopped(..)) {
        child.kill()?;
        child.wait()?;
    }
    Ok(matches!(status, WaitStatus::Exited(..)))
}

#[cfg(test)]
mod tests {
    use std::os::unix::process::ExitStatusExt;

    use super::*;

    #[test]
    fn a_child_shows_which_signals_are_ignored() {
        let _alone = crate::tests::exclude_children();
        assert!(!child_survives(Signal::SIGKILL).unwrap());
        assert!(!child_survives(Signal::SIGSTOP).unwrap());
        assert!(child_survives(Signal::SIGWINCH).unwrap());
    }

    #[test]
    fn a_sentinel_kills_the_group_unless_it_is_dismissed() {
        let _alone = crate::tests::exclude_children();
        for (last_words, signal) in [("", Some(Signal::SIGKILL as i32)), ("\n", None)] {
            let mut cat = Command::new("cat");
            let mut cat = cat.stdin(Stdio::piped()).process_group(0).spawn().unwrap();
            let group = Pid::from_raw(cat.id().cast_signed());
            let mut sentinel = Sentinel::start(group, File::open("/dev/null").unwrap()).unwrap();
            sentinel.0.stdin.take().unwrap().write_all(last_words.as_bytes()).unwrap();
            sentinel.0.wait().unwrap();
            assert_eq!(cat.wait().unwrap().signal(), signal);
        }
    }
}
