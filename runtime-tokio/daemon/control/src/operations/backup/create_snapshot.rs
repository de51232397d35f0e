//! `quorate app snapshot create`

use quorate_core::apps::values::Name;

use super::print::report;
use crate::backup::{backups, snapshots};
use crate::declaration::prelude::*;
use crate::protocol::backup::CreatedDoc;
use crate::session::Session;

pub(super) const DECLARATION: Declaration =
    declare::<CreateSnapshot>()
        .commands(&[runs::<CreateSnapshot>("app snapshot create", EXAMPLES)]);

const EXAMPLES: &[&str] = &["quorate app snapshot create shop"];

/// Copy an application's definition, databases and files to its `snapshots.to` now, or else to the cluster's backups
#[derive(Clone, Debug, Args, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct CreateSnapshot {
    /// The application's name
    #[arg(id = "name", value_name = "NAME")]
    pub app: Name,
}

impl Operation for CreateSnapshot {
    const FAMILY: Family = Family::Backup;
    const NAME: &str = "create_snapshot";
    type Reply = CreatedDoc;

    fn properties(&self) -> Properties<'_> {
        change().audited("create snapshot", self.app.as_str())
    }

    async fn run(self, context: Context<'_>, replies: &Replies<CreatedDoc>) -> Result<(), Failure> {
        backups(context.handles)?;
        replies.send(snapshots::create(context.handles, &self.app, false).await?).await
    }
}

impl Command for CreateSnapshot {
    async fn run(self, client: &mut Client<'_>) -> Result<(), Failure> {
        let created = Session::open_soon(client.data, true).await?.call(self).await?;
        report(created, client.out)
    }
}
