//! The routes of zones.

use quorate_control::protocol::Request;
use quorate_control::protocol::zone::{ZoneAnswer, ZoneAsk, ZoneDoc};
use quorate_core::apps::zone::witness::Terms;

use super::common::{change, commands, on};
use crate::bodies::{Follow, Witness};
use crate::operation::{Operation, Permission, Route};
use crate::routing::{get, post};
use crate::schemas::{list, of};
use crate::zones;

const CONFIRMATION: &[(&str, &str)] = &[
    ("yes", "`true`: promote even if commits would be lost"),
    ("lossless", "`true`: promote only if the primary zone proves that no commit is lost"),
];

pub(super) const ROUTES: &[Route] = &[
    Route {
        path: "/v1/zones",
        handlers: || get(zones::list),
        operations: &[on(
            "GET",
            "listZones",
            Permission::ReadAll,
            "List the applications that are replicated across zones",
        ).returns(|it| list(it.of::<ZoneDoc>()))],
    },
    Route {
        path: "/v1/zones/{name}",
        handlers: || get(zones::status),
        operations: &[on(
            "GET",
            "zoneStatus",
            Permission::ReadAll,
            "Get an application's primary zone and replication lag",
        ).returns(of::<ZoneDoc>).cli(&["zone status"])],
    },
    Route {
        path: "/v1/zones/{name}/promote",
        handlers: || post(zones::promote),
        operations: &[Operation {
            query: CONFIRMATION,
            ..on(
                "POST",
                "promoteZone",
                Permission::Owner,
                "Make this cluster an application's primary zone; unless confirmed, fail with a preview",
            ).returns(|it| it.variant::<ZoneAnswer>("done")).cli(&["zone promote"])
        }],
    },
    commands(
        "/v1/zones/{name}/invite",
        &[change(
            "POST",
            "inviteZone",
            "Create the ticket with which another zone follows an application",
            |it| Ok(Request::Zone { ask: ZoneAsk::Invite { name: it.segment()? } }),
        ).returns(|it| it.variant::<ZoneAnswer>("ticket")).cli(&["zone invite"])],
    ),
    commands(
        "/v1/zones/{name}/part",
        &[change("POST", "partZone", "Stop replicating an application between zones", |it| {
            Ok(Request::Zone { ask: ZoneAsk::Part { name: it.segment()? } })
        }).returns(|it| it.variant::<ZoneAnswer>("done")).cli(&["zone part"])],
    ),
    commands(
        "/v1/zone/follow",
        &[change("POST", "followZone", "Make this cluster a standby zone", |it| {
            let Follow { ticket, definition } = it.body()?;
            Ok(Request::Zone { ask: ZoneAsk::Follow { ticket, definition } })
        }).accepts(of::<Follow>).returns(|it| it.variant::<ZoneAnswer>("done")).cli(&["zone follow"])],
    ),
    commands(
        "/v1/zone/witness",
        &[change("POST", "witnessZone", "Make this cluster the witness of other zones", |it| {
            let (Witness { ticket, ttl, lag }, usual) = (it.body()?, Terms::default());
            let terms = Terms { ttl: ttl.unwrap_or(usual.ttl), lag: lag.unwrap_or(usual.lag) };
            Ok(Request::Zone { ask: ZoneAsk::Witness { ticket, terms } })
        }).accepts(of::<Witness>).returns(|it| it.variant::<ZoneAnswer>("done")).cli(&["zone witness"])],
    ),
];
