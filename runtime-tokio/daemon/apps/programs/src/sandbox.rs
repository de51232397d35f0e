//! Names the node's sandbox in a program's failure. A program inherits it, and cannot know what has blocked
//! it: Node.js, for example, only dies with SIGTRAP.

use std::fs;
use std::sync::LazyLock;

use quorate_core::apps::lifecycle::agent::Command;

/// The systemd unit of this node, if that has a sandbox.
static UNIT: LazyLock<Option<String>> = LazyLock::new(|| {
    // systemd sets this for each restriction that it enforces with seccomp.
    let is_restricted = fs::read_to_string("/proc/self/status").ok()?.contains("NoNewPrivs:\t1");
    let groups = fs::read_to_string("/proc/self/cgroup").ok()?;
    let unit = groups.split(['/', '\n']).rfind(|it| it.ends_with(".service"))?;
    // A simulation must not depend on the machine that runs it.
    (is_restricted && unit.starts_with("quorate") && !cfg!(madsim)).then(|| unit.to_owned())
});

pub fn explain(mut command: Command) -> Command {
    if let Command::Ended { result: Err(why), .. } | Command::Broke { why, .. } = &mut command
        && let Some(unit) = &*UNIT
    {
        *why = format!(
            "{why} (the sandbox of {unit}, such as its MemoryDenyWriteExecute, may be the cause: use the \
             unit quorate-apps instead)"
        );
    }
    command
}
