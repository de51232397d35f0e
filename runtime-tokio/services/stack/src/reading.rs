//! Has Compose read a project on the user's machine.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::{Value as Json, json};

use crate::compose::{Compose, run};
use crate::error::{Error, failed};
use crate::model::{built_image, entries, entries_mut, items, services, text};

/// The files that Compose looks for in a directory, in its order.
pub const USUAL_NAMES: [&str; 4] =
    ["compose.yaml", "compose.yml", "docker-compose.yml", "docker-compose.yaml"];

/// The files of a project.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Files {
    /// The project's directory, as an absolute path without links.
    pub directory: PathBuf,
    /// The Compose files. Without any, Compose finds them in the directory.
    pub files: Vec<PathBuf>,
    /// The files with the variables. Without any, that is `.env`.
    pub env_files: Vec<PathBuf>,
    /// The active profiles.
    pub profiles: Vec<String>,
}

/// A project as Compose has read it.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Reading {
    pub(crate) model: Json,
    pub(crate) directory: PathBuf,
    /// The sources of mounts that the file gives as relative paths.
    pub(crate) relative: BTreeSet<PathBuf>,
    /// The values of the variables from which secrets and configs are made.
    pub(crate) variables: BTreeMap<String, String>,
    /// The variables that the file uses, and that have no value.
    pub(crate) unset: BTreeSet<String>,
}

impl Files {
    /// `paths` are Compose files, of which later ones override earlier ones, or one directory.
    ///
    /// # Errors
    ///
    /// Fails if one does not exist.
    pub fn new(paths: &[PathBuf]) -> Result<Files, Error> {
        let first = paths.first().map_or(Path::new("."), PathBuf::as_path);
        let mut files = Vec::new();
        for path in paths.iter().filter(|it| !it.is_dir()) {
            path.metadata().map_err(failed("read", path))?;
            files.push(std::path::absolute(path).map_err(failed("find", path))?);
        }
        let directory = files.first().and_then(|it| it.parent()).unwrap_or(first);
        let directory = directory.canonicalize().map_err(failed("find", directory))?;
        if let Some(first) = files.first_mut() {
            *first = directory.join(first.file_name().unwrap_or_default());
        }
        Ok(Files { directory, files, env_files: Vec::new(), profiles: Vec::new() })
    }

    fn with_variables(&self, compose: &Compose) -> Command {
        let mut command = compose.command();
        // Compose takes the directory from `PWD`, and files use that variable too.
        command.current_dir(&self.directory).env("PWD", &self.directory);
        // A Dockerfile's variables are for its container alone.
        let none = [PathBuf::from("/dev/null")];
        for file in if self.dockerfile().is_some() { &none } else { &self.env_files[..] } {
            command.arg("--env-file").arg(file);
        }
        command
    }

    /// Returns a command that builds the images of the file on its standard input. See [`Reading::for_build`].
    #[must_use]
    pub fn build_command(&self, compose: &Compose) -> Command {
        let mut command = self.with_variables(compose);
        command.args(self.profiles.iter().map(|it| format!("--profile={it}")));
        command.args(["--file", "-", "build"]);
        command
    }

    /// Returns a command for this project, without its subcommand. It must be given the [`input`](Self::input).
    fn command(&self, compose: &Compose) -> Command {
        let mut command = self.with_variables(compose);
        let input = [PathBuf::from("-")];
        for file in if self.dockerfile().is_some() { &input } else { &self.files[..] } {
            command.arg("--file").arg(file);
        }
        command.args(self.profiles.iter().map(|it| format!("--profile={it}")));
        command
    }

    /// Reads the project.
    ///
    /// # Errors
    ///
    /// Fails with Compose's message if it is invalid.
    pub fn read(&self, compose: &Compose) -> Result<Reading, Error> {
        let (model, warnings) = config(self.command(compose), &[], &self.input()?)?;
        let unset = warnings.iter().filter_map(|it| {
            it.strip_prefix("The \"")?.split_once("\" variable is not set").map(|(name, _)| name)
        });
        let mut reading = Reading::new(model, self.directory.clone());
        reading.unset = unset.map(str::to_owned).collect();
        reading.relative = self.relative_sources(compose, &reading.model)?;
        reading.variables = self.variables(compose, &reading.model)?;
        self.check_commands(compose, &reading.model)?;
        Ok(reading)
    }

    /// The commands become part of the definition, which is no secret, so no variable's value may be in them.
    fn check_commands(&self, compose: &Compose, model: &Json) -> Result<(), Error> {
        let commands = |model: &Json| {
            let settings = &model["x-quorate"];
            let jobs = entries(&settings["jobs"]).map(|(_, job)| job["run"].to_string());
            jobs.chain([settings["release"].to_string()]).collect::<String>()
        };
        if commands(model) == "null" {
            return Ok(());
        }
        let (written, _) = config(self.command(compose), &["--no-interpolate"], b"")?;
        let written = commands(&written).replace("$$", "");
        let is_variable =
            |rest: &str| rest.starts_with(|it: char| it == '{' || it == '_' || it.is_alphabetic());
        if written.split('$').skip(1).any(is_variable) {
            return Err(crate::settings::wrong(
                "a command has a variable, whose value everyone could read in the definition: put it in the \
                 service's `environment`, and write `$$NAME` for the container's shell",
            ));
        }
        Ok(())
    }

    /// Tells `../data` from `/srv/data`, which look alike once Compose has resolved them.
    fn relative_sources(
        &self,
        compose: &Compose,
        model: &Json,
    ) -> Result<BTreeSet<PathBuf>, Error> {
        let mut outside = binds(model);
        outside.retain(|_, source| !source.starts_with(&self.directory));
        if outside.is_empty() {
            return Ok(BTreeSet::new());
        }
        let (written, _) = config(self.command(compose), &["--no-path-resolution"], b"")?;
        let written = binds(&written);
        let is_relative = |it: &PathBuf| it.is_relative() && !it.starts_with("~");
        outside.retain(|mount, _| written.get(mount).is_some_and(is_relative));
        Ok(outside.into_values().collect())
    }

    /// Has Compose substitute the variables in a file of their own, so that `.env` needs no second reader.
    fn variables(
        &self,
        compose: &Compose,
        model: &Json,
    ) -> Result<BTreeMap<String, String>, Error> {
        let sources = entries(&model["secrets"]).chain(entries(&model["configs"]));
        let names = sources.filter_map(|(_, it)| it["environment"].as_str());
        let wanted: BTreeMap<&str, String> = names
            .map(|name| (name, format!("${{{name}?a secret or a config needs it}}")))
            .collect();
        if wanted.is_empty() {
            return Ok(BTreeMap::new());
        }
        let file = json!({ "name": "a", "services": { "a": { "image": "a", "labels": wanted } } });
        let mut command = self.with_variables(compose);
        command.args(["--file", "-"]);
        let (model, _) = config(command, &[], file.to_string().as_bytes())?;
        let values = entries(&model["services"]["a"]["labels"]);
        Ok(values.map(|(name, value)| (name.clone(), text(value))).collect())
    }
}

impl Reading {
    pub(crate) fn new(model: Json, directory: PathBuf) -> Reading {
        let relative = BTreeSet::new();
        Reading { model, directory, relative, variables: BTreeMap::new(), unset: BTreeSet::new() }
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

fn config(mut command: Command, more: &[&str], input: &[u8]) -> Result<(Json, Vec<String>), Error> {
    command.args(["config", "--format", "json"]).args(more);
    let printed = run(command, input)?;
    let model = serde_json::from_slice(&printed.output)
        .map_err(|error| Error::Refused(format!("its output is not JSON: {error}")))?;
    Ok((model, printed.warnings))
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
