//! The parts of a deploy that only a stack has, and `quorate app export`.

use std::collections::BTreeSet;
use std::fs::{self, DirBuilder, File};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

use quorate_app_host::secrets::{self, Secrets};
use quorate_core::apps::definition::sealed_env;
use quorate_core::apps::definition::{ARTIFACT_TIMEOUT_MS, Definition};
use quorate_core::apps::deploy::data_change::same_project;
use quorate_core::apps::deploy::progress::Step;
use quorate_core::apps::deploy::{removed_version, retained};
use quorate_core::apps::image::pinned_id;
use quorate_core::apps::program::secrets::SecretName;
use quorate_core::apps::record::View;
use quorate_core::apps::stack::{Stack, is_secret_of, secret_name};
use quorate_core::apps::values::Name;
use quorate_core::procedures::take_over::begin_near_files;
use quorate_runtime_tokio::host::secret;
use quorate_runtime_tokio::node::cluster::WriteOptions;
use quorate_stack::{ExportedFile, OWN_DIRECTORY, Project, describe_place};
use tokio::task::spawn_blocking;
use tracing::warn;

use super::volumes::absolute;
use super::{Apps, missing};
use crate::date::now_ms;
use crate::protocol::Failure;
use crate::protocol::app::AppAnswer;
use crate::protocol::deploy::{PlanDoc, StackUpload};

/// Returns the stack of an application, or says that it has none.
pub(super) fn stack_of<'a>(view: &'a View, name: &Name) -> Result<&'a Stack, Failure> {
    let stack = view.app(name).ok_or_else(|| missing(name))?.definition.stack.as_ref();
    stack.ok_or_else(|| Failure::refused(format!("`{name}` was not deployed from a Compose file")))
}

/// Describes what 0.3.0 has left on a stack's machine without asking. The next deploy asks.
pub(super) fn warnings(stack: &Stack) -> impl Iterator<Item = String> {
    let at_risk = stack.local.iter().filter_map(|it| Some((&it.what, it.remedy.as_ref()?)));
    at_risk.map(|(what, remedy)| format!("not replicated: {what}; {remedy}"))
}

/// A stack's project on its way into the cluster.
pub(super) struct NewProject<'a> {
    pub(super) upload: &'a StackUpload,
    pub(super) project: Project,
    /// The number that its deploy gets.
    pub(super) deploy: u64,
    /// Whether a version that the cluster keeps has the same project, and so its secret.
    is_stored: bool,
}

/// The usual advice, to set the secret again, would overwrite the project.
pub(super) fn project_failure(error: secrets::SecretError) -> Failure {
    match error {
        secrets::SecretError::Unreadable(_) => Failure::refused(
            "this node cannot read its Compose project: use a node that runs applications",
        ),
        error => Failure::refused(format!("its Compose project is missing: {error}")),
    }
}

impl Apps<'_> {
    pub(super) async fn open_project(&self, stack: &Stack) -> Result<Project, Failure> {
        let value = Secrets::new(&self.handles.node).open(stack.project.as_str()).await;
        let value = value.map_err(project_failure)?;
        Project::decode(value.expose()).map_err(|error| Failure::refused(error.to_string()))
    }

    /// Gives `definition` the secret for its project. A name is never derived from the contents, which would
    /// let a reader of the registry guess passwords.
    pub(super) async fn name_project<'a>(
        &self,
        view: &View,
        definition: &mut Definition,
        upload: &'a StackUpload,
    ) -> Result<NewProject<'a>, Failure> {
        let project = Project::decode(upload.project.expose());
        let project = project.map_err(|error| Failure::usage(error.to_string()))?;
        let name = &definition.name;
        let has_data = definition.volume_image().is_some_and(|it| view.synced(name, it).is_some());
        if has_data && view.app(name).is_none() && !upload.is_named && upload.takes_over.is_none() {
            return Err(Failure::refused(format!(
                "a stack `{name}` was removed, and its data is still there. To continue with that, pass \
                 `--name {name}`; for another project, or to begin afresh, choose another `--name`"
            )));
        }
        if let Some(other) = same_project(view, definition).filter(|_| !upload.is_named) {
            return Err(Failure::refused(format!(
                "this project already runs as `{other}`, and `{name}` would be a second stack without its data. \
                 Pass `--name {other}` to deploy the first, or `--name {name}` to create the second"
            )));
        }
        let is_interrupted =
            view.deploys(name).next().is_none() && self.has_failed_take_over(view, name).await;
        if is_interrupted && upload.takes_over.is_none() {
            return Err(Failure::refused(format!(
                "the take-over of `{name}` was interrupted, so it lacks the data: pass `--take-over` again, or give \
                 that up with `quorate app remove {name}`"
            )));
        }
        let known = self.load_secrets().await?;
        let identity = self.handles.node.identity();
        let is_same = |name: &str| {
            known.get(name).and_then(|it| it.open(name, &identity)).as_ref()
                == Some(&upload.project)
        };
        let earlier =
            retained(view, &definition.name).into_iter().filter_map(|it| it.stack.as_ref());
        let same = earlier.map(|it| &it.project).find(|it| is_same(it.as_str())).cloned();
        let [a, b, c, d, ..] = secret();
        let new = secret_name(&definition.name, u32::from_le_bytes([a, b, c, d]));
        let stack = definition
            .stack
            .as_mut()
            .ok_or_else(|| Failure::usage("the definition has no `stack`"))?;
        let is_stored = same.is_some();
        stack.project = same.unwrap_or(new);
        Ok(NewProject { upload, project, deploy: 0, is_stored })
    }

    /// Adds the services that a deploy replaces to its plan, and what is not replicated.
    pub(super) async fn plan_services(
        &self,
        view: &View,
        next: &Definition,
        new: &NewProject<'_>,
        plan: &mut PlanDoc,
    ) {
        let Some(stack) = &next.stack else { return };
        let earlier = view.app(&next.name).and_then(|app| app.definition.stack.as_ref());
        if let Some(earlier) = earlier {
            // After a restore without secrets, every service counts as changed.
            let project = self.open_project(earlier).await.unwrap_or_default();
            let mut changed = new.project.changed_services(&project);
            let has_other_image = |name: &&String| {
                earlier.services.get(*name).map(|it| &it.image)
                    != Some(&stack.services[*name].image)
            };
            changed.extend(stack.services.keys().filter(has_other_image).cloned());
            plan.services = changed.into_iter().collect();
        }
        let known = earlier.and_then(|it| it.plan.as_ref());
        let all = stack.plan.iter().flat_map(|it| it.mounted());
        let added = all.filter(|(key, it)| {
            it.is_replicated()
                && it.is_written
                && known.is_none_or(|plan| !plan.data.contains_key(*key))
        });
        let added =
            added.map(|(place, _)| describe_place(place)).reduce(|all, it| all + ", " + &it);
        plan.notes.extend(added.map(|it| format!("replicated: {it}")));
        let others = stack.local.iter();
        plan.notes.extend(others.map(|it| format!("not replicated: {}", it.what)));
        let kept =
            stack.services.iter().filter(|(_, it)| it.keeps_image && !new.upload.answers.pulls);
        let kept =
            kept.filter(|(name, _)| earlier.is_some_and(|it| it.services.contains_key(*name)));
        let kept = kept.filter(|(_, it)| pinned_id(&it.image).is_none());
        let kept: Vec<&str> = kept.map(|(name, _)| name.as_str()).collect();
        if !kept.is_empty() {
            plan.notes.push(format!("`--pull` also looks for newer images of {}", kept.join(", ")));
        }
    }

    /// Stores the project, and moves the data in if that is requested.
    pub(super) async fn provide_project(
        &self,
        view: &View,
        definition: &mut Definition,
        new: &NewProject<'_>,
    ) -> Result<(), Failure> {
        if let Some(Stack { project: name, .. }) =
            definition.stack.as_ref().filter(|_| !new.is_stored)
        {
            let stored =
                Secrets::new(&self.handles.node).set(name.as_str(), &new.upload.project).await;
            stored.map_err(|error| Failure::refused(error.to_string()))?;
            self.await_sharing(view, name).await?;
        }
        match &new.upload.takes_over {
            Some(directory) => {
                self.take_over(definition, &new.project, &absolute(directory.clone())?).await
            }
            None => {
                let placed = begin_near_files(&self.registry, view, definition, new.deploy).await;
                placed.map_err(|error| self.procedure_failed(&definition.name, error))
            }
        }
    }

    /// Reports a step that precedes the deploy's record.
    pub(super) async fn announce(&self, text: String) -> Result<(), Failure> {
        self.send(AppAnswer::Progress { number: 0, step: Step::Fetch, text }).await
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

    /// Writes a stack and its data to the new directory `to`, for plain Compose.
    pub(super) async fn export_stack(&self, name: &Name, to: String) -> Result<(), Failure> {
        let view = self.view().await?;
        let stack = stack_of(&view, name)?.clone();
        let project = self.open_project(&stack).await?;
        self.copy_out(name, None, to.clone(), None, None).await?;
        let directory = PathBuf::from(&to);
        let written = spawn_blocking(move || {
            complete_export(&directory, &project.export(&stack, &directory))
        })
        .await;
        written.map_err(io::Error::other).flatten().map_err(|error| {
            Failure::storage(format!(
                "{to} has the data, but its Compose file cannot be written: {error}"
            ))
        })?;
        let note = view.app(name).filter(|app| !app.stopped).map(|_| {
            format!(
                "the stack is still running, and the copy lacks its later writes: to move out, run `quorate app \
                 stop {name}` before the export"
            )
        });
        self.done(name, "written_out", note).await
    }
}

/// Adds `files` to the copy of a stack's volume.
fn complete_export(directory: &Path, files: &[ExportedFile]) -> io::Result<()> {
    for ExportedFile { path, contents, .. } in files {
        let path = directory.join(path);
        DirBuilder::new().recursive(true).mode(0o700).create(path.parent().unwrap_or(directory))?;
        let mut file = File::options().write(true).create_new(true).mode(0o600).open(&path)?;
        file.write_all(contents)?;
        file.set_permissions(fs::Permissions::from_mode(0o644))?;
        file.sync_all()?;
    }
    match fs::remove_dir_all(directory.join(OWN_DIRECTORY)) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => File::open(directory)?.sync_all(),
    }
}

/// Refuses to change a secret that only `quorate deploy` writes.
pub(super) fn check_own_secret(view: &View, secret: &str) -> Result<(), Failure> {
    if let Some((name, _)) = view.apps().find(|(name, _)| sealed_env::belongs_to(secret, name)) {
        return Err(Failure::refused(format!(
            "{secret} has the variables from the `env_file` of `{name}`: change that file, and deploy again"
        )));
    }
    match view
        .apps()
        .find(|(name, app)| app.definition.stack.is_some() && is_secret_of(name, secret))
    {
        Some((name, _)) => Err(Failure::refused(format!(
            "{secret} is the Compose project of `{name}`: change it with `quorate env` or `quorate deploy`"
        ))),
        None => Ok(()),
    }
}
