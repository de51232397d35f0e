//! `quorate app apply`, `rollback` and `renew`.

use quorate_app_host::check_platform;
use quorate_app_host::jobs::{check_zone, release_version};
use quorate_backup::Location;
use quorate_core::apps::definition::Definition;
use quorate_core::apps::definition::ingress::certificate::Certificate;
use quorate_core::apps::definition::jobs::History;
use quorate_core::apps::definition::release::Releases;
use quorate_core::apps::definition::release::undo::{Attempt, Stage};
use quorate_core::apps::deploy::request::{Refusal, Request, latest_number, rollback_target};
use quorate_core::apps::deploy::{Change, Kind, Origin, is_working};
use quorate_core::apps::deploy::{admission, data_change};
use quorate_core::apps::record::deployment::{certificate_key, job_key};
use quorate_core::apps::record::update::Phase;
use quorate_core::apps::record::{Moved, View};
use quorate_core::apps::routing::{certificate, certificate_owner, former_hosts, served_hosts};
use quorate_core::apps::update;
use quorate_core::apps::values::{Id, Name};

use super::{Apps, MAX_ATTEMPTS, missing, too_new};
use crate::date::now_ms;
use crate::nodes::resolve_target;
use crate::protocol::{Code, Failure};

fn refused(why: impl ToString) -> Failure {
    Failure::refused(why.to_string())
}

pub(super) fn refusal(name: &Name, why: &Refusal) -> Failure {
    let code = match why {
        Refusal::Overtaken(_) => Code::Stale,
        Refusal::Unknown(_) => Code::NotFound,
        _ => Code::Refused,
    };
    Failure::new(code, format!("`{name}` {why}"))
}

/// Refuses a definition that would leave data behind, unless `without` names that. `has_project` is
/// whether it comes with a Compose project, whose plan is reviewed.
pub(super) fn check_data(
    view: &View,
    next: &Definition,
    without: &[String],
    has_project: bool,
) -> Result<(), Failure> {
    if !has_project {
        data_change::check_keeps_stack(view, next).map_err(refused)?;
    }
    let questions = data_change::questions(view, next, without);
    if questions.is_empty() { Ok(()) } else { Err(Failure::of_questions(&questions)) }
}

impl Apps<'_> {
    /// Starts a deploy, and does not follow it. `expected` is the latest one from when the client began.
    pub(super) async fn apply(
        &self,
        mut definition: Definition,
        without: &[String],
        expected: Option<u64>,
    ) -> Result<(), Failure> {
        let name = &definition.name.clone();
        let view = self.view().await?;
        let expected = expected.unwrap_or_else(|| latest_number(&view, name));
        self.validate(&mut definition).await?;
        // Nobody would see the placer's failure to fetch it.
        self.stage(&definition, Kind::Apply).await?;
        let pull_failure = self.pull(&mut definition).await?;

        let next = |view: &View, revision| {
            check_data(view, &definition, without, false)?;
            request().apply(view, &definition, expected, revision).map_err(|it| refusal(name, &it))
        };
        let (before, change) = self.define(name, next).await?;
        self.prune_artifacts(name).await;
        self.retry_orders(&before, name).await?;

        let done = match before.app(name) {
            None => "defined",
            Some(app) if app.definition == definition => "unchanged",
            Some(_) => "changed",
        };
        let untried = change.and_then(|it| untried_note(&before, &it));
        let notes = [pull_failure, release_note(&before, name), untried].into_iter().flatten();
        let notes: Vec<String> = self::notes(&before, &definition).chain(notes).collect();
        self.done(name, done, (!notes.is_empty()).then(|| notes.join("; "))).await
    }

    /// Checks a new definition by itself, replaces the names of nodes with their IDs, and chooses its user.
    pub(super) async fn validate(&self, definition: &mut Definition) -> Result<(), Failure> {
        definition.check().map_err(|wrong| Failure::usage(wrong.to_string()))?;
        definition.snapshots.iter().try_for_each(|it| check_no_credentials(&it.to))?;
        check_spelling(definition)?;
        if let Some(artifact) = &definition.artifact
            && definition.artifact_digest().is_none()
        {
            let message = format!(
                "the artifact `{artifact}` is not uploaded: apply the file with `quorate app apply`"
            );
            return Err(Failure::usage(message));
        }
        for node in &mut definition.place.nodes {
            *node = resolve_target(&self.handles.node, node).await?.to_string();
        }
        definition.job.values().try_for_each(check_zone).map_err(refused)?;
        let (view, creates_here) = (self.view().await?, quorate_app_host::own_user::is_offered());
        quorate_core::apps::program::own_user::assign(&view, definition, creates_here)
            .map_err(refused)?;
        self.check_secrets(definition).await
    }

    /// Ends the pause after failed orders of certificates, since the operator may have corrected the DNS.
    pub(super) async fn retry_orders(&self, view: &View, name: &Name) -> Result<(), Failure> {
        let has_failed = |host| certificate(view, name, host).is_some_and(|it| it.failures > 0);
        for (_, host) in served_hosts(view, name).into_iter().filter(|(_, host)| has_failed(host)) {
            let key = certificate_key(certificate_owner(view, name, host), host);
            let retried = self.registry.update(&key, Certificate::retry_now).await;
            retried.map_err(|error| self.failed(host.as_str(), &error))?;
        }
        Ok(())
    }

    pub(super) async fn renew(&self, name: &Name) -> Result<(), Failure> {
        let view = self.view().await?;
        let http = view.app(name).ok_or_else(|| missing(name))?.definition.http.as_ref();
        let Some(http) = http.filter(|it| it.https && it.certificate.is_none()) else {
            return Err(refused(format!(
                "`{name}` has no certificate from ACME: `quorate secret set` replaces one of your own"
            )));
        };
        for host in http.names() {
            let key = certificate_key(certificate_owner(&view, name, host), host);
            let marked = self.registry.update(&key, Certificate::supersede).await;
            marked.map_err(|error| self.failed(host.as_str(), &error))?;
        }
        self.done(name, "renews", None).await
    }

    /// Keeps the jobs that are defined again from making up for the time in which they were not.
    async fn restart_schedules(&self, view: &View, next: &Definition) -> Result<(), Failure> {
        let name = &next.name;
        let is_defined = |job| view.app(name).is_some_and(|it| it.definition.job.contains_key(job));
        for job in next.job.keys().filter(|job| !is_defined(*job)) {
            let reset = self.registry.update(&job_key(name, job), History::forget_schedule).await;
            reset.map_err(|error| self.failed(name.as_str(), &error))?;
        }
        Ok(())
    }

    /// Returns to the version of the deploy `number`, or else to the last other one that was ready.
    pub(super) async fn roll_back(&self, name: &Name, number: Option<u64>) -> Result<(), Failure> {
        self.check_not_restoring(name).await?;
        let withdraw =
            |view: &View, _| Ok(request().withdraw(view, name).filter(|_| number.is_none()));
        if self.write_change(name, withdraw).await?.1.is_some() {
            let note =
                "the deploy in progress is withdrawn, and had not changed anything".to_owned();
            return self.done(name, "rolled_back", Some(note)).await;
        }
        let view = self.view().await?;
        let app = view.app(name).ok_or_else(|| missing(name))?;
        let target = rollback_target(&view, app, number).map_err(|why| refusal(name, &why))?;
        if number.is_some() && *target == app.definition {
            return self.done(name, "unchanged", None).await;
        }
        self.check_secrets(target).await?;
        self.stage(target, Kind::Rollback).await?;
        let next = |view: &View, revision| {
            let app = view.app(name).ok_or_else(|| missing(name))?;
            // The placer may have rolled it back meanwhile.
            let target = rollback_target(view, app, number).map_err(|why| refusal(name, &why))?;
            let (mut app, update) = update::return_to((app, view.update(name)), target, revision);
            let to = view.deployments().releases.get(name).and_then(Releases::undoing_node);
            if let Some(to) = to.filter(|node| view.is_up(*node) && !target.database.is_empty()) {
                app.moved = Some(Moved { to: Id(to), at: revision });
            }
            Ok(request().record(view, Kind::Rollback, app, Some(update)))
        };
        let (before, _) = self.define(name, next).await?;
        let has_data = before.app(name).is_some_and(|app| !app.definition.database.is_empty());
        let is_undone = |it: &Attempt| it.is_open() || it.stage == Stage::Undone;
        let note = (has_data && !before.attempt(name).is_some_and(is_undone)).then(|| {
            let has_release = before.app(name).is_some_and(|it| !it.definition.release.is_empty());
            let point = if has_release { "--before-release" } else { "--at TIME" };
            format!(
                "its data is unchanged; `quorate app restore {name} {point}` undoes a migration"
            )
        });
        self.done(name, "rolled_back", release_note(&before, name).or(note)).await
    }

    /// Like [`write_change`](Self::write_change), for a change that replaces the definition at once.
    async fn define(
        &self,
        name: &Name,
        next: impl Fn(&View, u64) -> Result<Change, Failure>,
    ) -> Result<(View, Option<Change>), Failure> {
        let unverified = self.registry.unverified().await;
        let unverified = unverified.map_err(|error| self.failed(name.as_str(), &error))?;
        let checked = |view: &View, revision| {
            let mut change = next(view, revision)?;
            if let Some((app, update)) = &mut change.app {
                if let Some((last, next)) = view.update(name).zip(update.as_mut())
                    && let Some(releases) = view.deployments().releases.get(name)
                    && releases.is_unfinished(&release_version(&last.current))
                    && last.is_new_version()
                {
                    update::skip_replaced(last, next);
                }
                app.definition.check_supported(view, &unverified).map_err(refused)?;
                check_platform(&app.definition).map_err(refused)?;
                admission::check(view, &app.definition).map_err(refused)?;
            }
            Ok(Some(change))
        };
        self.write_change(name, checked).await
    }

    /// Writes the change that `next` computes from the registry and its revision, and retries on a
    /// concurrent write. Returns the registry as it was before, and that change.
    pub(super) async fn write_change(
        &self,
        name: &Name,
        next: impl Fn(&View, u64) -> Result<Option<Change>, Failure>,
    ) -> Result<(View, Option<Change>), Failure> {
        let failed = |error| self.failed(name.as_str(), &error);
        for remaining in (0..MAX_ATTEMPTS).rev() {
            // The revision is read first, so the write fails if the view has a later record.
            let (_, previous, revision) = self.registry.app(name).await.map_err(failed)?;
            let view = self.view().await?;
            if view.is_unread(name) {
                return Err(too_new(name));
            }
            let Some(change) = next(&view, revision)? else { return Ok((view, None)) };
            if change.starts(&view) {
                self.admit_start(name).await?;
            }
            if let Some(latest) = change.deploys.values().flatten().next_back() {
                self.restart_schedules(&view, &latest.definition).await?;
            }
            match self.registry.put_change(&change, previous, revision).await.map_err(failed) {
                Err(failure) if failure.code == Code::Stale && remaining > 0 => {}
                written => return written.map(|()| (view, Some(change))),
            }
        }
        unreachable!("the last attempt always returns")
    }
}

/// Returns a request without an author. Only `quorate deploy` sends one; the audit log has the rest.
fn request() -> Request {
    Request::new(Origin::default(), now_ms())
}

/// Returns the warnings about replacing the definition in `view` with `next`.
pub(super) fn notes<'a>(view: &'a View, next: &'a Definition) -> impl Iterator<Item = String> + 'a {
    let all = [dependency_note, owner_note, retry_note, former_note, split_note];
    all.into_iter().filter_map(move |note| note(view, next))
}

fn dependency_note(view: &View, next: &Definition) -> Option<String> {
    let unknown = admission::unknown_dependencies(view, next).map(|other| format!("`{other}`"));
    let unknown = unknown.reduce(|all, it| all + " and " + &it)?;
    Some(format!("the application waits for dependencies that are not defined yet: {unknown}"))
}

fn split_note(view: &View, next: &Definition) -> Option<String> {
    let (volume, other) = data_change::split_volume(view, next)?;
    Some(format!(
        "`{other}` also mounts the volume `{volume}`, but the two do not see the same files, because \
         only one replicates it: `quorate deploy` runs a Compose file whose services share a volume"
    ))
}

/// Unlike the definition's own checks, this does not apply to those that are already stored.
fn check_no_credentials(location: &str) -> Result<(), Failure> {
    match Location::parse(location.as_ref()) {
        Err(error) if location.contains(['@', '?']) => {
            Err(Failure::usage(format!("`snapshots.to`: {error}")))
        }
        _ => Ok(()),
    }
}

/// Refuses a path that the program would not use, so that nothing would be replicated.
fn check_spelling(definition: &Definition) -> Result<(), Failure> {
    let directories = definition.files.iter().chain(definition.volume.values().map(|it| &it.path));
    let mut paths = directories.chain(definition.database.values().map(|it| &it.path));
    let is_url = |path: &str| path.starts_with("file:") || path.starts_with("sqlite:");
    let Some(path) = paths.find(|it| it.trim() != *it || is_url(it)) else { return Ok(()) };
    let message =
        format!("{path:?} is a URL, or begins or ends with white space: give only the path");
    Err(Failure::usage(message))
}

/// Warns that the replicated directories stay with the earlier user.
fn owner_note(view: &View, next: &Definition) -> Option<String> {
    let earlier = &view.app(&next.name)?.definition;
    let user =
        next.user.as_ref().filter(|_| next.user != earlier.user && !earlier.files.is_empty())?;
    Some(format!(
        "the contents of `files` keep their owners, so `{user}` may be unable to write them: run \
         `chown -R {user}` on them on the primary"
    ))
}

fn retry_note(view: &View, next: &Definition) -> Option<String> {
    let is_unfinished =
        view.deployments().releases.get(&next.name)?.is_unfinished(&release_version(next));
    let restarts = !view.app(&next.name)?.definition.runs_like(next);
    (is_unfinished && restarts && !view.is_releasing(&next.name))
        .then(|| "its release command has failed or was undone, and runs again".to_owned())
}

/// Warns that a name is given up that was served while its successor had no certificate.
fn former_note(view: &View, next: &Definition) -> Option<String> {
    let is_kept = |host| next.http.as_ref().is_some_and(|it| it.names().any(|own| own == host));
    let (_, host) = former_hosts(view, &next.name).into_iter().find(|(_, host)| !is_kept(*host))?;
    (view.app(&next.name)?.definition != *next)
        .then(|| format!("{host} is no longer served: to keep it, add it to `http.host`"))
}

/// Explains why a change does not take effect yet, if a release command is running.
fn release_note(view: &View, name: &Name) -> Option<String> {
    view.is_releasing(name).then(|| {
        format!("the change waits for the running release command; `quorate app stop {name}` interrupts that")
    })
}

/// Warns that `change` restarts a working version, and that nothing undoes it if it fails.
fn untried_note(view: &View, change: &Change) -> Option<String> {
    let name = &change.name;
    let (app, update) = change.app.as_ref()?;
    let is_final = update.as_ref()?.phase == Phase::Complete;
    (is_final && is_working(view, name) && app.build != view.app(name)?.build).then(|| {
        "a change of `mode` or of the data's paths has no trial, and is not rolled back if it fails"
            .to_owned()
    })
}
