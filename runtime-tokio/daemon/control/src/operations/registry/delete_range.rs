//! `quorate reg delete-range`

use std::io::{self, Write};

use quorate_runtime_tokio::node::cluster::{ClusterError, kv};

use super::options::{FenceArg, KeysArgs};
use super::replies::keys;
use crate::cluster::Call;
use crate::cluster::external::NO_RANGES;
use crate::declaration::prelude::*;
use crate::operations::cluster::RequestTimeout;
use crate::protocol::cluster::{FenceDoc, KeyDoc};
use crate::protocol::properties::Resources;
use crate::protocol::ranges::KeysDoc;

pub(super) const DECLARATION: Declaration = declare::<DeleteRange>()
    .commands(&[runs::<Arguments>("reg delete-range", &["quorate reg delete-range jobs/"])])
    .routes(&[post("/v1/registry/range/delete", "deleteRegistryRange", Permission::Write)
        .summary("Delete a range of keys atomically")
        .sends(from_body)
        .accepts(of::<RangeDeletion>)
        .returns(of::<DeletedRangeDoc>)]);

/// Deletes a range: the deleted items if `previous` is set, and then a [`DeletedRangeDoc`].
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct DeleteRange {
    pub keys: KeysDoc,
    pub previous: bool,
    pub fence: Option<FenceDoc>,
}

impl Operation for DeleteRange {
    const FAMILY: Family = Family::Cluster;
    const NAME: &str = "delete_range";
    type Reply = DeleteRangeReply;

    fn properties(&self) -> Properties<'_> {
        // Ranges never touch a reserved key.
        change()
            .on_own_registry(NO_RANGES)
            .naming(Resources::range(&self.keys).fenced(self.fence.as_ref()))
    }

    async fn run(
        self,
        context: Context<'_>,
        replies: &Replies<DeleteRangeReply>,
    ) -> Result<(), Failure> {
        let DeleteRange { keys, previous, fence } = self;
        if keys == KeysDoc::default() {
            let message = "name the keys to delete; an empty prefix selects all of them";
            return Err(Failure::usage(message));
        }

        let call = Call::new(context).fenced(fence.as_ref());
        let delete = kv::Op::Delete { keys: keys.try_into()?, previous };
        let txn = kv::Txn { fence: fence.map(Into::into), ..kv::Txn::of(vec![delete]) };
        let done = call.cluster.execute(kv::Command::Txn(txn)).await;
        let mut done = done.map_err(|error| call.kv_failed(error))?;
        let Some(kv::Outcome::Deleted { count, previous }) = done.outcomes.pop() else {
            return Err(call.kv_failed(ClusterError::BadReply));
        };

        for item in previous {
            replies.send(KeyDoc::from(item)).await?;
        }
        replies.send(DeletedRangeDoc { revision: done.revision, count }).await
    }
}

one_of! {
    pub enum DeleteRangeReply {
        Item(KeyDoc),
        End(DeletedRangeDoc),
    }
}

/// A range was deleted.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "DeletedRange")]
pub struct DeletedRangeDoc {
    revision: u64,
    count: u64,
}

impl Document for DeletedRangeDoc {
    const TAGS: Tags<'static> = Tags::answer("cluster", "deleted_range");
}

impl Show for DeletedRangeDoc {
    fn show(&self, out: &mut Output) -> io::Result<()> {
        writeln!(out, "deleted {}, revision {}", keys(self.count), self.revision)
    }
}

/// Delete a range of keys atomically
#[derive(Debug, Args)]
struct Arguments {
    #[command(flatten)]
    keys: KeysArgs,
    /// Print the deleted keys with their values
    #[arg(long)]
    previous: bool,
    #[command(flatten)]
    fence: FenceArg,
    #[command(flatten)]
    limit: RequestTimeout,
}

impl Command for Arguments {
    async fn run(self, client: &mut Client<'_>) -> Result<(), Failure> {
        let Arguments { keys, previous, fence, limit } = self;
        let delete = DeleteRange { keys: keys.into(), previous, fence: fence.into() };
        client.ask(Request::within(limit.timeout, delete)).await
    }
}

/// A range of registry keys to delete.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct RangeDeletion {
    #[serde(deserialize_with = "KeysDoc::from_object")]
    keys: KeysDoc,
    fence: Option<FenceDoc>,
}

fn from_body(input: Input) -> Result<Request, Failure> {
    let RangeDeletion { keys, fence } = input.body()?;
    Ok(DeleteRange { keys, previous: false, fence }.into())
}
