//! The routes about an application's requests through the ingress.

use axum::response::Response;
use quorate_control::protocol::app::{AppAnswer, AppRequest};
use quorate_control::protocol::{Reply, Request};
use quorate_core::apps::values::Name;
use serde::Deserialize;

use super::apps::app;
use crate::ApiState;
use crate::access::Caller;
use crate::events::Events;
use crate::extract::{QueryParams, Segment};
use crate::operation::Permission::{Owner, ReadAll};
use crate::operation::{EVENTS, Operation, get};
use crate::problem::Problem;
use crate::routing::erased;

const QUERY: &[(&str, &str)] = &[
    ("lines", "Number of most recent requests; 200 by default"),
    ("node", "Only the requests through this node's ingress: an id, id prefix or name"),
];

#[derive(Deserialize)]
struct LogQuery {
    lines: Option<u64>,
    node: Option<String>,
}

impl LogQuery {
    fn request(self, name: Name, follow: bool) -> Request {
        app(AppRequest::AccessLog {
            name,
            lines: self.lines.unwrap_or(200),
            node: self.node,
            follow,
        })
    }
}

async fn follow(
    state: ApiState,
    Segment(name): Segment<Name>,
    QueryParams(query): QueryParams<LogQuery>,
    caller: Caller,
) -> Result<Response, Problem> {
    let is_entry = |reply: &Reply| matches!(reply, Reply::App(_));
    Events::relay(state, caller, query.request(name, true), is_entry).await
}

pub(super) const OPERATIONS: &[Operation] = &[
    get("/v1/apps/{name}/traffic", "appTraffic", ReadAll)
        .summary("Get an application's request rate, errors and latency in the last ten minutes")
        .sends(|it| Ok(app(AppRequest::Traffic { name: it.segment()? })))
        .returns(|it| it.variant::<AppAnswer>("traffic"))
        .cli(&["app traffic"]),
    get("/v1/apps/{name}/access-log", "accessLog", Owner)
        .summary("Get an application's last requests through every ingress")
        .lists(|it| Ok(it.query::<LogQuery>()?.request(it.segment()?, false)))
        .query(QUERY)
        .returns(|it| {
            let kinds = ["access", "access_gap"].map(|kind| it.variant::<AppAnswer>(kind));
            serde_json::json!({ "anyOf": kinds })
        }),
    get("/v1/apps/{name}/access-log/watch", "followAccessLog", Owner)
        .summary("Stream an application's requests through every ingress")
        .handler(|| erased(follow))
        .query(QUERY)
        .gives(EVENTS),
];
