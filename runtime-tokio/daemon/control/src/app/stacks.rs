//! What the cluster keeps of a stack: its project, and whether its version has worked.

use std::collections::BTreeSet;

use quorate_app_host::secrets::{self, Secrets};
use quorate_core::apps::definition::{ARTIFACT_TIMEOUT_MS, sealed_env};
use quorate_core::apps::deploy::{awaits_first_version, removed_version, retained};
use quorate_core::apps::program::secrets::SecretName;
use quorate_core::apps::record::deployment::removed_key;
use quorate_core::apps::record::{View, encode};
use quorate_core::apps::stack::{Stack, is_secret_of};
use quorate_core::apps::update::Trial;
use quorate_core::apps::values::Name;
use quorate_core::procedures::take_over::unproven_stack;
use quorate_runtime_tokio::node::cluster::WriteOptions;
use quorate_stack::Project;
use tracing::warn;

use super::{Apps, missing};
use crate::date::now_ms;
use crate::protocol::Failure;

/// Returns the stack of an application, or says that it has none.
pub(crate) fn stack_of<'a>(view: &'a View, name: &Name) -> Result<&'a Stack, Failure> {
    let stack = view.app(name).ok_or_else(|| missing(name))?.definition.stack.as_ref();
    stack.ok_or_else(|| Failure::refused(format!("`{name}` was not deployed from a Compose file")))
}

/// Describes what 0.3.0 has left on a stack's machine without asking. The next deploy asks.
pub(super) fn warnings(stack: &Stack) -> impl Iterator<Item = String> {
    let at_risk = stack.local.iter().filter_map(|it| Some((&it.what, it.remedy.as_ref()?)));
    at_risk.map(|(what, remedy)| format!("not replicated: {what}; {remedy}"))
}

/// The usual advice, to set the secret again, would overwrite the project.
pub(crate) fn project_failure(error: secrets::SecretError) -> Failure {
    match error {
        secrets::SecretError::Unreadable(_) => Failure::refused(
            "this node cannot read its Compose project: use a node that runs applications",
        ),
        error => Failure::refused(format!("its Compose project is missing: {error}")),
    }
}

impl Apps<'_> {
    pub(crate) async fn open_project(&self, stack: &Stack) -> Result<Project, Failure> {
        let value = Secrets::new(&self.handles.node).open(stack.project.as_str()).await;
        let value = value.map_err(project_failure)?;
        Project::decode(value.expose()).map_err(|error| Failure::refused(error.to_string()))
    }

    /// Records the version of an application that is about to be removed, if it is a stack that has worked.
    pub(crate) async fn remember_plan(&self, name: &Name) -> Result<(), Failure> {
        let view = self.view().await?;
        let Some(app) = view.app(name) else { return Ok(()) };
        if self.has_worked(&view, name).await {
            let working = Trial::of(&view, name).map_or(&app.definition, |it| &it.update.previous);
            let cluster = self.registry.cluster();
            let stored =
                cluster.put(removed_key(name), encode(working), WriteOptions::default()).await;
            stored.map_err(|error| self.failed(name.as_str(), &error))?;
        }
        Ok(())
    }

    /// Returns whether the volume matches the stack's definition. A restored one has no deploys either.
    pub(crate) async fn has_worked(&self, view: &View, name: &Name) -> bool {
        let Ok(stack) = stack_of(view, name) else { return false };
        let is_copied = stack.plan.as_ref().is_some_and(|it| it.take_over.is_some());
        !awaits_first_version(view, name)
            && (is_copied || !self.has_failed_take_over(view, name).await)
    }

    /// Returns whether a stack is from a take-over that was interrupted, or whose deploy has failed.
    pub(crate) async fn has_failed_take_over(&self, view: &View, name: &Name) -> bool {
        let Some(stack) = unproven_stack(view, name) else { return false };
        self.open_project(stack).await.is_ok_and(|it| it.is_taken_over)
    }

    /// Deletes the projects and the variables of the versions that an application no longer keeps.
    pub(super) async fn prune_secrets(&self, name: &Name) {
        let prune = async {
            let known = self.load_secrets().await?;
            let is_own = |it: &str| is_secret_of(name, it) || sealed_env::belongs_to(it, name);
            let own: Vec<_> = known.all().filter(|(it, _)| is_own(it)).collect();
            if own.is_empty() {
                return Ok(());
            }
            let view = self.view().await?;
            let mut needed: BTreeSet<&str> = BTreeSet::new();
            for version in retained(&view, name).into_iter().chain(removed_version(&view, name)) {
                needed.extend(version.version_secrets().map(SecretName::as_str));
            }
            for (secret, sealed) in own {
                // A recent one may belong to a deploy that has not been recorded yet.
                let is_old = now_ms().saturating_sub(sealed.set_ms) > 2 * ARTIFACT_TIMEOUT_MS;
                if !needed.contains(secret) && (is_old || view.app(name).is_none()) {
                    let deleted = self
                        .registry
                        .cluster()
                        .delete(secrets::key(secret), WriteOptions::default())
                        .await;
                    deleted.map_err(|error| self.failed(secret, &error))?;
                }
            }
            Ok::<(), Failure>(())
        };
        if let Err(error) = prune.await {
            warn!(app = %name, %error, "cannot delete the secrets of old versions; the next deploy tries again");
        }
    }
}
