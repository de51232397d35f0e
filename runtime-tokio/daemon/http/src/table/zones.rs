//! The routes of zones.

use quorate_control::protocol::Request;
use quorate_control::protocol::zone::{ZoneAnswer, ZoneDoc, ZoneRequest};
use quorate_core::apps::definition::Definition;
use quorate_core::apps::values::Span;
use quorate_core::apps::zone::witness::Terms;
use schemars::JsonSchema;
use serde::Deserialize;

use crate::operation::Permission::{Owner, ReadAll};
use crate::operation::{Operation, get, post};
use crate::routing::erased;
use crate::schemas::of;
use crate::zones;

const CONFIRMATION: &[(&str, &str)] = &[
    ("yes", "`true`: promote even if commits would be lost"),
    ("lossless", "`true`: promote only if the primary zone proves that no commit is lost"),
];

/// The zone to follow.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct Follow {
    ticket: String,
    /// This zone's own definition of the application.
    definition: Option<Box<Definition>>,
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

pub(super) const OPERATIONS: &[Operation] = &[
    get("/v1/zones", "listZones", ReadAll)
        .summary("List the applications that are replicated across zones")
        .lists(|_| Ok(Request::Zone { ask: ZoneRequest::Status { name: None } }))
        .returns(of::<ZoneDoc>),
    get("/v1/zones/{name}", "zoneStatus", ReadAll)
        .summary("Get an application's primary zone and replication lag")
        .sends(|it| Ok(Request::Zone { ask: ZoneRequest::Status { name: Some(it.segment()?) } }))
        .returns(of::<ZoneDoc>)
        .cli(&["zone status"]),
    post("/v1/zones/{name}/promote", "promoteZone", Owner)
        .summary(
            "Make this cluster an application's primary zone; unless confirmed, fail with a \
             preview",
        )
        .handler(|| erased(zones::promote))
        .query(CONFIRMATION)
        .returns(|it| it.variant::<ZoneAnswer>("done"))
        .cli(&["zone promote"]),
    post("/v1/zones/{name}/invite", "inviteZone", Owner)
        .summary("Create the ticket with which another zone follows an application")
        .sends(|it| Ok(Request::Zone { ask: ZoneRequest::Invite { name: it.segment()? } }))
        .returns(|it| it.variant::<ZoneAnswer>("ticket"))
        .cli(&["zone invite"]),
    post("/v1/zones/{name}/part", "partZone", Owner)
        .summary("Stop replicating an application between zones")
        .sends(|it| Ok(Request::Zone { ask: ZoneRequest::Part { name: it.segment()? } }))
        .returns(|it| it.variant::<ZoneAnswer>("done"))
        .cli(&["zone part"]),
    post("/v1/zone/follow", "followZone", Owner)
        .summary("Make this cluster a standby zone")
        .sends(|it| {
            let Follow { ticket, definition } = it.body()?;
            Ok(Request::Zone { ask: ZoneRequest::Follow { ticket, definition } })
        })
        .accepts(of::<Follow>)
        .returns(|it| it.variant::<ZoneAnswer>("done"))
        .cli(&["zone follow"]),
    post("/v1/zone/witness", "witnessZone", Owner)
        .summary("Make this cluster the witness of other zones")
        .sends(|it| {
            let (Witness { ticket, ttl, lag }, usual) = (it.body()?, Terms::default());
            let terms = Terms { ttl: ttl.unwrap_or(usual.ttl), lag: lag.unwrap_or(usual.lag) };
            Ok(Request::Zone { ask: ZoneRequest::Witness { ticket, terms } })
        })
        .accepts(of::<Witness>)
        .returns(|it| it.variant::<ZoneAnswer>("done"))
        .cli(&["zone witness"]),
];
