//! `quorate reg put`

use std::ffi::OsString;

use quorate_core::registry;
use quorate_core::registry::kv::MAX_VALUE_BYTES;

use super::options::WriteArgs;
use super::replies::WrittenDoc;
use crate::client::input::value_or_stdin;
use crate::cluster::{Call, unexpected_reply};
use crate::declaration::prelude::*;
use crate::operations::cluster::RequestTimeout;
use crate::protocol::cluster::GivenDoc;
use crate::protocol::properties::{KeyChange, Resources};

pub(super) const DECLARATION: Declaration =
    declare::<Put>().commands(&[runs::<Arguments>("reg put", EXAMPLES)]);

const EXAMPLES: &[&str] = &[
    "quorate reg put config/mode active",
    "# Create the key only if it does not exist",
    "quorate reg put jobs/17/owner alpha --prev-revision 0",
    "# Write only while 31 is the fencing token of the lock `nightly`",
    "quorate reg put result 42 --fence nightly:31",
];

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Put {
    pub key: Blob,
    pub value: Blob,
    pub lease: Option<u64>,
    pub given: GivenDoc,
}

impl Operation for Put {
    const FAMILY: Family = Family::Cluster;
    const NAME: &str = "put";
    type Reply = WrittenDoc;

    fn properties(&self) -> Properties<'_> {
        let named =
            Resources::key(&self.key).fenced(self.given.fence.as_ref()).with_lease(self.lease);
        change().pipelined().on_any_registry().of_key(&self.key, KeyChange::Set).naming(named)
    }

    async fn run(self, context: Context<'_>, replies: &Replies<WrittenDoc>) -> Result<(), Failure> {
        let Put { key, value, lease, given: GivenDoc { previous, fence } } = self;
        let call = Call::new(context).about(&key).fenced(fence.as_ref());

        let (key, value, fence) = (key.0.into(), value.0.into(), fence.map(Into::into));
        let reply =
            call.change(registry::Command::Put { key, value, lease, previous, fence }).await?;
        let registry::Reply::Written { revision, version } = reply else {
            return Err(unexpected_reply());
        };
        replies.send(WrittenDoc { revision, version }).await
    }
}

/// Set a key's value and print the new revision
#[derive(Debug, Args)]
#[command(alias = "set")]
struct Arguments {
    /// The key to set
    key: Blob,
    /// The value; `-` reads standard input
    #[arg(allow_negative_numbers = true)]
    value: OsString,
    /// Write only if the key was last modified at this revision; 0 means that the key must not
    /// exist
    #[arg(long, value_name = "N")]
    prev_revision: Option<u64>,
    #[command(flatten)]
    with: WriteArgs,
    #[command(flatten)]
    limit: RequestTimeout,
}

impl Command for Arguments {
    async fn run(self, client: &mut Client<'_>) -> Result<(), Failure> {
        let Arguments { key, value, prev_revision, with, limit } = self;
        let value = value_or_stdin(value, MAX_VALUE_BYTES)?;
        let given = GivenDoc { previous: prev_revision, fence: with.fence.into() };
        client
            .ask(Request::within(limit.timeout, Put { key, value, lease: with.lease, given }))
            .await
    }
}
