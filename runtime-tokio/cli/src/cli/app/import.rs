//! `quorate app import`: writes a definition for each service of a Compose file.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use quorate_compose::{Application, Conversion, Error, Note, NoteKind, Options};
use quorate_core::apps::imported::PROJECT_VARIABLE;
use quorate_stack::USUAL_NAMES;
use serde_json::{Value as Json, json};

use super::file;
use crate::cli::output::Output;
use crate::cli::{input, own_files};
use quorate_control::protocol::Failure;

#[derive(Clone, Debug, clap::Args)]
pub(in crate::cli) struct Import {
    /// The Compose file, or the directory that has it
    #[arg(value_name = "COMPOSE_FILE")]
    file: PathBuf,
    /// The directory in which to create a NAME.toml for each service [default: the current one]
    #[arg(long, value_name = "DIR")]
    output: Option<PathBuf>,
    /// Take the values for `${NAME}` from this file, instead of `.env` beside the Compose file
    #[arg(long, value_name = "FILE")]
    env_file: Option<PathBuf>,
    /// Also convert the services of this profile; may be repeated
    #[arg(long, value_name = "NAME")]
    profile: Vec<String>,
    /// Replicate data as `files`, for nodes that cannot have volumes
    #[arg(long)]
    files: bool,
    /// Only list the definitions and what they cannot express
    #[arg(long)]
    dry_run: bool,
}

pub(in crate::cli) fn run(import: &Import, output: &mut Output) -> Result<(), Failure> {
    let directory = import.output.clone().unwrap_or_default();
    let conversion = convert(import, &directory)?;
    if !import.dry_run {
        write_all(&conversion.applications, &directory)?;
    }
    let report = match output.is_json() {
        true => format!("{}\n", json_report(&conversion, &directory, import.dry_run)),
        false => text_report(&conversion, &directory, import.dry_run),
    };
    output.raw(report.as_bytes())
}

fn convert(import: &Import, directory: &Path) -> Result<Conversion, Failure> {
    let inside = USUAL_NAMES.iter().map(|name| import.file.join(name)).find(|path| path.is_file());
    let path = inside.unwrap_or_else(|| import.file.clone());
    if path.is_dir() {
        let message = format!("{} has no compose.yaml: name the Compose file", path.display());
        return Err(Failure::not_found(message));
    }
    let mut options = Options::new(path, Path::new(".").join(directory));
    options.environment = file::environment();
    options.env_file.clone_from(&import.env_file);
    options.profiles.clone_from(&import.profile);
    options.uses_files = import.files;
    options.project_variable = Some(PROJECT_VARIABLE.to_owned());
    // The directory may not exist yet, but then no `env_file` is relative to it.
    let validate =
        |text: &str| file::parse_in(directory, text.as_bytes()).map(drop).map_err(|(_, why)| why);
    let conversion =
        quorate_compose::convert(&options, &validate).map_err(|error| match error {
            Error::Read { path, source } => input::unreadable(&path, &source),
            error => Failure::usage(error.to_string()),
        })?;
    if conversion.applications.is_empty() {
        let notes: String = conversion.notes.iter().map(|note| format!("\n  {note}")).collect();
        let message = format!("{} has no service to convert{notes}", options.file.display());
        return Err(Failure::usage(message));
    }
    Ok(conversion)
}

fn path_of(application: &Application, directory: &Path) -> PathBuf {
    directory.join(format!("{}.toml", application.name))
}

/// Creates all definition files, or none.
fn write_all(applications: &[Application], directory: &Path) -> Result<(), Failure> {
    applications.iter().try_for_each(|it| own_files::refuse(&path_of(it, directory)))?;
    fs::create_dir_all(directory).map_err(|error| unwritable(directory, &error))?;
    let mut created = Vec::new();
    let written = applications.iter().try_for_each(|application| {
        let path = path_of(application, directory);
        let mode = if application.has_passwords { 0o600 } else { 0o666 };
        let opened = File::options().write(true).create_new(true).mode(mode).open(&path);
        let mut file = opened.map_err(|error| match error.kind() {
            io::ErrorKind::AlreadyExists => exists(&path),
            _ => unwritable(&path, &error),
        })?;
        created.push(path.clone());
        file.write_all(application.text.as_bytes()).map_err(|error| unwritable(&path, &error))
    });
    if written.is_err() {
        for path in created {
            // The first error is the one to report.
            let _ = fs::remove_file(path);
        }
    }
    written
}

fn exists(path: &Path) -> Failure {
    let advice = "move it, or name another directory with `--output`";
    let message = format!("{} already exists, so nothing was written: {advice}", path.display());
    Failure::refused(message)
}

fn unwritable(path: &Path, error: &io::Error) -> Failure {
    Failure::storage(format!("cannot write {}: {error}", path.display()))
}

fn text_report(conversion: &Conversion, directory: &Path, is_dry_run: bool) -> String {
    let Conversion { applications, notes, .. } = conversion;
    let list = |notes: &[Note]| notes.iter().map(|it| format!("  {it}\n")).collect::<String>();
    let verb = if is_dry_run { "would write" } else { "wrote" };
    let mut text = String::new();
    for application in applications {
        let path = path_of(application, directory);
        text.push_str(&format!("{verb} {}\n{}", path.display(), list(&application.notes)));
    }
    if !notes.is_empty() {
        text.push_str(&format!("for the whole file\n{}", list(notes)));
    }
    let is_at_risk =
        |it: &&Application| it.notes.iter().any(|it| it.kind == NoteKind::NotReplicated);
    let at_risk: Vec<&str> = applications.iter().filter(is_at_risk).map(|it| &*it.name).collect();
    if !at_risk.is_empty() {
        let names = at_risk.join(", ");
        text.push_str(&format!("\nwarning: a failover leaves some data behind for: {names}\n"));
    }
    text.push_str(
        "\n`quorate deploy` runs the Compose file as it is, and replicates all its data.\n",
    );
    if !is_dry_run {
        text.push_str(
            "\nReview the definitions. Each replaces an application of its name, but not another project's.\n\
             Then run `docker compose down`, and:\n",
        );
        for application in applications {
            let path = path_of(application, directory);
            text.push_str(&format!("  quorate app apply {}\n", path.display()));
        }
    }
    text
}

fn json_report(conversion: &Conversion, directory: &Path, is_dry_run: bool) -> Json {
    let list = |notes: &[Note]| -> Json {
        notes.iter().map(|it| json!({ "kind": it.kind.as_str(), "message": it.message })).collect()
    };
    let application = |it: &Application| {
        let file = path_of(it, directory).display().to_string();
        json!({ "name": it.name, "file": file, "notes": list(&it.notes) })
    };
    json!({
        "applications": conversion.applications.iter().map(application).collect::<Json>(),
        "notes": list(&conversion.notes),
        "written": !is_dry_run,
    })
}
