//! Makes a stack's containers those of its plan. Only those whose settings have changed are replaced.

use std::collections::BTreeSet;
use std::io::Write;
use std::path::PathBuf;
use std::time::Duration;

use quorate_core::apps::stack::restart::{Decision, Restarts};
use quorate_core::machine::Time;
use quorate_stack::{Site, VERSION_LABEL};
use tokio::time::sleep;

use super::containers::{Inspected, get};
use super::output::note;
use super::places::Places;
use super::{LOCK_FILE, Plan, Result, Stack, StackError, failed, processes, write_secret};
use crate::private::SECRETS;

const COMPOSE_FILE: &str = ".compose.json";
/// Maximum number of times that Compose is run again because a service has exited while another waited for it.
const MAX_REPEATS: u32 = 6;
const FIRST_PAUSE: Duration = Duration::from_millis(250);
/// Time that the engine gets to notice the exit of a container.
const EXIT_TIME: Duration = Duration::from_secs(2);

impl Stack {
    /// Returns a command for the file of the last [`up`](Self::up).
    pub(super) fn compose_with_file(&self, plan: &Plan) -> tokio::process::Command {
        let mut command = self.compose(&plan.compose);
        command.arg("--file").arg(self.compose_file());
        command
    }

    fn compose_file(&self) -> PathBuf {
        self.folder.join(SECRETS).join(COMPOSE_FILE)
    }

    /// Starts all services, or those in `only`.
    pub(super) async fn up(&self, plan: &Plan, only: Option<&[String]>) -> Result<()> {
        let mut lock = self.lock().await?;
        // Until this has ended, the proxy must not take a missing container for a removed one.
        lock.set_len(0).map_err(failed("empty", LOCK_FILE.as_ref()))?;
        let images = self.images(&plan.stack).await?;
        let info = get(&self.engine, "/info").await?;
        let cgroup =
            processes::parent(&self.name, info["CgroupDriver"].as_str().unwrap_or_default());
        let secrets = self.folder.join(SECRETS);
        let site = Site {
            name: &self.name,
            volume: &plan.volume,
            secrets: &secrets,
            cgroup: &cgroup,
            images: &images,
        };
        let rendered = plan.project.render(&site);
        let earlier = self.containers().await?;
        Places { stack: self, plan, images: &images, mounts: &rendered.mounts }.provide().await?;
        write_secret(&self.folder, COMPOSE_FILE, &rendered.file, 0o600)?;
        // Compose would decide that too, but on Podman it takes every container for outdated.
        let is_outdated = |service: &str| {
            let version = rendered.versions.get(service).map(String::as_str);
            only.is_none_or(|all| all.iter().any(|it| it == service))
                && earlier
                    .iter()
                    .any(|it| it.service() == service && Some(it.label(VERSION_LABEL)) != version)
        };
        self.remove_services(&plan.project.with_attached(is_outdated)).await?;
        match only {
            None => self.start_all(plan).await?,
            Some([]) => {}
            Some(services) => self.run_up(plan, services).await?,
        }
        self.check_killable().await?;
        if only.is_some() {
            return Ok(());
        }
        report(&earlier, &self.containers().await?);
        write!(lock, "{}", plan.id).map_err(failed("write", LOCK_FILE.as_ref()))
    }

    /// Compose gives up at its first failure. Outside a deploy, that must not keep a working site down.
    async fn start_all(&self, plan: &Plan) -> Result<()> {
        let Err(error) = self.run_up(plan, &[]).await else { return Ok(()) };
        let Some(web) = plan.stack.web.as_ref().filter(|_| !plan.is_on_trial) else {
            return Err(error);
        };
        self.run_up(plan, std::slice::from_ref(web)).await?;
        for service in plan.stack.services.keys().filter(|it| *it != web) {
            if let Err(error) = self.run(self.up_command(plan, std::slice::from_ref(service))).await
            {
                note(&format!("`{service}` has not started: {error}"));
            }
        }
        Ok(())
    }

    fn up_command(&self, plan: &Plan, services: &[String]) -> tokio::process::Command {
        let mut command = self.compose_with_file(plan);
        command
            .args([
                "up",
                "--detach",
                "--no-build",
                "--no-recreate",
                "--pull",
                "never",
                "--remove-orphans",
            ])
            .args(services);
        command
    }

    /// Fails if the containers could not be killed without the engine, as when it creates no cgroups.
    async fn check_killable(&self) -> Result<()> {
        let earlier = self.containers().await?;
        if !earlier.iter().any(Inspected::is_running) || !processes::find(&self.name).is_empty() {
            return Ok(());
        }
        // One that has only just exited has no processes either.
        sleep(EXIT_TIME).await;
        let kept_running = |now: &Inspected| {
            let is_same = |it: &Inspected| {
                it.id() == now.id() && it.time_us("StartedAt") == now.time_us("StartedAt")
            };
            now.is_running() && earlier.iter().any(is_same)
        };
        let is_hidden = self.containers().await?.iter().any(kept_running);
        if is_hidden { Err(StackError::Hidden) } else { Ok(()) }
    }

    async fn run_up(&self, plan: &Plan, services: &[String]) -> Result<()> {
        let mut repeats = 0;
        loop {
            let Err(error) = self.run(self.up_command(plan, services)).await else { return Ok(()) };
            // Under its own restart policy, the engine would have restarted it while Compose waited.
            let is_restarted = |it: &Inspected| {
                let decide = |code| Restarts::default().on_exited(it.policy(), code, Time(0));
                it.exit_code().is_some_and(|code| decide(code) != Decision::Leave)
            };
            let is_waiting = error.to_string().contains("dependency failed to start");
            if repeats == MAX_REPEATS
                || !is_waiting
                || !self.containers().await?.iter().any(is_restarted)
            {
                return Err(error);
            }
            sleep(FIRST_PAUSE * (1 << repeats)).await;
            repeats += 1;
        }
    }
}

/// Reports which services a deploy has left alone.
fn report(earlier: &[Inspected], now: &[Inspected]) {
    let names = |is_kept: bool| {
        let chosen =
            now.iter().filter(|it| earlier.iter().any(|old| old.id() == it.id()) == is_kept);
        let names: BTreeSet<&str> = chosen.map(Inspected::service).collect();
        Some(Vec::from_iter(names).join(", ")).filter(|it| !it.is_empty())
    };
    let parts = [
        names(false).map(|it| format!("started {it}")),
        names(true).map(|it| format!("kept {it}")),
    ];
    note(&parts.into_iter().flatten().collect::<Vec<_>>().join("; "));
}
