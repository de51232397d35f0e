//! Merges the variables of a checkout with those that the cluster has stored.
//!
//! Compose reads each file that exists, so that a value needs no second parser, and then gets the merged values
//! in its environment.
//!
//! The variables are stored in the project's secret, and not under keys of their own, so a failed
//! deploy and a rollback restore them together with the version.

use std::collections::{BTreeMap, BTreeSet};
use std::{env, fs};

use quorate_apps::stack::plan::variables::{ENVIRONMENT, REPOSITORY, Side, Values, Variables};
use serde_json::{Value as Json, json};

use crate::checkout::Checkout;
use crate::compose::Compose;
use crate::dockerfile;
use crate::error::{Error, failed};
use crate::files::{Files, TRANSIENT, config};
use crate::model::{entries, items, literal, services, text};
use crate::settings::Options;
use crate::substitution::substitute;
use crate::templates::Templates;

/// These describe the user who runs the command, so the first deploy's values stay.
const PERSONAL: [&str; 2] = ["HOME", "USER"];

/// Merges the `values` in the file `name` of a checkout, and returns the names of those that change. `given` are
/// the command's options.
pub(crate) fn merge_file(
    stored: &mut Variables,
    checkout: &Checkout,
    given: &Options,
    name: &str,
    values: Values,
) -> Result<Vec<String>, Error> {
    let is_in =
        |key: &str| given.get(key).into_iter().flatten().any(|it| checkout.name_of(it) == name);
    let sides = [("keep", Side::Cluster), ("overwrite", Side::Checkout)];
    let side = sides.into_iter().find(|(key, _)| is_in(key)).map(|(_, side)| side);

    let path = checkout.absolute(name);
    let source = if checkout.has_committed(&path) { REPOSITORY.to_owned() } else { checkout.id() };
    if checkout.tracks(&path) {
        stored.branch_off(name, &source);
    }
    Ok(stored.merge(name, &source, values, side)?)
}

/// The variables of one reading.
pub(crate) struct Merge<'a> {
    files: &'a Files,
    compose: &'a Compose,
    /// The command's options, which can choose between local and stored values.
    given: &'a Options,
    pub(crate) templates: Templates,
    /// The variables that the files use, and that have no value.
    pub(crate) unset: BTreeSet<String>,
    /// The services with an `env_file` that only the cluster has.
    pub(crate) lacking: BTreeSet<String>,
}

impl<'a> Merge<'a> {
    /// Merges the files from which the Compose files take their values.
    pub(crate) fn new(
        files: &'a Files,
        compose: &'a Compose,
        given: &'a Options,
        stored: Option<&Templates>,
    ) -> Result<Merge<'a>, Error> {
        let variables = stored.map_or_default(|it| it.variables.clone());
        let templates = Templates { variables, ..Templates::default() };
        let mut this = Merge {
            files,
            compose,
            given,
            templates,
            unset: BTreeSet::new(),
            lacking: BTreeSet::new(),
        };
        let names: Vec<String> =
            files.env_files.iter().map(|it| files.checkout.name_of(it)).collect();
        names.iter().try_for_each(|name| this.check_known(name))?;

        if files.dockerfile().is_some() {
            this.merge_for_dockerfile(names)?;
            return Ok(this);
        }
        for name in if names.is_empty() { vec![".env".to_owned()] } else { names } {
            let wanted = this.exists(&name).then(|| (name.clone(), Json::Null));
            for (name, values) in this.parse(&wanted.into_iter().collect())? {
                let changed = this.merge(&name, values)?;
                // The environment of an earlier command would hide the new values.
                let of_commands = this.templates.variables.files.get_mut(ENVIRONMENT);
                of_commands.into_iter().for_each(|all| all.retain(|it, _| !changed.contains(it)));
            }
            this.templates.files.push(name);
        }
        this.take_from_environment(["COMPOSE_FILE", "COMPOSE_PROFILES"]);
        Ok(this)
    }

    /// A Dockerfile's variables are for its container alone.
    fn merge_for_dockerfile(&mut self, mut names: Vec<String>) -> Result<(), Error> {
        for name in &names {
            if self.exists(name) {
                let path = self.files.checkout.absolute(name);
                let file = fs::read_to_string(&path).map_err(failed("read", &path))?;
                self.merge(name, dockerfile::variables(&file))?;
            }
        }
        names.push(ENVIRONMENT.to_owned());
        self.templates.env_files.insert(dockerfile::SERVICE.to_owned(), names);
        Ok(())
    }

    /// Stores those of `names` that the command's environment has.
    pub(crate) fn take_from_environment<'b>(&mut self, names: impl IntoIterator<Item = &'b str>) {
        let stored = self.templates.variables.files.entry(ENVIRONMENT.to_owned()).or_default();
        for name in names.into_iter().filter(|it| !TRANSIENT.contains(it)) {
            if let Ok(value) = env::var(name)
                && !(PERSONAL.contains(&name) && stored.contains_key(name))
            {
                stored.insert(name.to_owned(), value);
            }
        }
    }

    /// Merges the `env_file` of each service in `written`, whose variables Compose has not substituted.
    pub(crate) fn merge_env_files(&mut self, written: &Json) -> Result<(), Error> {
        let values = self.templates.values();
        let mut wanted = BTreeMap::new();
        for (service, settings) in services(written) {
            for entry in items(&settings["env_file"]) {
                let path = entry.get("path").unwrap_or(entry).as_str().unwrap_or_default();
                // Without substitution, Compose takes `${FILE}` for a relative path.
                let path = self.files.checkout.name_of(path);
                let (path, _) =
                    substitute(&path, &values).map_err(|why| Error::Setting(why.to_string()))?;
                let name = self.files.checkout.name_of(path);

                if !self.exists(&name) && self.templates.variables.files.contains_key(&name) {
                    self.lacking.insert(service.clone());
                } else if self.exists(&name) && !self.templates.files.contains(&name) {
                    wanted.insert(name.clone(), entry["format"].clone());
                }
                self.templates.env_files.entry(service.clone()).or_default().push(name);
            }
        }

        // Compose does not look at any file of these.
        for service in &self.lacking {
            let declared = items(&written["services"][service]["env_file"]);
            let required = declared.zip(&self.templates.env_files[service]);
            let mut required = required.filter(|(entry, _)| entry["required"] != false);
            required.try_for_each(|(_, name)| self.check_known(name))?;
        }
        for (name, values) in self.parse(&wanted)? {
            self.merge(&name, values)?;
        }
        Ok(())
    }

    /// Returns the variables of the files that are still in use.
    pub(crate) fn finish(self) -> Templates {
        let mut templates = self.templates;
        let used = templates.files.iter().chain(templates.env_files.values().flatten());
        let used: BTreeSet<String> = used.filter(|it| *it != ENVIRONMENT).cloned().collect();
        templates.variables.retain(|file| used.contains(file));
        templates
    }

    fn exists(&self, name: &str) -> bool {
        self.files.checkout.absolute(name).exists()
    }

    fn check_known(&self, name: &str) -> Result<(), Error> {
        let path = self.files.checkout.absolute(name);
        match self.templates.variables.files.contains_key(name) {
            true => Ok(()),
            false => path.metadata().map(drop).map_err(failed("read", &path)),
        }
    }

    fn merge(&mut self, name: &str, values: Values) -> Result<Vec<String>, Error> {
        merge_file(&mut self.templates.variables, &self.files.checkout, self.given, name, values)
    }

    /// Returns the values in each of these files, whose formats are given.
    fn parse(&mut self, wanted: &BTreeMap<String, Json>) -> Result<Vec<(String, Values)>, Error> {
        if wanted.is_empty() {
            return Ok(Vec::new());
        }
        let service = |(index, (name, format)): (usize, (&String, &Json))| {
            let mut file =
                json!({ "path": literal(&self.files.checkout.absolute(name).to_string_lossy()) });
            if !format.is_null() {
                file["format"] = format.clone();
            }
            (format!("s{index}"), json!({ "image": "a", "env_file": [file] }))
        };
        let all: Json = wanted.iter().enumerate().map(service).collect();
        let mut command = self.files.bare_command(self.compose, &self.templates.values());
        command
            .args(["--project-name", &self.files.name.clone().unwrap_or_else(|| "a".to_owned())]);
        command.args(["--file", "-"]);
        let (model, unset) =
            config(command, &[], json!({ "services": all }).to_string().as_bytes())?;

        let mut parsed = Vec::new();
        for (index, name) in wanted.keys().enumerate() {
            self.check_dollars(name, &unset)?;
            let values = entries(&model["services"][format!("s{index}")]["environment"]);
            let values =
                values.filter(|(_, it)| !it.is_null()).map(|(key, it)| (key.clone(), text(it)));
            parsed.push((name.clone(), values.collect()));
        }
        self.unset.extend(unset);
        Ok(parsed)
    }

    /// Without braces, what Compose takes for a variable without a value is the end of a password, which no
    /// message may quote.
    fn check_dollars(&self, name: &str, unset: &BTreeSet<String>) -> Result<(), Error> {
        let path = self.files.checkout.absolute(name);
        let file = fs::read(&path).map_err(failed("read", &path))?;
        let file = String::from_utf8_lossy(&file);
        let is_cut = |line: &str| {
            !line.trim_start().starts_with('#')
                && unset.iter().any(|it| line.contains(&format!("${it}")))
        };
        file.lines()
            .position(is_cut)
            .map_or(Ok(()), |at| Err(Error::Dollar(name.to_owned(), at + 1)))
    }
}
