//! `quorate event listen`

use std::io::{self, Write};

use quorate_app_host::events::{EventError, SubscriptionUpdate};
use quorate_core::apps::event::{Pattern, Selector};
use quorate_core::apps::values::Name;
use quorate_runtime_tokio::trace::Span;

use crate::client::output::Stage;
use crate::client::text::line;
use crate::declaration::prelude::*;
use crate::event::{event_failure, events};
use crate::protocol::tagged::tagged;

pub(super) const DECLARATION: Declaration =
    declare::<Listen>().commands(&[runs::<ListenArgs>("event listen", EXAMPLES)]);

const EXAMPLES: &[&str] =
    &["quorate event listen 'orders.*'", "quorate event listen 'deploys.>' --once"];

/// Subscribes to future events whose subjects match these patterns.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Listen {
    subjects: Vec<Pattern>,
    /// If not empty, the only applications whose events are wanted.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    apps: Vec<Name>,
}

impl Operation for Listen {
    const FAMILY: Family = Family::Event;
    const NAME: &str = "listen";
    type Reply = EventNews;

    fn properties(&self) -> Properties<'_> {
        read()
    }

    async fn run(self, context: Context<'_>, replies: &Replies<EventNews>) -> Result<(), Failure> {
        let events = events(context.handles)?;
        let selector = Selector { subjects: self.subjects, apps: self.apps, ..Selector::default() };
        let mut listener = events.subscribe(selector, None).await.map_err(event_failure)?;

        loop {
            tokio::select! {
                () = replies.closed() => return Ok(()),
                news = listener.next() => {
                    let Some((news, at)) = news else {
                        return Err(event_failure(EventError::Stopped));
                    };
                    let span = listener.delivery_span(&news, at);
                    replies.send(EventNews::new(news, span.as_ref())).await?;
                }
            }
        }
    }

    fn output(&self) -> OutputKind {
        OutputKind::Stream
    }
}

tagged! { "event", JsonSchema
    /// An update delivered to a subscriber.
    pub enum EventNews {
        /// The subscription is active: every event published from now on is delivered.
        Live,
        Said {
            subject: String,
            value: Blob,
            /// The node on which the event was published.
            node: String,
            /// The application that published it.
            #[serde(default, skip_serializing_if = "Option::is_none")]
            app: Option<String>,
            /// The zone in which it was published, if that is another one.
            #[serde(default, skip_serializing_if = "Option::is_none")]
            zone: Option<String>,
            /// The W3C trace context of this delivery, if the event belongs to a sampled trace.
            #[serde(default, skip_serializing_if = "Option::is_none")]
            traceparent: Option<String>,
        },
        /// Some events may have been missed and cannot be delivered.
        Missed,
    }
}

impl EventNews {
    /// Describes a subscription update. `span` is that of its delivery.
    #[must_use]
    pub fn new(news: SubscriptionUpdate, span: Option<&Span>) -> EventNews {
        match news {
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
        }
    }
}

impl Document for EventNews {
    const TAGS: Tags<'static> = Tags::answer("event", "news");
}

impl Show for EventNews {
    fn show(&self, out: &mut Output) -> io::Result<()> {
        match self {
            EventNews::Live => writeln!(out, "-- subscribed: new events follow --"),
            EventNews::Said { subject, value, .. } => writeln!(out, "{subject}  {}", line(value)),
            EventNews::Missed => writeln!(out, "-- events may have been missed here --"),
        }
    }

    fn stage(&self) -> Stage {
        match self {
            EventNews::Live => Stage::Live,
            EventNews::Said { .. } | EventNews::Missed => Stage::Other,
        }
    }
}

/// Subscribe to subjects and print their events until interrupted
#[derive(Debug, Args)]
struct ListenArgs {
    /// Subject patterns: `*` matches one word, a final `>` one or more [default: all subjects]
    subjects: Vec<Pattern>,
    /// Print only the events that this application publishes; may be repeated
    #[arg(long = "app", value_name = "NAME")]
    apps: Vec<Name>,
    /// Wait for one event, print it, and exit
    #[arg(long)]
    once: bool,
}

impl Command for ListenArgs {
    async fn run(self, client: &mut Client<'_>) -> Result<(), Failure> {
        let ListenArgs { mut subjects, apps, once } = self;
        if subjects.is_empty() {
            subjects.push(Pattern::all());
        }
        if once {
            client.out.end_after_a_change();
        }
        client.ask(Listen { subjects, apps }).await
    }
}
