//! The contents of `quorate app snapshot export`.

use quorate_backup::Contents;
use quorate_core::apps::values::Name;

use crate::app::missing;
use crate::backup::snapshots::{Destination, current, failure, view};
use crate::backup::{backups, send_bytes};
use crate::declaration::prelude::*;
use crate::protocol::Code;
use crate::protocol::backup::ExportReply;

pub(super) const DECLARATION: Declaration = declare::<ExportDatabase>();

/// Streams a database as one part: from the snapshot `id`, or else from an in-sync replica.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ExportDatabase {
    pub app: Name,
    pub database: Option<Name>,
    pub id: Option<String>,
}

impl Operation for ExportDatabase {
    const FAMILY: Family = Family::Backup;
    const NAME: &str = "export_database";
    type Reply = ExportReply;

    fn properties(&self) -> Properties<'_> {
        read().audited("export database", self.app.as_str())
    }

    async fn run(
        self,
        context: Context<'_>,
        replies: &Replies<ExportReply>,
    ) -> Result<(), Failure> {
        let (handles, app, wanted, id) = (context.handles, &self.app, self.database, self.id);
        backups(handles)?;

        let view = view(handles).await?;
        let definition = &view.app(app).ok_or_else(|| missing(app))?.definition;
        let is_wanted =
            |it: &&Name| wanted.as_ref().map_or(!definition.is_archive(it), |wanted| wanted == *it);
        let [database] = definition.database.keys().filter(is_wanted).collect::<Vec<_>>()[..]
        else {
            let all: Vec<&str> = definition.database.keys().map(Name::as_str).collect();
            return Err(match all.is_empty() {
                true => Failure::refused(format!("`{app}` has no replicated `database`")),
                false => Failure::new(
                    Code::Usage,
                    format!("choose a database of `{app}` with `--database`: {}", all.join(", ")),
                ),
            });
        };

        let Some(id) = id else {
            return current(handles, &view, (app, database), replies).await.map(drop);
        };

        let repository = Destination::of(handles, &view, app).await?.open().await?;
        let manifest = repository
            .manifest(&repository.resolve(&id).await.map_err(failure)?)
            .await
            .map_err(failure)?;
        let is_it = |it: &Contents| matches!(it, Contents::Database { app: of, name, .. } if of == app.as_str() && name == database.as_str());
        let part = manifest.parts.iter().find(|part| is_it(&part.contents));
        let part = part.ok_or_else(|| {
            Failure::new(Code::NotFound, format!("snapshot {id} has no database `{database}`"))
        })?;

        let mut reader = repository.read(part);
        while let Some(chunk) = reader.next().await.map_err(failure)? {
            send_bytes(replies, chunk).await?;
        }
        Ok(())
    }
}
