//! `quorate reg limits`

use std::io;
use std::sync::atomic::Ordering;

use quorate_runtime_tokio::node::cluster::{ClusterError, Read, kv};
use quorate_units::{parse_millis_or_seconds, parse_size};

use crate::cluster::Call;
use crate::cluster::external::USE_ETCD;
use crate::declaration::prelude::*;
use crate::operations::cluster::{RequestTimeout, table, usage_rows};
use crate::protocol::ranges::{LimitsDoc, UsageDoc};

pub(super) const DECLARATION: Declaration =
    declare::<Limits>().commands(&[runs::<Arguments>("reg limits", EXAMPLES)]).routes(&[
        get("/v1/registry/limits", "registryLimits", Permission::ReadAll)
            .summary("Get the registry's quota and how much history it keeps")
            .sends(|_| Ok(Limits(LimitsDoc::default()).into())),
        put("/v1/registry/limits", "setRegistryLimits", Permission::Owner)
            .summary("Change the registry's limits")
            .sends(|input| Ok(Limits(input.body()?).into()))
            .accepts(of::<LimitsDoc>),
    ]);

const EXAMPLES: &[&str] =
    &["quorate reg limits", "quorate reg limits --quota 8GiB --history-age 1h"];

/// The smallest quota and history. Less would be a mistyped unit.
const MIN_LIMIT_BYTES: u64 = 1 << 20;

/// Changes the limits that are given, and returns all of them.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(transparent)]
struct Limits(LimitsDoc);

impl Operation for Limits {
    const FAMILY: Family = Family::Cluster;
    const NAME: &str = "limits";
    type Reply = UsageDoc;

    fn properties(&self) -> Properties<'_> {
        let properties = match self.0 == LimitsDoc::default() {
            true => read(),
            false => change().audited("set registry limits", ""),
        };
        properties.pipelined().on_own_registry(USE_ETCD)
    }

    async fn run(self, context: Context<'_>, replies: &Replies<UsageDoc>) -> Result<(), Failure> {
        let (Limits(limits), etcd) = (self, &context.handles.etcd);
        let LimitsDoc {
            quota_bytes: bytes,
            history_limit_bytes: history_bytes,
            history_limit_ms: history_ms,
        } = limits;
        if bytes.into_iter().chain(history_bytes).any(|bytes| bytes < MIN_LIMIT_BYTES) {
            return Err(Failure::usage("the quota and the history need at least 1MiB each"));
        }

        let flags = [
            (bytes, &etcd.flag_sets_quota, "--quota-backend-bytes"),
            (history_ms, &etcd.flag_sets_history_age, "--auto-compaction-retention"),
        ];
        for (wanted, is_given, flag) in flags {
            if wanted.is_some() && is_given.load(Ordering::Relaxed) {
                let message = format!(
                    "this member's {flag} would undo the change: change that flag, and restart the members one at a time"
                );
                return Err(Failure::usage(message));
            }
        }

        let call = Call::new(context);
        if limits != LimitsDoc::default() {
            call.execute(kv::Command::SetQuota { bytes, history_bytes, history_ms }).await?;
        }
        let usage = async {
            call.cluster.replica().await?.read(Read::Linearizable).await?;
            call.cluster.usage().await?.ok_or(ClusterError::BadReply)
        };
        replies.send(usage.await.map_err(|error| call.kv_failed(error))?).await
    }
}

impl Document for UsageDoc {
    const TAGS: Tags<'static> = Tags::answer("cluster", "limits");
}

impl Show for UsageDoc {
    fn show(&self, out: &mut Output) -> io::Result<()> {
        table(out, &usage_rows(self))
    }
}

/// Show or change the registry's quota and how much history it keeps
#[derive(Debug, Args)]
struct Arguments {
    /// Maximum total size of the current keys and values, such as 8GiB; every voter and learner
    /// needs the memory for it
    #[arg(long, value_name = "SIZE", value_parser = parse_size)]
    quota: Option<u64>,
    /// Maximum memory for the history
    #[arg(long, value_name = "SIZE", value_parser = parse_size)]
    history_size: Option<u64>,
    /// Drop older revisions, such as 1h; the newest 16 MiB are kept regardless
    #[arg(long, value_name = "TIME", value_parser = parse_millis_or_seconds)]
    history_age: Option<u64>,
    #[command(flatten)]
    limit: RequestTimeout,
}

impl Command for Arguments {
    async fn run(self, client: &mut Client<'_>) -> Result<(), Failure> {
        let limits = LimitsDoc {
            quota_bytes: self.quota,
            history_limit_bytes: self.history_size,
            history_limit_ms: self.history_age,
        };
        client.ask(Request::within(self.limit.timeout, Limits(limits))).await
    }
}
