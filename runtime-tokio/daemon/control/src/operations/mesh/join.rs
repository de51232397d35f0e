//! `quorate join`

use std::io::{self, Write};

use quorate_core::ticket;

use crate::address;
use crate::client::text::short;
use crate::declaration::prelude::*;
use crate::joining::own_name;

pub(super) const DECLARATION: Declaration = declare::<Join>()
    .commands(&[runs::<JoinArgs>("join", EXAMPLES)])
    .routes(&[post("/v1/join", "join", Permission::Owner)
        .summary("Join a mesh with a ticket")
        .sends(|input| Ok(Join { ticket: input.body::<Ticket>()?.ticket }.into()))
        .accepts(of::<Ticket>)]);

const EXAMPLES: &[&str] =
    &["# TICKET is the output of `quorate invite` on a member", r#"quorate join "$TICKET""#];

/// Joins the store to which a ticket invites this node.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Join {
    ticket: String,
}

impl Operation for Join {
    const FAMILY: Family = Family::Plain;
    const NAME: &str = "join";
    type Reply = JoinedDoc;

    fn properties(&self) -> Properties<'_> {
        store_write().audited("join", "")
    }

    async fn run(self, context: Context<'_>, replies: &Replies<JoinedDoc>) -> Result<(), Failure> {
        let (handles, node) = (context.handles, &context.handles.node);
        let ticket = self.ticket.parse::<ticket::Ticket>();
        let ticket = ticket.map_err(|error| Failure::usage(error.to_string()))?;

        // A member may join again for new addresses, and a founder to recover its store from a mirror.
        let founding = node.quick_status().await?.founding;
        let is_new = founding != Some(ticket.founding) && ticket.founding.founder != node.id();
        if let Some(own) = ticket.contacts.iter().find(|it| is_new && it.node == node.id()) {
            address::check_is_only_guest(handles, &own.address).await?;
        }

        let store = node.join(ticket).await?;
        if is_new {
            own_name::request(handles);
        }
        replies.send(JoinedDoc { store: store.to_string() }).await
    }
}

/// The node has joined this store.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "JoinedMesh")]
struct JoinedDoc {
    store: String,
}

impl Document for JoinedDoc {
    const TAGS: Tags<'static> = Tags::reply("joined");
}

impl Show for JoinedDoc {
    fn show(&self, out: &mut Output) -> io::Result<()> {
        let store = short(&self.store);
        writeln!(out, "joined the store {store}; its data arrives as this node syncs")
    }
}

/// Join a mesh with an invitation ticket
#[derive(Args)]
struct JoinArgs {
    /// The invitation ticket, as printed by `quorate invite` on a member
    #[arg(required = true)]
    ticket: Vec<String>,
}

impl Command for JoinArgs {
    async fn run(self, client: &mut Client<'_>) -> Result<(), Failure> {
        client.ask(Join { ticket: self.ticket.concat() }).await
    }

    fn scope(&self) -> Scope {
        Scope::OneNode
    }
}

/// A ticket that another node has printed.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct Ticket {
    ticket: String,
}
