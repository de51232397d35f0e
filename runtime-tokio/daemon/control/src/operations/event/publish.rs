//! `quorate event publish`

use std::ffi::OsString;
use std::io::{self, Write};
use std::ops::Not;

use quorate_core::apps::event::{MAX_VALUE_BYTES, Subject};
use quorate_core::apps::values::Name;

use crate::client::input::value_or_stdin;
use crate::declaration::prelude::*;
use crate::event::{event_failure, events};

pub(super) const DECLARATION: Declaration =
    declare::<Publish>().commands(&[runs::<PublishArgs>("event publish", EXAMPLES)]);

const EXAMPLES: &[&str] = &["quorate event publish orders.created 'number 17'"];

/// Publishes an event to the subscribers of a subject.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Publish {
    pub subject: Subject,
    pub value: Blob,
    /// The publishing application.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub app: Option<Name>,
}

impl Operation for Publish {
    const FAMILY: Family = Family::Event;
    const NAME: &str = "publish";
    type Reply = PublishedDoc;

    fn properties(&self) -> Properties<'_> {
        change()
    }

    async fn run(
        self,
        context: Context<'_>,
        replies: &Replies<PublishedDoc>,
    ) -> Result<(), Failure> {
        let Publish { subject, value, app } = self;
        let events = events(context.handles)?;
        let delivery = events.publish_as(app, subject.clone(), value.0).map_err(event_failure)?;

        let (listeners, nodes) = (delivery.listeners as u64, delivery.nodes as u64);
        let subject = subject.to_string();
        let announced = context.handles.node.is_large().await.unwrap_or(false);
        replies.send(PublishedDoc { subject, listeners, nodes, announced }).await
    }
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "PublishedEvent")]
pub struct PublishedDoc {
    subject: String,
    /// The number of subscribers on this node, to any subject.
    listeners: u64,
    /// The number of other nodes that have subscribers.
    nodes: u64,
    /// Whether the event was announced in a large mesh, where further nodes may still fetch
    /// it.
    #[serde(default, skip_serializing_if = "Not::not")]
    announced: bool,
}

impl Document for PublishedDoc {
    const TAGS: Tags<'static> = Tags::answer("event", "published");
}

impl Show for PublishedDoc {
    fn show(&self, out: &mut Output) -> io::Result<()> {
        match self {
            PublishedDoc { announced: true, nodes: 0, subject, .. } => {
                writeln!(
                    out,
                    "published {subject} and announced it: nodes with subscribers will fetch it"
                )
            }
            PublishedDoc { listeners: 0, nodes: 0, subject, .. } => {
                writeln!(out, "published {subject}; there are no subscribers")
            }
            PublishedDoc { listeners, nodes, subject, .. } => {
                let listen = if *listeners == 1 { "subscriber" } else { "subscribers" };
                let others = if *nodes == 1 { "node" } else { "nodes" };
                writeln!(
                    out,
                    "published {subject} to {listeners} local {listen} and {nodes} other {others}"
                )
            }
        }
    }
}

/// Publish an event to the current subscribers of a subject
#[derive(Debug, Args)]
struct PublishArgs {
    /// The subject: dot-separated words, such as `orders.created`
    subject: Subject,
    /// The payload; `-` reads standard input
    #[arg(default_value = "", hide_default_value = true)]
    value: OsString,
    /// The publishing application [default: the one that runs this command]
    #[arg(long, value_name = "NAME")]
    app: Option<Name>,
}

impl Command for PublishArgs {
    async fn run(self, client: &mut Client<'_>) -> Result<(), Failure> {
        let PublishArgs { subject, value, app } = self;
        let app = app.or_else(|| std::env::var("QUORATE_APP").ok()?.parse().ok());
        client.ask(Publish { subject, value: value_or_stdin(value, MAX_VALUE_BYTES)?, app }).await
    }
}
