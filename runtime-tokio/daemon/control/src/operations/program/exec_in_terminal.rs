//! `quorate exec`, at a terminal.

use quorate_core::apps::values::Name;

use super::execution::{self, ExecReply, run_beside};
use crate::app::stacks::stack_of;
use crate::app::{Apps, requested};
use crate::declaration::prelude::*;

pub(super) const DECLARATION: Declaration = declare::<ExecInTerminal>();

/// Like [`Exec`](super::Exec), with a terminal, for which the input must be
/// [encoded](quorate_app_host::terminal). A stack runs it in `service`.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ExecInTerminal {
    pub name: Name,
    pub run: Vec<String>,
    pub node: Option<String>,
    pub service: Option<String>,
}

impl Operation for ExecInTerminal {
    const FAMILY: Family = Family::App;
    const NAME: &str = "exec_in_terminal";
    type Reply = ExecReply;

    fn properties(&self) -> Properties<'_> {
        execution::properties(&self.name, &self.run)
    }

    async fn run(self, context: Context<'_>, replies: &Replies<ExecReply>) -> Result<(), Failure> {
        let ExecInTerminal { name, run, node, service } = self;
        let apps = &Apps::new(context);
        if service.is_some() {
            stack_of(&apps.view().await?, &name)?;
        }

        let node = requested(context.handles, node).await?;
        run_beside(apps, &name, service.as_deref(), run, node, true, replies).await
    }
}
