//! A project as the cluster stores it.
//!
//! Its model is a Compose file whose directory is the stack's volume: each replicated mount is a bind mount
//! such as `./volumes/db`. It has no path of the machine on which it was read, so every checkout of a
//! repository gives the same project.

use std::collections::{BTreeMap, BTreeSet};

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use quorate_apps::definition::ingress::published::PublishedPort;
use quorate_apps::stack::delivery::Permissions;
use quorate_apps::stack::plan::variables::Variables;
use serde::{Deserialize, Serialize};
use serde_json::{Value as Json, json};

use crate::model::{dependencies, entries, items, services, text};
use crate::rules::Rules;
use crate::templates::Templates;

/// The directory in the volume that no service mounts.
pub const OWN_DIRECTORY: &str = ".quorate";
/// The beginning of the places of confidential files, which are not in the volume.
pub(crate) const SEALED: &str = "secrets/";
/// A variable with one of these in its name is probably confidential.
const CONFIDENTIAL_PARTS: [&str; 7] =
    ["PASS", "SECRET", "TOKEN", "KEY", "SALT", "_PW", "CREDENTIAL"];

/// A Compose project. It has passwords.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Project {
    pub(crate) model: Json,
    /// What the volume has for its mounts, by path.
    pub places: BTreeMap<String, Place>,
    /// The contents of its confidential files in Base64, by place.
    pub(crate) sealed: BTreeMap<String, String>,
    /// The services and targets of the anonymous volumes that are left to the engine.
    pub(crate) excluded: BTreeSet<(String, String)>,
    /// The positions in each service's `ports` that the engine does not publish, because a node serves them.
    pub(crate) withheld: BTreeMap<String, BTreeSet<usize>>,
    /// Those of them that the node which runs the stack publishes.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub published: BTreeSet<PublishedPort>,
    /// The owners and modes of its confidential files, by place. Any other can be read by all.
    #[serde(default)]
    pub(crate) sealed_permissions: BTreeMap<String, Permissions>,
    /// A hash of each confidential file by its path, and of what each checkout last had there.
    #[serde(default)]
    pub(crate) sealed_versions: Variables,
    /// The names of the volumes and paths that the user has chosen not to replicate.
    #[serde(default)]
    pub(crate) chosen: BTreeSet<String>,
    /// The places of the external volumes.
    #[serde(default)]
    pub(crate) external: BTreeSet<String>,
    /// How its files are merged into the volume.
    #[serde(default)]
    pub rules: Rules,
    /// Its variables, and where they are used.
    #[serde(default)]
    pub templates: Templates,
    /// Whether its writable places begin as a copy of a running project's, and not with the shipped files.
    #[serde(default)]
    pub is_taken_over: bool,
}

impl std::fmt::Debug for Project {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("[project]")
    }
}

/// A file or directory in the volume that services mount.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Place {
    /// A volume, which an image fills. If it has a name, this is the one under plain Compose.
    Volume(Option<String>),
    /// An absolute path.
    Host(String),
    /// A path relative to the Compose file.
    Beside {
        /// That path.
        path: String,
        /// Whether a service can write to it.
        is_writable: bool,
    },
}

/// One use of a [`Place`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Mount {
    /// The service.
    pub service: String,
    /// The path in the volume: that of a place, or one below it.
    pub source: String,
    /// The path in the container.
    pub target: String,
    /// Whether the service can write to it.
    pub is_writable: bool,
    /// Whether a new volume gets the image's files.
    pub copies: bool,
}

/// Returns the place of a service's anonymous volume.
#[must_use]
pub fn anonymous_place(service: &str, target: &str) -> String {
    let escaped = target.trim_matches('/').replace('%', "%25").replace('/', "%2F");
    format!("anonymous/{service}/%2F{escaped}")
}

/// Returns the name by which the user knows a place.
#[must_use]
pub fn describe_place(place: &str) -> String {
    let (kind, rest) = place.split_once('/').unwrap_or((place, ""));
    let levels = kind.strip_prefix("parent-").and_then(|it| it.parse().ok());
    match (kind, levels) {
        ("volumes" | "named", _) => format!("the volume `{rest}`"),
        ("anonymous", _) => rest.replacen('/', ":", 1).replace("%2F", "/").replace("%25", "%"),
        ("host", _) => format!("/{rest}"),
        (_, Some(levels)) => "../".repeat(levels) + rest,
        _ => format!("./{rest}"),
    }
}

/// Returns the place that a source in the model names, unless that is a path of the machine.
pub(crate) fn place_of(source: &Json) -> Option<String> {
    text(source).strip_prefix("./").map(str::to_owned)
}

impl Project {
    /// Returns the project's name under plain Compose.
    #[must_use]
    pub fn name(&self) -> String {
        text(&self.model["name"])
    }

    /// Returns what identifies the directory from which it was deployed.
    #[must_use]
    pub fn checkout(&self) -> &str {
        &self.rules.checkout
    }

    /// Returns the `user` of a service, if it has one.
    #[must_use]
    pub fn user(&self, service: &str) -> Option<String> {
        self.model["services"][service].get("user").map(text)
    }

    /// Returns the names of the networks that must exist on the machine.
    #[must_use]
    pub fn external_networks(&self) -> Vec<String> {
        let external = entries(&self.model["networks"]).filter(|(_, it)| it["external"] == true);
        external.map(|(_, it)| text(&it["name"])).collect()
    }

    /// Returns the confidential files, by their names.
    pub fn sealed_files(&self) -> impl Iterator<Item = (&str, Vec<u8>)> {
        self.sealed.iter().filter_map(|(place, contents)| {
            Some((place.strip_prefix(SEALED)?, BASE64_STANDARD.decode(contents).ok()?))
        })
    }

    /// Returns the owner and the mode of a confidential file, unless all may read it, and the services that use it.
    #[must_use]
    pub fn sealed_permissions(&self, name: &str) -> Option<(Permissions, Vec<&str>)> {
        let place = format!("{SEALED}{name}");
        let uses = |service: &&String| {
            self.input_files(service).any(|(source, _)| place_of(source).as_ref() == Some(&place))
        };
        let users = services(&self.model).map(|(name, _)| name).filter(uses).map(String::as_str);
        Some((*self.sealed_permissions.get(&place)?, users.collect()))
    }

    /// Returns the values that a message must not quote.
    #[must_use]
    pub fn confidential_values(&self) -> Vec<Vec<u8>> {
        let mut all: Vec<Vec<u8>> = self.sealed_files().map(|(_, contents)| contents).collect();
        for (name, value) in services(&self.model).flat_map(|(_, it)| entries(&it["environment"])) {
            let value = text(value);
            let is_named = CONFIDENTIAL_PARTS.iter().any(|it| name.to_uppercase().contains(it));
            let login = value.split_once("://").and_then(|(_, rest)| rest.rsplit_once('@'));
            let password = login.and_then(|(login, _)| login.split_once(':')).map(|(_, it)| it);
            all.extend(password.or(is_named.then_some(&value)).map(|it| it.as_bytes().to_vec()));
        }
        all
    }

    /// Returns the mounts from the volume, those of the services that start first at the beginning.
    #[must_use]
    pub fn mounts(&self) -> Vec<Mount> {
        mounts_of(&self.model)
    }

    /// Returns the services whose settings differ from those in `earlier`, or which it lacks.
    #[must_use]
    pub fn changed_services(&self, earlier: &Project) -> BTreeSet<String> {
        let differs = |name: &&String| {
            self.model["services"][name] != earlier.model["services"][name]
                || self.inputs(name) != earlier.inputs(name)
                || self.withheld.get(*name) != earlier.withheld.get(*name)
        };
        services(&self.model).map(|(name, _)| name).filter(differs).cloned().collect()
    }

    /// Returns a hash of a service's secrets and configs, whose contents Compose does not compare.
    pub(crate) fn inputs(&self, name: &str) -> String {
        let mut hasher = blake3::Hasher::new();
        for declared in self.input_files(name).filter_map(|(_, declared)| declared) {
            hasher.update(declared.to_string().as_bytes());
        }
        for place in self.input_files(name).filter_map(|(source, _)| place_of(source)) {
            hasher.update(self.sealed.get(&place).map_or("", String::as_str).as_bytes());
            let permissions = self.sealed_permissions.get(&place);
            hasher.update(permissions.map_or_default(|it| json!(it).to_string()).as_bytes());
        }
        hasher.finalize().to_hex()[..16].to_owned()
    }

    /// Returns the sources of a service's mounts, and those of its secrets and configs with their declarations.
    fn input_files(&self, name: &str) -> impl Iterator<Item = (&Json, Option<&Json>)> {
        let service = &self.model["services"][name];
        let declared = ["secrets", "configs"].into_iter().flat_map(move |kind| {
            items(&service[kind]).map(move |used| &self.model[kind][text(&used["source"])])
        });
        let mounted = items(&service["volumes"]).map(|it| (&it["source"], None));
        mounted.chain(declared.map(|it| (&it["file"], Some(it))))
    }

    /// Returns the chosen services and those that must be replaced with them, in the order in which to stop them.
    /// Compose marks a service that shares another's network with `restart`.
    #[must_use]
    pub fn with_attached(&self, is_chosen: impl Fn(&str) -> bool) -> Vec<String> {
        let mut order: Vec<(&String, &Json)> = services(&self.model).collect();
        order.sort_by_cached_key(|(name, _)| dependencies(&self.model, name).len());
        let mut all: Vec<String> = Vec::new();
        for (name, service) in order {
            let restarts =
                entries(&service["depends_on"]).filter(|(_, how)| how["restart"] == true);
            let sources =
                items(&service["volumes_from"]).filter_map(|it| it.as_str()?.split(':').next());
            let mut needed = restarts.map(|(it, _)| it.as_str()).chain(sources);
            if is_chosen(name) || needed.any(|it| all.iter().any(|known| known == it)) {
                all.push(name.clone());
            }
        }
        all.reverse();
        all
    }

    /// Returns the services that start before a release command in `service`: all but those that have its
    /// image or wait for one that does, and in any case those that it waits for itself.
    #[must_use]
    pub fn before_release(&self, service: &str) -> Vec<String> {
        let image = |name: &str| &self.model["services"][name]["image"];
        let is_released = |name: &String| image(name) == image(service);
        let needed = dependencies(&self.model, service);
        let starts = |name: &&String| {
            needed.contains(name)
                || !is_released(name)
                    && !dependencies(&self.model, name).into_iter().any(is_released)
        };
        services(&self.model).map(|(name, _)| name).filter(starts).cloned().collect()
    }
}

pub(crate) fn mounts_of(model: &Json) -> Vec<Mount> {
    let mut all = Vec::new();
    for (name, service) in services(model) {
        let mut add = |source: &Json, target: &Json, is_writable, copies| {
            let source = place_of(source).filter(|it| !it.starts_with(SEALED));
            let target = text(target);
            let service = name.clone();
            all.extend(source.map(|source| Mount { service, source, target, is_writable, copies }));
        };
        for mount in items(&service["volumes"]).filter(|it| it["type"] == "bind") {
            let copies = mount["x-nocopy"] != true;
            add(&mount["source"], &mount["target"], mount["read_only"] != true, copies);
        }
        for config in items(&service["configs"]) {
            add(
                &model["configs"][text(&config["source"])]["file"],
                &config["target"],
                false,
                false,
            );
        }
    }
    all.sort_by_cached_key(|it| dependencies(model, &it.service).len());
    all
}
