//! Writes a change of an application's definition to the registry.

use quorate_app_host::check_platform;
use quorate_app_host::jobs::release_version;
use quorate_core::apps::definition::Definition;
use quorate_core::apps::definition::ingress::certificate::Certificate;
use quorate_core::apps::definition::jobs::History;
use quorate_core::apps::deploy::request::{Refusal, Request};
use quorate_core::apps::deploy::{Change, Origin, admission};
use quorate_core::apps::record::View;
use quorate_core::apps::record::deployment::{certificate_key, job_key};
use quorate_core::apps::routing::{certificate, certificate_owner, served_hosts};
use quorate_core::apps::update;
use quorate_core::apps::values::Name;

use crate::app::{Apps, MAX_ATTEMPTS, too_new};
use crate::date::now_ms;
use crate::protocol::{Code, Failure};

pub(super) fn refused(why: impl ToString) -> Failure {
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

/// Returns a request without an author. Only `quorate deploy` sends one; the audit log has the rest.
pub(super) fn request() -> Request {
    Request::new(Origin::default(), now_ms())
}

/// Like [`write_change`], for a change that replaces the definition at once.
pub(super) async fn define(
    apps: &Apps<'_>,
    name: &Name,
    next: impl Fn(&View, u64) -> Result<Change, Failure>,
) -> Result<(View, Option<Change>), Failure> {
    let unverified = apps.registry.unverified().await;
    let unverified = unverified.map_err(|error| apps.failed(name.as_str(), &error))?;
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
    write_change(apps, name, checked).await
}

/// Writes the change that `next` computes from the registry and its revision, and retries on a
/// concurrent write. Returns the registry as it was before, and that change.
pub(super) async fn write_change(
    apps: &Apps<'_>,
    name: &Name,
    next: impl Fn(&View, u64) -> Result<Option<Change>, Failure>,
) -> Result<(View, Option<Change>), Failure> {
    let failed = |error| apps.failed(name.as_str(), &error);
    for remaining in (0..MAX_ATTEMPTS).rev() {
        // The revision is read first, so the write fails if the view has a later record.
        let (_, previous, revision) = apps.registry.app(name).await.map_err(failed)?;
        let view = apps.view().await?;
        if view.is_unread(name) {
            return Err(too_new(name));
        }
        let Some(change) = next(&view, revision)? else { return Ok((view, None)) };
        if change.starts(&view) {
            apps.admit_start(name).await?;
        }
        if let Some(latest) = change.deploys.values().flatten().next_back() {
            restart_schedules(apps, &view, &latest.definition).await?;
        }
        match apps.registry.put_change(&change, previous, revision).await.map_err(failed) {
            Err(failure) if failure.code == Code::Stale && remaining > 0 => {}
            written => return written.map(|()| (view, Some(change))),
        }
    }
    unreachable!("the last attempt always returns")
}

/// Keeps the jobs that are defined again from making up for the time in which they were not.
async fn restart_schedules(apps: &Apps<'_>, view: &View, next: &Definition) -> Result<(), Failure> {
    let name = &next.name;
    let is_defined = |job| view.app(name).is_some_and(|it| it.definition.job.contains_key(job));
    for job in next.job.keys().filter(|job| !is_defined(*job)) {
        let reset = apps.registry.update(&job_key(name, job), History::forget_schedule).await;
        reset.map_err(|error| apps.failed(name.as_str(), &error))?;
    }
    Ok(())
}

/// Ends the pause after failed orders of certificates, since the operator may have corrected the DNS.
pub(super) async fn retry_orders(apps: &Apps<'_>, view: &View, name: &Name) -> Result<(), Failure> {
    let has_failed = |host| certificate(view, name, host).is_some_and(|it| it.failures > 0);
    for (_, host) in served_hosts(view, name).into_iter().filter(|(_, host)| has_failed(host)) {
        let key = certificate_key(certificate_owner(view, name, host), host);
        let retried = apps.registry.update(&key, Certificate::retry_now).await;
        retried.map_err(|error| apps.failed(host.as_str(), &error))?;
    }
    Ok(())
}
