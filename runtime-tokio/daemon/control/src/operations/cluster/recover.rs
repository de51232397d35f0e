//! `quorate cluster recover`

use std::io::{self, Write};

use quorate_runtime_tokio::node::cluster::{ClusterError, Error};

use crate::cluster::Call;
use crate::cluster::external::USE_ETCD;
use crate::declaration::prelude::*;
use crate::nodes::resolve_strictly;
use crate::protocol::properties::Confirmation;
use crate::refusals::recovery_warning;

pub(super) const DECLARATION: Declaration = declare::<Recover>()
    .commands(&[runs::<Recover>("cluster recover", EXAMPLES)])
    .routes(&[post("/v1/cluster/recover", "recoverCluster", Permission::Owner)
        .summary("Continue without the voters that are lost")
        .sends(|input| Ok(Recover { without: input.body::<Recovery>()?.without }.into()))
        .confirmed()
        .accepts(of::<Recovery>)]);

const EXAMPLES: &[&str] = &[
    "# Describe what a recovery would do",
    "quorate cluster recover",
    "# Continue without two voters that will never return",
    "quorate cluster recover --without 27aab1eee5 --without 9c31d0b7f2",
];

/// Recover from permanent loss of quorum: continue with this node as the only voter
///
/// The registry is preserved and fencing tokens keep increasing. Writes that the other voters
/// acknowledged but this node never received are lost. Without `--without`, the command only
/// describes what it would do.
#[derive(Clone, Debug, Args, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Recover {
    /// A voter that is permanently lost; repeat for every other voter
    #[arg(long, value_name = "NODE-ID")]
    without: Vec<String>,
}

impl Operation for Recover {
    const FAMILY: Family = Family::Cluster;
    const NAME: &str = "recover";
    type Reply = RecoveredDoc;

    fn properties(&self) -> Properties<'_> {
        let question = "Recover without the other voters? Registry writes and database commits that \
                        this node has not received will be lost.";
        let recover = change()
            .pipelined()
            .on_own_registry(USE_ETCD)
            .audited("recover cluster without", &self.without.join(", "));
        match self.without.is_empty() {
            true => recover,
            false => recover.confirmed(Confirmation::Question(question)),
        }
    }

    async fn run(
        self,
        context: Context<'_>,
        replies: &Replies<RecoveredDoc>,
    ) -> Result<(), Failure> {
        let mut given_up = Vec::new();
        for node in &self.without {
            given_up.push(resolve_strictly(&context.handles.node, node).await?);
        }

        let call = Call::new(context);
        let failed = |error| call.failed(&error);
        match call.cluster.recover(given_up).await {
            Ok(cluster) => {
                let revision = call.cluster.status().await.map_err(failed)?.applied;
                replies.send(RecoveredDoc { cluster: cluster.to_string(), revision }).await
            }
            // `without` does not list every voter that would be dropped.
            Err(ClusterError::Refused(Error::GivesUp(voters))) => {
                let status = call.cluster.status().await.map_err(failed)?;
                Err(recovery_warning(&voters, status.last))
            }
            Err(error) => Err(failed(error)),
        }
    }
}

/// The node recovered as a new single-node cluster.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "RecoveredCluster")]
struct RecoveredDoc {
    cluster: String,
    revision: u64,
}

impl Document for RecoveredDoc {
    const TAGS: Tags<'static> = Tags::answer("cluster", "recovered");
}

impl Show for RecoveredDoc {
    fn show(&self, out: &mut Output) -> io::Result<()> {
        let RecoveredDoc { cluster, revision } = self;
        writeln!(
            out,
            "recovered: this node is the only voter of the new cluster {cluster}, from \
             revision {revision}\nRegistry writes and database commits that it had not received \
             are lost\nNodes that return leave the old cluster; then add them: \
             quorate cluster add NODE-ID\nAdd an etcd member with an empty disk by `etcdctl member add`"
        )
    }
}

impl Command for Recover {
    async fn run(self, client: &mut Client<'_>) -> Result<(), Failure> {
        client.ask(self).await
    }

    fn scope(&self) -> Scope {
        Scope::OneNode
    }
}

/// A recovery from quorum loss.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct Recovery {
    /// The voters that are lost for good.
    without: Vec<String>,
}
