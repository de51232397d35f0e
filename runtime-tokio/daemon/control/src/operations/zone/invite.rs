//! `quorate zone invite`

use std::io::{self, Write};

use data_encoding::HEXLOWER;
use quorate_app_host::zones::ZoneTicket;
use quorate_core::apps::values::Name;
use quorate_core::procedures::zones::invite;
use quorate_runtime_tokio::host::secret;
use tokio::time::{Instant, sleep};

use super::zones::{POLL_INTERVAL, TIMEOUT, Zones};
use crate::declaration::prelude::*;

pub(super) const DECLARATION: Declaration = declare::<Invite>()
    .commands(&[sends::<Invite>("zone invite", &["quorate zone invite shop"])])
    .routes(&[post("/v1/zones/{name}/invite", "inviteZone", Permission::Owner)
        .summary("Create the ticket with which another zone follows an application")
        .derived::<Invite>()]);

/// Print a zone ticket with which a cluster at another site becomes a standby for an
/// application
#[derive(Clone, Debug, Args, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct Invite {
    /// The application's name
    name: Name,
}

impl Operation for Invite {
    const FAMILY: Family = Family::Zone;
    const NAME: &str = "invite";
    type Reply = TicketDoc;

    fn properties(&self) -> Properties<'_> {
        change().audited("invite zone", self.name.as_str())
    }

    async fn run(self, context: Context<'_>, replies: &Replies<TicketDoc>) -> Result<(), Failure> {
        let (zones, name) = (Zones::new(context.handles), &self.name);
        let own = zones.own(name).await?;
        let invited = invite(&zones.registry, name, own, &HEXLOWER.encode(&secret())).await;
        let secret = invited.map_err(|error| zones.procedure_failed(name, error))?;

        // In a newly created cluster, this node may not have announced itself yet.
        let until = Instant::now() + TIMEOUT;
        let gates = loop {
            let gates = zones.apps()?.gates(&zones.view(name).await?).await;
            if !gates.is_empty() || Instant::now() >= until {
                break gates;
            }
            sleep(POLL_INTERVAL).await;
        };
        if gates.is_empty() {
            return Err(Failure::refused(
                "no node of this cluster runs applications: start one with `quorate up --apps`",
            ));
        }

        let pass = ZoneTicket { app: name.clone(), secret, zone: own, gates };
        replies.send(TicketDoc { ticket: pass.to_string() }).await
    }
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "ZoneTicket")]
struct TicketDoc {
    ticket: String,
}

impl Document for TicketDoc {
    const TAGS: Tags<'static> = Tags::answer("zone", "ticket");
}

impl Show for TicketDoc {
    fn show(&self, out: &mut Output) -> io::Result<()> {
        writeln!(out, "{}", self.ticket)?;
        out.print_note(
            "Anyone with this ticket can read the databases and take the application over: treat \
             it like a password.",
        )
    }
}
