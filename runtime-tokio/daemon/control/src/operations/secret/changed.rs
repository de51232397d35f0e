//! The reply to a change of a secret.

use std::io::{self, Write};

use quorate_core::apps::values::Name;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::client::output::{Output, Show};
use crate::protocol::{Document, Tags};

/// A secret was set or removed.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "ChangedSecret")]
pub(super) struct SecretChangedDoc {
    pub(super) name: String,
    pub(super) done: SecretOutcome,
    /// An additional note for the user.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) note: Option<String>,
}

/// What has happened to a secret.
#[derive(Clone, Copy, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub(super) enum SecretOutcome {
    Set,
    Unchanged,
    Removed,
}

impl Document for SecretChangedDoc {
    const TAGS: Tags<'static> = Tags::answer("app", "secret_changed");
}

impl Show for SecretChangedDoc {
    fn show(&self, out: &mut Output) -> io::Result<()> {
        let done = match self.done {
            SecretOutcome::Set => "set",
            SecretOutcome::Unchanged => "unchanged",
            SecretOutcome::Removed => "removed",
        };
        writeln!(out, "{} is {done}", self.name)?;
        self.note.iter().try_for_each(|note| out.print_note(note))
    }
}

/// Names the applications that a change affects.
pub(super) fn list(names: &[Name]) -> String {
    names.iter().map(|name| format!("`{name}`")).collect::<Vec<_>>().join(", ")
}
