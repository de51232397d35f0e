//! The Compose file's surroundings: its directory, its variables and its project name.

use std::io;
use std::path::{Component, Path, PathBuf};

use crate::budget::Budget;
use crate::dotenv;
use crate::error::Error;
use crate::interpolate::Variables;
use crate::note::{NoteKind, Notes};
use crate::yaml::Node;

/// What to convert.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Options {
    /// The Compose file.
    pub file: PathBuf,
    /// The directory that the definitions are meant for.
    pub output: PathBuf,
    /// The caller's environment, which overrides `.env`.
    pub environment: Variables,
    /// The file to read instead of the `.env` beside the Compose file.
    pub env_file: Option<PathBuf>,
    /// The profiles to enable, instead of those in `COMPOSE_PROFILES`.
    pub profiles: Vec<String>,
    /// The variable in which each definition is to name the project.
    pub project_variable: Option<String>,
    /// Whether data is replicated as `files`, for nodes that cannot have volumes.
    pub uses_files: bool,
}

impl Options {
    /// Returns the options for converting `file` into the directory `output`, without variables.
    #[must_use]
    pub fn new(file: PathBuf, output: PathBuf) -> Options {
        Options {
            file,
            output,
            environment: Variables::new(),
            env_file: None,
            profiles: Vec::new(),
            project_variable: None,
            uses_files: false,
        }
    }
}

pub(crate) struct Source<'a> {
    pub(crate) options: &'a Options,
    /// The absolute path of the Compose file's directory.
    pub(crate) directory: PathBuf,
    /// The environment and `.env`.
    pub(crate) variables: Variables,
    /// The name with which Compose prefixes volumes, networks and images.
    pub(crate) project: String,
    pub(crate) budget: Budget,
}

impl<'a> Source<'a> {
    pub(crate) fn new(options: &'a Options, notes: &mut Notes) -> Result<Source<'a>, Error> {
        let mut directory = absolute(&options.file)
            .map_err(|source| Error::Read { path: options.file.clone(), source })?;
        directory.pop();
        let mut variables = Variables::new();
        let beside = Some(directory.join(".env")).filter(|path| path.is_file());
        if let Some(path) = options.env_file.clone().or(beside) {
            load_env(&path, &options.environment, &mut variables, notes)?;
        }
        variables.extend(options.environment.clone());
        Ok(Source {
            options,
            directory,
            variables,
            project: String::new(),
            budget: Budget::default(),
        })
    }

    /// Sets the project's name. `declared` is the file's own `name`.
    pub(crate) fn name_project(&mut self, declared: Option<&str>) {
        const VARIABLE: &str = "COMPOSE_PROJECT_NAME";
        let directory = self.directory.file_name().unwrap_or_default().to_string_lossy();
        let name = self.variables.get(VARIABLE).filter(|name| !name.is_empty());
        let mut name = name.map(String::as_str).or(declared).unwrap_or(&directory).to_lowercase();
        name.retain(|char| char.is_ascii_alphanumeric() || "_-".contains(char));
        let name = name.trim_start_matches(['_', '-']);
        self.project = if name.is_empty() { "compose" } else { name }.to_owned();
        self.variables.insert(VARIABLE.to_owned(), self.project.clone());
    }

    pub(crate) fn has_profile(&self, profile: &str) -> bool {
        let matches = |enabled: &str| enabled == "*" || enabled == profile;
        match (&self.options.profiles[..], self.variables.get("COMPOSE_PROFILES")) {
            ([], Some(list)) => list.split(',').map(str::trim).any(matches),
            (profiles, _) => profiles.iter().map(String::as_str).any(matches),
        }
    }

    /// Returns the name that Compose gives the volume or network `key` in the engine.
    pub(crate) fn engine_name(&self, key: &str, declared: Option<&Node>) -> String {
        let name =
            declared.and_then(|it| it.get("name").or_else(|| it.get("external")?.get("name")));
        match name.and_then(Node::as_text) {
            Some(name) => name.to_owned(),
            None if declared.is_some_and(Node::is_external) => key.to_owned(),
            None => format!("{}_{key}", self.project),
        }
    }

    /// Returns the absolute form of a path in the Compose file.
    pub(crate) fn resolve(&self, path: &str) -> PathBuf {
        match (Path::new(path).strip_prefix("~"), self.variables.get("HOME")) {
            (Ok(below), Some(home)) => normalize(&self.directory.join(home).join(below)),
            _ => normalize(&self.directory.join(path)),
        }
    }

    /// Returns `path` as a definition should name it: relative if it is in the same directory.
    pub(crate) fn seen_from_output<'p>(&self, path: &'p Path) -> &'p Path {
        let output = absolute(&self.options.output).ok();
        output.and_then(|output| path.strip_prefix(output).ok()).unwrap_or(path)
    }
}

/// Reads a dotenv file as Compose does, and reports the values that refer to unset variables.
/// Returns the number of bytes that it has processed.
pub(crate) fn load_env(
    path: &Path,
    overrides: &Variables,
    variables: &mut Variables,
    notes: &mut Notes,
) -> Result<usize, Error> {
    let loaded = dotenv::load(path, overrides, &Variables::new(), variables)?;
    for (line, name) in loaded.incomplete {
        let message = format!(
            "`{name}` ({}:{line}) refers to a variable that is not set, which became empty: put \
             the value in single quotes if its `$` is literal",
            path.display()
        );
        notes.add(NoteKind::ToDo, message);
    }
    Ok(loaded.bytes)
}

fn absolute(path: &Path) -> io::Result<PathBuf> {
    std::path::absolute(path).map(|path| normalize(&path))
}

/// Removes `.` and `..` without following links, as Compose does.
pub(crate) fn normalize(path: &Path) -> PathBuf {
    let mut normal = PathBuf::new();
    for component in path.components() {
        if component == Component::ParentDir {
            normal.pop();
        } else {
            normal.push(component);
        }
    }
    normal
}
