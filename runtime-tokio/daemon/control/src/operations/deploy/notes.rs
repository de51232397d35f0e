//! Warnings about a change of an application's definition.

use quorate_app_host::jobs::release_version;
use quorate_core::apps::definition::Definition;
use quorate_core::apps::deploy::{admission, data_change};
use quorate_core::apps::record::View;
use quorate_core::apps::routing::former_hosts;
use quorate_core::apps::values::Name;

/// Returns the warnings about replacing the definition in `view` with `next`.
pub(super) fn about<'a>(view: &'a View, next: &'a Definition) -> impl Iterator<Item = String> + 'a {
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
pub(super) fn release_note(view: &View, name: &Name) -> Option<String> {
    view.is_releasing(name).then(|| {
        format!("the change waits for the running release command; `quorate app stop {name}` interrupts that")
    })
}
