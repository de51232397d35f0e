//! The record of an application's last update. [`update`](crate::update) has the rules.

use alloc::string::String;

use serde::{Deserialize, Serialize};

use crate::definition::Definition;

/// The last change of an application's definition.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Update {
    /// The definition after the change.
    pub current: Definition,
    /// The first build of that definition.
    pub build: u64,
    /// The definition that a rollback restores. After an aborted trial, the rejected one.
    pub previous: Definition,
    /// The last build of that definition.
    pub previous_build: u64,
    /// The state of the update.
    pub phase: Phase,
    /// The cause of an automatic rollback, until an operator applies a definition. Otherwise empty.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub failure: String,
}

impl Update {
    /// Returns whether the change brought another version for `release`, and not only other settings.
    #[must_use]
    pub fn is_new_version(&self) -> bool {
        self.previous.release_identity() != self.current.release_identity()
    }
}

/// The state of an [`Update`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Phase {
    /// A failure of the new version rolls it back.
    Trial,
    /// The new version has passed its trial, or had none.
    Complete,
    /// The change was the rollback of a version on trial.
    Aborted,
}
