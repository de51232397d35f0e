//! Whether this node could run a stack.

use quorate_core::apps::definition::Definition;
use quorate_core::apps::deploy::awaits_first_version;
use quorate_core::apps::stack::Stack;
use quorate_programs::backend::stack::{self, StackError};
use quorate_stack::Project;

use super::{ProvisionError, Provisions, neighbours};
use crate::registry::Registry;
use crate::secrets::Secrets;

impl Provisions {
    pub(crate) async fn open_project(&self, stack: &Stack) -> Result<Project, ProvisionError> {
        let value = Secrets::new(&self.node).open(stack.project.as_str()).await;
        let value = value.map_err(ProvisionError::ProjectSecret)?;
        Ok(Project::decode(value.expose()).map_err(StackError::from)?)
    }

    pub(crate) fn instance(
        &self,
        Definition { name, .. }: &Definition,
    ) -> Result<stack::Stack, StackError> {
        stack::Stack::new(name, &self.node.id().to_string(), &self.folder.join(name.as_str()))
    }

    /// Checks that a stack could start here. Any other application passes.
    pub(crate) async fn inspect_stack(
        &self,
        definition: &Definition,
    ) -> Result<(), ProvisionError> {
        let Some(stack) = &definition.stack else { return Ok(()) };
        Ok(self.instance(definition)?.inspect(stack, &self.open_project(stack).await?).await?)
    }

    /// Checks more thoroughly, before a version is deployed.
    pub(crate) async fn stage_stack(&self, definition: &Definition) -> Result<(), ProvisionError> {
        let Some(stack) = &definition.stack else { return Ok(()) };
        let name = &definition.name;
        // A quorum read also makes sure that this node's replica of the registry has the new secret.
        let view = Registry::new(self.node.cluster()).view_of(name).await;
        let view = view.map_err(|error| ProvisionError::ProjectSecret(error.into()))?;
        let instance = self.instance(definition)?;
        let project = self.open_project(stack).await?;
        neighbours::check(self, definition, &project).await?;
        instance.inspect(stack, &project).await?;
        // A take-over has no record of a deploy while the original still runs.
        if awaits_first_version(&view, name) && view.active_deploy(name).is_some() {
            instance.check_no_original(&project).await?;
        }
        Ok(instance.validate(&project).await?)
    }
}
