//! The fixed sets of values in the status of an application.

use std::fmt;

use quorate_core::apps::values::Mode;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The state of an application. `elsewhere` means that it runs in another zone.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum AppState {
    Ready,
    Partly,
    Starting,
    Waiting,
    Failing,
    Failed,
    Unplaced,
    Stopping,
    Stopped,
    Elsewhere,
    Unknown,
}

impl AppState {
    pub const ALL: [AppState; 11] = [
        AppState::Ready,
        AppState::Partly,
        AppState::Starting,
        AppState::Waiting,
        AppState::Failing,
        AppState::Failed,
        AppState::Unplaced,
        AppState::Stopping,
        AppState::Stopped,
        AppState::Elsewhere,
        AppState::Unknown,
    ];

    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            AppState::Ready => "ready",
            AppState::Partly => "partly",
            AppState::Starting => "starting",
            AppState::Waiting => "waiting",
            AppState::Failing => "failing",
            AppState::Failed => "failed",
            AppState::Unplaced => "unplaced",
            AppState::Stopping => "stopping",
            AppState::Stopped => "stopped",
            AppState::Elsewhere => "elsewhere",
            AppState::Unknown => "unknown",
        }
    }

    /// Returns whether the application is as the operator wants it.
    #[must_use]
    pub fn is_settled(self) -> bool {
        matches!(self, AppState::Ready | AppState::Stopped | AppState::Elsewhere)
    }

    /// Returns whether instances are missing, other than during an ordinary start or stop.
    pub(super) fn is_lacking(self) -> bool {
        use AppState::{Failed, Failing, Partly, Unplaced, Waiting};
        matches!(self, Partly | Waiting | Failing | Failed | Unplaced)
    }
}

impl fmt::Display for AppState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

/// The mode of an application. It is `unknown` if a newer version has written the definition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum AppMode {
    Singleton,
    Pool,
    Ring,
    Unknown,
}

impl AppMode {
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            AppMode::Singleton => "singleton",
            AppMode::Pool => "pool",
            AppMode::Ring => "ring",
            AppMode::Unknown => "unknown",
        }
    }
}

impl From<Mode> for AppMode {
    fn from(mode: Mode) -> AppMode {
        match mode {
            Mode::Singleton => AppMode::Singleton,
            Mode::Pool => AppMode::Pool,
            Mode::Ring => AppMode::Ring,
        }
    }
}

/// Whether a new version is on trial, or has failed it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum UpdateState {
    Trial,
    RolledBack,
}

/// The state of a replica: `writes` (the primary), `in_sync` (it has every acknowledged commit), or `behind`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum CopyState {
    Writes,
    InSync,
    Behind,
}

/// The state of an instance's stop.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum StopState {
    /// The program has not been signalled yet.
    Requested,
    /// The program is exiting, or its last data is being replicated.
    Stopping,
    /// Its last data cannot be replicated, so the node keeps the application.
    Blocked,
    /// It has ended, and the program had to be killed.
    Killed,
    /// It has ended, and some data may not have reached the replicas.
    Unreplicated,
}

impl StopState {
    /// Returns whether the stop has ended.
    #[must_use]
    pub fn is_over(self) -> bool {
        matches!(self, StopState::Killed | StopState::Unreplicated)
    }
}
