//! A stack's stored project, for `quorate deploy` and `quorate env`.

use std::io;

use quorate_app_host::secrets::Secrets;
use quorate_core::apps::deploy::removed_version;
use quorate_core::apps::values::Name;

use crate::app::Apps;
use crate::app::stacks::{project_failure, stack_of};
use crate::declaration::prelude::*;
use crate::protocol::deploy::ProjectDoc;

pub(super) const DECLARATION: Declaration = declare::<Project>();

/// Returns a stack's project, which has passwords, for its next version.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Project {
    pub name: Name,
}

impl Operation for Project {
    const FAMILY: Family = Family::App;
    const NAME: &str = "project";
    type Reply = ProjectDoc;

    fn properties(&self) -> Properties<'_> {
        change().audited("read variables of", self.name.as_str())
    }

    async fn run(self, context: Context<'_>, replies: &Replies<ProjectDoc>) -> Result<(), Failure> {
        let (apps, name) = (Apps::new(context), &self.name);
        let view = apps.view().await?;
        let removed = removed_version(&view, name).filter(|_| view.app(name).is_none());
        let stack = removed.and_then(|it| it.stack.as_ref());
        let secret = stack.map_or_else(|| stack_of(&view, name), Ok)?.project.as_str();
        let mut project = None;
        if apps.load_secrets().await?.get(secret).is_some() {
            let opened = Secrets::new(&apps.handles.node).open(secret).await;
            project = Some(opened.map_err(project_failure)?);
        }

        let has_worked = removed.is_some() || apps.has_worked(&view, name).await;
        let is_stopped = view.app(name).is_some_and(|it| it.stopped);
        let removed = removed.cloned().map(Box::new);
        replies.send(ProjectDoc { project, has_worked, is_stopped, removed }).await
    }
}

impl Document for ProjectDoc {
    const TAGS: Tags<'static> = Tags::answer("app", "project");
}

impl Show for ProjectDoc {
    fn show(&self, _: &mut Output) -> io::Result<()> {
        // It has passwords, and is never printed.
        Ok(())
    }
}
