//! `quorate reg delete`

use std::io::{self, Write};

use quorate_core::registry;

use super::options::FenceArg;
use crate::cluster::{Call, unexpected_reply};
use crate::declaration::prelude::*;
use crate::operations::cluster::RequestTimeout;
use crate::protocol::cluster::GivenDoc;
use crate::protocol::properties::{KeyChange, Resources};

pub(super) const DECLARATION: Declaration =
    declare::<Delete>().commands(&[runs::<Arguments>("reg delete", EXAMPLES)]);

const EXAMPLES: &[&str] =
    &["quorate reg delete config/mode", "quorate reg delete jobs/17/owner --prev-revision 9"];

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Delete {
    pub key: Blob,
    pub given: GivenDoc,
}

impl Operation for Delete {
    const FAMILY: Family = Family::Cluster;
    const NAME: &str = "delete";
    type Reply = DeletedDoc;

    fn properties(&self) -> Properties<'_> {
        change()
            .pipelined()
            .on_any_registry()
            .of_key(&self.key, KeyChange::Clear)
            .audited_if_reserved()
            .naming(Resources::key(&self.key).fenced(self.given.fence.as_ref()))
    }

    async fn run(self, context: Context<'_>, replies: &Replies<DeletedDoc>) -> Result<(), Failure> {
        let Delete { key, given: GivenDoc { previous, fence } } = self;
        let call = Call::new(context).about(&key).fenced(fence.as_ref());

        let (key, fence) = (key.0.into(), fence.map(Into::into));
        match call.change(registry::Command::Delete { key, previous, fence }).await? {
            registry::Reply::Deleted { existed: false, .. } => Err(call.not_found()),
            registry::Reply::Deleted { revision, .. } => {
                replies.send(DeletedDoc { revision }).await
            }
            _ => Err(unexpected_reply()),
        }
    }
}

/// A registry key was deleted.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "DeletedRegistryKey")]
pub struct DeletedDoc {
    revision: u64,
}

impl Document for DeletedDoc {
    const TAGS: Tags<'static> = Tags::answer("cluster", "deleted");
}

impl Show for DeletedDoc {
    fn show(&self, out: &mut Output) -> io::Result<()> {
        writeln!(out, "revision {}", self.revision)
    }
}

/// Delete a key and print the new revision
#[derive(Debug, Args)]
#[command(aliases = ["rm", "del"])]
struct Arguments {
    /// The key to delete
    key: Blob,
    /// Delete only if the key was last modified at this revision
    #[arg(long, value_name = "N")]
    prev_revision: Option<u64>,
    #[command(flatten)]
    fence: FenceArg,
    #[command(flatten)]
    limit: RequestTimeout,
}

impl Command for Arguments {
    async fn run(self, client: &mut Client<'_>) -> Result<(), Failure> {
        let Arguments { key, prev_revision, fence, limit } = self;
        let given = GivenDoc { previous: prev_revision, fence: fence.into() };
        client.ask(Request::within(limit.timeout, Delete { key, given })).await
    }
}
