//! Quorate's own settings for a project: the options of `quorate deploy`, and `x-quorate` in the file.
//!
//! An option overrides the file. Where neither has a setting, the last deploy's option continues to apply,
//! so that a plain `quorate deploy` does not take the site's name away. The lists of paths answer questions, so
//! they add up.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde_json::{Map, Value as Json, json};

use crate::error::Error;
use crate::model::unescaped;

/// The keys of `x-quorate` that are keys of a definition.
const OF_DEFINITION: [&str; 12] = [
    "address",
    "after",
    "check",
    "history",
    "place",
    "size",
    "snapshots",
    "start_within",
    "stop_within",
    "sync_replies",
    "ttl",
    "update",
];
/// Those that are keys of a definition's `http`.
const OF_HTTP: [&str; 10] = [
    "access_log",
    "allow_http",
    "certificate",
    "drain",
    "hold",
    "https",
    "path",
    "redirect_from",
    "routes",
    "strip_path",
];

/// The lists of paths, each with its opposite.
const ANSWERS: [(&str, &str); 4] = [
    ("exclude", "replicate"),
    ("replicate", "exclude"),
    ("overwrite", "keep"),
    ("keep", "overwrite"),
];

/// The values of the options that are also keys of `x-quorate`, by name.
pub type Options = BTreeMap<String, Vec<String>>;

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Settings {
    pub(crate) host: Words,
    pub(crate) web: Option<String>,
    /// The path of the web service's health check.
    pub(crate) ready: Option<String>,
    pub(crate) exclude: Words,
    pub(crate) replicate: Words,
    pub(crate) overwrite: Words,
    pub(crate) keep: Words,
    pub(crate) release: Option<Command>,
    pub(crate) jobs: BTreeMap<String, Job>,
    pub(crate) tcp: Vec<Tcp>,
    pub(crate) volume: Map<String, Json>,
    #[serde(flatten)]
    others: Map<String, Json>,
}

#[derive(Debug, Deserialize)]
#[serde(untagged, expecting = "expected a string, or a list of strings")]
pub(crate) enum Words {
    One(String),
    More(Vec<String>),
}

#[derive(Debug, Deserialize)]
#[serde(untagged, deny_unknown_fields)]
#[serde(expecting = "expected `release` to be a command, or to have `service` and `run`")]
pub(crate) enum Command {
    InWeb(Words),
    In { service: Option<String>, run: Words },
}

#[derive(Debug, Deserialize)]
pub(crate) struct Job {
    pub(crate) service: Option<String>,
    pub(crate) run: Words,
    #[serde(flatten)]
    pub(crate) others: Map<String, Json>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Tcp {
    pub(crate) listen: u16,
    pub(crate) service: String,
    pub(crate) port: u16,
}

impl Default for Words {
    fn default() -> Words {
        Words::More(Vec::new())
    }
}

impl Words {
    pub(crate) fn list(&self) -> &[String] {
        match self {
            Words::One(word) => std::slice::from_ref(word),
            Words::More(words) => words,
        }
    }

    /// A single string is a script for the shell.
    pub(crate) fn command(&self) -> Vec<String> {
        match self {
            Words::One(script) => vec!["sh".into(), "-c".into(), script.clone()],
            Words::More(words) => words.clone(),
        }
    }
}

impl Settings {
    /// Returns the settings, and the options that the next deploy continues to use.
    pub(crate) fn read(
        extension: Option<&Json>,
        given: &Options,
        earlier: &Options,
    ) -> Result<(Settings, Options), Error> {
        let mut all = match extension.map(unescaped) {
            None | Some(Json::Null) => Map::new(),
            Some(Json::Object(all)) => all,
            Some(_) => return Err(wrong("expected a mapping, as in `{host: shop.example.com}`")),
        };
        let options = remember(&all, given, earlier);
        for (key, values) in &options {
            let value = match key.as_str() {
                "host" => json!(values),
                key if is_answer(key) => {
                    let of_file = all
                        .get(key)
                        .map_or_default(|it| it.as_array().cloned().unwrap_or(vec![it.clone()]));
                    of_file.into_iter().chain(values.iter().map(|it| json!(it))).collect()
                }
                "web" | "release" => json!(values.last()),
                _ => continue,
            };
            all.insert(key.clone(), value);
        }
        let settings: Settings = serde_json::from_value(all.into()).map_err(wrong)?;
        let is_known = |key: &&String| OF_DEFINITION.iter().chain(&OF_HTTP).any(|it| it == key);
        if let Some(key) = settings.others.keys().find(|key| !is_known(key)) {
            return Err(wrong(format!(
                "unknown key `{key}`; expected one of `host`, `web`, `ready`, `exclude`, `replicate`, \
                 `overwrite`, `keep`, `release`, `jobs`, `tcp`, `volume`, `{}`, `{}`",
                OF_HTTP.join("`, `"),
                OF_DEFINITION.join("`, `")
            )));
        }
        Ok((settings, options))
    }

    pub(crate) fn of_definition(&self) -> Map<String, Json> {
        self.select(&OF_DEFINITION)
    }

    pub(crate) fn of_http(&self) -> Map<String, Json> {
        self.select(&OF_HTTP)
    }

    /// Returns the service, if one is named, and the port of each entry in `routes`. The definition reports
    /// the mistakes in them.
    pub(crate) fn routes(&self) -> impl Iterator<Item = (Option<&str>, u16)> {
        let routes = self.others.get("routes").and_then(Json::as_array).into_iter().flatten();
        routes
            .filter_map(|it| Some((it["service"].as_str(), it["port"].as_u64()?.try_into().ok()?)))
    }

    fn select(&self, keys: &[&str]) -> Map<String, Json> {
        let selected = self.others.iter().filter(|(key, _)| keys.contains(&key.as_str()));
        selected.map(|(key, value)| (key.clone(), value.clone())).collect()
    }
}

fn is_answer(key: &str) -> bool {
    ANSWERS.iter().any(|(it, _)| *it == key)
}

/// Returns the options that apply. `file` is `x-quorate`.
fn remember(file: &Map<String, Json>, given: &Options, earlier: &Options) -> Options {
    let mut options = earlier.clone();
    // 0.3.0 has kept these here, which are no options.
    options.retain(|key, _| !["single_copy", "unset"].contains(&key.as_str()));
    options.retain(|key, _| is_answer(key) || !file.contains_key(key));

    let plain = |path: &String| path.trim_start_matches("./").trim_end_matches('/').to_owned();
    for (key, values) in given {
        let is_given = |it: &String| values.iter().any(|given| plain(given) == plain(it));
        let opposite = ANSWERS.iter().find(|(it, _)| it == key).map(|(_, it)| *it);
        if let Some(others) = opposite.and_then(|it| options.get_mut(it)) {
            others.retain(|it| !is_given(it));
        }

        // An empty value withdraws the earlier ones.
        let own = options.entry(key.clone()).or_default();
        own.retain(|_| is_answer(key) && values.iter().all(|it| !it.is_empty()));
        let new: Vec<String> =
            values.iter().filter(|it| !it.is_empty() && !own.contains(it)).cloned().collect();
        own.extend(new);
    }
    options.retain(|_, values| !values.is_empty());
    options
}

pub(crate) fn wrong(why: impl std::fmt::Display) -> Error {
    Error::Setting(format!("`x-quorate`: {why}"))
}
