//! Commands for applications: definitions, status and per-node scheduling settings. The commands
//! only read and write the cluster's registry; each node then reconciles itself with the registry.

mod apply;
mod artifacts;
mod copies;
mod deployment;
mod deploys;
pub(crate) mod env_files;
mod exec;
mod existing_data;
mod health;
mod holds;
mod images;
mod logs;
mod moves;
mod nodes;
pub(crate) mod overview;
mod plans;
mod readiness;
pub(crate) mod remote_restore;
mod replicas;
mod restore;
pub(crate) mod restoring;
mod ring;
pub(crate) mod secrets;
mod services;
mod stacks;
mod status;
mod stops;
mod swapping;
mod traffic;
mod usage;
mod volumes;

use std::time::Duration;

use quorate_app_host::registry::Registry;
use quorate_core::apps::placement::{Reason, awaits, explain};
use quorate_core::apps::record::{App, View};
use quorate_core::apps::values::Name;
use quorate_core::machine::{NodeId, WallTime};
use quorate_core::procedures::lifecycle::{self, Action};
use quorate_core::procedures::{Error, Refusal, ShortIds};
use quorate_runtime_tokio::node::cluster::ClusterError;
use tokio::time::{Instant, sleep};

use super::date::now_ms;
use super::handles::{NodeHandles, Replies, send};
use super::names;
use super::nodes::{resolve, resolve_target};
use super::protocol::app::{AppAnswer, AppRequest, NodeChange};
use super::protocol::{Code, Failure, Reply};
use super::refusals::{failure, procedure_failure, refusal};
use crate::boxed::boxed;
pub(super) use health::examine;
use status::{NodeNames, local_app_status, unreadable_app_status};

/// Maximum number of attempts at a registry update that conflicts with concurrent writes.
const MAX_ATTEMPTS: usize = 5;
/// Maximum time a command waits for a requested change to finish. The change continues in the
/// background afterwards.
const WAIT_MAX: Duration = Duration::from_secs(60);
/// How long such a command waits for the cluster to have a leader again.
const ELECTION_WAIT: Duration = Duration::from_secs(15);
/// Initial and maximum interval between polls for the completion of a change.
const POLL_INTERVAL: (Duration, Duration) = (Duration::from_millis(20), Duration::from_secs(1));

pub(super) async fn answer(
    handles: &NodeHandles,
    timeout_ms: u64,
    request: AppRequest,
    replies: &Replies,
) -> Result<(), Failure> {
    let timeout = Duration::from_millis(timeout_ms);
    let registry = Registry::new(handles.node.cluster().with_timeout(timeout));
    let apps = Apps { handles, registry, replies };
    dispatch(&apps, request).await
}

#[expect(clippy::too_many_lines, reason = "one arm for each request")]
async fn dispatch(apps: &Apps<'_>, request: AppRequest) -> Result<(), Failure> {
    let handles = apps.handles;
    match request {
        AppRequest::Apply { mut definition, without, expected } => {
            Box::pin(apps.seal_env(&mut definition, false)).await?;
            boxed(|| apps.apply(*definition, &without, expected)).await
        }
        AppRequest::LimitCopies { nodes } => apps.limit_copies(nodes).await,
        AppRequest::Renew { name } => apps.renew(&name).await,
        AppRequest::Deploy { mut definition, without, origin, expected, dry_run } => {
            Box::pin(apps.seal_env(&mut definition, dry_run)).await?;
            boxed(|| apps.deploy(*definition, None, &without, origin, expected, dry_run)).await
        }
        AppRequest::DeployStack { definition, upload, origin, expected, dry_run } => {
            let without = &upload.answers.without;
            boxed(|| apps.deploy(*definition, Some(&upload), without, origin, expected, dry_run))
                .await
        }
        AppRequest::Project { name } => apps.send_project(&name).await,
        AppRequest::ExportStack { name, to } => boxed(|| apps.export_stack(&name, to)).await,
        AppRequest::Service { name, service, ask } => {
            boxed(|| apps.ask_service(&name, &service, ask)).await
        }
        AppRequest::AwaitDeploy { name, number } => apps.await_deploy(&name, number).await,
        AppRequest::AwaitReady { name, node } => apps.await_ready(&name, node).await,
        AppRequest::History { name } => apps.history(&name).await,
        AppRequest::Rollback { name } => boxed(|| apps.roll_back(&name, None)).await,
        AppRequest::RollbackTo { name, number } => {
            boxed(|| apps.roll_back(&name, Some(number))).await
        }
        AppRequest::Rebalance { dry_run } => apps.rebalance(dry_run).await,
        AppRequest::Status { name } => apps.status_with_moves(name.as_ref()).await,
        AppRequest::Show { name } => apps.show(&name).await,
        AppRequest::Explain { name } => apps.explain(&name).await,
        AppRequest::Usage { name } => apps.usage(&name, None).await,
        AppRequest::Traffic { name } => apps.traffic(&name).await,
        AppRequest::AccessLog { name, lines, node, follow } => {
            apps.access_log(&name, lines, requested(handles, node).await?, follow).await
        }
        AppRequest::Owner { name, key } => apps.owner(&name, &key).await,
        AppRequest::Logs { name, lines, node, follow } => {
            let lines = usize::try_from(lines).unwrap_or(usize::MAX);
            apps.logs(
                &logs::Log { app: &name, part: None },
                lines,
                requested(handles, node).await?,
                follow,
            )
            .await
        }
        AppRequest::JobLogs { name, job, lines, node } => {
            let lines = usize::try_from(lines).unwrap_or(usize::MAX);
            apps.job_logs(&name, job, lines, requested(handles, node).await?).await
        }
        AppRequest::Exec { name, run, node } => {
            apps.exec(&name, None, run, requested(handles, node).await?, false).await
        }
        AppRequest::ExecInTerminal { name, run, node, service } => {
            if service.is_some() {
                stacks::stack_of(&apps.view().await?, &name)?;
            }
            apps.exec(&name, service.as_deref(), run, requested(handles, node).await?, true).await
        }
        AppRequest::Migrate { name, run } => boxed(|| apps.migrate(&name, run)).await,
        AppRequest::Input { id, bytes } => apps.feed(id, &bytes.0).await,
        AppRequest::Secrets => apps.list_secrets().await,
        AppRequest::SetSecret { name, value } => apps.set_secret(&name, &value).await,
        AppRequest::RemoveSecret { name } => apps.remove_secret(&name).await,
        AppRequest::Move { name, node } => apps.request_move(&name, &node).await,
        AppRequest::Restart { name } => apps.perform(&name, Action::Restart).await,
        AppRequest::Stop { name } => apps.perform(&name, Action::Stop).await,
        AppRequest::ForceStop { name, node } => apps.force_stops(name, node).await,
        AppRequest::Start { name, force } => apps.start(&name, force).await,
        AppRequest::Remove { name } => apps.remove(&name).await,
        AppRequest::Restore { name, database, at_ms, from, yes } => {
            let source = restore::source(at_ms, from)?;
            boxed(|| apps.restore(&name, database.as_ref(), source, yes)).await
        }
        AppRequest::ImportVolume { name, volume, from, overwrite } => {
            apps.import_volume(&name, volume, from, overwrite).await
        }
        AppRequest::ExportVolume { name, volume, to, path, at_ms } => {
            apps.export_volume(&name, volume, to, path, at_ms).await
        }
        AppRequest::Nodes => apps.nodes().await,
        AppRequest::Node { node, change } => {
            let node = match change {
                // Settings can be taken back on any node.
                NodeChange::Uncordon => resolve(&handles.node, &node).await?,
                _ => resolve_target(&handles.node, &node).await?,
            };
            apps.change_node(node, change).await
        }
    }
}

async fn requested(handles: &NodeHandles, node: Option<String>) -> Result<Option<NodeId>, Failure> {
    let Some(node) = node else { return Ok(None) };
    resolve_target(&handles.node, &node).await.map(Some)
}

async fn node_names(handles: &NodeHandles) -> Result<NodeNames, Failure> {
    names::all(&handles.node).await.map(NodeNames)
}

struct Apps<'a> {
    handles: &'a NodeHandles,
    registry: Registry,
    replies: &'a Replies,
}

impl Apps<'_> {
    async fn send(&self, answer: AppAnswer) -> Result<(), Failure> {
        send(self.replies, Reply::App(answer)).await
    }

    fn failed(&self, subject: &str, error: &ClusterError) -> Failure {
        failure(self.handles.node.id(), subject, None, error)
    }

    fn procedure_failed(&self, name: &Name, error: Error<Failure>) -> Failure {
        procedure_failure(self.handles.node.id(), name, error, &ShortIds)
    }

    async fn check_not_restoring(&self, name: &Name) -> Result<(), Failure> {
        let checked = lifecycle::check_not_restoring(&self.registry, name).await;
        checked.map_err(|error| self.procedure_failed(name, error))
    }

    async fn view(&self) -> Result<View, Failure> {
        let view = self.registry.view().await;
        view.map_err(|error| self.failed("the applications", &error))
    }

    /// Reads the view while waiting for a change to take effect. An election does not end the wait.
    async fn view_after_change(&self) -> Result<View, Failure> {
        let until = Instant::now() + ELECTION_WAIT;
        loop {
            match self.view().await {
                Ok(view) => return Ok(view),
                Err(_) if Instant::now() < until => sleep(POLL_INTERVAL.1).await,
                Err(why) => {
                    let message = format!("the change was made, but its effect is unknown: {why}");
                    return Err(Failure { message, ..why });
                }
            }
        }
    }

    async fn done(&self, name: &Name, done: &str, note: Option<String>) -> Result<(), Failure> {
        self.send(AppAnswer::Done { name: name.to_string(), done: done.to_owned(), note }).await
    }

    async fn perform(&self, name: &Name, action: Action) -> Result<(), Failure> {
        let performed = lifecycle::perform(&self.registry, name, action).await;
        let was_stopped = performed.map_err(|error| self.procedure_failed(name, error))?;
        let (done, note) = match action {
            Action::Start => (
                "starts",
                (!was_stopped).then_some(
                    "the application was not stopped: use `quorate app restart` to restart it",
                ),
            ),
            Action::Restart => (
                "restarts",
                was_stopped.then_some("the application was stopped and is now starting"),
            ),
            Action::Move(_) => (
                "moves",
                was_stopped.then_some(
                    "the application is stopped; it will run on that node when it is started",
                ),
            ),
            Action::Stop => ("stops", was_stopped.then_some("the application was already stopped")),
        };
        self.done(name, done, note.map(ToOwned::to_owned)).await
    }

    /// Updates an application with a read-modify-write, retrying on a concurrent write.
    async fn write(
        &self,
        name: &Name,
        mut next: impl FnMut(Option<App>, u64) -> Result<App, Failure>,
    ) -> Result<(), Failure> {
        let next = |existing, revision| next(existing, revision).map_err(Error::Host);
        let written = self.registry.replace_app(name, next).await;
        written.map(drop).map_err(|error| self.procedure_failed(name, error))
    }

    async fn remove(&self, name: &Name) -> Result<(), Failure> {
        let failed = |error: ClusterError| self.failed(name.as_str(), &error);
        let runs = |view: &View| view.reports(name).any(|(_, report)| report.is_at_work());
        self.remember_plan(name).await?;
        // A removed application may still be stopping, and the command may be repeated to force that.
        if !self.registry.remove_app(name).await.map_err(failed)? && !runs(&self.view().await?) {
            return Err(missing(name));
        }
        self.prune_artifacts(name).await;
        self.done(name, if self.wait_while(runs).await? { "ending" } else { "removed" }, None).await
    }

    /// Waits for the condition `so` to become false, until no stop has made progress for `WAIT_MAX`.
    /// Returns whether it is still true.
    async fn wait_while(&self, so: impl Fn(&View) -> bool) -> Result<bool, Failure> {
        let (mut pause, longest) = POLL_INTERVAL;
        let mut until = Instant::now() + WAIT_MAX;
        let mut progress = String::new();
        loop {
            let view = self.view_after_change().await?;
            if !so(&view) {
                return Ok(false);
            }
            if std::mem::replace(&mut progress, stops::progress(&view)) != progress {
                until = Instant::now() + WAIT_MAX;
            }
            if until <= Instant::now() {
                return Ok(true);
            }
            sleep(pause).await;
            pause = (pause * 2).min(longest);
        }
    }

    async fn status(&self, name: Option<&Name>) -> Result<(), Failure> {
        let view = match self.view().await {
            Err(failure) if failure.code == Code::Unreachable => {
                self.local_status(name).await?;
                return Err(failure);
            }
            view => view?,
        };
        let names = node_names(self.handles).await?;
        let wanted = |app_name: &Name| name.is_none_or(|name| name == app_name);
        let (mut is_found, later) =
            (false, view.unread().filter(|app_name| view.app(app_name).is_none()));
        for app_name in later.filter(|app_name| wanted(app_name)) {
            is_found = true;
            self.send(AppAnswer::App(Box::new(unreadable_app_status(app_name)))).await?;
        }
        let members = health::Members::of(self.handles).await;
        for app in view.apps().filter(|(app_name, _)| wanted(app_name)) {
            is_found = true;
            let mut doc = health::assess(&view, &names, &members, app);
            restoring::annotate(self.registry.cluster(), &view, &mut doc).await;
            self.send(AppAnswer::App(Box::new(doc))).await?;
        }
        name.filter(|_| !is_found).map_or(Ok(()), |name| Err(missing(name)))
    }

    /// Reports the status of this node's instances only. Used when the quorum is unreachable.
    async fn local_status(&self, name: Option<&Name>) -> Result<(), Failure> {
        let Ok(view) = self.registry.heard().await else { return Ok(()) };
        let here = self.handles.apps.as_ref().map_or_default(|apps| apps.here());
        for (app_name, app) in
            view.apps().filter(|(app_name, _)| name.is_none_or(|name| name == *app_name))
        {
            let doc =
                local_app_status(&view, app_name, app, self.handles.node.id(), here.get(app_name));
            self.send(AppAnswer::App(Box::new(doc))).await?;
        }
        Ok(())
    }

    async fn show(&self, name: &Name) -> Result<(), Failure> {
        let read = self.registry.app(name).await;
        match read.map_err(|error| self.failed(name.as_str(), &error))? {
            (Some(app), ..) => {
                self.send(AppAnswer::Defined { definition: Box::new(app.definition) }).await
            }
            (None, 0, _) => Err(missing(name)),
            (None, ..) => Err(too_new(name)),
        }
    }

    async fn explain(&self, name: &Name) -> Result<(), Failure> {
        let view = self.view().await?;
        view.app(name).ok_or_else(|| missing(name))?;
        let waits = awaits(&view, name, WallTime(now_ms()));
        for judged in explain(&view, name) {
            let (node, score, mut reasons) = (judged.node, judged.score, judged.reasons);
            if let Some((_, window, _)) = waits.filter(|(to, ..)| *to == node) {
                let text = format!(
                    "the application will move to this node during the maintenance window \
                     {window} UTC, and stays where it is until then"
                );
                reasons.push(Reason { bars: false, points: 0, text });
            }
            let node = node.to_string();
            self.send(AppAnswer::Judged { node, score, reasons }).await?;
        }
        Ok(())
    }
}

fn too_new(name: &Name) -> Failure {
    refusal(name, &Refusal::TooNew, &ShortIds)
}

pub(crate) fn missing(name: &Name) -> Failure {
    refusal(name, &Refusal::Missing, &ShortIds)
}
