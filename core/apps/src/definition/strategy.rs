//! The `update` table of a definition.

use alloc::format;

use serde::{Deserialize, Serialize};

use crate::values::{Mode, Span, ValidationError};

/// Minimum `observe` in milliseconds. It exceeds the time for which a dead node's report remains.
pub const MIN_OBSERVE_MS: u64 = 10_000;
/// Maximum `observe` and `within`, in milliseconds.
pub const MAX_TRIAL_MS: u64 = 24 * 3_600_000;

/// How a new version is tried: see [`update`](crate::update).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[cfg_attr(feature = "schema", schemars(rename = "UpdatePolicy"))]
#[serde(default, deny_unknown_fields, expecting = "a table, as in { strategy = \"canary\" }")]
pub struct Policy {
    /// Which instances run the new version first.
    pub strategy: Strategy,
    /// The number of canary instances; one by default.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub canaries: Option<u32>,
    /// How long the new instances must be stable.
    pub observe: Span,
    /// The time allowed for them to become stable.
    pub within: Span,
}

/// Which instances run a new version during its trial.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum Strategy {
    /// All, one after the other.
    Rolling,
    /// A few, while the rest keep the previous version.
    Canary,
    /// A second set, on other nodes and without traffic.
    BlueGreen,
}

impl Default for Policy {
    fn default() -> Policy {
        let (observe, within) = (Span(30_000), Span(600_000));
        Policy { strategy: Strategy::Rolling, canaries: None, observe, within }
    }
}

impl Policy {
    pub(crate) fn canaries(self) -> usize {
        self.canaries.unwrap_or(1) as usize
    }

    pub(crate) fn check(self, mode: Mode, instances: usize) -> Result<(), ValidationError> {
        let is_canary = self.strategy == Strategy::Canary;
        let is_valid = |span: Span| (MIN_OBSERVE_MS..=MAX_TRIAL_MS).contains(&span.0);
        let why = if self.strategy == Strategy::BlueGreen && mode != Mode::Pool {
            "`update.strategy`: only a pool can run a second set of instances; use \"rolling\""
                .into()
        } else if is_canary && instances == 1 {
            "`update.strategy`: a canary needs several instances; use \"rolling\"".into()
        } else if is_canary && !(1..instances).contains(&self.canaries()) {
            format!("`update.canaries` must be 1 to {}, fewer than `count`", instances - 1)
        } else if !is_canary && self.canaries.is_some() {
            "`update.canaries` applies only to `strategy = \"canary\"`".into()
        } else if !is_valid(self.observe) || !is_valid(self.within) {
            let (least, most) = (Span(MIN_OBSERVE_MS), Span(MAX_TRIAL_MS));
            format!("`update.observe` and `update.within` must be between {least} and {most}")
        } else {
            return Ok(());
        };
        Err(ValidationError(why))
    }
}
