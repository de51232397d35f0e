//! The routes of service discovery, proxied calls and events.

use quorate_control::protocol::event::EventAnswer;
use quorate_control::protocol::service::{InstanceDoc, ServiceAnswer};
use quorate_core::apps::service::Registration;
use serde_json::json;

use super::common::{EVENTS, on, with};
use crate::operation::{Operation, Permission, Route};
use crate::routing::{delete, get, patch, post, put};
use crate::schemas::{list, object, of};
use crate::{gateway, pubsub, services};

const SERVICE_FILTERS: &[(&str, &str)] = &[
    ("tag", "Include only instances with this tag; may be repeated"),
    ("meta", "Include only instances with this metadata, as in `version=7`; may be repeated"),
    ("service", "Include only instances of this service"),
];
const ALL: &[(&str, &str)] =
    &[SERVICE_FILTERS[0], SERVICE_FILTERS[1], ("all", "`true`: also include unhealthy instances")];
const INSTANCE: &[Operation] = &[
    with(
        r#"{ "port": 8080, "tags": ["public"], "meta": { "version": "7" }, "check": "tcp:8080" }"#,
        on(
            "PUT",
            "registerInstance",
            Permission::WriteAll,
            "Register a service instance; with `ttl` instead of `check`, it expires unless registered again in time",
        ).accepts(of::<Registration>).returns(|it| it.variant::<ServiceAnswer>("done")).cli(&["service register"]).routine(),
    ),
    on("DELETE", "deregisterInstance", Permission::WriteAll, "Deregister a service instance").returns(|it| it.variant::<ServiceAnswer>("done")).cli(&["service deregister"]),
];
const fn call_operation(method: &'static str, id: &'static str) -> Operation {
    let summary = "Proxy the request to an instance of the service named by the first path segment";
    Operation { gives: "*/*", ..on(method, id, Permission::Call, summary) }
}
const CALL_OPERATIONS: &[Operation] = &[
    call_operation("GET", "callGet"),
    call_operation("PUT", "callPut"),
    call_operation("POST", "callPost"),
    call_operation("PATCH", "callPatch"),
    call_operation("DELETE", "callDelete"),
];

pub(super) const ROUTES: &[Route] = &[
    Route {
        path: "/v1/services",
        handlers: || get(services::list),
        operations: &[on("GET", "listServices", Permission::ReadAll, "List all services")
            .returns(|it| object([("services", list(it.variant::<ServiceAnswer>("listed")))]))
            .cli(&["service list"])],
    },
    Route {
        path: "/v1/services/instances",
        handlers: || get(services::search),
        operations: &[Operation {
            query: ALL,
            ..on(
                "GET",
                "searchInstances",
                Permission::ReadAll,
                "Search the instances of all services by tag or metadata",
            )
            .returns(|it| object([("instances", list(it.of::<InstanceDoc>()))]))
            .cli(&["service find"])
        }],
    },
    Route {
        path: "/v1/services/{service}/instances",
        handlers: || get(services::find),
        operations: &[Operation {
            query: ALL,
            ..on(
                "GET",
                "findInstances",
                Permission::ReadAll,
                "List the instances of a service, with their addresses and health",
            )
            .returns(|it| object([("instances", list(it.of::<InstanceDoc>()))]))
            .cli(&["service find"])
        }],
    },
    Route {
        path: "/v1/services/{service}/instances/{id}",
        handlers: || put(services::register).merge(delete(services::deregister)),
        operations: INSTANCE,
    },
    Route {
        path: "/v1/services/watch",
        handlers: || get(services::watch),
        operations: &[Operation {
            query: SERVICE_FILTERS,
            gives: EVENTS,
            ..on(
                "GET",
                "watchServices",
                Permission::ReadAll,
                "Stream all service instances, then every change",
            )
            .cli(&["service watch"])
        }],
    },
    Route {
        path: "/v1/services/prometheus",
        handlers: || get(services::prometheus),
        operations: &[Operation {
            query: SERVICE_FILTERS,
            ..on(
                "GET",
                "findTargets",
                Permission::ReadAll,
                "List targets for Prometheus HTTP service discovery (`http_sd`)",
            )
            .returns(|it| {
                list(object([
                    ("targets", list(it.of::<String>())),
                    (
                        "labels",
                        json!({ "type": "object", "additionalProperties": it.of::<String>() }),
                    ),
                ]))
            })
        }],
    },
    Route {
        path: "/v1/call/{*path}",
        handlers: || {
            let all = get(gateway::call).merge(put(gateway::call)).merge(post(gateway::call));
            all.merge(patch(gateway::call)).merge(delete(gateway::call))
        },
        operations: CALL_OPERATIONS,
    },
    Route {
        path: "/v1/events/{subject}",
        handlers: || post(pubsub::publish),
        operations: &[Operation {
            query: &[("app", "The application that publishes the event")],
            takes: Some("application/octet-stream"),
            ..on(
                "POST",
                "publish",
                Permission::Write,
                "Publish the request body as an event to a subject",
            )
            .returns(|it| it.variant::<EventAnswer>("published"))
            .cli(&["event publish"])
            .routine()
        }],
    },
    Route {
        path: "/v1/events",
        handlers: || get(pubsub::listen),
        operations: &[Operation {
            query: &[
                ("subject", "A subject pattern such as `orders.*` or `orders.>`; may be repeated"),
                ("app", "Only the events that this application publishes; may be repeated"),
            ],
            gives: EVENTS,
            ..on(
                "GET",
                "listen",
                Permission::Read,
                "Subscribe to the events published to these subjects from now on",
            )
            .cli(&["event listen"])
        }],
    },
];
