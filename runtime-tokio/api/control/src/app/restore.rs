//! Restores an application's database to a point in time or from a file.
//!
//! While the application is running, the restore must happen on the primary, because all replicas
//! follow it. Otherwise any node that is eligible to run the application can restore it, and
//! becomes the primary. The previous database file is quarantined, not deleted.

use std::path::PathBuf;
use std::time::Duration;

use quorate_app_host::{Database, RestoreError, Source};
use quorate_core::apps::placement::explain;
use quorate_core::apps::record::deployment::release_key;
use quorate_core::apps::record::{App, Moved, State, View};
use quorate_core::apps::release::Releases;
use quorate_core::apps::replicas::{Replicas, better_node_for_restore};
use quorate_core::apps::words::{Id, Name};
use quorate_core::machine::bug;
use quorate_core::replication::timeline::resolution_ms;
use quorate_core::supervisor::restore::RestoreTimes;
use quorate_runtime_tokio::task;
use tokio::sync::oneshot;
use tokio::time::timeout;

use super::restart::Restart;
use super::restoring::Mark;
use super::status::NodeNames;
use super::{Apps, WAIT_MAX, missing, node_names};
use crate::date::{now_ms, utc};
use crate::protocol::Failure;
use crate::protocol::app::{AppAnswer, RestoreDoc};

/// How long nodes are given to act on a change in the registry.
const PROPAGATION_DELAY: Duration = Duration::from_secs(3);

/// Parses the restore source of a request: either a time or an absolute file path.
pub(super) fn source(at_ms: Option<u64>, from: Option<String>) -> Result<Source, Failure> {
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

impl Apps<'_> {
    pub(super) async fn restore(
        &self,
        name: &Name,
        database: Option<&Name>,
        mut source: Source,
        yes: bool,
    ) -> Result<(), Failure> {
        // A file may be from before any release.
        let requested_ms = if let Source::Time(at_ms) = source { at_ms } else { 0 };
        let view = self.view().await?;
        let app = view.app(name).ok_or_else(|| missing(name))?;
        let databases = select_databases(app, database, &source)?;
        let names = node_names(self.hosted).await?;
        self.check_has_exact_state(&view, &names, name, requested_ms)?;
        let token = self.token_here(&view, &names, name, app)?;
        let (me, mut plan, mut docs) = (self.hosted.node.id(), Vec::new(), Vec::new());
        let releases = view.deployments().releases.get(name);
        bug!(exact_restore_follows_the_files => let releases = None);
        let mut times = RestoreTimes::new(releases, me, requested_ms, now_ms());
        for database in databases {
            bug!(restore_leaves_the_files => if app.definition.is_archive(database) {
                continue;
            });
            let copy = self.replica(app, database)?;
            if token.is_none() {
                self.may_take_over(&view, &names, app, database)?;
            }
            let others = Replicas::of(&view, name, database).in_sync().filter(|node| *node != me);
            let others: Vec<String> = others.map(|node| names.node(node)).collect();
            let doc = document(name, &copy, &source, &others).await?;
            plan.push((copy.clone(), source.clone()));
            if let Some(point_ms) = doc.at_ms {
                let later_point_ms = copy.kept_at(times.recorded_by_ms()).await.ok();
                times.on_points(app.definition.is_archive(database), point_ms, later_point_ms);
                source = Source::Time(times.next_ms());
            }
            docs.push(doc);
        }
        let merge = |all: RestoreDoc, next: RestoreDoc| RestoreDoc {
            database: format!("{} and {}", next.database, all.database),
            ..next
        };
        let doc = docs.into_iter().reduce(merge).expect("a database is selected");
        if !yes {
            return self.send(AppAnswer::Restores(doc)).await;
        }
        // This comes first, because a release that runs twice does less harm than one that is skipped.
        self.update_releases(&view, name, |all| times.undo_releases(all, app.build)).await?;
        // Restore points are seconds apart, so this is usually before the requested time.
        let point = doc.at_ms.map(|at_ms| format!("the restored state is from {}", utc(at_ms)));
        let is_sqlite =
            |copy: &Database| !copy.is_volume() && !app.definition.is_archive(copy.name());
        let quarantine = plan.iter().any(|(copy, _)| is_sqlite(copy)).then(|| {
            format!("any previous database is quarantined, and `quorate app status {name}` then shows its path")
        });
        let point = point.into_iter().chain(quarantine).reduce(|all, next| all + "; " + &next);
        let note = match token {
            Some(token) => self.restore_running(app, token, &plan).await.map(|()| point)?,
            None => self.restore_stopped(&view, app, plan, point).await?,
        };
        self.update_releases(&view, name, |all| all.on_restored(now_ms())).await?;
        self.done(name, "restored", note).await
    }

    pub(super) fn replica(&self, app: &App, database: &Name) -> Result<Database, Failure> {
        let found = self.hosted.apps.as_ref().and_then(|it| it.database(&app.definition, database));
        found.ok_or_else(|| {
            Failure::refused("this node does not run applications: run the command on a node that was started with `--apps`")
        })
    }

    async fn update_releases(
        &self,
        view: &View,
        name: &Name,
        change: impl Fn(&mut Releases),
    ) -> Result<(), Failure> {
        if !view.deployments().releases.contains_key(name) {
            return Ok(());
        }
        let updated = self.registry.update(&release_key(name), change).await;
        updated.map_err(|error| self.failed(name.as_str(), &error))
    }

    /// Restores the databases of an application that runs nowhere. Returns a note that begins with
    /// `point`, which describes the new state.
    async fn restore_stopped(
        &self,
        view: &View,
        app: &App,
        plan: Vec<(Database, Source)>,
        point: Option<String>,
    ) -> Result<Option<String>, Failure> {
        let name = &app.definition.name;
        if plan.len() > 1 && !app.stopped {
            return Err(Failure::refused(format!(
                "`{name}` could start with only a part of its data restored: run `quorate app stop {name}` first"
            )));
        }
        let failed = |error| self.failed(name.as_str(), &error);
        let mark = Mark::if_several(self.registry.cluster(), name, plan.len());
        let mark = mark.await.map_err(failed)?;
        for (copy, source) in plan {
            copy.restore_offline(source, lock_timeout(view, app))
                .await
                .map_err(Failure::refused)?;
        }
        if let Some(mark) = mark {
            mark.finish().await.map_err(failed)?;
        }
        self.start_from_here(view, app, point).await
    }

    /// Lets an application start from the data that only this node has. Returns a note that begins with
    /// `point`.
    pub(super) async fn start_from_here(
        &self,
        view: &View,
        app: &App,
        point: Option<String>,
    ) -> Result<Option<String>, Failure> {
        let name = &app.definition.name;
        let me = self.hosted.node.id();
        // Only this node has the database now. A new build clears earlier failures.
        let is_placed = view.table(name).contains(&Id(me));
        self.write(name, |existing, at| {
            let existing = existing.ok_or_else(|| missing(name))?;
            let moved =
                Some(Moved { to: Id(me), at }).filter(|_| !is_placed || existing.moved.is_some());
            Ok(App { build: at, moved, ..existing })
        })
        .await?;
        if !app.stopped {
            // Wait briefly, so that the next command sees the application starting. The restore
            // is complete either way.
            let is_idle = |view: &View| view.reports(name).all(|(_, it)| !it.is_at_work());
            let _ = timeout(PROPAGATION_DELAY, self.wait_while(is_idle)).await;
        }
        let stopped = app.stopped.then(|| {
            format!(
                "the application is stopped; only this node has the new data until \
                     you run `quorate app start {name}`"
            )
        });
        Ok(point.into_iter().chain(stopped).reduce(|all, next| all + "; " + &next))
    }

    /// Restarts the program on this node, and restores its databases in between.
    async fn restore_running(
        &self,
        app: &App,
        token: u64,
        plan: &[(Database, Source)],
    ) -> Result<(), Failure> {
        let token = Some(token);
        bug!(restore_outlives_a_move => let token = None);
        let mut staged = Vec::new();
        for (copy, source) in plan {
            let restore = copy.stage_restore(source.clone()).await;
            let restore = restore.map_err(|error| Failure::refused(error.to_string()))?;
            staged.push((copy.clone(), restore));
        }
        let restart = Restart {
            registry: self.registry.clone(),
            me: self.hosted.node.id(),
            name: app.definition.name.clone(),
            token,
            limit: WAIT_MAX + Duration::from_millis(app.definition.stop_within.0),
        };
        // From here on the restore completes, and removes its mark, even if the client leaves.
        let (done, result) = oneshot::channel();
        task::spawn(async move { drop(done.send(restart.replace(staged).await)) });
        result.await.map_err(|_| Failure::refused("the node stopped during the restore"))?
    }

    /// Refuses to lose the last writes before a release while another node has them.
    fn check_has_exact_state(
        &self,
        view: &View,
        names: &NodeNames,
        name: &Name,
        at_ms: u64,
    ) -> Result<(), Failure> {
        let Some(releases) = view.deployments().releases.get(name) else { return Ok(()) };
        let me = self.hosted.node.id();
        let node = releases.node_at(at_ms).filter(|node| *node != me && view.is_up(*node));
        let Some(node) = node.map(|node| names.node(node)) else {
            let resolution_ms = resolution_ms(now_ms().saturating_sub(at_ms));
            return releases.restore_just_before(at_ms, me, resolution_ms).map_or(Ok(()), |ms| {
                Err(Failure::refused(format!(
                    "that is seconds after the restore of {}, so this node's history may have the data \
                     that it undid: repeat that restore with `--at`, or use the node that ran the release",
                    utc(ms)
                )))
            });
        };
        Err(Failure::refused(format!(
            "only {node} has the exact state from before the release, and this node may lack its last \
             ten seconds: run `quorate app stop {name}`, the restore there, and `quorate app start \
             {name}`. To restore here anyway, give an earlier time with `--at`"
        )))
    }

    /// Returns the fencing token if the application runs on this node, and `None` if it runs nowhere.
    /// Fails if it runs elsewhere.
    fn token_here(
        &self,
        view: &View,
        names: &NodeNames,
        name: &Name,
        app: &App,
    ) -> Result<Option<u64>, Failure> {
        if app.zone.as_ref().is_some_and(|zone| !zone.runs()) {
            let message = format!("`{name}` runs in another zone: run the command there");
            return Err(Failure::refused(message));
        }
        let holders = view.reports(name).filter_map(|(node, it)| Some((it.token?, node, it.state)));
        match holders.max().filter(|_| !app.stopped) {
            None => Ok(None),
            Some((_, _, State::Waiting)) => Err(Failure::refused(format!(
                "`{name}` is waiting for another application: run `quorate app stop {name}`, \
                 restore, and start it again"
            ))),
            Some((token, node, _)) if node == self.hosted.node.id() => Ok(Some(token)),
            Some((_, node, _)) => Err(Failure::refused(format!(
                "`{name}` runs on {}, which has the primary database: run the command there, or \
                 run `quorate app stop {name}` first",
                names.node(node)
            ))),
        }
    }

    /// Fails if the application could not start on this node, which will be the only node with the
    /// restored database.
    pub(super) fn may_take_over(
        &self,
        view: &View,
        names: &NodeNames,
        app: &App,
        database: &Name,
    ) -> Result<(), Failure> {
        let (name, me) = (&app.definition.name, self.hosted.node.id());
        let judged = explain(view, name).into_iter().find(|judged| judged.node == me);
        let barred = judged.iter().flat_map(|judged| &judged.reasons).find(|it| it.bars);
        // A node that has just started may not have announced itself yet.
        if let Some(reason) = barred.filter(|_| view.is_up(me)) {
            let message = format!(
                "this node is not eligible to run `{name}` ({}): run the command on an eligible node",
                reason.text
            );
            return Err(Failure::refused(message));
        }
        if let Some((other, node)) = better_node_for_restore(view, name, database, me) {
            let node = names.node(node);
            return Err(Failure::refused(format!(
                "this node does not have the database `{other}`, which `{name}` also needs: \
                 run the command on {node}"
            )));
        }
        Ok(())
    }
}

/// Returns how long to wait for an application's lock. It becomes free once the program exits or a dead
/// node's lease expires. If it is held for longer, the program has restarted.
pub(super) fn lock_timeout(view: &View, App { definition, .. }: &App) -> Duration {
    let is_stopping = view.reports(&definition.name).any(|(_, report)| report.is_at_work());
    let exit_ms = if is_stopping { definition.stop_within.0 } else { 0 };
    PROPAGATION_DELAY + Duration::from_millis(definition.ttl.0 + exit_ms)
}

/// Returns the databases to restore: the requested one, or the only one. An application with `files`
/// or volumes goes back in time as a whole, and its archive comes first.
fn select_databases<'a>(
    app: &'a App,
    requested: Option<&'a Name>,
    source: &Source,
) -> Result<Vec<&'a Name>, Failure> {
    let name = &app.definition.name;
    let has_files = app.definition.archive().or(app.definition.volume_image()).is_some();
    let all: Vec<&Name> = app.definition.copy_order().collect();
    let named = || all.iter().map(|name| format!("`{name}`")).collect::<Vec<_>>().join(", ");
    match (requested, &all[..]) {
        (_, []) => {
            Err(Failure::refused(format!("`{name}` has no replicated `volume` or `database`")))
        }
        (None, _) if has_files && matches!(source, Source::Time(_)) => {
            Ok(all.into_iter().rev().collect())
        }
        (None, [only]) => Ok(vec![only]),
        (None, _) => {
            let message =
                format!("`{name}` has several databases: add `--database` with one of {}", named());
            Err(Failure::usage(message))
        }
        (Some(requested), _) if all.contains(&requested) => Ok(vec![requested]),
        (Some(requested), _) => {
            let message =
                format!("`{name}` has no database `{requested}`; its databases are: {}", named());
            Err(Failure::not_found(message))
        }
    }
}

/// Validates the restore source and describes what the restore would do.
pub(super) async fn document(
    name: &Name,
    copy: &Database,
    source: &Source,
    others: &[String],
) -> Result<RestoreDoc, Failure> {
    let (name, database) = (name.to_string(), copy.name().to_string());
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
            let from = Some(path.display().to_string());
            return Ok(RestoreDoc { name, database, at_ms: None, ago_ms: None, from });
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
    let ago_ms = Some(now_ms().saturating_sub(state_ms));
    Ok(RestoreDoc { name, database, at_ms: Some(state_ms), ago_ms, from: None })
}
