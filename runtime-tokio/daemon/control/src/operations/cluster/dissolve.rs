//! `quorate cluster dissolve`

use std::io::{self, Write};

use super::timeout::RequestTimeout;
use crate::cluster::Call;
use crate::cluster::external::USE_ETCD;
use crate::declaration::prelude::*;
use crate::protocol::properties::Confirmation;

pub(super) const DECLARATION: Declaration = declare::<Dissolve>()
    .commands(&[runs::<Arguments>("cluster dissolve", &["quorate cluster dissolve"])])
    .routes(&[delete("/v1/cluster", "dissolveCluster", Permission::Owner)
        .summary("Delete the cluster with all of its keys")
        .sends(|_| Ok(Dissolve.into()))
        .confirmed()]);

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Dissolve;

impl Operation for Dissolve {
    const FAMILY: Family = Family::Cluster;
    const NAME: &str = "dissolve";
    type Reply = DissolvedDoc;

    fn properties(&self) -> Properties<'_> {
        let question = "Dissolve the cluster? All of its keys, leases and locks will be lost.";
        change()
            .pipelined()
            .on_own_registry(USE_ETCD)
            .audited("dissolve cluster", "")
            .confirmed(Confirmation::Question(question))
    }

    async fn run(
        self,
        context: Context<'_>,
        replies: &Replies<DissolvedDoc>,
    ) -> Result<(), Failure> {
        let call = Call::new(context);
        call.cluster.dissolve().await.map_err(|error| call.failed(&error))?;
        replies.send(DissolvedDoc {}).await
    }
}

/// The cluster was dissolved.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "DissolvedCluster")]
struct DissolvedDoc {}

impl Document for DissolvedDoc {
    const TAGS: Tags<'static> = Tags::answer("cluster", "dissolved");
}

impl Show for DissolvedDoc {
    fn show(&self, out: &mut Output) -> io::Result<()> {
        writeln!(
            out,
            "dissolved the cluster; this node can now create a cluster or be added to one"
        )
    }
}

/// Delete a single-node cluster with all its keys, leases and locks
#[derive(Debug, Args)]
struct Arguments {
    #[command(flatten)]
    limit: RequestTimeout,
}

impl Command for Arguments {
    async fn run(self, client: &mut Client<'_>) -> Result<(), Failure> {
        client.ask(Request::within(self.limit.timeout, Dissolve)).await
    }

    fn scope(&self) -> Scope {
        Scope::OneNode
    }
}
