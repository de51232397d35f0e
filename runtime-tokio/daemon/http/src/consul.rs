//! A read-only subset of Consul's HTTP API, on its own listener, as used by Prometheus and the
//! common clients. Programs that use Consul for service discovery work with it unchanged.
//!
//! **Access** requires permission to read everything over HTTP. Consul clients send their token as
//! `X-Consul-Token`.

mod filter;
mod query;

use std::collections::{BTreeMap, BTreeSet};

use axum::extract::{Request, State};
use axum::http::{HeaderName, HeaderValue, StatusCode, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use axum::{Extension, Json, Router, middleware};
use quorate_core::apps::service::catalog::{Catalog, Filter, Found};
use quorate_core::apps::service::{Instance, host_of};
use quorate_core::apps::values::Name;
use serde_json::{Value as Document, json};

use super::extract::LastSegment;
use super::memory::hold_response;
use super::problem::Problem;
use super::{ApiState, access, router};
use crate::routing::get;
use query::{DATACENTER, Leaderless, Query};
use quorate_control::names::{self, Member};
use quorate_control::protocol::Code;

const TOKEN: HeaderName = HeaderName::from_static("x-consul-token");

/// Node aliases, by node id.
type Names = BTreeMap<String, String>;

/// Returns the router for all Consul endpoints.
pub(super) fn router(state: ApiState) -> Router {
    Router::new()
        .route("/v1/agent/self", get(agent))
        .route("/v1/catalog/datacenters", get(async || Json(json!([DATACENTER]))))
        .route("/v1/catalog/nodes", get(nodes))
        .route("/v1/catalog/node/{node}", get(one_node))
        .route("/v1/catalog/services", get(services))
        .route("/v1/catalog/service/{service}", get(instances))
        .route("/v1/health/checks/{service}", get(checks_of_service))
        .route("/v1/health/node/{node}", get(checks_of_node))
        .route("/v1/health/service/{service}", get(health))
        .route("/v1/health/state/{state}", get(checks_in_state))
        .route("/v1/status/leader", get(leader))
        .route("/v1/status/peers", get(peers))
        .fallback(async || unsupported(StatusCode::NOT_FOUND))
        .method_not_allowed_fallback(async || unsupported(StatusCode::METHOD_NOT_ALLOWED))
        .layer(Extension(Leaderless::follow(state.handles.node.cluster())))
        .layer(middleware::from_fn_with_state(state.clone(), authenticate))
        .with_state(state)
}

fn unsupported(status: StatusCode) -> Problem {
    let message = "Quorate serves only the read-only catalog, health and status endpoints of Consul. Register \
                   services with `quorate service register`; keys and locks are under /v1/registry on the node's \
                   HTTP address";
    Problem::new(status, Code::NotFound, message)
}

/// Middleware that admits only callers that may read everything.
async fn authenticate(State(state): State<ApiState>, mut request: Request, next: Next) -> Response {
    let token = request.headers_mut().remove(TOKEN);
    let token =
        token.as_ref().and_then(|token| token.to_str().ok()).filter(|token| !token.is_empty());
    if let Some(bearer) =
        token.and_then(|token| HeaderValue::try_from(format!("Bearer {token}")).ok())
    {
        request.headers_mut().insert(header::AUTHORIZATION, bearer);
    }
    let (parts, body) = request.into_parts();
    let served = async {
        let caller = access::reads_all(&state, &parts).await?;
        let answer = next.run(Request::from_parts(parts, body));
        hold_response(caller.while_valid(&state, answer).await?, caller.connection()).await
    };
    let mut response = served.await.into_response();
    router::add_security_headers(response.headers_mut());
    response
}

/// Describes this node as a Consul agent.
async fn agent(State(state): State<ApiState>) -> Result<Json<Document>, Problem> {
    let node = &state.handles.node;
    let (id, names) = (node.id().to_string(), names::all(node).await?);
    let name = names.get(&id).unwrap_or(&id);
    let address = node.address().map(host_of);
    Ok(Json(json!({
        "Config": {
            "Datacenter": DATACENTER, "PrimaryDatacenter": DATACENTER, "NodeName": name, "NodeID": id,
            "Server": true, "Version": env!("CARGO_PKG_VERSION"),
        },
        "Member": { "Name": name, "Addr": address, "Tags": { "dc": DATACENTER, "id": id }, "Status": 1 },
        "Meta": {},
    })))
}

/// Returns the leader's address, or an empty string if there is no leader.
async fn leader(State(state): State<ApiState>) -> Result<Json<String>, Problem> {
    let members = names::members(&state.handles.node).await?;
    let leader = members.into_iter().find(|member| member.is_leader);
    Ok(Json(leader.map_or_default(|leader| leader.address.unwrap_or(leader.id))))
}

/// Returns the voters' addresses.
async fn peers(State(state): State<ApiState>) -> Result<Json<Vec<String>>, Problem> {
    let members = names::members(&state.handles.node).await?;
    let voters = members.into_iter().filter(|member| member.votes);
    Ok(Json(voters.map(|voter| voter.address.unwrap_or(voter.id)).collect()))
}

/// Returns the members of the cluster.
async fn nodes(query: Query) -> Result<Response, Problem> {
    if query.parameters.filter != Filter::default() {
        return Err(Problem::usage("`filter` selects services, not nodes: filter the result"));
    }
    let members = names::members(&query.api.handles.node).await?;
    let visible = || members.iter().filter(|_| !query.parameters.by_node_meta);
    query.respond(None, |_| visible().map(member_document).collect()).await
}

/// Returns a member with its service instances, or `null` if it is unknown.
async fn one_node(query: Query, LastSegment(wanted): LastSegment) -> Result<Response, Problem> {
    let members = names::members(&query.api.handles.node).await?;
    let is_it = |member: &&Member| is_named(&member.id, member.name.as_ref(), &wanted);
    let render = |catalog: &Catalog| {
        let Some(member) = members.iter().find(is_it) else { return Document::Null };
        let here = catalog
            .find(&query.parameters.filter)
            .filter(|found| found.instance.node.to_string() == member.id);
        // Ids are unique only within a service.
        let entry = |found: Found<'_>| {
            (format!("{}:{}", found.service, found.id), service_document(&found))
        };
        json!({ "Node": member_document(member), "Services": here.map(entry).collect::<Document>() })
    };
    query.respond(None, render).await
}

/// Returns all services, each with the union of its instances' tags.
async fn services(query: Query) -> Result<Response, Problem> {
    let render = |catalog: &Catalog| {
        let mut tags = BTreeMap::<String, BTreeSet<String>>::new();
        for found in
            catalog.find(&query.parameters.filter).filter(|_| !query.parameters.by_node_meta)
        {
            let of_service = tags.entry(found.service.to_string()).or_default();
            of_service.extend(found.instance.service.tags.iter().cloned());
        }
        json!(tags)
    };
    query.respond(None, render).await
}

/// Returns the instances of a service.
async fn instances(query: Query, LastSegment(service): LastSegment) -> Result<Response, Problem> {
    let render = |found: &Found<'_>, _: &Catalog, names: &Names| {
        let Instance { address, service: offers, .. } = found.instance;
        let (id, name) = node(found, names);
        Some(json!({
            "ID": id, "Node": name, "Address": address, "Datacenter": DATACENTER,
            "TaggedAddresses": {}, "NodeMeta": {}, "ServiceKind": "",
            "ServiceID": found.id, "ServiceName": found.service, "ServiceAddress": address,
            "ServicePort": offers.port, "ServiceTags": offers.tags, "ServiceMeta": offers.meta,
            "ServiceWeights": { "Passing": 1, "Warning": 1 }, "ServiceEnableTagOverride": false,
        }))
    };
    list(query, Some(service), render).await
}

/// Returns the instances of a service, with their health checks.
async fn health(query: Query, LastSegment(service): LastSegment) -> Result<Response, Problem> {
    let render = |found: &Found<'_>, catalog: &Catalog, names: &Names| {
        let (id, name) = node(found, names);
        Some(json!({
            "Node": node_document(&id, &name, &found.instance.address),
            "Service": service_document(found),
            "Checks": [check_document(found, catalog, names)],
        }))
    };
    list(query, Some(service), render).await
}

async fn checks_of_service(
    query: Query,
    LastSegment(service): LastSegment,
) -> Result<Response, Problem> {
    list(query, Some(service), |found, catalog, names| Some(check_document(found, catalog, names)))
        .await
}

async fn checks_of_node(
    query: Query,
    LastSegment(wanted): LastSegment,
) -> Result<Response, Problem> {
    list(query, None, |found, catalog, names| {
        let id = found.instance.node.to_string();
        is_named(&id, names.get(&id), &wanted).then(|| check_document(found, catalog, names))
    })
    .await
}

async fn checks_in_state(
    query: Query,
    LastSegment(state): LastSegment,
) -> Result<Response, Problem> {
    list(query, None, |found, catalog, names| {
        let is_wanted = state == "any" || state == found.instance.state.as_str();
        is_wanted.then(|| check_document(found, catalog, names))
    })
    .await
}

/// Responds with a document for each instance of `service`, or of all services, that passes the filters.
async fn list(
    query: Query,
    service: Option<String>,
    render: impl Fn(&Found<'_>, &Catalog, &Names) -> Option<Document>,
) -> Result<Response, Problem> {
    let names = names::all(&query.api.handles.node).await?;
    // Consul ignores the case of service names. An invalid name has no instances.
    let service = service.map(|name| name.to_ascii_lowercase().parse::<Name>());
    let is_valid = !matches!(service, Some(Err(_)));
    let filter = Filter { service: service.and_then(Result::ok), ..Filter::default() };
    let all = |catalog: &Catalog| {
        let found =
            catalog.find(&filter).filter(|found| is_valid && query.parameters.accepts(found));
        found.filter_map(|found| render(&found, catalog, &names)).collect()
    };
    query.respond(filter.service.as_ref(), all).await
}

/// Returns the id and the name of an instance's node.
fn node(found: &Found<'_>, names: &Names) -> (String, String) {
    let id = found.instance.node.to_string();
    let name = names.get(&id).cloned().unwrap_or_else(|| id.clone());
    (id, name)
}

fn is_named(id: &str, name: Option<&String>, wanted: &str) -> bool {
    id == wanted || name.is_some_and(|name| name.eq_ignore_ascii_case(wanted))
}

fn member_document(member: &Member) -> Document {
    let address = member.address.as_deref().map_or("", host_of);
    node_document(&member.id, member.name.as_ref().unwrap_or(&member.id), address)
}

fn node_document(id: &str, name: &str, address: &str) -> Document {
    json!({
        "ID": id, "Node": name, "Address": address, "Datacenter": DATACENTER,
        "TaggedAddresses": {}, "Meta": {},
    })
}

fn service_document(found: &Found<'_>) -> Document {
    let Instance { address, service: offers, .. } = found.instance;
    json!({
        "ID": found.id, "Service": found.service, "Address": address, "Port": offers.port,
        "Tags": offers.tags, "Meta": offers.meta, "Weights": { "Passing": 1, "Warning": 1 },
        "EnableTagOverride": false,
    })
}

/// Consul's watches skip a result that equals the last one. `ModifyIndex` makes it differ when an instance only moves.
fn check_document(found: &Found<'_>, catalog: &Catalog, names: &Names) -> Document {
    let Instance { service: offers, state, why, .. } = found.instance;
    json!({
        "Node": node(found, names).1, "CheckID": format!("service:{}", found.id), "Name": "Service check",
        "Status": state, "Notes": "", "Output": quorate_app_host::quoted::conceal(why), "ServiceID": found.id,
        "ServiceName": found.service, "ServiceTags": offers.tags,
        "ModifyIndex": catalog.changed(Some(found.service)),
    })
}
