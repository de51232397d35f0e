//! `quorate reg get`

use quorate_core::registry;
use quorate_runtime_tokio::node::cluster::Query;

use super::options::ReadArgs;
use crate::cluster::{Call, unexpected_reply};
use crate::declaration::prelude::*;
use crate::operations::cluster::RequestTimeout;
use crate::protocol::cluster::{KeyDoc, ReadDoc};
use crate::protocol::properties::Resources;

pub(super) const DECLARATION: Declaration =
    declare::<Get>().commands(&[runs::<Arguments>("reg get", EXAMPLES)]);

const EXAMPLES: &[&str] = &[
    "quorate reg get config/mode",
    "# Accept a stale value, for example while there is no quorum",
    "quorate reg get config/mode --local",
];

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Get {
    pub key: Blob,
    pub read: ReadDoc,
}

impl Operation for Get {
    const FAMILY: Family = Family::Cluster;
    const NAME: &str = "get";
    type Reply = KeyDoc;

    fn properties(&self) -> Properties<'_> {
        read()
            .pipelined()
            .on_any_registry()
            .reading(self.read, None)
            .naming(Resources::key(&self.key))
    }

    async fn run(self, context: Context<'_>, replies: &Replies<KeyDoc>) -> Result<(), Failure> {
        let call = Call::new(context).about(&self.key);
        let reply = call.query(Query::Get { key: self.key.0.into() }, self.read.into()).await?;
        let registry::Reply::Value { item, .. } = reply else { return Err(unexpected_reply()) };
        replies.send(item.ok_or_else(|| call.not_found())?).await
    }

    fn output(&self) -> OutputKind {
        OutputKind::Value
    }
}

/// Print a key's value to stdout and its revision to stderr
#[derive(Debug, Args)]
struct Arguments {
    /// The key to read
    key: Blob,
    #[command(flatten)]
    read: ReadArgs,
    #[command(flatten)]
    limit: RequestTimeout,
}

impl Command for Arguments {
    async fn run(self, client: &mut Client<'_>) -> Result<(), Failure> {
        let Arguments { key, read, limit } = self;
        client.ask(Request::within(limit.timeout, Get { key, read: read.into() })).await
    }
}
