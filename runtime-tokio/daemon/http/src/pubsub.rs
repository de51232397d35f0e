//! HTTP handlers for pub/sub: publishing events and subscribing to subjects.

use std::str::FromStr;

use axum::Json;
use axum::body::Body;
use axum::http::HeaderMap;
use axum::response::Response;
use quorate_app_host::events::Listener;
use quorate_core::apps::event::{MAX_VALUE_BYTES, Pattern, Selector, Subject};
use quorate_core::apps::values::{Name, ValidationError};
use quorate_runtime_tokio::task;
use serde_json::Value as Document;
use tokio::time::sleep;

use super::access::{Caller, confined, forbidden};
use super::events::{Disconnected, Events, KEEP_ALIVE_INTERVAL, last_id, unknown_id};
use super::extract::{LastSegment, QueryParams};
use super::keys::read_body;
use super::problem::Problem;
use super::services::Pairs;
use super::{ApiState, documents};
use quorate_control::event::{event_failure, events};
use quorate_control::operations::event::{EventNews, Publish};
use quorate_control::protocol::{Blob, Reply};

/// Publishes the request body to the subject in the path.
pub(super) async fn publish(
    state: ApiState,
    caller: Caller,
    LastSegment(subject): LastSegment,
    QueryParams(query): QueryParams<Pairs>,
    body: Body,
) -> Result<Json<Document>, Problem> {
    let subject: Subject = subject.parse().map_err(|wrong| Problem::usage(format!("{wrong}")))?;
    let mut app: Option<Name> = values(&query, "app")?.pop();
    match caller.grant() {
        Some(grant) if *app.get_or_insert_with(|| grant.app.clone()) == grant.app => {
            grant.check_publish(&subject).map_err(|why| confined(&why))?;
        }
        _ if app.is_some() && caller.lease_owner().is_some() => {
            return Err(forbidden(
                "a restricted token cannot publish as that application: remove `app`",
            ));
        }
        _ => caller.check_key(subject.as_str().as_bytes())?,
    }
    caller.written().note(subject.as_str());
    let value = Blob(read_body(body, MAX_VALUE_BYTES).await?.to_vec());
    let published = state.run_request(Publish { subject, value, app }.into()).await?;
    Ok(Json(documents(&published).into_iter().next().unwrap_or_default()))
}

/// Streams future events for the subjects in the query. A client that reconnects with
/// `Last-Event-ID` also receives the events that it missed.
pub(super) async fn listen(
    state: ApiState,
    caller: Caller,
    QueryParams(query): QueryParams<Pairs>,
    headers: HeaderMap,
) -> Result<Response, Problem> {
    let mut subjects: Vec<Pattern> = values(&query, "subject")?;
    match caller.grant() {
        Some(grant) if subjects.is_empty() => subjects.extend(grant.subjects()),
        Some(grant) => subjects
            .iter()
            .try_for_each(|it| grant.check_subscribe(it))
            .map_err(|why| confined(&why))?,
        _ => {
            subjects.extend(subjects.is_empty().then(Pattern::all));
            subjects.iter().try_for_each(|it| caller.check_key(it.prefix().as_bytes()))?;
        }
    }
    let selector = Selector { subjects, apps: values(&query, "app")?, ..Selector::default() };
    let from = last_id(&headers)?.map(str::parse).transpose().map_err(|_| unknown_id())?;
    let listener =
        events(&state.handles)?.subscribe(selector, from).await.map_err(event_failure)?;
    let (events, response) = Events::open(state, caller);
    drop(task::spawn(stream_events(listener, events)));
    Ok(response)
}

/// Parses the values of a repeated query parameter.
fn values<T: FromStr<Err = ValidationError>>(query: &Pairs, name: &str) -> Result<Vec<T>, Problem> {
    let values = query.iter().filter(|(key, _)| key == name).map(|(_, value)| value.parse());
    values.collect::<Result<_, _>>().map_err(|wrong| Problem::usage(format!("{wrong}")))
}

async fn stream_events(mut listener: Listener, mut events: Events) -> Result<(), Disconnected> {
    loop {
        tokio::select! {
            () = events.closed() => return Err(Disconnected),
            news = listener.next() => {
                let Some((news, place)) = news else { return Ok(()) };
                let span = listener.delivery_span(&news, place);
                let reply = Reply::Document(Box::new(EventNews::new(news, span.as_ref())));
                events.send_reply(&reply, Some(place.to_string())).await?;
            }
            () = sleep(KEEP_ALIVE_INTERVAL) => events.keep_alive(None).await?,
        }
    }
}
