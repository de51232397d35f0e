//! The reply to a change or a test of a webhook.

use std::io::{self, Write};

use crate::declaration::prelude::*;

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub(super) struct WebhookDoneDoc {
    pub(super) name: String,
    pub(super) done: WebhookOutcome,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) note: Option<String>,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub(super) enum WebhookOutcome {
    Added,
    Unchanged,
    Tested,
    Removed,
}

impl Document for WebhookDoneDoc {
    const TAGS: Tags<'static> = Tags::answer("app", "webhook_done");
}

impl Show for WebhookDoneDoc {
    fn show(&self, out: &mut Output) -> io::Result<()> {
        let done = match self.done {
            WebhookOutcome::Added => "added",
            WebhookOutcome::Unchanged => "unchanged",
            WebhookOutcome::Tested => "it has accepted a test",
            WebhookOutcome::Removed => "removed",
        };
        let note = self.note.as_ref().map_or_else(String::new, |note| format!("; {note}"));
        writeln!(out, "{}: {done}{note}", self.name)
    }
}

pub(super) fn missing(name: &str) -> Failure {
    Failure::not_found(format!("there is no webhook `{name}`: see `quorate notify list`"))
}
