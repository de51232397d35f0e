//! Has Compose read a project on the user's machine.

use std::collections::{BTreeMap, BTreeSet};
use std::env;
use std::path::PathBuf;
use std::process::Command;

use quorate_apps::stack::plan::Variable;
use serde_json::{Value as Json, json};

use crate::checkout::Checkout;
use crate::compose::Compose;
use crate::dockerfile::{SERVICE, USUAL_PORT};
use crate::error::Error;
use crate::files::{Files, config};
use crate::model::{built_image, entries, entries_mut, items, services, text};
use crate::previous_version::Earlier;
use crate::settings::{Options, wrong};
use crate::templates::{Templates, as_map, names_in};
use crate::variables::Merge;

/// A project as Compose has read it.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Reading {
    pub(crate) model: Json,
    pub(crate) checkout: Checkout,
    /// The names of the Compose files.
    pub(crate) files: Vec<String>,
    /// The sources of mounts that the file gives as relative paths.
    pub(crate) relative: BTreeSet<PathBuf>,
    pub(crate) templates: Templates,
    /// The variables that the files use.
    pub(crate) variables: BTreeMap<String, Variable>,
}

impl Files {
    /// Returns a command that builds the images of the file on its standard input. See [`Reading::for_build`].
    #[must_use]
    pub fn build_command(&self, compose: &Compose, reading: &Reading) -> Command {
        // They are for the build's secrets, and must not redirect the engine's client.
        let mut values = reading.templates.values();
        values.retain(|name, _| env::var_os(name).is_none() && !name.starts_with("DOCKER_"));
        let mut command = self.bare_command(compose, &values);
        command.args(self.profiles.iter().map(|it| format!("--profile={it}")));
        command.args(["--file", "-", "build"]);
        command
    }

    /// Runs `config` for the project.
    fn config(
        &self,
        compose: &Compose,
        merge: &Merge<'_>,
        more: &[&str],
    ) -> Result<(Json, BTreeSet<String>), Error> {
        let values = merge.templates.values();
        let mut command = self.bare_command(compose, &values);
        command.args(self.name.iter().flat_map(|it| ["--project-name", it]));
        command.args(self.profiles.iter().map(|it| format!("--profile={it}")));

        let mut input = self.input();
        if input.is_empty() {
            let files = self.compose_files(&values)?;
            command.args(files.iter().flat_map(|it| ["--file".as_ref(), it.as_os_str()]));
        }
        if !merge.lacking.is_empty() {
            let reset =
                merge.lacking.iter().map(|it| format!("{}: {{env_file: !reset []}}", json!(it)));
            input = format!("services: {{{}}}", reset.collect::<Vec<_>>().join(", ")).into_bytes();
        }
        command.args((!input.is_empty()).then_some("--file=-"));
        config(command, more, &input)
    }

    /// Reads the project, with the variables of `earlier` for those that this checkout lacks or has not changed.
    /// `given` are the command's options.
    ///
    /// # Errors
    ///
    /// Fails with Compose's message if it is invalid, or with a question.
    pub fn read(
        &self,
        compose: &Compose,
        earlier: &Earlier,
        given: &Options,
    ) -> Result<Reading, Error> {
        let stored = earlier.project.as_ref().map(|it| &it.templates);
        let mut merge = Merge::new(self, compose, given, stored)?;
        let files = self.compose_files(&merge.templates.values())?;

        let (mut written, _) = self.config(compose, &merge, &["--no-interpolate"])?;
        check_commands(&written)?;
        merge.take_from_environment(used_names(&written).iter().map(String::as_str));
        merge.merge_env_files(&written)?;

        let (model, mut unset) = self.config(compose, &merge, &[])?;
        let mut reading = Reading::new(model, self.checkout.clone());
        reading.files = files.iter().map(|it| self.checkout.name_of(it)).collect();
        reading.relative = self.relative_sources(compose, &merge, &reading.model)?;
        if reading.mounts_from_home() {
            merge.take_from_environment(["HOME"]);
        }

        // What no active service uses needs no value.
        let is_active = |name: &String| reading.model["services"].get(name).is_some();
        written["services"]
            .as_object_mut()
            .into_iter()
            .for_each(|all| all.retain(|it, _| is_active(it)));
        written
            .as_object_mut()
            .into_iter()
            .for_each(|all| all.retain(|it, _| !it.starts_with("x-") || it == "x-quorate"));
        let values = merge.templates.values();
        let used: Vec<String> =
            used_names(&written).into_iter().chain(merge.unset.clone()).collect();
        unset.extend(merge.unset.clone());
        reading.templates = merge.finish();
        let unexplained = reading.templates.capture(written, &reading.model);

        for name in used {
            let state = match values.get(&name) {
                // A CI job exports an empty variable for a secret that it does not have.
                Some(value) if value.is_empty() => Variable::Default,
                Some(_) => Variable::Set,
                None if unset.contains(&name) => Variable::Empty,
                // Compose has found a value elsewhere, such as in the `.env` of an included file.
                None if unexplained.contains(&name) => Variable::Set,
                None => Variable::Default,
            };
            reading.variables.insert(name, state);
        }

        // A script may have emptied an `env_file`.
        let now = reading.templates.set_by_env_files(&reading.templates);
        let before = match &earlier.project {
            Some(old) if old.variables().is_none() => {
                reading.templates.lost_since(&old.model, &reading.model)
            }
            _ => stored.map_or_default(|it| it.set_by_env_files(&reading.templates)),
        };
        for name in now.union(&before) {
            let state = if now.contains(name) { Variable::Set } else { Variable::Default };
            reading.variables.entry(name.clone()).or_insert(state);
        }

        reading.templates.apply(&mut reading.model)?;
        Ok(reading)
    }

    /// Tells `../data` from `/srv/data`, which look alike once Compose has resolved them.
    fn relative_sources(
        &self,
        compose: &Compose,
        merge: &Merge<'_>,
        model: &Json,
    ) -> Result<BTreeSet<PathBuf>, Error> {
        let mut outside = binds(model);
        outside.retain(|_, source| !source.starts_with(&self.checkout.directory));
        if outside.is_empty() {
            return Ok(BTreeSet::new());
        }
        let (written, _) = self.config(compose, merge, &["--no-path-resolution"])?;
        let written = binds(&written);
        let is_relative = |it: &PathBuf| it.is_relative() && !it.starts_with("~");
        outside.retain(|mount, _| written.get(mount).is_some_and(is_relative));
        Ok(outside.into_values().collect())
    }
}

/// The commands become part of the definition, which is no secret, so no variable's value may be in them.
fn check_commands(written: &Json) -> Result<(), Error> {
    let settings = &written["x-quorate"];
    let mut commands =
        entries(&settings["jobs"]).map(|(_, job)| &job["run"]).chain([&settings["release"]]);
    if commands.all(|it| names_in(it).is_empty()) {
        return Ok(());
    }
    Err(wrong(
        "a command has a variable, whose value everyone could read in the definition: put it in the \
         service's `environment`, and write `$$NAME` for the container's shell",
    ))
}

/// Returns the variables that a project takes values from.
fn used_names(written: &Json) -> BTreeSet<String> {
    let mut all = names_in(written);
    for (_, service) in services(written) {
        for setting in [&service["environment"], &service["build"]["args"]] {
            all.extend(
                as_map(setting).into_iter().filter(|(_, it)| it.is_null()).map(|(name, _)| name),
            );
        }
    }
    let sources = entries(&written["secrets"]).chain(entries(&written["configs"]));
    all.extend(sources.filter_map(|(_, it)| it["environment"].as_str()).map(str::to_owned));
    all
}

impl Reading {
    pub(crate) fn new(model: Json, checkout: Checkout) -> Reading {
        Reading {
            model,
            checkout,
            files: Vec::new(),
            relative: BTreeSet::new(),
            templates: Templates::default(),
            variables: BTreeMap::new(),
        }
    }

    /// Returns the name that Compose gives the project.
    #[must_use]
    pub fn name(&self) -> String {
        text(&self.model["name"])
    }

    /// Returns whether the file itself has the site's host name.
    #[must_use]
    pub fn names_host(&self) -> bool {
        !self.model["x-quorate"]["host"].is_null()
    }

    /// Returns the name of a Dockerfile's image.
    #[must_use]
    pub fn only_image(&self) -> String {
        built_image(&self.name(), SERVICE)
    }

    /// Gives a Dockerfile's service the ports of its image, which only the build reveals.
    pub fn expose(&mut self, ports: &[u16]) {
        let ports = if ports.is_empty() { &[USUAL_PORT] } else { ports };
        self.model["services"][SERVICE]["expose"] = ports.iter().map(u16::to_string).collect();
    }

    /// Returns whether a mount such as `~/data` would be another one for another user.
    fn mounts_from_home(&self) -> bool {
        let is_beside =
            |it: &PathBuf| it.starts_with(&self.checkout.directory) || self.relative.contains(it);
        let is_in_home = |it: &PathBuf| env::home_dir().is_some_and(|home| it.starts_with(home));
        binds(&self.model).values().any(|it| is_in_home(it) && !is_beside(it))
    }

    /// Returns a Compose file that builds the project's images, and the tag that each of them gets in addition to
    /// its name. Another project or checkout may build under the same name at the same time, so the tags begin
    /// with `unique`.
    #[must_use]
    pub fn for_build(&self, unique: &str) -> (Vec<u8>, BTreeMap<String, String>) {
        let mut model = self.model.clone();
        let mut tags = BTreeMap::new();
        for (service, it) in
            entries_mut(&mut model, "services").filter(|it| it.1.get("build").is_some())
        {
            let name = it.get("image").map_or_else(|| built_image(&self.name(), service), text);
            let tag = format!("{unique}{}", tags.len());
            let tag = tags.entry(name).or_insert(tag).clone();
            it["build"]["tags"] =
                items(&it["build"]["tags"]).cloned().chain([json!(tag)]).collect();
        }
        (model.to_string().into_bytes(), tags)
    }
}

/// Returns the source of each bind mount, by its service and target.
fn binds(model: &Json) -> BTreeMap<(String, String), PathBuf> {
    let mut all = BTreeMap::new();
    for (name, service) in services(model) {
        for mount in items(&service["volumes"]).filter(|it| it["type"] == "bind") {
            all.insert((name.clone(), text(&mount["target"])), text(&mount["source"]).into());
        }
    }
    all
}
