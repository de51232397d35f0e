//! `quorate reg range`

use std::io::{self, Write};

use bytes::Bytes;
use quorate_runtime_tokio::node::cluster::Item;

use super::options::{KeysArgs, ReadArgs};
use super::replies::keys;
use crate::cluster::Call;
use crate::cluster::external::NO_RANGES;
use crate::declaration::prelude::*;
use crate::operations::cluster::RequestTimeout;
use crate::protocol::cluster::{KeyDoc, ReadDoc};
use crate::protocol::properties::Resources;
use crate::protocol::ranges::{SelectDoc, SortDoc};

pub(super) const DECLARATION: Declaration = declare::<Range>()
    .commands(&[runs::<Arguments>("reg range", EXAMPLES)])
    .routes(&[post("/v1/registry/range", "readRegistryRange", Permission::Read)
        .summary("Read a range of keys at one revision; the last element has their count")
        .lists(from_body)
        .accepts(of::<RangeRead>)]);

const EXAMPLES: &[&str] = &[
    "quorate reg range jobs/ --sort modified --descending --limit 10",
    "# Count the keys as they were at revision 120",
    "quorate reg range jobs/ --revision 120 --limit 0",
];

/// Maximum number of keys in one response. `PAGE_KEYS` is the default.
const MAX_KEYS: u64 = 10_000;
const PAGE_KEYS: u64 = 1_000;

/// Reads a range: its items, and then a [`RangeDoc`].
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Range {
    pub select: SelectDoc,
    pub read: ReadDoc,
}

impl Operation for Range {
    const FAMILY: Family = Family::Cluster;
    const NAME: &str = "range";
    type Reply = RangeReply;

    fn properties(&self) -> Properties<'_> {
        // A count shows a load's progress, so it is no listing. Ranges have no reserved key.
        let listed = (self.select.limit != Some(0)).then_some(&b""[..]);
        read()
            .on_own_registry(NO_RANGES)
            .reading(self.read, listed)
            .naming(Resources::range(&self.select.keys))
    }

    async fn run(self, context: Context<'_>, replies: &Replies<RangeReply>) -> Result<(), Failure> {
        let (keys_only, past) = (self.select.keys_only, self.select.revision);
        let call = Call::new(context);
        let selected = call.cluster.select(self.select.try_into()?, self.read.into()).await;
        let (revision, selection) = selected.map_err(|error| call.kv_failed(error))?;

        let revision = past.unwrap_or(revision);
        let end = RangeDoc { revision, count: selection.count, more: selection.more };
        for item in selection {
            let item = if keys_only { Item { value: Bytes::new(), ..item } } else { item };
            replies.send(KeyDoc::from(item)).await?;
        }
        replies.send(end).await
    }
}

one_of! {
    pub enum RangeReply {
        Item(KeyDoc),
        End(RangeDoc),
    }
}

/// The end of a range: the revision that was read, the number of keys in the whole range,
/// and whether the limit has cut some off.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "RangeEnd")]
pub struct RangeDoc {
    pub revision: u64,
    pub count: u64,
    pub more: bool,
}

impl Document for RangeDoc {
    const TAGS: Tags<'static> = Tags::answer("cluster", "range");
}

impl Show for RangeDoc {
    fn show(&self, out: &mut Output) -> io::Result<()> {
        let more = if self.more && out.shown() > 1 { "; the limit cut some off" } else { "" };
        writeln!(out, "{} at revision {}{more}", keys(self.count), self.revision)
    }
}

/// List or count a range of keys at one revision, also a past one
#[derive(Debug, Args)]
struct Arguments {
    #[command(flatten)]
    keys: KeysArgs,
    /// Read the keys as they were at this revision
    #[arg(long, value_name = "N")]
    revision: Option<u64>,
    /// Maximum number of keys; with 0 they are only counted
    #[arg(long, value_name = "N")]
    limit: Option<u64>,
    /// The order of the keys
    #[arg(long, value_name = "BY", default_value = "key")]
    sort: SortDoc,
    /// Reverse the order
    #[arg(long)]
    descending: bool,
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
        let Arguments { keys, revision, limit, sort, descending, keys_only, read, deadline } = self;
        let select = SelectDoc { keys: keys.into(), revision, limit, sort, descending, keys_only };
        client.ask(Request::within(deadline.timeout, Range { select, read: read.into() })).await
    }
}

/// A read of a range of registry keys: 1,000 by default, and at most 10,000.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct RangeRead {
    #[serde(default)]
    select: SelectDoc,
    read: Option<ReadDoc>,
}

fn from_body(input: Input) -> Result<Request, Failure> {
    let RangeRead { mut select, read } = input.body()?;
    select.limit = Some(select.limit.unwrap_or(PAGE_KEYS).min(MAX_KEYS));
    Ok(Range { select, read: read.unwrap_or(ReadDoc::Linearizable) }.into())
}
