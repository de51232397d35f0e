//! Describes a [restore](quorate_core::procedures::restore), and runs it.

use std::path::PathBuf;
use std::time::Duration;

use quorate_app_host::{Database, RestoreError, Source};
use quorate_core::apps::record::{App, View};
use quorate_core::apps::values::Name;
use quorate_core::machine::NodeId;
use quorate_core::procedures::Error;
use quorate_core::procedures::restore::{self, History, Plan};
use quorate_runtime_tokio::task;
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use super::status::NodeNames;
use super::swapping::LocalReplicas;
use super::{Apps, node_names};
use crate::date::{now_ms, utc};
use crate::protocol::app::{DoneDoc, Outcome, RestoreDoc};
use crate::protocol::{Code, Failure};
use crate::refusals::{procedure_failure, refusal};

/// How long nodes are given to act on a change in the registry.
const PROPAGATION_DELAY: Duration = Duration::from_secs(3);
/// How long the command waits for a running application's restore, which continues afterwards.
const REPLICATION_TIMEOUT: Duration = Duration::from_secs(600);

/// Parses the restore source of a request: either a time or an absolute file path.
pub(crate) fn source(at_ms: Option<u64>, from: Option<String>) -> Result<Source, Failure> {
    match (at_ms, from) {
        (Some(at_ms), None) => Ok(Source::Time(at_ms)),
        (None, Some(from)) if from.starts_with('/') => Ok(Source::File(PathBuf::from(from))),
        (None, Some(from)) => {
            let message = format!("`{from}` is not an absolute file path such as /backup/shop.db");
            Err(Failure::usage(message))
        }
        _ => {
            let message = "specify either a time to restore to or a file to restore from";
            Err(Failure::usage(message))
        }
    }
}

/// The result of a restore, in the form in which another node receives it.
#[derive(Debug, Serialize, Deserialize)]
#[serde(tag = "answer", rename_all = "snake_case")]
pub(crate) enum Answer {
    /// What it would do.
    Restores(RestoreDoc),
    Done(DoneDoc),
}

struct LocalHistory<'a> {
    apps: &'a Apps<'a>,
    names: &'a NodeNames,
    source: &'a Source,
}

impl History for LocalHistory<'_> {
    type Error = Failure;

    async fn restore_point(
        &self,
        app: &App,
        database: &Name,
        at_ms: Option<u64>,
        others: Vec<NodeId>,
    ) -> Result<Option<u64>, Failure> {
        let replica = self.apps.replica(app, database)?;
        let source = at_ms.map_or_else(|| self.source.clone(), Source::Time);
        let others: Vec<String> = others.iter().map(|node| self.names.node(*node)).collect();
        restore_point(&app.definition.name, &replica, &source, &others).await
    }

    async fn hourly_until_ms(&self, app: &App, database: &Name) -> Result<u64, Failure> {
        // A node that runs no applications has no history.
        let Ok(replica) = self.apps.replica(app, database) else { return Ok(0) };
        let found = replica.hourly_until_ms().await;
        found.map_err(|why| {
            Failure::failed(format!("cannot read the history of `{database}`: {why}"))
        })
    }

    fn period_ms(&self, app: &App, database: &Name, age_ms: u64) -> u64 {
        let tiers = app.definition.history.unwrap_or_default();
        self.apps.replica(app, database).map_or(0, |it| it.period_ms(tiers, age_ms))
    }
}

impl Apps<'_> {
    pub(crate) async fn restore_here(
        &self,
        name: &Name,
        database: Option<&Name>,
        source: Source,
        yes: bool,
    ) -> Result<Answer, Failure> {
        let names = node_names(self.handles).await?;
        let plan = self.plan_restore(name, database, &source, &names).await;
        let plan =
            plan.map_err(|it| procedure_failure(self.handles.node.id(), name, it, &names))?;
        self.perform_restore(plan, source, yes, &names).await
    }

    pub(crate) async fn plan_restore(
        &self,
        name: &Name,
        database: Option<&Name>,
        source: &Source,
        names: &NodeNames,
    ) -> Result<Plan, Error<Failure>> {
        let at_ms = if let Source::Time(at_ms) = source { Some(*at_ms) } else { None };
        let history = LocalHistory { apps: self, names, source };
        restore::plan(&self.registry, &history, name, database, at_ms).await
    }

    /// Performs a plan, or only describes it unless `yes`.
    pub(crate) async fn perform_restore(
        &self,
        plan: Plan,
        source: Source,
        yes: bool,
        names: &NodeNames,
    ) -> Result<Answer, Failure> {
        let name = &plan.app.definition.name;
        let failed = |error| procedure_failure(self.handles.node.id(), name, error, names);
        if !yes {
            return Ok(Answer::Restores(document(&plan, &source)));
        }
        let databases = plan.targets.iter().map(|it| self.replica(&plan.app, &it.database));
        let databases = databases.collect::<Result<_, _>>()?;
        let replicas = LocalReplicas { app: name.clone(), databases, source };
        let staged = plan.clone().stage(&replicas).await.map_err(failed)?;
        let registry = self.registry.clone();
        // From here on the restore completes, and removes its mark, even if the client leaves.
        let performed = task::spawn(async move { staged.perform(&registry, &replicas).await });
        let ended = match plan.token {
            None => performed.await,
            Some(_) => {
                let limit =
                    REPLICATION_TIMEOUT + Duration::from_millis(plan.app.definition.stop_within.0);
                timeout(limit, performed).await.map_err(|_| still_copying(name))?
            }
        };
        ended
            .map_err(|_| Failure::refused("the node stopped during the restore"))?
            .map_err(failed)?;
        let mut notes = describe_result(&plan);
        if plan.token.is_none() {
            notes.extend(self.await_start(&plan.app).await);
        }
        let note = Some(notes.join("; ")).filter(|it| !it.is_empty());
        Ok(Answer::Done(DoneDoc::new(name, Outcome::Restored, note)))
    }

    pub(crate) fn replica(&self, app: &App, database: &Name) -> Result<Database, Failure> {
        let found =
            self.handles.apps.as_ref().and_then(|it| it.database(&app.definition, database));
        found.ok_or_else(|| {
            Failure::refused("this node does not run applications: run the command on a node that was started with `--apps`")
        })
    }

    /// Lets an application start from the data that only this node has. Returns a note for the operator.
    pub(crate) async fn start_from_here(&self, app: &App) -> Result<Option<String>, Failure> {
        let name = &app.definition.name;
        let placed = restore::start_from_here(&self.registry, name).await;
        placed.map_err(|error| self.procedure_failed(name, error))?;
        Ok(self.await_start(app).await)
    }

    /// Waits briefly, so that the next command sees the application starting. Returns a note if it is stopped.
    async fn await_start(&self, app: &App) -> Option<String> {
        let name = &app.definition.name;
        if app.stopped {
            return Some(format!(
                "the application is stopped; only this node has the new data until you run `quorate app start {name}`"
            ));
        }
        let is_idle = |view: &View| view.reports(name).all(|(_, it)| !it.is_at_work());
        // The restore is complete either way.
        let _ = timeout(PROPAGATION_DELAY, self.wait_while(is_idle)).await;
        None
    }

    /// See [`restore::check_sole_replica`].
    pub(crate) async fn check_sole_replica(
        &self,
        view: &View,
        name: &Name,
        database: &Name,
    ) -> Result<(), Failure> {
        let names = node_names(self.handles).await?;
        let checked = restore::check_sole_replica(view, name, database, self.handles.node.id());
        checked.map_err(|why| refusal(name, &why, &names))
    }
}

pub(crate) fn lock_timeout(view: &View, app: &App) -> Duration {
    Duration::from_millis(restore::lock_timeout_ms(view, app))
}

fn still_copying(name: &Name) -> Failure {
    let message = format!(
        "the restore continues, because the replicas are unreachable or still copying it. Until they \
         have it, a failover may undo it: follow `quorate app status {name}`"
    );
    Failure::new(Code::TimedOut, message)
}

fn document(plan: &Plan, source: &Source) -> RestoreDoc {
    let databases = Vec::from_iter(plan.targets.iter().rev().map(|it| it.database.as_str()));
    let at_ms = plan.instant_ms();
    RestoreDoc {
        name: plan.app.definition.name.to_string(),
        database: databases.join(" and "),
        at_ms,
        ago_ms: at_ms.map(|at_ms| now_ms().saturating_sub(at_ms)),
        from: if let Source::File(path) = source { Some(path.display().to_string()) } else { None },
    }
}

fn describe_result(plan: &Plan) -> Vec<String> {
    let Plan { app: App { definition, .. }, targets, .. } = plan;
    let point = plan.instant_ms().map(|ms| {
        format!(
            "the restored state is from {}, the last restore point up to the requested time",
            utc(ms)
        )
    });
    let mut notes = Vec::from_iter(point);
    let is_sqlite = |name: &Name| !definition.is_image(name) && !definition.is_archive(name);
    if targets.iter().any(|it| is_sqlite(&it.database)) {
        notes.push(format!(
            "any previous database is quarantined, and `quorate app status {}` then shows its path",
            definition.name
        ));
    }
    notes
}

/// Checks a source, and returns the time of the restore point that it selects, unless it is a file.
pub(crate) async fn restore_point(
    name: &Name,
    copy: &Database,
    source: &Source,
    others: &[String],
) -> Result<Option<u64>, Failure> {
    let database = copy.name();
    let at_ms = match source {
        Source::File(path) => {
            let metadata = std::fs::metadata(path);
            let why = match &metadata {
                Ok(file) if !file.is_file() => Some("not a regular file".to_owned()),
                Ok(_) => None,
                Err(error) => Some(error.to_string()),
            };
            if let Some(why) = why {
                let message = format!("the node cannot use {}: {why}", path.display());
                return Err(Failure::not_found(message));
            }
            return Ok(None);
        }
        Source::Time(at_ms) => at_ms,
    };
    if *at_ms > now_ms() {
        return Err(Failure::usage(format!("{} is in the future", utc(*at_ms))));
    }
    let (before, after) = copy.kept_around(*at_ms).await;
    let elsewhere = match others {
        [] => String::new(),
        _ => format!(
            ". Nodes that have had a replica for longer have older history. To try {}, run `quorate \
             app stop {name}`, the restore there, and `quorate app start {name}`",
            others.join(" or ")
        ),
    };
    let state_ms = copy.kept_at(*at_ms).await.map_err(|lacking| match lacking {
        RestoreError::Earlier(Some(earliest)) if *at_ms < earliest => {
            let message = format!(
                "this node has no history of `{database}` for that time: its history starts at \
                 {}{elsewhere}. For an earlier state, use `quorate backup restore LOCATION --app {name}`",
                utc(earliest)
            );
            Failure::not_found(message)
        }
        RestoreError::Earlier(Some(_)) => {
            let closest: Vec<String> = before.into_iter().chain(after).map(utc).collect();
            let closest = match closest.is_empty() {
                true => String::new(),
                false => format!(". Nearest available times: {}", closest.join(", ")),
            };
            let message = format!(
                "this node has no history of `{database}` for that time: the node was down or out \
                 of sync, its disk was full, hung or damaged, the application was stopped, or the \
                 clock was stepped{closest}{elsewhere}"
            );
            Failure::not_found(message)
        }
        RestoreError::Earlier(None) => {
            let message = format!(
                "there is no history of `{database}`: history is recorded once the program uses \
                 the database, unless the definition sets `keep = \"0s\"` or the disk is nearly \
                 full, which the node's log reports"
            );
            Failure::not_found(message)
        }
        RestoreError::Other(why) => Failure::storage(why),
    })?;
    Ok(Some(state_ms))
}
