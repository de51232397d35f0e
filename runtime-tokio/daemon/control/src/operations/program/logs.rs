//! `quorate logs`

use quorate_core::apps::values::Name;

use super::log::{Log, send_log};
use crate::app::{Apps, requested};
use crate::declaration::prelude::*;
use crate::protocol::app::SaidDoc;

pub(super) const DECLARATION: Declaration = declare::<Logs>();

/// Returns the last lines of an application's log: from `node` if given, else from this node if
/// the application runs here, else from the node where it runs or last ran.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Logs {
    pub name: Name,
    pub lines: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
    /// Whether to keep streaming new output, following the application across nodes.
    #[serde(default)]
    pub follow: bool,
}

impl Operation for Logs {
    const FAMILY: Family = Family::App;
    const NAME: &str = "logs";
    type Reply = SaidDoc;

    fn properties(&self) -> Properties<'_> {
        read()
    }

    async fn run(self, context: Context<'_>, replies: &Replies<SaidDoc>) -> Result<(), Failure> {
        let Logs { name, lines, node, follow } = self;
        let node = requested(context.handles, node).await?;
        let log = Log { app: &name, part: None };
        send_log(&Apps::new(context), &log, lines, node, follow, replies).await
    }

    fn output(&self) -> OutputKind {
        if self.follow { OutputKind::Stream } else { OutputKind::Rows }
    }
}
