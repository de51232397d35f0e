//! `quorate wait-leader`

use std::io::{self, Write};
use std::time::Duration;

use crate::client::input::duration;
use crate::client::text::{line, short};
use crate::cluster::Call;
use crate::declaration::prelude::*;
use crate::protocol::cluster::HolderDoc;
use crate::protocol::properties::Resources;

pub(super) const DECLARATION: Declaration = declare::<WaitLeader>()
    .commands(&[runs::<Arguments>("wait-leader", &["quorate wait-leader api --timeout 1m"])])
    .routes(&[get("/v1/registry/leader", "waitForLeader", Permission::Read)
        .summary("Wait up to ten seconds until an election has a leader")
        .sends(from_query)
        .query(&[("name", "The name of the election (required)")])]);

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct WaitLeader {
    name: Blob,
}

impl Operation for WaitLeader {
    const FAMILY: Family = Family::Cluster;
    const NAME: &str = "wait_leader";
    type Reply = HolderDoc;

    fn properties(&self) -> Properties<'_> {
        read().pipelined().on_any_registry().naming(Resources::key(&self.name))
    }

    async fn run(self, context: Context<'_>, replies: &Replies<HolderDoc>) -> Result<(), Failure> {
        let call = Call::new(context).about(&self.name);
        let holder = call.cluster.wait_for_leader(self.name.0, context.timeout).await;
        replies.send(holder.map_err(|error| call.failed(&error))?).await
    }
}

impl Document for HolderDoc {
    const TAGS: Tags<'static> = Tags::answer("cluster", "leader");
}

impl Show for HolderDoc {
    fn show(&self, out: &mut Output) -> io::Result<()> {
        let value = match self.value.0.is_empty() {
            true => String::new(),
            false => format!(", value {}", line(&self.value)),
        };
        writeln!(out, "{} leads, token {}{value}", short(&self.node), self.token)
    }
}

/// Wait until an election has a leader, and print it
#[derive(Debug, Args)]
struct Arguments {
    /// The name of the election or lock
    name: Blob,
    /// Maximum time to wait
    #[arg(long, value_name = "TIME", default_value = "10s", value_parser = duration)]
    timeout: Duration,
}

impl Command for Arguments {
    async fn run(self, client: &mut Client<'_>) -> Result<(), Failure> {
        client.ask(Request::within(self.timeout, WaitLeader { name: self.name })).await
    }
}

#[derive(Deserialize)]
struct Election {
    name: String,
}

fn from_query(input: Input) -> Result<Request, Failure> {
    Ok(WaitLeader { name: input.query::<Election>()?.name.as_bytes().into() }.into())
}
