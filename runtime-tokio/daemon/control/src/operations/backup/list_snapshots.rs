//! `quorate app snapshot list`

use std::io::{self, Write};

use quorate_core::apps::values::Name;

use super::print::{count, summary};
use crate::backup::snapshots::{Destination, failure, view};
use crate::backup::{backups, increments};
use crate::declaration::prelude::*;
use crate::protocol::backup::BackupDoc;

pub(super) const DECLARATION: Declaration = declare::<ListSnapshots>()
    .commands(&[sends::<ListSnapshots>("app snapshot list", &["quorate app snapshot list shop"])])
    .routes(&[get("/v1/apps/{name}/snapshots", "listSnapshots", Permission::Owner)
        .summary("List an application's snapshots")
        .sends(|input| Ok(ListSnapshots { app: input.segment()? }.into()))]);

/// List an application's snapshots; `quorate backup restore --app` restores one
#[derive(Clone, Debug, Args, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct ListSnapshots {
    /// The application's name
    #[arg(id = "name", value_name = "NAME")]
    app: Name,
}

impl Operation for ListSnapshots {
    const FAMILY: Family = Family::Backup;
    const NAME: &str = "list_snapshots";
    type Reply = SnapshotsDoc;

    fn properties(&self) -> Properties<'_> {
        read()
    }

    async fn run(
        self,
        context: Context<'_>,
        replies: &Replies<SnapshotsDoc>,
    ) -> Result<(), Failure> {
        backups(context.handles)?;
        let destination =
            Destination::of(context.handles, &view(context.handles).await?, &self.app).await?;
        let (location, repository) = (destination.location.to_string(), destination.open().await?);

        let listing = repository.list().await.map_err(failure)?;
        let snapshots = increments::describe(&repository, &listing).await?;
        replies.send(SnapshotsDoc { location, snapshots, damaged: listing.damaged }).await
    }
}

/// An application's snapshots, oldest first, and the ids of those that cannot be read.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "AppSnapshots")]
struct SnapshotsDoc {
    location: String,
    snapshots: Vec<BackupDoc>,
    damaged: Vec<String>,
}

impl Document for SnapshotsDoc {
    const TAGS: Tags<'static> = Tags::answer("backup", "snapshots");
}

impl Show for SnapshotsDoc {
    fn show(&self, out: &mut Output) -> io::Result<()> {
        let SnapshotsDoc { location, snapshots, damaged } = self;
        writeln!(out, "{} in {location}", count(snapshots.len() as u64, "snapshot"))?;
        snapshots.iter().try_for_each(|it| writeln!(out, "{}", summary(it)))?;
        damaged.iter().try_for_each(|id| writeln!(out, "{id}  DAMAGED"))
    }
}
