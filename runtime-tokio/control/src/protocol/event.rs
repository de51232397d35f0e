//! What is asked about events over the control socket, and answered.

use quorate_core::apps::event::{Pattern, Subject};
use serde::{Deserialize, Serialize};

use super::Blob;
use super::tagged::tagged;

/// What is asked.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum EventAsk {
    /// Says something to whoever listens.
    Publish { subject: Subject, value: Blob },
    /// What is said under these subjects, from now on.
    Listen { subjects: Vec<Pattern> },
}

tagged! { "answer"
    /// What is answered.
    pub enum EventAnswer {
        Published {
            subject: String,
            /// So many listen on this node, to whatever subjects,
            listeners: u64,
            /// and on so many other nodes somebody does.
            nodes: u64,
            /// In a large mesh others may come for it yet.
            #[serde(default, skip_serializing_if = "std::ops::Not::not")]
            announced: bool,
        },
        News(EventNews),
    }
}

tagged! { "event"
    /// What whoever listens is told.
    pub enum EventNews {
        /// Whatever is said from here on is heard.
        Live,
        Said {
            subject: String,
            value: Blob,
            /// The node to which it was said.
            node: String,
        },
        /// Something may have been said that is not heard any more.
        Missed,
    }
}
