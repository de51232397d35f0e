//! HTTP handlers that find, register and watch services, and Prometheus HTTP service discovery.

use axum::Json;
use axum::body::Body;
use axum::extract::OriginalUri;
use axum::response::Response;
use percent_encoding::percent_decode_str;
use quorate_app_host::services::prometheus::targets;
use quorate_core::apps::service::Registration;
use quorate_core::apps::service::catalog::Filter;
use quorate_core::apps::values::{Name, Ready};
use serde_json::{Value as Document, json};

use super::access::Caller;
use super::events::Events;
use super::extract::QueryParams;
use super::keys::document;
use super::problem::Problem;
use super::{ApiState, documents};
use quorate_control::operations::service::{Deregister, Find, Register, ServiceChange, Watch};
use quorate_control::protocol::{Code, Failure, Reply};
use quorate_control::service::known;

/// Query parameters as name-value pairs. A name may be repeated.
pub(super) type Pairs = Vec<(String, String)>;

/// Returns the healthy instances of a service or, with `all`, every instance. The list is empty if
/// there are none.
pub(super) async fn find(
    state: ApiState,
    OriginalUri(uri): OriginalUri,
    QueryParams(query): QueryParams<Pairs>,
) -> Result<Json<Document>, Problem> {
    let (service, _) = parse_path(uri.path())?;
    instances(&state, Filter { service: Some(service), ..filter(query)? }).await
}

/// Like [`find`], across all services.
pub(super) async fn search(
    state: ApiState,
    QueryParams(query): QueryParams<Pairs>,
) -> Result<Json<Document>, Problem> {
    instances(&state, filter(query)?).await
}

async fn instances(state: &ApiState, wanted: Filter) -> Result<Json<Document>, Problem> {
    let found = match state.run_request(Find { wanted }.into()).await {
        Err(Failure { code: Code::NotFound, .. }) => Vec::new(),
        found => found?,
    };
    Ok(Json(json!({ "instances": documents(&found) })))
}

/// Registers a service instance, or renews its registration.
pub(super) async fn register(
    state: ApiState,
    caller: Caller,
    OriginalUri(uri): OriginalUri,
    body: Body,
) -> Result<Json<Document>, Problem> {
    let (service, id) = parse_path(uri.path())?;
    caller.written().note(format!("{service} {id}"));
    let id = id.parse().map_err(|wrong| Problem::usage(format!("invalid instance id: {wrong}")))?;
    let registration: Registration = document(body).await?;
    // An HTTP check is sent by the node itself, and other programs on its machine may trust such
    // requests.
    if !caller.is_owner() && matches!(registration.check, Some(Ready::Http { .. })) {
        let message = "with a token, `check` must be `tcp:PORT`: only the user who owns the node may register HTTP checks";
        return Err(Problem::usage(message).denial());
    }
    let done = state.run_request(Register { service, id: Some(id), registration }.into()).await?;
    Ok(first(&done))
}

/// Deregisters a service instance.
pub(super) async fn deregister(
    state: ApiState,
    caller: Caller,
    OriginalUri(uri): OriginalUri,
) -> Result<Json<Document>, Problem> {
    let (service, id) = parse_path(uri.path())?;
    caller.written().note(format!("{service} {id}"));
    let done = state.run_request(Deregister { service, id }.into()).await?;
    Ok(first(&done))
}

/// Returns targets for Prometheus's `http_sd`. Fails while this node has no service catalogue, so
/// that Prometheus keeps its previous targets.
pub(super) async fn prometheus(
    state: ApiState,
    QueryParams(query): QueryParams<Pairs>,
) -> Result<Json<Document>, Problem> {
    let wanted = filter(query)?;
    let catalog = known(&state.handles).await?;
    let found =
        catalog.borrow().as_ref().map(|all| targets(all, &Filter { is_well: false, ..wanted }));
    Ok(Json(found.unwrap_or_else(|| json!([]))))
}

/// Streams the matching instances, then `live`, then each change.
pub(super) async fn watch(
    state: ApiState,
    caller: Caller,
    QueryParams(query): QueryParams<Pairs>,
) -> Result<Response, Problem> {
    let wanted = Filter { is_well: false, ..filter(query)? };
    let is_change = |reply: &Reply| reply.get::<ServiceChange>().is_some();
    Events::relay(state, caller, Watch { wanted }.into(), is_change).await
}

fn first(done: &[Reply]) -> Json<Document> {
    Json(documents(done).into_iter().next().unwrap_or_default())
}

/// Parses the service name and the instance id, if present, from a path like
/// `/v1/services/web/instances/web-1`.
fn parse_path(path: &str) -> Result<(Name, String), Problem> {
    let text = |part: Option<&str>| {
        let part = percent_decode_str(part.unwrap_or_default()).decode_utf8();
        part.map(String::from).map_err(|_| Problem::usage("the path is not valid UTF-8"))
    };
    let mut parts = path.split('/').skip(3);
    let (service, id) = (text(parts.next())?, text(parts.nth(1))?);
    let service = service
        .parse()
        .map_err(|wrong| Problem::usage(format!("invalid service name: {wrong}")))?;
    Ok((service, id))
}

/// Builds a filter from the query parameters `tag=…`, `meta=NAME=VALUE`, `service=…` and
/// `all=true`.
fn filter(query: Pairs) -> Result<Filter, Problem> {
    let mut wanted = Filter { is_well: true, ..Filter::default() };
    for (name, value) in query {
        match &name[..] {
            "tag" => wanted.tags.push(value),
            "meta" => {
                let Some((name, value)) = value.split_once('=') else {
                    return Err(Problem::usage(
                        "`meta` must be a name and a value, as in `meta=version=7`",
                    ));
                };
                wanted.meta.push((name.to_owned(), value.to_owned()));
            }
            "service" => {
                let service = value.parse().map_err(|wrong| Problem::usage(format!("{wrong}")))?;
                wanted.service = Some(service);
            }
            "all" => {
                wanted.is_well = match &value[..] {
                    "true" => false,
                    "false" => true,
                    _ => return Err(Problem::usage("`all` must be `true` or `false`")),
                }
            }
            // Unknown parameters were already rejected against the route table.
            _ => {}
        }
    }
    Ok(wanted)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_query_may_ask_for_several_tags() {
        let pair = |(name, value): &(&str, &str)| ((*name).to_owned(), (*value).to_owned());
        let read = |pairs: &[(&str, &str)]| filter(pairs.iter().map(pair).collect());
        let wanted =
            read(&[("tag", "a"), ("tag", "b,c"), ("meta", "v=1=2"), ("all", "true")]).unwrap();
        assert_eq!(wanted.tags, ["a", "b,c"]);
        assert_eq!(wanted.meta, [("v".to_owned(), "1=2".to_owned())]);
        assert!(!wanted.is_well && read(&[]).unwrap().is_well);
        for bad in [("meta", "v"), ("all", "yes"), ("service", "Web")] {
            assert!(read(&[bad]).is_err(), "{bad:?}");
        }
        let (service, id) = parse_path("/v1/services/web/instances/a%20b").unwrap();
        assert_eq!((service.as_str(), &id[..]), ("web", "a b"));
        assert!(parse_path("/v1/services/We%62/instances").is_err());
    }
}
