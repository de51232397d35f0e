//! When a service's container is started again. The engine's own restart policy is always off, because it
//! would start containers without a lease.

use alloc::string::String;
use alloc::vec::Vec;

use quorate_machine::Time;
use serde::{Deserialize, Serialize};

/// The pause before the first restart, in milliseconds. It doubles with each further one.
const FIRST_PAUSE_MS: u64 = 100;
const MAX_PAUSE_MS: u64 = 10_000;
/// A container that has run this long gets the shortest pause again, in milliseconds.
const STEADY_MS: u64 = 10_000;

/// A service's restart policy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Policy {
    /// It runs once.
    Never,
    /// It is restarted after an exit code other than 0, at most this many times if there is a limit.
    OnFailure(Option<u32>),
    /// It is restarted after any exit.
    Always,
}

impl Policy {
    /// Reads Compose's `restart`. Without one, a service is restarted after a failure, unless others
    /// wait for its completion: otherwise one crash would stop it until an operator noticed.
    #[must_use]
    pub fn of(restart: Option<&str>, is_awaited: bool) -> Policy {
        match restart.map(|it| it.split_once(':').unwrap_or((it, ""))) {
            Some(("always" | "unless-stopped", _)) => Policy::Always,
            Some(("on-failure", limit)) => Policy::OnFailure(limit.parse().ok()),
            None if !is_awaited => Policy::OnFailure(None),
            _ => Policy::Never,
        }
    }
}

/// The label with a container's [`Shutdown`], in JSON. The container outlives the file that describes it.
pub const SHUTDOWN_LABEL: &str = "quorate.shutdown";

/// How a service's container is stopped.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Shutdown {
    /// Its `stop_grace_period`.
    pub period_ms: Option<u64>,
    /// Its `pre_stop` hooks.
    pub hooks: Vec<Hook>,
}

/// A command that runs in a container, with the keys that Compose has for it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Hook {
    /// The program and its arguments.
    pub command: Vec<String>,
    /// Empty for the container's.
    pub user: String,
    /// Whether it has all capabilities.
    pub privileged: bool,
    /// Empty for the container's.
    pub working_dir: String,
    /// Further variables.
    pub environment: alloc::collections::BTreeMap<String, Option<String>>,
}

/// What to do about a container that has exited.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Decision {
    /// Leave it.
    Leave,
    /// Start it at this time.
    StartAt(Time),
}

/// The restarts of one container.
#[derive(Clone, Debug, Default)]
pub struct Restarts {
    count: u32,
    /// The number of those that followed a short run.
    quick: u32,
    started: Option<Time>,
    due: Option<Time>,
}

impl Restarts {
    /// Returns how often it has been restarted.
    #[must_use]
    pub fn count(&self) -> u32 {
        self.count
    }

    /// Decides about a container that is found exited. It may be called again for the same exit.
    pub fn on_exited(&mut self, policy: Policy, code: i32, now: Time) -> Decision {
        let restarts = match policy {
            Policy::Never => false,
            Policy::OnFailure(limit) => code != 0 && limit.is_none_or(|it| self.count < it),
            Policy::Always => true,
        };
        if !restarts {
            return Decision::Leave;
        }
        if self.started.take().is_some_and(|at| at.after_ms(STEADY_MS) <= now) {
            self.quick = 0;
        }
        let pause_ms = (FIRST_PAUSE_MS << self.quick.min(16)).min(MAX_PAUSE_MS);
        Decision::StartAt(*self.due.get_or_insert(now.after_ms(pause_ms)))
    }

    /// Records an attempt to start it, whether or not that has succeeded.
    pub fn on_restarted(&mut self, now: Time) {
        self.count = self.count.saturating_add(1);
        self.quick = self.quick.saturating_add(1);
        self.started = Some(now);
        self.due = None;
    }
}
