//! The routes of service discovery, proxied calls and events.

use quorate_control::operations::event::PublishedDoc;
use quorate_control::operations::service::{DoneDoc, InstanceDoc};
use quorate_core::apps::service::Registration;
use serde_json::json;

use crate::operation::Permission::{Call, Read, ReadAll, Write, WriteAll};
use crate::operation::{EVENTS, Operation, delete, get, on, post, put};
use crate::routing::erased;
use crate::schemas::{list, object, of};
use crate::{gateway, pubsub, services};

const SERVICE_FILTERS: &[(&str, &str)] = &[
    ("tag", "Include only instances with this tag; may be repeated"),
    ("meta", "Include only instances with this metadata, as in `version=7`; may be repeated"),
    ("service", "Include only instances of this service"),
];
const ALL: &[(&str, &str)] =
    &[SERVICE_FILTERS[0], SERVICE_FILTERS[1], ("all", "`true`: also include unhealthy instances")];
const fn call_operation(method: &'static str, id: &'static str) -> Operation {
    let summary = "Proxy the request to an instance of the service named by the first path segment";
    on(method, "/v1/call/{*path}", id, Call)
        .summary(summary)
        .handler(|| erased(gateway::call))
        .gives("*/*")
}

pub(super) const OPERATIONS: &[Operation] = &[
    get("/v1/services/instances", "searchInstances", ReadAll)
        .summary("Search the instances of all services by tag or metadata")
        .handler(|| erased(services::search))
        .query(ALL)
        .returns(|it| object([("instances", list(of::<InstanceDoc>(it)))]))
        .cli(&["service find"]),
    get("/v1/services/{service}/instances", "findInstances", ReadAll)
        .summary("List the instances of a service, with their addresses and health")
        .handler(|| erased(services::find))
        .query(ALL)
        .returns(|it| object([("instances", list(of::<InstanceDoc>(it)))]))
        .cli(&["service find"]),
    put("/v1/services/{service}/instances/{id}", "registerInstance", WriteAll)
        .summary(
            "Register a service instance; with `ttl` instead of `check`, it expires unless \
             registered again in time",
        )
        .handler(|| erased(services::register))
        .accepts(of::<Registration>)
        .example(
            r#"{ "port": 8080, "tags": ["public"], "meta": { "version": "7" },
                 "check": "tcp:8080" }"#,
        )
        .returns(of::<DoneDoc>)
        .cli(&["service register"]),
    delete("/v1/services/{service}/instances/{id}", "deregisterInstance", WriteAll)
        .summary("Deregister a service instance")
        .handler(|| erased(services::deregister))
        .returns(of::<DoneDoc>)
        .cli(&["service deregister"]),
    get("/v1/services/watch", "watchServices", ReadAll)
        .summary("Stream all service instances, then every change")
        .handler(|| erased(services::watch))
        .query(SERVICE_FILTERS)
        .gives(EVENTS)
        .cli(&["service watch"]),
    get("/v1/services/prometheus", "findTargets", ReadAll)
        .summary("List targets for Prometheus HTTP service discovery (`http_sd`)")
        .handler(|| erased(services::prometheus))
        .query(SERVICE_FILTERS)
        .returns(|it| {
            list(object([
                ("targets", list(of::<String>(it))),
                ("labels", json!({ "type": "object", "additionalProperties": of::<String>(it) })),
            ]))
        }),
    call_operation("GET", "callGet"),
    call_operation("PUT", "callPut"),
    call_operation("POST", "callPost"),
    call_operation("PATCH", "callPatch"),
    call_operation("DELETE", "callDelete"),
    post("/v1/events/{subject}", "publish", Write)
        .summary("Publish the request body as an event to a subject")
        .handler(|| erased(pubsub::publish))
        .query(&[("app", "The application that publishes the event")])
        .takes_bytes()
        .returns(of::<PublishedDoc>)
        .cli(&["event publish"]),
    get("/v1/events", "listen", Read)
        .summary("Subscribe to the events published to these subjects from now on")
        .handler(|| erased(pubsub::listen))
        .query(&[
            ("subject", "A subject pattern such as `orders.*` or `orders.>`; may be repeated"),
            ("app", "Only the events that this application publishes; may be repeated"),
        ])
        .headers(&[(
            "Last-Event-ID",
            "The id of the last event received; replays the events that this node has received \
             since",
        )])
        .gives(EVENTS)
        .cli(&["event listen"]),
];
