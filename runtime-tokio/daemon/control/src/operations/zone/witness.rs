//! `quorate zone witness`

use std::time::Duration;

use quorate_core::apps::values::Span;
use quorate_core::apps::zone::witness::Terms;
use tokio::time::{Instant, sleep};

use super::done::{Done, DoneDoc};
use super::joining::join;
use super::zones::{POLL_INTERVAL, Zones};
use crate::declaration::prelude::*;
use crate::protocol::Code;

/// Time allowed for the primary zone to adopt a witness, in addition to two lease renewals.
const WITNESS_TIMEOUT: Duration = Duration::from_secs(20);

pub(super) const DECLARATION: Declaration = declare::<BecomeWitness>()
    .commands(&[runs::<WitnessArgs>("zone witness", EXAMPLES)])
    .routes(&[post("/v1/zone/witness", "witnessZone", Permission::Owner)
        .summary("Make this cluster the witness of other zones")
        .sends(from_body)
        .accepts(of::<Witness>)]);

const EXAMPLES: &[&str] = &[r#"quorate zone witness "$TICKET" --ttl 10s --lag 30s"#];

/// Makes this zone the application's witness, and replies once the primary zone runs under its
/// leases.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct BecomeWitness {
    ticket: String,
    terms: Terms,
}

impl Operation for BecomeWitness {
    const FAMILY: Family = Family::Zone;
    const NAME: &str = "witness";
    type Reply = DoneDoc;

    fn properties(&self) -> Properties<'_> {
        change().audited("witness zone", "")
    }

    async fn run(self, context: Context<'_>, replies: &Replies<DoneDoc>) -> Result<(), Failure> {
        let (zones, BecomeWitness { ticket, terms }) = (Zones::new(context.handles), self);
        terms.check().map_err(|wrong| Failure::usage(wrong.to_string()))?;
        let name = join(&zones, &ticket, None, Some(terms)).await?;

        let until =
            Instant::now() + WITNESS_TIMEOUT + Duration::from_millis(2 * terms.renewal_ms());
        while Instant::now() < until {
            let view = zones.view(&name).await?;
            if view.app(&name).and_then(|app| app.zone.as_ref()?.witnessed()).is_some() {
                return replies.send(DoneDoc::new(&name, Done::Witnesses)).await;
            }
            sleep(POLL_INTERVAL).await;
        }

        zones.registry.remove_app(&name).await.map_err(|error| zones.failed(&name, &error))?;
        let message = format!(
            "nothing was changed: the primary zone of `{name}` already has another witness (see \
             `quorate zone status {name}` there), runs an older version, or cannot reach this \
             zone at its nodes' advertised addresses (`--advertise`)"
        );
        Err(Failure::new(Code::TimedOut, message))
    }
}

/// Become the zone witness, a third site that enables automatic failover between zones
#[derive(Debug, Args)]
struct WitnessArgs {
    /// The zone ticket, printed by `quorate zone invite` in the primary zone
    ticket: String,
    /// Lease TTL of the primary zone; failover starts after twice this time
    #[arg(long, value_name = "TIME", default_value_t = Terms::default().ttl)]
    ttl: Span,
    /// Do not fail over to a standby whose replication lag exceeded this
    #[arg(long, value_name = "TIME", default_value_t = Terms::default().lag)]
    lag: Span,
}

impl Command for WitnessArgs {
    async fn run(self, client: &mut Client<'_>) -> Result<(), Failure> {
        let WitnessArgs { ticket, ttl, lag } = self;
        client.ask(BecomeWitness { ticket, terms: Terms { ttl, lag } }).await
    }
}

/// The zones to witness.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct Witness {
    ticket: String,
    /// The lease of the primary zone.
    ttl: Option<Span>,
    /// The highest lag with which a standby may take over.
    lag: Option<Span>,
}

fn from_body(input: Input) -> Result<Request, Failure> {
    let (Witness { ticket, ttl, lag }, usual) = (input.body()?, Terms::default());
    let terms = Terms { ttl: ttl.unwrap_or(usual.ttl), lag: lag.unwrap_or(usual.lag) };
    Ok(BecomeWitness { ticket, terms }.into())
}
