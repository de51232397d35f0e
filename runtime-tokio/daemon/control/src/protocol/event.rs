//! Control protocol requests and replies for pub/sub events.

use quorate_core::apps::event::{Pattern, Subject};
use quorate_core::apps::values::Name;
use serde::{Deserialize, Serialize};

use super::Blob;
use super::properties::{Properties, change, read};
use super::tagged::tagged;

/// A pub/sub request.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum EventRequest {
    /// Publishes an event to the subscribers of a subject.
    Publish {
        subject: Subject,
        value: Blob,
        /// The publishing application.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        app: Option<Name>,
    },
    /// Subscribes to future events whose subjects match these patterns.
    Listen {
        subjects: Vec<Pattern>,
        /// If not empty, the only applications whose events are wanted.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        apps: Vec<Name>,
    },
}

impl EventRequest {
    #[deny(clippy::wildcard_enum_match_arm)]
    pub(super) fn properties(&self) -> Properties<'_> {
        match self {
            Self::Listen { .. } => read(),
            Self::Publish { .. } => change(),
        }
    }
}

tagged! { "answer", JsonSchema
    /// A pub/sub reply.
    pub enum EventAnswer {
        Published {
            subject: String,
            /// The number of subscribers on this node, to any subject.
            listeners: u64,
            /// The number of other nodes that have subscribers.
            nodes: u64,
            /// Whether the event was announced in a large mesh, where further nodes may still fetch
            /// it.
            #[serde(default, skip_serializing_if = "std::ops::Not::not")]
            announced: bool,
        },
        News(EventNews),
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
