//! Names the node's sandbox in a program's failure. A program inherits it, and cannot know what has blocked
//! it: Node.js, for example, only dies with SIGTRAP.

use std::sync::LazyLock;

use quorate_core::apps::lifecycle::agent::Command;
use quorate_platform::proc;

/// The systemd unit of this node, if that has a sandbox.
static UNIT: LazyLock<Option<String>> = LazyLock::new(|| {
    // A simulation must not depend on the machine that runs it.
    if cfg!(madsim) {
        return None;
    }

    // systemd sets this for each restriction that it enforces with seccomp.
    let is_restricted = proc::status(proc::OWN)?.nonewprivs == Some(1);
    let groups = proc::cgroups(proc::OWN);
    let mut names = groups.iter().flat_map(|group| group.pathname.split('/'));
    let unit = names.rfind(|it| it.ends_with(".service"))?;
    (is_restricted && unit.starts_with("quorate")).then(|| unit.to_owned())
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
