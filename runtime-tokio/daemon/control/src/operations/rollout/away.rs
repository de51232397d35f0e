//! `quorate rollout away` and `quorate rollout back`

use std::io::{self, Write};

use quorate_core::machine::NodeId;
use quorate_core::quorum;
use quorate_runtime_tokio::rollout::Rollout;

use super::lookup::rollout_of;
use crate::client::text::short;
use crate::declaration::prelude::*;
use crate::handles::NodeHandles;
use crate::nodes::resolve;

pub(super) const DECLARATION: Declaration = declare::<Away>()
    .commands(&[
        runs::<AwayArgs>("rollout away", &["quorate rollout away 27aab1eee5"]),
        runs::<BackArgs>("rollout back", &["quorate rollout back 27aab1eee5"]),
    ])
    .routes(&[
        put("/v1/rollout/away/{node}", "markAway", Permission::Owner)
            .summary("Stop waiting for a node's reports")
            .sends(|it| Ok(Away { node: it.segment, away: true }.into())),
        delete("/v1/rollout/away/{node}", "markBack", Permission::Owner)
            .summary("Wait for a node's reports again")
            .sends(|it| Ok(Away { node: it.segment, away: false }.into())),
    ]);

/// Marks a node as away, so that no wave waits for it, or clears that mark.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Away {
    node: String,
    away: bool,
}

impl Operation for Away {
    const FAMILY: Family = Family::Rollout;
    const NAME: &str = "away";
    type Reply = AwayDoc;

    fn properties(&self) -> Properties<'_> {
        change().audited(if self.away { "note as away" } else { "note as back" }, &self.node)
    }

    async fn run(self, context: Context<'_>, replies: &Replies<AwayDoc>) -> Result<(), Failure> {
        let rollout = rollout_of(context.handles)?;
        let node = resolve_listed(context.handles, rollout, &self.node).await?;
        rollout.command(quorum::Command::Away { node, away: self.away }).await?;

        // The change is durable once this query returns.
        let away = rollout.look(move |machine| machine.kept().away().contains(&node)).await?;
        replies.send(AwayDoc { node: node.to_string(), away }).await
    }
}

/// Resolves `text` to a node, other than this one, that is listed in the rollout settings.
async fn resolve_listed(
    handles: &NodeHandles,
    rollout: &Rollout,
    text: &str,
) -> Result<NodeId, Failure> {
    let nodes = &rollout.settings().nodes;
    let mut found = nodes.keys().filter(|node| node.to_string().starts_with(text));
    let node = match (found.next(), found.next()) {
        (Some(one), None) => *one,
        _ => resolve(&handles.node, text).await?,
    };
    if node == handles.node.id() {
        return Err(Failure::usage("that is this node, which cannot be marked as away"));
    }
    if !nodes.contains_key(&node) {
        let message =
            format!("{node} is not in any of the clusters listed in the rollout settings");
        return Err(Failure::not_found(message));
    }
    Ok(node)
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "AwayNode")]
struct AwayDoc {
    node: String,
    away: bool,
}

impl Document for AwayDoc {
    const TAGS: Tags<'static> = Tags::answer("rollout", "away");
}

impl Show for AwayDoc {
    fn show(&self, out: &mut Output) -> io::Result<()> {
        let node = short(&self.node);
        match self.away {
            true => writeln!(out, "{node} is marked as away: this node no longer waits for it"),
            false => writeln!(out, "{node} is back"),
        }
    }
}

/// Stop waiting for a lost node
#[derive(Debug, Args)]
struct AwayArgs {
    /// The lost node: an id, id prefix or name
    #[arg(value_name = "NODE-ID")]
    node: String,
}

impl Command for AwayArgs {
    async fn run(self, client: &mut Client<'_>) -> Result<(), Failure> {
        client.ask(Away { node: self.node, away: true }).await
    }
}

/// Wait for a node again, undoing `rollout away`
#[derive(Debug, Args)]
struct BackArgs {
    /// The node: an id, id prefix or name
    #[arg(value_name = "NODE-ID")]
    node: String,
}

impl Command for BackArgs {
    async fn run(self, client: &mut Client<'_>) -> Result<(), Failure> {
        client.ask(Away { node: self.node, away: false }).await
    }
}
