//! Named health checks, each with its own interval.
//!
//! ```toml
//! health.web = { probe = "http://127.0.0.1:8080/health" }
//! health.queue = { run = ["/opt/shop/check-queue"], every = "1m", after = ["web"] }
//! health.admin = { probe = "tcp:9090", services = ["admin"] }
//! ```

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use quorate_machine::sorted::SortedMap;
use serde::{Deserialize, Serialize};

use crate::values::{Name, Ready, Span, ValidationError, check_command};

/// Maximum number of named checks per application.
pub const MAX_CHECKS: usize = 16;
/// Number of results that a check's history has.
pub const HISTORY: usize = 10;
quorate_machine::limit!(pub HISTORY: usize, 1..=4);

/// A named health check.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(default, deny_unknown_fields, expecting = "a table, as in { probe = \"tcp:8080\" }")]
#[non_exhaustive]
pub struct HealthCheck {
    /// A TCP or HTTP check.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub probe: Option<Ready>,
    /// A command that exits with 0 if the program is healthy.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub run: Vec<String>,
    /// Whether to run the container image's `HEALTHCHECK` command.
    #[serde(skip_serializing_if = "core::ops::Not::not")]
    pub image: bool,
    /// The interval between two runs.
    pub every: Span,
    /// The timeout of each run.
    pub within: Span,
    /// The number of consecutive failures that restart the program, or withdraw its `services`.
    /// With zero, the check only warns.
    pub failures: u32,
    /// While one of these checks fails, this one's failures do not count.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub after: Vec<Name>,
    /// The services that this check withdraws from discovery while it fails. It then never restarts
    /// the program.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub services: Vec<Name>,
}

impl Default for HealthCheck {
    fn default() -> HealthCheck {
        let (every, within) = (Span(5_000), Span(2_000));
        HealthCheck {
            probe: None,
            run: Vec::new(),
            image: false,
            every,
            within,
            failures: 3,
            after: Vec::new(),
            services: Vec::new(),
        }
    }
}

impl HealthCheck {
    /// Returns whether the program must pass this check to be ready, and is restarted if it fails.
    #[must_use]
    pub fn is_vital(&self) -> bool {
        self.failures > 0 && self.services.is_empty()
    }
}

/// An application's named checks.
pub type Checks = BTreeMap<Name, HealthCheck>;

pub(crate) fn validate(checks: &Checks, is_container: bool) -> Result<(), ValidationError> {
    if checks.len() > MAX_CHECKS {
        return Err(ValidationError(format!("`health` can have at most {MAX_CHECKS} checks")));
    }
    for (name, check) in checks {
        let key = format!("health.{name}");
        let wrong = |why: &str| Err(ValidationError(format!("`{key}`: {why}")));
        match (&check.probe, &check.run[..], check.image) {
            (Some(Ready::Tcp(_) | Ready::Http { .. }), [], false) => {}
            (Some(_), [], false) => return wrong("`probe` must be \"tcp:PORT\" or an HTTP URL"),
            (None, [_, ..], false) => check_command(&key, &check.run)?,
            (None, [], true) if is_container => {}
            (None, [], true) => return wrong("`image = true` applies only to containers"),
            _ => return wrong("set exactly one of `probe`, `run` and `image`"),
        }
        check.every.check(&format!("{key}.every"), 100..=3_600_000)?;
        check.within.check(&format!("{key}.within"), 1..=3_600_000)?;
        if let Some(other) = check.after.iter().find(|it| !checks.contains_key(*it)) {
            return wrong(&format!("`after` names `{other}`, but there is no such check"));
        }
        if dependencies(checks, name).contains(name) {
            return wrong("`after` forms a cycle");
        }
    }
    Ok(())
}

/// Returns the checks that `name` depends on, directly or not.
#[must_use]
pub fn dependencies<'a>(checks: &'a Checks, name: &'a Name) -> BTreeSet<&'a Name> {
    let (mut all, mut left) = (BTreeSet::new(), Vec::from([name]));
    while let Some(name) = left.pop() {
        left.extend(checks.get(name).iter().flat_map(|it| &it.after).filter(|it| all.insert(*it)));
    }
    all
}

/// The latest results of a check on one node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(default)]
#[non_exhaustive]
pub struct CheckStatus {
    /// One character per result, oldest first: `+` passed, `-` failed, `?` failed while a
    /// dependency did.
    pub history: String,
    /// Why the check began to fail, or empty if it passes.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub why: String,
}

/// The results of one running program's checks.
#[derive(Clone, Debug, Default)]
pub(crate) struct Monitor {
    pub(crate) statuses: BTreeMap<Name, CheckStatus>,
    /// The number of consecutive failures that count.
    failures: SortedMap<Name, u32>,
}

impl Monitor {
    /// Records a result. Returns the reason for a restart, if one is due.
    pub(crate) fn record(
        &mut self,
        checks: &Checks,
        name: &Name,
        result: Result<(), String>,
    ) -> Option<String> {
        let check = checks.get(name)?;
        let limit = check.failures;
        let fails = |other: &Name| self.statuses.get(other).is_some_and(|it| !it.why.is_empty());
        let is_excused = dependencies(checks, name).into_iter().any(fails);
        let status = self.statuses.entry(name.clone()).or_default();
        if status.history.len() == HISTORY::get() {
            status.history.remove(0);
        }
        let failures = self.failures.entry(name.clone()).or_default();
        let Err(why) = result else {
            status.history.push('+');
            (status.why, *failures) = (String::new(), 0);
            return None;
        };
        status.history.push(if is_excused { '?' } else { '-' });
        // The first cause stays, because each change is a write to the registry.
        if status.why.is_empty() {
            status.why.clone_from(&why);
        }
        *failures = if is_excused { 0 } else { failures.saturating_add(1) };
        (check.is_vital() && *failures >= limit)
            .then(|| format!("the health check `{name}` failed {limit} times in a row: {why}"))
    }

    /// Describes a failing check that will restart the program unless it recovers.
    pub(crate) fn problem(&self, checks: &Checks) -> Option<String> {
        let counts = |name: &Name| checks.get(name).is_some_and(HealthCheck::is_vital);
        let (name, _) = self.failures.iter().find(|(name, count)| **count > 0 && counts(name))?;
        Some(format!("`{name}`: {}", self.statuses[name].why))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failing_dependency_prevents_the_restart_until_it_recovers() {
        let text = r#"{"db":{"run":["x"],"failures":0},"web":{"probe":"tcp:80","failures":2,"after":["db"]}}"#;
        let (checks, mut monitor): (Checks, _) =
            (serde_json::from_str(text).unwrap(), Monitor::default());
        let mut restarts = |name: &str, passes: bool| {
            let result = if passes { Ok(()) } else { Err("no".into()) };
            monitor.record(&checks, &name.parse().unwrap(), result).is_some()
        };
        assert!((0..20).all(|_| !restarts("db", false) && !restarts("web", false)));
        assert!(!restarts("db", true));
        assert_eq!(
            [false, true, false, false].map(|it| restarts("web", it)),
            [false, false, false, true]
        );
        assert_eq!(monitor.statuses.values().next_back().unwrap().history, "??????-+--");
    }
}
