//! Checks a definition by itself.

use alloc::format;
use alloc::string::String;

use quorate_machine::sorted::SortedSet;

use super::{
    Constraints, Database, Definition, MAX_COUNT, MAX_DATABASES, MAX_LIMIT_MS, MAX_LISTED,
    MAX_PARTITIONS, MAX_SERVICES, MAX_TOTAL_WEIGHT, STANDBYS, TTL_MS,
};
use crate::definition::address;
use crate::definition::replication_defaults::RETENTION_MS;
use crate::service::checks;
use crate::values::{Mode, Span, ValidationError};

/// Maximum length of a database path, in bytes.
const MAX_PATH_BYTES: usize = 1_024;

impl Definition {
    /// Validates the definition. Stored ones must pass too, so a stricter rule for a released key
    /// belongs in [`change::check`](crate::deploy::admission::check).
    ///
    /// # Errors
    ///
    /// Returns the first problem found, with a suggested fix.
    pub fn check(&self) -> Result<(), ValidationError> {
        if self.artifact.is_some() {
            if self.run.is_empty() && self.stack.is_none() {
                return wrong(
                    "`artifact` needs `run`, as in [\"./server\"]; an `image` has its own files",
                );
            }
            return self.located_at("/artifact").check();
        }
        self.check_backend()?;
        self.check_stack()?;
        match (self.mode, self.count) {
            (Mode::Singleton, Some(_)) => {
                return wrong(
                    "`count` applies only to a pool or a ring: set `mode = \"pool\"`, or remove it",
                );
            }
            (mode, Some(count)) if !(1..=MAX_COUNT).contains(&count) => {
                return wrong(format!(
                    "a {mode} must run on 1 to {MAX_COUNT} nodes, but `count` is {count}"
                ));
            }
            _ => {}
        }
        match (self.mode, self.partitions) {
            (Mode::Singleton | Mode::Pool, Some(_)) => {
                return wrong(
                    "`partitions` is only valid for a ring: set `mode = \"ring\"`, or remove it",
                );
            }
            (Mode::Ring, _) if self.run.is_empty() => {
                return wrong(
                    "a ring requires a program started with `run`: units and containers cannot \
                     receive partition assignments",
                );
            }
            (Mode::Ring, Some(count)) if !(1..=MAX_PARTITIONS).contains(&count) => {
                return wrong(format!(
                    "a ring must have 1 to {MAX_PARTITIONS} partitions, but `partitions` is {count}"
                ));
            }
            _ => {}
        }
        let (least, most) = TTL_MS;
        self.ttl.check("ttl", least..=most)?;
        self.start_within.check("start_within", 1..=MAX_LIMIT_MS)?;
        self.stop_within.check("stop_within", 1..=MAX_LIMIT_MS)?;
        self.check.every.check("check.every", 100..=MAX_LIMIT_MS)?;
        self.check.within.check("check.within", 1..=MAX_LIMIT_MS)?;
        if self.check.failures == 0 || self.size == 0 {
            return wrong("`check.failures` and `size` must be 1 or more");
        }
        checks::validate(&self.health, self.image.is_some())?;
        self.check_files()?;
        self.check_volumes()?;
        self.check_databases()?;
        let has_history = self.database.values().any(|it| it.keep.0 > 0);
        self.history.map_or(Ok(()), |it| it.check(has_history, !self.volume.is_empty()))?;
        self.check_settings()?;
        self.update.map_or(Ok(()), |policy| policy.check(self.mode, self.instances()))?;
        self.check_services()?;
        self.check_ingress()?;
        self.check_secrets()?;
        self.check_commands()?;
        address::check(&self.address, self.mode, self.ttl)?;
        self.check_place()
    }

    fn check_databases(&self) -> Result<(), ValidationError> {
        if self.database.is_empty() {
            return Ok(());
        }
        if self.mode != Mode::Singleton {
            return wrong(
                "a `database` has one writer, so it requires a `singleton`, not a pool or a ring",
            );
        }
        if self.database.len() > MAX_DATABASES {
            return wrong(format!("an application can have at most {MAX_DATABASES} databases"));
        }
        for (name, Database { path, copies, keep }) in &self.database {
            if !is_path(path) {
                return wrong(format!(
                    "`database.{name}`: `{}` is not a valid file path, such as \"/var/lib/shop/main.db\"",
                    path.escape_debug()
                ));
            }
            check_replication(&format!("database.{name}"), *copies, *keep)?;
        }
        let paths: SortedSet<&String> = self.database.values().map(|it| &it.path).collect();
        if paths.len() < self.database.len() {
            return wrong("two databases have the same `path`");
        }
        Ok(())
    }

    fn check_services(&self) -> Result<(), ValidationError> {
        if self.service.len() > MAX_SERVICES {
            return wrong(format!("an application can have at most {MAX_SERVICES} services"));
        }
        for (name, check) in &self.health {
            if check.services.len() > MAX_SERVICES {
                return wrong(format!(
                    "`health.{name}` can have at most {MAX_SERVICES} `services`"
                ));
            }
            if let Some(other) = check.services.iter().find(|it| !self.service.contains_key(*it)) {
                return wrong(format!(
                    "`health.{name}`: there is no service `{other}`: add `service.{other}`, or \
                     remove it from `services`"
                ));
            }
        }
        self.service.iter().try_for_each(|(name, service)| {
            service
                .check()
                .map_err(|ValidationError(why)| ValidationError(format!("`service.{name}`: {why}")))
        })
    }

    fn check_place(&self) -> Result<(), ValidationError> {
        let Constraints { need, prefer, weights, avoid, nodes, beside, apart_from, window: _ } =
            &self.place;
        let lengths = [need.len(), prefer.len(), avoid.len(), nodes.len(), beside.len()];
        let most = lengths.into_iter().chain([apart_from.len(), self.after.len()]).max();
        if most > Some(MAX_LISTED) {
            return wrong(format!(
                "`after` and each list in `place` can have at most {MAX_LISTED} entries"
            ));
        }
        if let Some(label) = weights.keys().find(|label| !prefer.contains(label)) {
            return wrong(format!("`place.weights`: `{label}` is not in `prefer`: add it there"));
        }
        let total: u32 = prefer.iter().map(|label| u32::from(self.place.weight(label))).sum();
        if weights.values().any(|weight| *weight == 0) {
            return wrong(
                "`place.weights` must be 1 or more: remove the label from `prefer` instead",
            );
        }
        if total > MAX_TOTAL_WEIGHT {
            return wrong(format!(
                "`place.weights` must add up to at most {MAX_TOTAL_WEIGHT}, not {total}: scale them down"
            ));
        }
        if [beside, apart_from, &self.after].into_iter().flatten().any(|name| *name == self.name) {
            return wrong(
                "`beside`, `apart_from` and `after` must name other applications, not this one",
            );
        }
        match beside.iter().find(|name| apart_from.contains(name)) {
            Some(name) => wrong(format!("`{name}` cannot be in both `beside` and `apart_from`")),
            None => Ok(()),
        }
    }
}

fn wrong(why: impl Into<String>) -> Result<(), ValidationError> {
    Err(ValidationError(why.into()))
}

/// Checks the settings that a database and a volume share. `key` names their table.
pub(crate) fn check_replication(key: &str, copies: u32, keep: Span) -> Result<(), ValidationError> {
    let most = STANDBYS + 1;
    if !(1..=most).contains(&(copies as usize)) {
        return wrong(format!(
            "`{key}`: `copies` must be 1 to {most}, including the primary, not {copies}"
        ));
    }
    keep.check(&format!("{key}.keep"), 0..=RETENTION_MS.1)
}

/// Returns whether `path` is valid for a database or a directory.
pub(crate) fn is_path(path: &str) -> bool {
    let is_name = |part: &str| !part.is_empty() && part != "." && part != "..";
    let below = path.strip_prefix('/').unwrap_or(path);
    below.split('/').all(is_name) && path.len() <= MAX_PATH_BYTES && !path.contains('\0')
}
