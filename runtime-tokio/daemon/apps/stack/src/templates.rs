//! A project's variables, and the settings that are made from them, so that a value can change without the
//! Compose files.
//!
//! A setting is kept as it was written only if substituting it here gives what Compose has given. A variable that
//! is used anywhere else is *fixed*: it may decide a mount or a port, which only a deploy can review.
//!
//! Storing the files and reading them again would make `quorate env` depend on Compose.

use std::collections::{BTreeMap, BTreeSet};

use quorate_apps::stack::plan::variables::{ENVIRONMENT, Values, Variables};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value as Json, json};

use crate::command_line::split_command;
use crate::error::Error;
use crate::model::{entries, items, literal, services};
use crate::substitution::{referenced, substitute};

/// The settings of a service, besides its environment, that a new value may change.
const SETTINGS: [&str; 7] =
    ["command", "entrypoint", "healthcheck/test", "hostname", "image", "labels", "user"];

/// The variables of a project, and where they are used. It has passwords.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Templates {
    pub(crate) variables: Variables,
    /// The files whose values the Compose files use. Later ones count.
    pub(crate) files: Vec<String>,
    /// The files of each service's environment.
    pub(crate) env_files: BTreeMap<String, Vec<String>>,
    /// The settings as they were written, by their JSON pointers.
    pub(crate) settings: BTreeMap<String, Json>,
    /// Each service's `environment`. `null` stands for the variable of that name, and `false` for a constant.
    pub(crate) environments: BTreeMap<String, Map<String, Json>>,
    /// The variables from which confidential files are made, by place.
    pub(crate) sealed: BTreeMap<String, String>,
    /// The variables that are used anywhere else.
    pub(crate) fixed: BTreeSet<String>,
}

impl std::fmt::Debug for Templates {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("[variables]")
    }
}

/// Returns the names of the variables in all strings of `value`.
pub(crate) fn names_in(value: &Json) -> BTreeSet<String> {
    match value {
        Json::String(text) => referenced(text).map(str::to_owned).collect(),
        Json::Array(all) => all.iter().flat_map(names_in).collect(),
        Json::Object(all) => all.values().flat_map(names_in).collect(),
        _ => BTreeSet::new(),
    }
}

/// Returns a setting that may be a list of `NAME=VALUE` as a map.
pub(crate) fn as_map(setting: &Json) -> Map<String, Json> {
    let listed = items(setting).filter_map(Json::as_str).map(|it| match it.split_once('=') {
        Some((name, value)) => (name.to_owned(), json!(value)),
        None => (it.to_owned(), Json::Null),
    });
    listed.chain(entries(setting).map(|(name, it)| (name.clone(), it.clone()))).collect()
}

/// Substitutes values, and remembers which variables had none.
struct Expansion {
    values: Values,
    empty: BTreeSet<String>,
}

impl Expansion {
    fn text(&mut self, template: &str) -> Result<String, Error> {
        let substituted = substitute(template, &self.values);
        let (text, empty) = substituted.map_err(|why| Error::Setting(why.to_string()))?;
        self.empty.extend(empty);
        Ok(text)
    }

    fn json(&mut self, template: &Json) -> Result<Json, Error> {
        match template {
            Json::String(template) => Ok(literal(&self.text(template)?)),
            Json::Array(all) => all.iter().map(|it| self.json(it)).collect(),
            Json::Object(all) => {
                all.iter().map(|(key, it)| Ok((key.clone(), self.json(it)?))).collect()
            }
            other => Ok(other.clone()),
        }
    }

    /// Returns a setting in the form in which Compose prints it.
    fn setting(&mut self, pointer: &str, template: &Json) -> Result<Json, Error> {
        match (pointer.rsplit('/').next(), template) {
            (Some("command" | "entrypoint"), Json::String(line)) => {
                let unclosed =
                    || Error::Setting(format!("a quote in {pointer} would not be closed"));
                let words = split_command(&self.text(line)?).ok_or_else(unclosed)?;
                Ok(words.iter().map(|it| literal(it)).collect())
            }
            (Some("test"), Json::String(_)) => self.json(&json!(["CMD-SHELL", template])),
            (Some("labels"), _) => self.json(&as_map(template).into()),
            _ => self.json(template),
        }
    }
}

impl Templates {
    /// Returns the values that the Compose files use.
    pub(crate) fn values(&self) -> Values {
        self.variables.of(self.files.iter().map(String::as_str).chain([ENVIRONMENT]))
    }

    /// Returns whether the Compose files use a variable.
    pub(crate) fn substitutes(&self, name: &str) -> bool {
        let mut environments = self.environments.values().flatten();
        self.fixed.contains(name)
            || self.sealed.values().any(|it| it == name)
            || self.settings.values().any(|it| names_in(it).contains(name))
            || environments
                .any(|(key, it)| it.is_null() && key == name || names_in(it).contains(name))
    }

    /// Returns the names that have a value here, in any file that `of` has as an `env_file`.
    pub(crate) fn set_by_env_files(&self, of: &Templates) -> BTreeSet<String> {
        let files = of.env_files.values().flatten().filter_map(|it| self.variables.files.get(it));
        files
            .flatten()
            .filter(|(_, value)| !value.is_empty())
            .map(|(name, _)| name.clone())
            .collect()
    }

    /// Returns the variables that the services with an `env_file` have in `old`, and not in `model`. That is all
    /// that a project of 0.3.0 shows of those files.
    pub(crate) fn lost_since(&self, old: &Json, model: &Json) -> BTreeSet<String> {
        let mut lost = BTreeSet::new();
        for service in self.env_files.keys() {
            let now = &model["services"][service]["environment"];
            let before = entries(&old["services"][service]["environment"]).map(|(name, _)| name);
            lost.extend(before.filter(|it| now.get(it).is_none()).cloned());
        }
        lost
    }

    fn expansion(&self) -> Expansion {
        Expansion { values: self.values(), empty: BTreeSet::new() }
    }

    /// Keeps what can be made again of `model`, which Compose has made from `written`. Returns the variables of
    /// the settings that Compose has made from other values than these.
    pub(crate) fn capture(&mut self, mut written: Json, model: &Json) -> BTreeSet<String> {
        let mut expansion = self.expansion();
        let mut unexplained = BTreeSet::new();
        let mut pointers: Vec<String> =
            entries(&model["configs"]).map(|(it, _)| format!("/configs/{it}/content")).collect();
        for (name, service) in services(model) {
            let is_built = |key: &&&str| **key == "image" && service.get("build").is_some();
            let keys = SETTINGS.iter().filter(|key| !is_built(key));
            pointers.extend(keys.map(|key| format!("/services/{name}/{key}")));

            let Some(own) = written["services"].get_mut(name) else { continue };
            let mut environment = as_map(&own["environment"].take());
            for (key, template) in &mut environment {
                let found = service["environment"].get(key).filter(|it| !it.is_null());
                let (names, made) = match &*template {
                    Json::Null => {
                        ([key.clone()].into(), expansion.values.get(key).map(|it| literal(it)))
                    }
                    template => (names_in(template), expansion.json(template).ok()),
                };
                if names.is_empty() || made.as_ref() != found {
                    unexplained.extend(names.clone());
                    self.fixed.extend(names);
                    *template = json!(false);
                }
            }
            self.environments.insert(name.clone(), environment);
        }

        for pointer in pointers {
            let Some(template) = written.pointer_mut(&pointer) else { continue };
            let names = names_in(template);
            if expansion.setting(&pointer, template).ok().as_ref() != model.pointer(&pointer) {
                unexplained.extend(names);
            } else if !names.is_empty() {
                self.settings.insert(pointer, template.take());
            }
        }
        self.fixed.extend(names_in(&written));
        unexplained
    }

    /// Gives `model` the current values. Returns the variables that have become empty.
    pub(crate) fn apply(&self, model: &mut Json) -> Result<BTreeSet<String>, Error> {
        let mut expansion = self.expansion();
        for (pointer, template) in &self.settings {
            let setting = expansion.setting(pointer, template)?;
            model.pointer_mut(pointer).into_iter().for_each(|it| *it = setting.clone());
        }

        for (name, templates) in &self.environments {
            let service = &mut model["services"][name];
            let files = self.env_files.get(name).into_iter().flatten().map(String::as_str);
            let of_files = self.variables.of(files).into_iter();
            let mut all: Map<String, Json> =
                of_files.map(|(key, it)| (key, literal(&it))).collect();
            for (key, template) in templates {
                let value = match template {
                    Json::Null => expansion.values.get(key).map(|it| literal(it)),
                    Json::Bool(_) => service["environment"].get(key).cloned(),
                    template => Some(expansion.json(template)?),
                };
                match value {
                    Some(value) => all.insert(key.clone(), value),
                    None => all.remove(key),
                };
            }
            if !all.is_empty() || service.get("environment").is_some() {
                service["environment"] = all.into();
            }
        }
        Ok(expansion.empty)
    }
}
