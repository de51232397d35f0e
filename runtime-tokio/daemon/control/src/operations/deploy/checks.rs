//! The checks of a new definition that `quorate deploy` and `app apply` share.

use quorate_app_host::jobs::check_zone;
use quorate_backup::Location;
use quorate_core::apps::definition::Definition;
use quorate_core::apps::deploy::data_change;
use quorate_core::apps::record::View;

use super::change::refused;
use crate::app::Apps;
use crate::nodes::resolve_target;
use crate::protocol::Failure;

/// Checks a new definition by itself, replaces the names of nodes with their IDs, and chooses its user.
pub(super) async fn validate(apps: &Apps<'_>, definition: &mut Definition) -> Result<(), Failure> {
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
        *node = resolve_target(&apps.handles.node, node).await?.to_string();
    }
    definition.job.values().try_for_each(check_zone).map_err(refused)?;
    let (view, creates_here) = (apps.view().await?, quorate_app_host::own_user::is_offered());
    quorate_core::apps::program::own_user::assign(&view, definition, creates_here)
        .map_err(refused)?;
    apps.check_secrets(definition).await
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
