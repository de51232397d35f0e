//! `quorate status` and `quorate node status`

use std::path::Path;

use tokio::time::timeout;

use super::{details, health, overview};
use crate::client::output::note;
use crate::declaration::prelude::*;
use crate::handles::NodeHandles;
use crate::protocol::StatusDoc;
use crate::session::{REPLY_GRACE, Session};
use crate::{backup, cluster, stores};

pub(super) const DECLARATION: Declaration = declare::<Status>()
    .commands(&[
        runs::<StatusArgs>("status", &["quorate status", "quorate --store orders status --json"])
            .store(StoreOption::Selects),
        runs::<NodeStatusArgs>("node status", &["quorate node status db2"]),
    ])
    .routes(&[get("/v1/stores/main/status", "status", Permission::ReadAll)
        .summary("Get the status of the node and a store")
        .sends(|_| Ok(Status { quick: false }.into()))
        .cli(&["id"])]);

/// Describes the node and one of its stores.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Status {
    /// Whether to omit the statistics that require scanning every key.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub quick: bool,
}

impl Operation for Status {
    const FAMILY: Family = Family::Plain;
    const NAME: &str = "status";
    type Reply = StatusDoc;

    fn properties(&self) -> Properties<'_> {
        read().with_ids()
    }

    async fn run(self, context: Context<'_>, replies: &Replies<StatusDoc>) -> Result<(), Failure> {
        let gathering = Box::pin(gather(context.handles, self.quick));
        replies.send(stores::unless_disk_stalls(context.handles, gathering).await??).await
    }
}

async fn gather(handles: &NodeHandles, quick: bool) -> Result<StatusDoc, Failure> {
    let mut status = stores::status(handles, quick).await?;
    status.restoring = backup::is_restoring(handles);
    status.split = cluster::split::describe(handles).await;
    status.health = match handles.running {
        true if quick => None,
        true => Some(Box::pin(health::assess(handles, &status)).await?),
        false => health::of_stopped_node(handles),
    };
    Ok(status)
}

impl Document for StatusDoc {
    const TAGS: Tags<'static> = Tags::reply("status");
}

/// Show the health of the nodes, the quorum and the applications
#[derive(Args)]
struct StatusArgs;

impl Command for StatusArgs {
    async fn run(self, client: &mut Client<'_>) -> Result<(), Failure> {
        let is_text = !client.out.is_json();
        if is_text && let Some(mismatch) = version_mismatch(client.data).await {
            note(&mismatch);
        }

        let result = client.ask(Status { quick: false }).await;
        // A node that hangs cannot give its own verdict.
        if let Err(failure) = &result
            && is_text
            && failure.is_unanswered()
        {
            client.out.raw(overview::unanswered(failure).as_bytes())?;
        }
        result
    }
}

/// Returns a warning if the running node has another version than this command. If the node cannot
/// answer, the command's own request reports that.
pub(super) async fn version_mismatch(data: &Path) -> Option<String> {
    let asking = async { Session::open(data, true).await?.call(Status { quick: true }).await };
    let StatusDoc { version, .. } = timeout(REPLY_GRACE, asking).await.ok()?.ok()?;

    let own = env!("CARGO_PKG_VERSION");
    (version != own).then(|| {
        format!(
            "the node runs version {version}, but this command is {own}: after an upgrade, restart the node"
        )
    })
}

/// Show a node's state, role, connection and applications
#[derive(Args)]
// It follows `node list`, which a later subject declares.
#[command(display_order = 1)]
struct NodeStatusArgs {
    /// The node: an id, id prefix or name [default: this node]
    #[arg(value_name = "NODE-ID")]
    node: Option<String>,
}

impl Command for NodeStatusArgs {
    async fn run(self, client: &mut Client<'_>) -> Result<(), Failure> {
        let mut session = Session::open_soon(client.data, true).await?;
        let status = session.call(Status { quick: false }).await?;
        details::print(status, self.node.as_deref(), client.out)
    }
}
