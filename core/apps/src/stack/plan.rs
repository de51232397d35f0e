//! A stack's plan: where the data of each path is, and what is open to the network.
//!
//! It is part of the definition, so the cluster remembers the plan of the version that works, and a failed
//! deploy leaves none behind. [`review`] compares that with the plan of a new version, and with what the nodes
//! have. Whatever would start empty although data exists, return to older data, be left behind, be upgraded or
//! become public is a [`Question`], and the deploy does not begin until the user has answered it.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use super::Stack;
use super::path::{below, is_within};
use crate::values::Id;

mod question;
mod review;
pub mod site;
#[cfg(test)]
mod tests;
pub mod variables;

pub use question::{Answer, Choice, Question, Topic};
pub use review::{Answers, Found, Situation, review};

/// The feature of a node that knows plans.
pub const FEATURE: &str = "stack-plans";
/// The version of a plan's format.
pub const FORMAT: u32 = 1;

/// The plan of one version of a stack.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[cfg_attr(feature = "schema", schemars(rename = "StackPlan"))]
#[serde(default, deny_unknown_fields)]
pub struct Plan {
    /// The version of its format.
    pub format: u32,
    /// The project's name under Compose.
    pub project: String,
    /// The Compose files.
    pub files: Vec<String>,
    /// What the services mount: by its path in the volume, or else by `machine:` and its name.
    pub data: BTreeMap<String, Data>,
    /// The ports that other networks can reach, as in `2222/tcp`.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub ports: BTreeMap<String, Port>,
    /// Whether each variable that the files use has a value.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub variables: BTreeMap<String, Variable>,
    /// A hash of each database that was uploaded from the project's directory.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub databases: BTreeMap<String, String>,
    /// The take-over with which its data began.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub take_over: Option<TakeOver>,
}

/// A volume, a directory or a file that services mount.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[cfg_attr(feature = "schema", schemars(rename = "StackData"))]
#[serde(deny_unknown_fields)]
pub struct Data {
    /// What identifies it under Compose: a volume's name on the engine, a path, or `SERVICE:PATH`.
    pub name: String,
    /// What it is.
    pub kind: Kind,
    /// Where its contents are.
    pub storage: Storage,
    /// Whether a service can write to it.
    pub is_written: bool,
    /// Where it is mounted, as in `db:/var/lib/mysql`. Without any, it waits in the volume for a later mount.
    pub mounts: BTreeSet<String>,
    /// The files of a machine that are its first contents. Otherwise those are the image's or the project's.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub copy: Option<FirstCopy>,
}

/// The kinds of [`Data`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[cfg_attr(feature = "schema", schemars(rename = "StackDataKind"))]
#[serde(rename_all = "snake_case")]
pub enum Kind {
    /// A named volume.
    Volume,
    /// A volume that Compose expects to exist.
    External,
    /// An anonymous volume, or an image's `VOLUME`.
    Anonymous,
    /// A path relative to the Compose file.
    Project,
    /// An absolute path.
    Machine,
}

/// Where the contents of [`Data`] are.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[cfg_attr(feature = "schema", schemars(rename = "StackStorage"))]
#[serde(rename_all = "snake_case")]
pub enum Storage {
    /// In the stack's volume.
    Replicated,
    /// Outside of it, as the user has chosen.
    Excluded,
    /// On each machine, without a choice by the user.
    Local,
}

/// The copy of a machine's files with which replicated [`Data`] begins.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[cfg_attr(feature = "schema", schemars(rename = "StackFirstCopy"))]
#[serde(deny_unknown_fields)]
pub struct FirstCopy {
    /// Their path.
    pub path: String,
    /// The node that has them, unless none had any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<Id>,
    /// The deploy that makes the copy, in place of one that an earlier attempt has left.
    pub deploy: u64,
}

/// The target of a published port.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[cfg_attr(feature = "schema", schemars(rename = "StackPort"))]
#[serde(deny_unknown_fields)]
pub struct Port {
    /// The service.
    pub service: String,
    /// The port of its container, or 0 for all.
    pub target: u16,
}

/// How a variable in the Compose files is substituted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[cfg_attr(feature = "schema", schemars(rename = "StackVariable"))]
#[serde(rename_all = "snake_case")]
pub enum Variable {
    /// Its value.
    Set,
    /// The default in the file.
    Default,
    /// An empty string, because it has neither.
    Empty,
}

/// The copy of a project that ran under plain Compose.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[cfg_attr(feature = "schema", schemars(rename = "StackTakeOver"))]
#[serde(deny_unknown_fields)]
pub struct TakeOver {
    /// Identifies the project's directory.
    pub checkout: String,
    /// When that was copied, by its machine's clock, in milliseconds since the Unix epoch.
    pub at_ms: u64,
}

impl Data {
    /// Creates an entry that is not mounted yet.
    #[must_use]
    pub fn new(name: String, kind: Kind, storage: Storage) -> Data {
        Data { name, kind, storage, is_written: false, mounts: BTreeSet::new(), copy: None }
    }

    /// Returns whether it is in the stack's volume.
    #[must_use]
    pub fn is_replicated(&self) -> bool {
        self.storage == Storage::Replicated
    }
}

impl FirstCopy {
    /// Returns whether a start must make the copy. `has_place` is whether the volume has anything there, `made_by`
    /// is the deploy that has last made it, and `deploy` is the one that is starting.
    ///
    /// The copy of a deploy that has failed is outdated, because the previous version has gone on writing to the
    /// machine. Any later start must leave the place alone, because the services have written there.
    #[must_use]
    pub fn is_due(&self, has_place: bool, made_by: Option<u64>, deploy: Option<u64>) -> bool {
        !has_place || deploy == Some(self.deploy) && made_by != deploy
    }
}

impl Plan {
    /// Records that `service` mounts `data` at `target`. `place` is its path in the volume, if it has one.
    pub fn mount(
        &mut self,
        place: Option<&str>,
        data: Data,
        (service, target): (&str, &str),
        is_writable: bool,
    ) {
        assert_eq!(place.is_some(), data.is_replicated(), "only replicated data has a place");
        let key = place.map_or_else(|| format!("machine:{}", data.name), String::from);
        let known = self.data.entry(key).or_insert(data);
        known.mounts.insert(format!("{service}:{}", target.trim_end_matches('/')));
        known.is_written |= is_writable;
    }

    /// Returns the entries that some service mounts.
    pub fn mounted(&self) -> impl Iterator<Item = (&String, &Data)> {
        self.data.iter().filter(|(_, it)| !it.mounts.is_empty())
    }

    /// Returns whether `service` can write to any of them.
    #[must_use]
    pub fn has_data(&self, service: &str) -> bool {
        let is_own = |mount: &String| service_of(mount) == service;
        self.data.values().any(|it| it.is_written && it.mounts.iter().any(is_own))
    }

    /// Returns the key, with any path below it, of what a service finds at `SERVICE:PATH`, and its entry.
    #[must_use]
    pub fn resolve(&self, seen_at: &str) -> Option<(String, &Data)> {
        let mounts = self.data.iter().flat_map(|(key, data)| {
            data.mounts.iter().filter_map(move |it| Some((below(seen_at, it)?, key, data)))
        });
        let (rest, key, data) = mounts.min_by_key(|(rest, ..)| rest.len())?;
        Some((format!("{key}{rest}"), data))
    }

    /// Returns a mount or a database at which a service would find other data under `earlier` than it has now. Only a deploy
    /// can ask about that, so a rollback is refused.
    #[must_use]
    pub fn displaced_by(&self, earlier: &Stack) -> Option<&String> {
        let is_displaced = |key: &String, data: &Data, mount: &String| match &earlier.plan {
            Some(plan) => plan.resolve(mount).is_some_and(|(other, _)| other != *key),
            // 0.3.0 has left a machine's paths there by default.
            None => data.copy.is_some() && !earlier.data.iter().any(|it| is_within(key, it)),
        };
        let mut written = self.mounted().filter(|(_, it)| it.is_written);
        let mount = written
            .find_map(|(key, data)| data.mounts.iter().find(|it| is_displaced(key, data, it)));

        // A version that returns gets back the databases that later uploads have replaced.
        let had = |path: &String| earlier.plan.as_ref()?.databases.get(path);
        let uploaded = self.databases.iter().find(|(path, hash)| had(path) != Some(hash));
        mount.or(uploaded.map(|(path, _)| path))
    }

    /// Returns the mounted entry that has the place `key` in it, or is that place.
    fn covering(&self, key: &str) -> Option<(&String, &Data)> {
        self.mounted().find(|(above, _)| is_within(key, above))
    }
}

fn service_of(mount: &str) -> &str {
    mount.split_once(':').map_or(mount, |(service, _)| service)
}
