//! Makes a stack's containers those of its plan. Only those whose settings have changed are replaced.

use std::collections::BTreeSet;
use std::io::Write;
use std::path::PathBuf;
use std::time::Duration;

use quorate_core::apps::stack::restart::{Decision, Restarts};
use quorate_core::machine::Time;
use quorate_stack::{LEASE_DIRECTORY, Project, Rendered, Site, VERSION_LABEL};
use tokio::time::{sleep, timeout};

use super::containers::{Inspected, get};
use super::mount_sources::Places;
use super::output::note;
use super::{LOCK_FILE, Plan, Result, Stack, StackError, failed, processes, write_secret};
use crate::private::SECRETS;

const COMPOSE_FILE: &str = ".compose.json";
/// Maximum number of times that a deploy runs Compose again because a service has exited while another waited for it.
const MAX_REPEATS: u32 = 6;
const FIRST_PAUSE: Duration = Duration::from_millis(250);
const MAX_PAUSE: Duration = Duration::from_secs(8);
/// Interval between two looks at a service that fails its health check while it recovers.
const RECOVERY_INTERVAL: Duration = Duration::from_millis(500);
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
        let project = self.claim_names(&plan.project).await?;
        let rendered = project.render(&site);
        let earlier = self.containers().await?;
        Places { stack: self, plan, images: &images, mounts: &rendered.mounts }.provide().await?;
        write_secret(&self.folder, COMPOSE_FILE, &rendered.file, 0o600)?;
        self.prepare_containers(plan, &project, &rendered, only).await?;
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

    /// Removes the outdated containers of the services that are to start, and makes the others able to.
    async fn prepare_containers(
        &self,
        plan: &Plan,
        project: &Project,
        rendered: &Rendered,
        only: Option<&[String]>,
    ) -> Result<()> {
        let all = self.containers().await?;
        // Compose would decide that too, but on Podman it takes every container for outdated.
        let is_outdated = |service: &str| {
            let version = rendered.versions.get(service).map(String::as_str);
            let is_other = |it: &Inspected| Some(it.label(VERSION_LABEL)) != version;
            only.is_none_or(|all| all.iter().any(|it| it == service))
                && all.iter().filter(|it| it.service() == service).any(is_other)
        };
        let orphans =
            all.iter().map(Inspected::service).filter(|it| !rendered.versions.contains_key(*it));
        let mut outdated: Vec<String> = orphans.map(str::to_owned).collect();
        outdated.extend(project.with_attached(is_outdated));
        // The owner of a container's network may have been pruned while the stack was stopped.
        let is_cut_off = |it: &&Inspected| {
            let mode = it.0["HostConfig"]["NetworkMode"].as_str().unwrap_or_default();
            mode.starts_with("container:") && !it.is_running() && it.network_owner(&all).is_none()
        };
        outdated.extend(all.iter().filter(is_cut_off).map(|it| it.service().to_owned()));
        if !outdated.is_empty() {
            self.remove_services(&outdated).await?;
            self.remove_networks().await?;
        }

        let link = self.lease_link();
        if !link.is_symlink() {
            let target = plan.volume.join(LEASE_DIRECTORY);
            std::os::unix::fs::symlink(target, &link).map_err(failed("create", &link))?;
        }
        self.restore_names(project, &rendered.versions).await?;
        self.attach_containers(plan).await
    }

    /// Has Compose create the networks, and connects the containers of an earlier run to them.
    async fn attach_containers(&self, plan: &Plan) -> Result<()> {
        let detached = self.detached_containers().await?;
        if detached.is_empty() {
            return Ok(());
        }
        let mut command = self.compose_with_file(plan);
        command.args(["create", "--no-build", "--no-recreate", "--pull", "never"]);
        // If it has failed before the networks, so does the rest.
        let _ = self.run(command).await;
        for container in detached {
            if let Err(why) = self.reconnect(&container).await {
                let service = container.service();
                note(&format!(
                    "`{service}` gets a new container, since it cannot join its network: {why}"
                ));
                self.remove_services(&plan.project.with_attached(|it| it == service)).await?;
            }
        }
        Ok(())
    }

    /// Compose gives up at its first failure. Outside a deploy, that must not keep a working site down.
    async fn start_all(&self, plan: &Plan) -> Result<()> {
        let Some(web) = plan.stack.web.as_ref().filter(|_| !plan.is_on_trial) else {
            return self.run_up(plan, &[]).await;
        };
        if self.run(self.up_command(plan, &[])).await.is_ok() {
            return Ok(());
        }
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
        let kept_running =
            |now: &Inspected| now.is_running() && earlier.iter().any(|it| is_same_run(it, now));
        let is_hidden = self.containers().await?.iter().any(kept_running);
        if is_hidden { Err(StackError::Hidden) } else { Ok(()) }
    }

    /// Outside a deploy this waits for a dependency until the node ends it, after `start_within`. A health
    /// check is tuned for a clean start, and a recovery may take far longer.
    async fn run_up(&self, plan: &Plan, services: &[String]) -> Result<()> {
        let mut repeats = 0;
        loop {
            let Err(error) = self.run(self.up_command(plan, services)).await else { return Ok(()) };
            // Under its own restart policy, the engine would have restarted it while Compose waited.
            let is_restarted = |it: &Inspected| {
                let decide = |code| Restarts::default().on_exited(it.policy(), code, Time(0));
                it.exit_code().is_some_and(|code| decide(code) != Decision::Leave)
            };
            if !error.to_string().contains("dependency failed to start") {
                return Err(error);
            }
            let is_unhealthy = |it: &Inspected| it.is_running() && it.health() == Some("unhealthy");
            let all = self.containers().await?;
            let may_recover = match plan.is_on_trial {
                true => repeats < MAX_REPEATS && all.iter().any(is_restarted),
                false => all.iter().any(|it| is_restarted(it) || is_unhealthy(it)),
            };
            if !may_recover && (plan.is_on_trial || repeats >= MAX_REPEATS) {
                return Err(error);
            }
            if repeats == 0 {
                note(&format!("waiting for a dependency: {error}"));
            }

            // The pause ends early if a service has recovered.
            let pause = FIRST_PAUSE.saturating_mul(1 << repeats.min(MAX_REPEATS)).min(MAX_PAUSE);
            let count = |all: &[Inspected]| all.iter().filter(|it| is_unhealthy(it)).count();
            let recovery = async {
                while count(&self.containers().await?) >= count(&all) {
                    sleep(RECOVERY_INTERVAL).await;
                }
                Ok::<(), StackError>(())
            };
            timeout(pause, recovery).await.unwrap_or(Ok(()))?;
            repeats += 1;
        }
    }
}

fn is_same_run(one: &Inspected, other: &Inspected) -> bool {
    one.id() == other.id() && one.time_us("StartedAt") == other.time_us("StartedAt")
}

/// Reports which services a deploy has left alone.
fn report(earlier: &[Inspected], now: &[Inspected]) {
    let names = |is_kept: bool| {
        let chosen =
            now.iter().filter(|it| earlier.iter().any(|old| is_same_run(old, it)) == is_kept);
        let names: BTreeSet<&str> = chosen.map(Inspected::service).collect();
        Some(Vec::from_iter(names).join(", ")).filter(|it| !it.is_empty())
    };
    let parts = [
        names(false).map(|it| format!("started {it}")),
        names(true).map(|it| format!("kept {it}")),
    ];
    note(&parts.into_iter().flatten().collect::<Vec<_>>().join("; "));
}
