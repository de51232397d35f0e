//! `quorate reg list`

use quorate_runtime_tokio::node::cluster;

use super::options::ReadArgs;
use super::pages::send_keys;
use crate::cluster::Call;
use crate::declaration::prelude::*;
use crate::operations::cluster::RequestTimeout;
use crate::protocol::cluster::{KeyDoc, ReadDoc};

pub(super) const DECLARATION: Declaration =
    declare::<List>().commands(&[runs::<Arguments>("reg list", EXAMPLES)]);

const EXAMPLES: &[&str] =
    &["quorate reg list config/", "quorate reg list jobs/ --keys-only --limit 100"];

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct List {
    prefix: Blob,
    limit: Option<u64>,
    keys_only: bool,
    read: ReadDoc,
}

impl Operation for List {
    const FAMILY: Family = Family::Cluster;
    const NAME: &str = "list";
    type Reply = KeyDoc;

    fn properties(&self) -> Properties<'_> {
        read().on_any_registry().reading(self.read, Some(&self.prefix.0))
    }

    async fn run(self, context: Context<'_>, replies: &Replies<KeyDoc>) -> Result<(), Failure> {
        let List { prefix, limit, keys_only, read } = self;
        if limit == Some(0) {
            return Err(Failure::usage("`--limit` must be at least 1; omit it to list all keys"));
        }

        let list = cluster::List { prefix: prefix.0.into(), keys_only, ..cluster::List::default() };
        let (call, most) = (Call::new(context), limit.unwrap_or(u64::MAX));
        send_keys(&call, list, most, read.into(), replies, |item| item).await.map(drop)
    }
}

/// List keys with their revisions and values, in key order
#[derive(Debug, Args)]
struct Arguments {
    /// List only keys with this prefix
    prefix: Option<Blob>,
    /// Maximum number of keys
    #[arg(long, value_name = "N")]
    limit: Option<u64>,
    /// Omit the values
    #[arg(long)]
    keys_only: bool,
    #[command(flatten)]
    read: ReadArgs,
    #[command(flatten)]
    deadline: RequestTimeout,
}

impl Command for Arguments {
    async fn run(self, client: &mut Client<'_>) -> Result<(), Failure> {
        let Arguments { prefix, limit, keys_only, read, deadline } = self;
        let list = List { prefix: prefix.unwrap_or_default(), limit, keys_only, read: read.into() };
        client.ask(Request::within(deadline.timeout, list)).await
    }
}
