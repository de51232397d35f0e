//! The version that a deploy replaces.

use quorate_apps::definition::Definition;
use quorate_apps::stack::Stack;
use quorate_apps::stack::plan::Plan;

use crate::project::Project;

/// What the cluster has of a stack.
#[derive(Clone, Debug, Default)]
pub struct Earlier {
    /// Its definition.
    pub definition: Option<Definition>,
    /// Its project, unless a restore has left that out.
    pub project: Option<Project>,
    /// Whether that version has worked.
    pub has_worked: bool,
    /// Whether the stack was removed, which has left its data.
    pub is_removed: bool,
}

impl Earlier {
    /// Returns the definition's stack.
    #[must_use]
    pub fn stack(&self) -> Option<&Stack> {
        self.definition.as_ref()?.stack.as_ref()
    }

    pub(crate) fn plan(&self) -> Option<&Plan> {
        self.stack()?.plan.as_ref()
    }

    pub(crate) fn site(&self) -> Option<(&str, u16)> {
        let port = self.definition.as_ref()?.http.as_ref()?.port;
        Some((self.stack()?.web.as_deref()?, port))
    }
}
