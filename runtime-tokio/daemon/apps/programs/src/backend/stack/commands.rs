//! The commands that the watchdog runs beside a stack's proxy.
//!
//! The first word is a service's name, in which the other words run, or else one of the node's own verbs.
//! No service's name begins with a hyphen.

use std::process::Stdio;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use quorate_platform::process::{own_executable, with_variable};

use super::{Plan, Result, Stack, StackError, failed};
use crate::backend::{KILLED, OneOff, ProxySignals, TERMINATED, Task};
use crate::terminal;

/// Starts the services of the plan.
pub const UP: &str = "--up";
/// Runs the command that follows in a new container, after the services that it needs and before the others.
pub const RELEASE: &str = "--release";
/// Removes the services that do not run beside a release command in the service that follows.
pub const BEFORE_RELEASE: &str = "--before-release";
/// Restarts the service that follows.
pub const RESTART: &str = "--restart";

/// Returns the variable that marks a command's processes. An engine cannot signal those of an `exec`.
fn marker(one_off: &OneOff) -> String {
    format!("QUORATE_COMMAND={}", one_off.id)
}

fn signal(one_off: &OneOff, signal: Signal) {
    // One may have exited since.
    with_variable(&marker(one_off)).into_iter().for_each(|it| _ = kill(Pid::from_raw(it), signal));
}

/// Returns the command's exit status.
pub(in crate::backend) async fn run(
    task: &Task,
    one_off: &OneOff,
    words: &[String],
    mut signals: ProxySignals,
) -> Result<u8> {
    let stack = Stack::of(&task.definition, &task.folder)?;
    let plan = Plan::read(&task.folder)?;
    let prepare = async {
        match words {
            [verb] if verb == UP => stack.up(&plan, None).await.map(|()| None),
            [verb, service] if verb == RESTART => {
                stack.restart(&plan, service).await.map(|()| None)
            }
            [verb, service] if verb == BEFORE_RELEASE => {
                stack.isolate_release(&plan, service).await.map(|()| None)
            }
            [verb, service, command @ ..] if verb == RELEASE => {
                stack.up(&plan, Some(&plan.project.before_release(service))).await?;
                Ok(Some((service, command, false)))
            }
            [service, command @ ..] => {
                let all = stack.containers().await?;
                Ok(Some((
                    service,
                    command,
                    all.iter().any(|it| it.service() == service && it.is_running()),
                )))
            }
            [] => Err(StackError::Compose("the command names no service".to_owned())),
        }
    };
    let prepared = tokio::select! {
        biased;
        () = signals.any() => return Ok(TERMINATED),
        prepared = prepare => prepared?,
    };
    let Some((service, words, is_running)) = prepared else { return Ok(0) };
    let mut command = stack.compose_with_file(&plan);
    if is_running {
        command.arg("exec");
    } else {
        // With `--rm`, Podman before 4.6 reports every exit code as 0. The container is removed below.
        command.args(["--progress", "quiet", "run", "--name", &stack.container_of(one_off)]);
    }
    command.args((!one_off.has_terminal).then_some("-T")).args(["--env", &marker(one_off)]);
    if let Some(job) = task.definition.env.get("QUORATE_JOB") {
        command.args(["--env", &format!("QUORATE_JOB={job}")]);
    }
    command.arg(service).args(words);
    if one_off.has_terminal {
        command = in_terminal(command.as_std());
    }
    // The watchdog signals this process's group, and Compose would then exit before the command has.
    command.stdin(Stdio::inherit()).process_group(0);
    task.write_marker().map_err(failed("record the command in", &task.folder))?;
    let status = follow(command, one_off, &mut signals).await;
    stack.remove_command(one_off).await;
    task.remove_marker();
    status
}

/// Compose gives a command a terminal if it has one itself.
fn in_terminal(compose: &std::process::Command) -> tokio::process::Command {
    let mut command = tokio::process::Command::new(own_executable());
    command.arg(terminal::ARGUMENT).arg(compose.get_program()).args(compose.get_args());
    command.env_clear().envs(compose.get_envs().filter_map(|(name, value)| Some((name, value?))));
    command.current_dir("/").kill_on_drop(true);
    command
}

async fn follow(
    mut command: tokio::process::Command,
    one_off: &OneOff,
    signals: &mut ProxySignals,
) -> Result<u8> {
    let mut child = command.spawn().map_err(failed("run", "Compose".as_ref()))?;
    let mut is_stopping = false;
    loop {
        tokio::select! {
            biased;
            _ = signals.watchdog_died.recv() => return Ok(KILLED),
            _ = signals.stop.recv() => {
                is_stopping = true;
                // An interactive shell ignores SIGTERM.
                signal(one_off, if one_off.has_terminal { Signal::SIGHUP } else { Signal::SIGTERM });
            }
            status = child.wait() => {
                let code = status.map_err(failed("wait for", "Compose".as_ref()))?.code();
                let code = code.and_then(|it| it.try_into().ok());
                return Ok(code.unwrap_or(if is_stopping { TERMINATED } else { KILLED }));
            }
        }
    }
}

impl Stack {
    fn container_of(&self, one_off: &OneOff) -> String {
        format!("{}.{}", self.name, one_off.id)
    }

    /// Kills a command's remaining processes.
    pub(in crate::backend) async fn remove_command(&self, one_off: &OneOff) {
        signal(one_off, Signal::SIGKILL);
        // Otherwise it is removed with the stack's other containers.
        let _ =
            tokio::time::timeout(super::REMOVAL_TIMEOUT, self.remove(&self.container_of(one_off)))
                .await;
    }

    async fn isolate_release(&self, plan: &Plan, service: &str) -> Result<()> {
        let lock = self.lock().await?;
        // Until the next `up` has ended, the proxy must not take a missing container for a removed one.
        lock.set_len(0).map_err(failed("empty", super::LOCK_FILE.as_ref()))?;
        let known = plan.project.with_attached(|_| true);
        let all = self.containers().await?;
        let dropped = all.iter().map(|it| it.service().to_owned()).filter(|it| !known.contains(it));
        let dropped: std::collections::BTreeSet<String> = dropped.collect();
        let kept = plan.project.before_release(service);
        let others = dropped.into_iter().chain(known).filter(|it| !kept.contains(it));
        self.remove_services(&Vec::from_iter(others)).await
    }

    async fn restart(&self, plan: &Plan, service: &str) -> Result<()> {
        let _lock = self.lock().await?;
        let services = plan.project.with_attached(|it| it == service);
        let mut all = self.containers().await?;
        all.retain(|it| services.iter().any(|name| name == it.service()));
        self.stop_containers(all).await?;
        let mut command = self.compose_with_file(plan);
        command.arg("restart").args(services);
        self.run(command).await
    }
}
