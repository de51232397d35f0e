//! `quorate stepdown`

use std::io::{self, Write};

use crate::client::text::short;
use crate::cluster::Call;
use crate::declaration::prelude::*;
use crate::nodes::resolve_target;
use crate::operations::cluster::LongTimeout;
use crate::protocol::cluster::HolderDoc;
use crate::protocol::properties::KeyChange;

pub(super) const DECLARATION: Declaration = declare::<StepDown>()
    .commands(&[runs::<Arguments>("stepdown", &["quorate stepdown scheduler --to beta"])])
    .routes(&[post("/v1/registry/stepdown", "stepDown", Permission::Owner)
        .summary("Ask the holder of a lock to step down, and wait for it")
        .sends(|input| Ok(input.body::<StepDown>()?.into()))
        .accepts(of::<StepDown>)]);

/// A request that the holder of a lock steps down.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct StepDown {
    name: Blob,
    /// The node that takes over.
    to: Option<String>,
}

impl Operation for StepDown {
    const FAMILY: Family = Family::Cluster;
    const NAME: &str = "step_down";
    type Reply = SteppedDownDoc;

    fn properties(&self) -> Properties<'_> {
        change().pipelined().on_any_registry().of_lock(
            "step down from name",
            &self.name,
            KeyChange::Clear,
        )
    }

    async fn run(
        self,
        context: Context<'_>,
        replies: &Replies<SteppedDownDoc>,
    ) -> Result<(), Failure> {
        let Context { handles, timeout } = context;
        let to = match self.to {
            Some(to) => Some(resolve_target(&handles.node, &to).await?),
            None => None,
        };

        // `timeout` limits only the wait for the holder. Use the default request timeout, so
        // that a lost quorum is reported as quickly as usual.
        let (call, cluster) = (Call::new(context).about(&self.name), handles.node.cluster());
        let done = cluster.step_down(self.name.0, to, timeout).await;
        let done = done.map_err(|error| call.failed(&error))?;
        replies.send(SteppedDownDoc { token: done.token, next: done.next.map(Into::into) }).await
    }
}

/// The holder has stepped down. `next` is the new holder, if there is one.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "SteppedDownHolder")]
struct SteppedDownDoc {
    token: u64,
    next: Option<HolderDoc>,
}

impl Document for SteppedDownDoc {
    const TAGS: Tags<'static> = Tags::answer("cluster", "stepped_down");
}

impl Show for SteppedDownDoc {
    fn show(&self, out: &mut Output) -> io::Result<()> {
        let next = match &self.next {
            Some(next) => format!("{} holds it now, token {}", short(&next.node), next.token),
            None => "there is no holder now".to_owned(),
        };
        writeln!(out, "the holder with token {} stepped down; {next}", self.token)
    }
}

/// Ask a leader or lock holder to step down, and wait for it
#[derive(Debug, Args)]
struct Arguments {
    /// The name of the election or lock
    name: Blob,
    /// Hand over to a candidate that is waiting on this node: an id, id prefix or name
    #[arg(long, value_name = "NODE-ID")]
    to: Option<String>,
    #[command(flatten)]
    limit: LongTimeout,
}

impl Command for Arguments {
    async fn run(self, client: &mut Client<'_>) -> Result<(), Failure> {
        let Arguments { name, to, limit } = self;
        client.ask(Request::within(limit.timeout, StepDown { name, to })).await
    }
}
