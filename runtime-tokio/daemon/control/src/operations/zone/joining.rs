//! Accepts a zone ticket.

use quorate_app_host::zones::ZoneTicket;
use quorate_core::apps::definition::Definition;
use quorate_core::apps::values::Name;
use quorate_core::apps::zone::witness::Terms;
use quorate_core::procedures::zones::{Invitation, follow};
use quorate_core::procedures::{Refusal, ShortIds};

use super::zones::Zones;
use crate::protocol::Failure;
use crate::refusals::refusal;

/// Registers the application from a zone ticket in this cluster: as a standby zone or, if
/// `witnesses` is given, as a witness on those terms.
pub(super) async fn join(
    zones: &Zones<'_>,
    ticket: &str,
    definition: Option<Box<Definition>>,
    witnesses: Option<Terms>,
) -> Result<Name, Failure> {
    let pass: ZoneTicket = ticket.parse().map_err(Failure::usage)?;
    let name = pass.app.clone();
    let own = zones.own(&name).await?;
    if own == pass.zone {
        return Err(refusal(&name, &Refusal::OwnTicket, &ShortIds));
    }

    let unreached = |why| {
        let message = format!("the cluster that issued the ticket is not responding: {why}");
        Failure::unreachable(message)
    };
    let met = zones.apps()?.meet(&pass).await.map_err(unreached)?;
    let invitation = Invitation {
        name: name.clone(),
        secret: pass.secret,
        gates: pass.gates,
        definition: met.definition(),
        announcement: met.said,
    };

    let definition = definition.map(|it| *it);
    let followed = follow(&zones.registry, own, invitation, definition, witnesses).await;
    followed.map_err(|error| zones.procedure_failed(&name, error))?;
    Ok(name)
}
