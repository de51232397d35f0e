//! Pub/sub requests: publishing an event to a subject, and subscribing to subjects.

use quorate_app_host::events::{EventError, Events, SubscriptionUpdate};
use quorate_core::apps::event::Selector;
use quorate_runtime_tokio::trace::Span;

use super::handles::{NodeHandles, Replies, send};
use super::protocol::event::{EventAnswer, EventNews, EventRequest};
use super::protocol::{Blob, Code, Failure, Reply};

pub(super) async fn answer(
    handles: &NodeHandles,
    request: EventRequest,
    replies: &Replies,
) -> Result<(), Failure> {
    let events = events(handles)?;
    match request {
        EventRequest::Publish { subject, value, app } => {
            let delivery =
                events.publish_as(app, subject.clone(), value.0).map_err(event_failure)?;
            let (listeners, nodes) = (delivery.listeners as u64, delivery.nodes as u64);
            let subject = subject.to_string();
            let announced = handles.node.is_large().await.unwrap_or(false);
            let published = EventAnswer::Published { subject, listeners, nodes, announced };
            send(replies, Reply::Event(published)).await
        }
        EventRequest::Listen { subjects, apps } => {
            let selector = Selector { subjects, apps, ..Selector::default() };
            let mut listener = events.subscribe(selector, None).await.map_err(event_failure)?;
            loop {
                tokio::select! {
                    () = replies.closed() => return Ok(()),
                    news = listener.next() => {
                        let Some((news, at)) = news else {
                            return Err(event_failure(EventError::Stopped));
                        };
                        let span = listener.delivery_span(&news, at);
                        send(replies, told(news, span.as_ref())).await?;
                    }
                }
            }
        }
    }
}

/// Returns the node's pub/sub handle. Fails unless the node is running and the request addresses
/// the main store.
pub fn events(handles: &NodeHandles) -> Result<&Events, Failure> {
    handles.events.as_ref().ok_or_else(|| {
        let message = "events require a running node and are available only in the main store";
        Failure::unreachable(message)
    })
}

/// Converts a subscription update into a reply. `span` is that of its delivery.
#[must_use]
pub fn told(news: SubscriptionUpdate, span: Option<&Span>) -> Reply {
    Reply::Event(EventAnswer::News(match news {
        SubscriptionUpdate::Live => EventNews::Live,
        SubscriptionUpdate::Missed => EventNews::Missed,
        SubscriptionUpdate::Event(event) => EventNews::Said {
            subject: event.subject.to_string(),
            value: Blob(event.value.clone()),
            node: event.node.to_string(),
            app: event.app.as_ref().map(ToString::to_string),
            zone: event.zone.as_ref().map(ToString::to_string),
            traceparent: span.map(|span| span.context().to_string()),
        },
    }))
}

/// Converts a publish or subscribe error into a failure with the matching exit code.
#[must_use]
pub fn event_failure(error: EventError) -> Failure {
    let code = match error {
        EventError::TooLong(_) => Code::Usage,
        EventError::Stopped => Code::Unreachable,
        _ => Code::Refused,
    };
    Failure::new(code, error.to_string())
}
