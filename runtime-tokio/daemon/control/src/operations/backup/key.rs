//! The passphrase with which a command writes or reads a backup, if it was given none. It has no
//! route, and only the owner can use the control socket, who can export every secret anyway.

use std::io;

use quorate_backup::Passphrase;

use crate::backup::{backups, setting};
use crate::declaration::prelude::*;
use crate::failures::node_failure;
use crate::handles::NodeHandles;
use crate::protocol::Blob;

pub(super) const DECLARATION: Declaration = declare::<Key>();

/// Returns the passphrase of the node's schedule if that writes to `location`, and otherwise the
/// cluster's recovery key.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Key {
    pub location: String,
}

impl Operation for Key {
    const FAMILY: Family = Family::Backup;
    const NAME: &str = "key";
    type Reply = KeyDoc;

    fn properties(&self) -> Properties<'_> {
        read().audited("read backup key", "")
    }

    async fn run(self, context: Context<'_>, replies: &Replies<KeyDoc>) -> Result<(), Failure> {
        let handles = context.handles;
        let schedule = backups(handles)?.schedule();
        let schedule = schedule.filter(|it| it.location.to_string() == self.location);
        let passphrase = match schedule {
            Some(schedule) => schedule.passphrase.clone(),
            None => recovery_key(handles).await?,
        };
        let passphrase = passphrase.map(|it| it.expose().into());
        replies.send(KeyDoc { passphrase, is_scheduled: schedule.is_some() }).await
    }
}

async fn recovery_key(handles: &NodeHandles) -> Result<Option<Passphrase>, Failure> {
    if !handles.node.quick_status().await.map_err(node_failure)?.in_cluster {
        return Ok(None);
    }
    setting::current(handles).await?.map(|it| it.passphrase()).transpose()
}

#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "BackupKey")]
pub struct KeyDoc {
    pub passphrase: Option<Blob>,
    /// Whether the node's schedule writes to the location.
    pub is_scheduled: bool,
}

impl std::fmt::Debug for KeyDoc {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("KeyDoc")
    }
}

impl Document for KeyDoc {
    const TAGS: Tags<'static> = Tags::answer("backup", "key");
}

impl Show for KeyDoc {
    fn show(&self, _: &mut Output) -> io::Result<()> {
        Ok(())
    }
}
