//! The files of a project on the user's machine, and the commands with which Compose reads them.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Command;

use quorate_apps::stack::plan::variables::Values;
use quorate_apps::stack::plan::{Question, Topic};
use serde_json::Value as Json;

use crate::checkout::Checkout;
use crate::compose::{Compose, run};
use crate::error::{Error, failed};
use crate::model::text;

/// These variables describe one run of Compose.
pub(crate) const TRANSIENT: [&str; 2] = ["COMPOSE_PROJECT_NAME", "PWD"];
/// The files that Compose looks for in a directory, in its order.
pub const USUAL_NAMES: [&str; 4] =
    ["compose.yaml", "compose.yml", "docker-compose.yml", "docker-compose.yaml"];
/// The files that it adds to one of those, in its order.
const OVERRIDE_NAMES: [&str; 4] = [
    "compose.override.yml",
    "compose.override.yaml",
    "docker-compose.override.yml",
    "docker-compose.override.yaml",
];

/// The files of a project.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Files {
    /// The project's directory.
    pub checkout: Checkout,
    /// The Compose files. Without any, they are found in the directory.
    pub files: Vec<PathBuf>,
    /// The files with the variables. Without any, that is `.env`.
    pub env_files: Vec<PathBuf>,
    /// The active profiles.
    pub profiles: Vec<String>,
    /// The project's name, once that is known.
    pub name: Option<String>,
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
        let checkout = Checkout::new(directory);
        Ok(Files { checkout, files, env_files: Vec::new(), profiles: Vec::new(), name: None })
    }

    fn in_directory(&self, compose: &Compose) -> Command {
        let mut command = compose.command();
        // Compose takes the directory from `PWD`, and files use that variable too.
        command.current_dir(&self.checkout.directory).env("PWD", &self.checkout.directory);
        command
    }

    /// Returns a command that has `values` in place of `.env`.
    pub(crate) fn bare_command(&self, compose: &Compose, values: &Values) -> Command {
        let mut command = self.in_directory(compose);
        command.envs(values.iter().filter(|(name, _)| !TRANSIENT.contains(&name.as_str())));
        command.args(["--env-file", "/dev/null"]);
        command
    }

    /// Returns the name that Compose gives the project.
    ///
    /// # Errors
    ///
    /// Fails with Compose's message if it is invalid.
    pub fn find_name(&self, compose: &Compose) -> Result<String, Error> {
        let read = |more: &[&str]| {
            let mut command = self.in_directory(compose);
            let files = if self.dockerfile().is_some() { &["-".into()] } else { &self.files[..] };
            command.args(files.iter().flat_map(|it| ["--file".as_ref(), it.as_os_str()]));
            let present =
                self.env_files.iter().filter(|it| it.exists() && self.dockerfile().is_none());
            command.args(present.flat_map(|it| ["--env-file".as_ref(), it.as_os_str()]));
            config(command, more, &self.input()).map(|(model, _)| text(&model["name"]))
        };
        // Only the cluster may have the values that the files require.
        read(&[]).or_else(|error| read(&["--no-interpolate"]).map_err(|_| error))
    }

    /// Returns the Compose files.
    pub(crate) fn compose_files(&self, values: &Values) -> Result<Vec<PathBuf>, Error> {
        if let Some(dockerfile) = self.dockerfile() {
            return Ok(vec![dockerfile]);
        }
        if !self.files.is_empty() {
            return Ok(self.files.clone());
        }
        if let Some(list) = values.get("COMPOSE_FILE") {
            let separator = values.get("COMPOSE_PATH_SEPARATOR").map_or(":", String::as_str);
            return Ok(list.split(separator).map(|it| self.checkout.absolute(it)).collect());
        }
        let find = |names: [&'static str; 4]| {
            names.into_iter().find(|it| self.checkout.absolute(it).is_file())
        };
        let main = find(USUAL_NAMES).unwrap_or(USUAL_NAMES[0]);
        match find(OVERRIDE_NAMES) {
            Some(other) => {
                Err(Question::new(Topic::Override, vec![main.into(), other.into()], String::new())
                    .into())
            }
            None => Ok(vec![self.checkout.absolute(main)]),
        }
    }
}

/// Returns the project that Compose prints, and the variables that it has found without a value.
pub(crate) fn config(
    mut command: Command,
    more: &[&str],
    input: &[u8],
) -> Result<(Json, BTreeSet<String>), Error> {
    command.args(["config", "--format", "json"]).args(more);
    let printed = run(command, input)?;
    let model = serde_json::from_slice(&printed.output)
        .map_err(|error| Error::Refused(format!("its output is not JSON: {error}")))?;
    let unset = printed.warnings.iter().filter_map(|it| {
        it.strip_prefix("The \"")?.split_once("\" variable is not set").map(|(name, _)| name)
    });
    Ok((model, unset.map(str::to_owned).collect()))
}
