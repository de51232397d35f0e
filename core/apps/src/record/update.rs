//! The record of an application's last update. [`update`](crate::update) has the rules.

use alloc::string::String;

use serde::{Deserialize, Serialize};

use crate::definition::Definition;
use crate::definition::strategy::Policy;
use crate::values::{Id, Span};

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
    /// The terms of a trial that a [deploy](crate::deploy) has begun. They outlast its end.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub terms: Option<Terms>,
}

/// How a deploy tries a version.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Terms {
    /// The policy, which the definition need not have.
    pub policy: Policy,
    /// The standby that runs a singleton's new version without the lock, until the primary runs it too.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub spare: Option<Id>,
    /// Replaces `start_within`, because requests are held while the version starts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ready_within: Option<Span>,
}

impl Update {
    /// Returns the policy of the version that is or was on trial.
    #[must_use]
    pub fn policy(&self) -> Option<Policy> {
        let tried = if self.phase == Phase::Aborted { &self.previous } else { &self.current };
        self.terms.map(|terms| terms.policy).or(tried.update)
    }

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
