//! `quorate remove`

use std::io::{self, Write};
use std::ops::Not;

use quorate_core::membership::State;
use quorate_runtime_tokio::node::NodeError;

use crate::client::text::short;
use crate::declaration::prelude::*;
use crate::failures::write_failure;
use crate::handles::NodeHandles;
use crate::joining::expulsion;
use crate::nodes::resolve_strictly;
use crate::protocol::properties::Confirmation;
use crate::{refusals, stores};

pub(super) const DECLARATION: Declaration = declare::<Remove>()
    .commands(&[runs::<Remove>("remove", &["quorate remove 27aab1eee5"])])
    .routes(&[
        delete("/v1/members/{node}", "removeNode", Permission::Owner)
            .summary("Remove another node from the mesh for good")
            .sends(|input| Ok(Remove { node: input.segment, leave: false }.into()))
            .confirmed(),
        post("/v1/members/{node}/leave", "leave", Permission::Owner)
            .summary("Remove this node from the mesh for good")
            .sends(|input| Ok(Remove { node: input.segment, leave: true }.into()))
            .confirmed(),
    ]);

/// Permanently remove a node and ignore its later writes
#[derive(Clone, Debug, Args, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Remove {
    /// The node's name, id, or at least the first eight digits of its id
    #[arg(value_name = "NODE-ID")]
    pub node: String,
    /// Confirm that the node is this one, which leaves the mesh and can never write again
    #[arg(long)]
    pub leave: bool,
}

impl Operation for Remove {
    const FAMILY: Family = Family::Plain;
    const NAME: &str = "remove";
    type Reply = RemovedDoc;

    fn properties(&self) -> Properties<'_> {
        let question =
            "Permanently remove {} from the mesh? Its future writes will have no effect.";
        let confirmation = Confirmation::AboutId(question, &self.node);
        store_write().with_ids().audited("remove", &self.node).confirmed(confirmation)
    }

    async fn run(self, context: Context<'_>, replies: &Replies<RemovedDoc>) -> Result<(), Failure> {
        replies.send(remove(context.handles, &self.node, self.leave).await?).await
    }
}

/// Removes the member identified by `text` from the mesh. Removing this node itself requires
/// `leave`.
pub(in crate::operations) async fn remove(
    handles: &NodeHandles,
    text: &str,
    leave: bool,
) -> Result<RemovedDoc, Failure> {
    let node = &handles.node;
    let removed = resolve_strictly(node, text).await?;
    if removed == node.id() && !leave {
        let message = "that is this node, which would leave the mesh and could never write again: pass --leave to confirm";
        return Err(Failure::refused(message));
    }
    if removed != node.id() && leave {
        let message = format!("{removed} is another node: --leave applies only to this node");
        return Err(Failure::usage(message));
    }

    let members = node.status().await?.members;
    let Some(member) = members.into_iter().find(|member| member.node == removed) else {
        let message = format!("{removed} is not a member; `quorate status` lists the members");
        return Err(Failure::not_found(message));
    };

    let already = member.state == State::Removed;
    if let Some(ends) = expulsion::plan(handles, removed).await? {
        expulsion::expel(handles, removed, ends).await?;
    } else if !already {
        if leave {
            stores::hand_over(handles).await?;
        }
        node.remove(removed).await.map_err(|error| match error {
            NodeError::Votes { node: voter, error } => {
                refusals::still_votes(node.id(), voter, &error)
            }
            error => write_failure(handles, error),
        })?;
    }

    let cut_off = node.cluster().cut_off().await;
    let votes = cut_off.is_ok_and(|cut_off| cut_off.contains(&removed));
    Ok(RemovedDoc { node: removed.to_string(), already, votes })
}

/// A node is no longer a member of the mesh.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "RemovedMeshMember")]
pub struct RemovedDoc {
    node: String,
    already: bool,
    /// Whether the removed node is still counted as a cluster voter, although it can no
    /// longer vote.
    #[serde(default, skip_serializing_if = "Not::not")]
    votes: bool,
}

impl Document for RemovedDoc {
    const TAGS: Tags<'static> = Tags::reply("removed");
}

impl Show for RemovedDoc {
    fn show(&self, out: &mut Output) -> io::Result<()> {
        let node = short(&self.node);
        match self.already {
            false => writeln!(out, "removed {node}: its future writes are ignored")?,
            true => writeln!(out, "{node} was already removed")?,
        }

        if self.votes {
            out.print_note(&format!(
                "the node is still a cluster voter but is now unreachable: run `quorate cluster remove {node}`"
            ))?;
        }
        Ok(())
    }
}

impl Command for Remove {
    async fn run(self, client: &mut Client<'_>) -> Result<(), Failure> {
        client.ask(self).await
    }

    fn scope(&self) -> Scope {
        if self.leave { Scope::OneNode } else { Scope::AnyNode }
    }
}
