//! Finds the definition to deploy, and who deploys it from which commit.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use quorate_control::client::definition;
use quorate_control::protocol::Failure;
use quorate_core::apps::deploy::Origin;
use quorate_stack::{USUAL_NAMES, dockerfile_at};

/// The file that is used if there are several definitions.
const DEFAULT_FILE: &str = "quorate.app.toml";

/// Returns whether `path` is a Compose file or a Dockerfile by its name, or a directory that has one.
pub(super) fn is_project(path: &Path) -> bool {
    path.extension().is_some_and(|it| it == "yaml" || it == "yml")
        || USUAL_NAMES.iter().any(|name| path.join(name).is_file())
        || dockerfile_at(path).is_some()
}

/// Returns the definition in the working directory, or else that directory if it has a Compose project.
pub(super) fn default_file(prefers_project: bool) -> Result<PathBuf, Failure> {
    let has_project = is_project(".".as_ref());
    if has_project && prefers_project {
        return Ok(".".into());
    }
    if Path::new(DEFAULT_FILE).exists() {
        return Ok(DEFAULT_FILE.into());
    }
    let found = definitions()?;
    let names: Vec<String> = found.iter().map(|path| path.display().to_string()).collect();
    match &found[..] {
        [path] => Ok(path.clone()),
        [] if has_project => Ok(".".into()),
        [] => Err(Failure::usage(
            "this directory has no compose.yaml, no Dockerfile, and no application's definition: give its file, or write one with `quorate app init`",
        )),
        _ => Err(Failure::usage(format!(
            "this directory has several definitions ({}): give the file to deploy",
            names.join(", ")
        ))),
    }
}

/// Returns the definitions in the working directory, in the order of their names.
pub(super) fn definitions() -> Result<Vec<PathBuf>, Failure> {
    let entries = std::fs::read_dir(".")
        .map_err(|error| Failure::usage(format!("cannot list the working directory: {error}")))?;
    let paths = entries.flatten().map(|entry| PathBuf::from(entry.file_name()));
    let mut found: Vec<PathBuf> = paths.filter(|path| looks_like_definition(path)).collect();
    found.sort();
    Ok(found)
}

/// A definition with a mistake counts too, so that its mistake is reported.
fn looks_like_definition(path: &Path) -> bool {
    let has_key = |text: &str, keys: &[&str]| {
        let top = text.lines().take_while(|line| !line.starts_with('['));
        top.filter_map(|line| line.split_once('=')).any(|(key, _)| keys.contains(&key.trim()))
    };
    let has_program = |text: String| has_key(&text, &["run", "image", "unit", "artifact"]);
    path.extension().is_some_and(|it| it == "toml")
        && (definition::read(path).is_ok() || std::fs::read_to_string(path).is_ok_and(has_program))
}

/// Returns the user, and the commit of the repository that has the definition `file`.
pub(super) fn of(file: &Path) -> Origin {
    let mut origin = Origin::default();
    // A simulation must not depend on the machine that runs it.
    if cfg!(madsim) {
        return origin;
    }
    origin.author = crate::cli::remote::link::person();
    let directory = file.parent().filter(|it| !it.as_os_str().is_empty()).unwrap_or(".".as_ref());
    if let Some(commit) = git(directory, &["rev-parse", "--verify", "HEAD"]) {
        let changes = git(directory, &["status", "--porcelain", "--untracked-files=no"]);
        let is_dirty = changes.is_some_and(|it| !it.is_empty());
        origin.commit = if is_dirty { format!("{commit}-dirty") } else { commit };
    }
    origin
}

/// Returns `None` without git or a repository, neither of which a deploy needs.
fn git(directory: &Path, arguments: &[&str]) -> Option<String> {
    let mut command = Command::new("git");
    command.arg("--no-optional-locks").args(arguments).current_dir(directory).stdin(Stdio::null());
    let output = command.output().ok().filter(|output| output.status.success())?;
    Some(String::from_utf8(output.stdout).ok()?.trim().to_owned())
}
