//! The first step of `quorate backup restore`.

use std::io::{self, Write};

use quorate_backup::Origin;

use crate::backup::{backups, restore};
use crate::declaration::prelude::*;
use crate::protocol::backup::RestoreScope;

pub(super) const DECLARATION: Declaration = declare::<CheckRestore>();

/// Checks that the node can accept a restore, before the backup is transferred.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct CheckRestore {
    pub scope: RestoreScope,
    pub origin: Origin,
}

impl Operation for CheckRestore {
    const FAMILY: Family = Family::Backup;
    const NAME: &str = "check_restore";
    type Reply = OverwritesDoc;

    fn properties(&self) -> Properties<'_> {
        read()
    }

    async fn run(
        self,
        context: Context<'_>,
        replies: &Replies<OverwritesDoc>,
    ) -> Result<(), Failure> {
        backups(context.handles)?;
        match restore::check(context.handles, &self.scope, &self.origin).await? {
            Some(what) => replies.send(OverwritesDoc { what }).await,
            None => Ok(()),
        }
    }
}

/// The restore would replace existing data.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "BackupOverwrites")]
pub struct OverwritesDoc {
    pub what: String,
}

impl Document for OverwritesDoc {
    const TAGS: Tags<'static> = Tags::answer("backup", "overwrites");
}

impl Show for OverwritesDoc {
    fn show(&self, out: &mut Output) -> io::Result<()> {
        writeln!(out, "{}", self.what)
    }
}
