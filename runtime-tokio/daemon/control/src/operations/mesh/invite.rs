//! `quorate invite`

use std::io::{self, Write};
use std::ops::Not;

use quorate_core::contact::is_loopback;
use quorate_core::identity::is_key;
use quorate_core::machine::NodeId;

use crate::client::text::short;
use crate::declaration::prelude::*;
use crate::failures::write_failure;
use crate::handles::NodeHandles;
use crate::ids::full_id;
use crate::joining::own_name;
use crate::mirror::stores::check_store;
use crate::nodes::{check_not_removed, resolve};

pub(super) const DECLARATION: Declaration = declare::<Invite>()
    .commands(&[sends::<Invite>("invite", EXAMPLES)])
    .routes(&[post("/v1/invitations", "invite", Permission::Owner)
        .summary("Admit a node, and return its ticket")
        .sends(from_body)
        .accepts(of::<Invitation>)]);

const EXAMPLES: &[&str] =
    &["# NODE_ID is the output of `quorate id` on the new machine", r#"quorate invite "$NODE_ID""#];

/// Admit a node and print its invitation ticket
#[derive(Clone, Debug, Args, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Invite {
    /// The new node's id, as printed by `quorate id` on that node
    #[arg(value_name = "NODE-ID")]
    node: String,
    /// Admit the node as a mirror, which replicates and serves the store but cannot write
    #[arg(long)]
    #[serde(default)]
    mirror: bool,
    /// Let the mirror read the store, or the earlier writes, that are not encrypted
    #[arg(long, requires = "mirror")]
    #[serde(default, skip_serializing_if = "Not::not")]
    plaintext: bool,
}

impl Operation for Invite {
    const FAMILY: Family = Family::Plain;
    const NAME: &str = "invite";
    type Reply = TicketDoc;

    fn properties(&self) -> Properties<'_> {
        store_write().audited(if self.mirror { "invite mirror" } else { "invite" }, &self.node)
    }

    async fn run(self, context: Context<'_>, replies: &Replies<TicketDoc>) -> Result<(), Failure> {
        let (handles, mirror) = (context.handles, self.mirror);
        if mirror && !self.plaintext {
            check_store(None, &handles.node).await?;
        }
        let invited = identify(handles, &self.node).await?;
        if let (Some(main), false) = (&handles.first, mirror) {
            check_not_removed(main, invited).await?;
        }

        let is_first = !mirror && own_name::is_first_invitation(handles).await?;
        let ticket = match mirror {
            false => handles.node.invite(invited).await,
            true => handles.node.invite_mirror(invited).await,
        };
        let ticket = ticket.map_err(|error| write_failure(handles, error))?;
        if is_first {
            own_name::request(handles);
        }

        let local = ticket.contacts.iter().all(|contact| is_loopback(&contact.address));
        replies
            .send(TicketDoc { ticket: ticket.to_string(), node: invited.to_string(), local })
            .await
    }
}

/// Returns the id of the node to invite.
async fn identify(handles: &NodeHandles, text: &str) -> Result<NodeId, Failure> {
    let invited = match full_id(text) {
        Ok(id) => id,
        // A node that is already known may also be given by alias or id prefix.
        Err(wrong) => {
            let resolved = resolve(handles.first.as_ref().unwrap_or(&handles.node), text).await;
            resolved.map_err(|_| wrong)?
        }
    };

    if invited == handles.node.id() {
        return Err(Failure::usage(
            "that is this node's own id: run `quorate id` on the node that you want to invite",
        ));
    }
    if !is_key(&invited) {
        let message =
            format!("`{invited}` is not a valid node id: it is not an Ed25519 public key");
        return Err(Failure::usage(message));
    }
    Ok(invited)
}

/// A node was invited, and can join with this ticket.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "InvitedNode")]
struct TicketDoc {
    ticket: String,
    node: String,
    /// Whether the ticket contains only loopback addresses, so that it works only on the
    /// same machine.
    #[serde(default, skip_serializing_if = "Not::not")]
    local: bool,
}

impl Document for TicketDoc {
    const TAGS: Tags<'static> = Tags::reply("ticket");
}

impl Show for TicketDoc {
    fn show(&self, out: &mut Output) -> io::Result<()> {
        if self.local {
            out.print_note(
                "this ticket works only on this machine: the node has no address that other machines \
                 can reach; set one with `quorate up --advertise HOST`",
            )?;
        }

        let (node, ticket) = (short(&self.node), &self.ticket);
        if out.is_terminal() {
            return writeln!(
                out,
                "{node} may join now. On that machine:\n\nquorate join {ticket}\n"
            );
        }
        writeln!(out, "{ticket}")
    }
}

/// A node to admit to the mesh.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct Invitation {
    /// Its id.
    node: String,
    /// Whether it may only replicate.
    #[serde(default)]
    mirror: bool,
    /// Whether a mirror may get data that is not encrypted.
    #[serde(default)]
    plaintext: bool,
}

fn from_body(input: Input) -> Result<Request, Failure> {
    let Invitation { node, mirror, plaintext } = input.body()?;
    Ok(Invite { node, mirror, plaintext }.into())
}
