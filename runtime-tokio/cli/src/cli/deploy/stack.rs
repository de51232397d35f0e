//! `quorate deploy` for a Compose project.

mod files;

use std::path::{Path, PathBuf};
use std::process::Stdio;

use clap::Args;
use quorate_control::protocol::app::{AppAnswer, AppAsk};
use quorate_control::protocol::deploy::StackUpload;
use quorate_control::protocol::{Code, Failure, Reply};
use quorate_control::session::Session;
use quorate_core::apps::definition::Definition;
use quorate_core::apps::words::Name;
use quorate_platform::sys::{self, IsTerminal};
use quorate_stack::{Compose, Draft, Error, Files, Options, Reading, USUAL_NAMES};

use super::origin;
use crate::cli::app::volume::absolute;
use crate::cli::app::wrap_request;
use crate::cli::consent::prompt;
use crate::cli::output::note;

/// The options that are for a Compose project.
#[derive(Args, Clone, Debug, Default, PartialEq, Eq)]
#[command(next_help_heading = "Compose options")]
pub(super) struct StackOptions {
    /// Serve it at this host name through the ingress, with HTTPS; may be repeated
    #[arg(long, value_name = "NAME")]
    host: Vec<String>,
    /// The service and its container's port that the ingress serves [default: the obvious one]
    #[arg(long, value_name = "SERVICE[:PORT]")]
    web: Option<String>,
    /// The application's name [default: the project's]
    #[arg(long, value_name = "NAME")]
    name: Option<Name>,
    /// Do not replicate this volume, directory or SERVICE:PATH, such as a cache; may be repeated
    #[arg(long, value_name = "VOLUME")]
    exclude: Vec<String>,
    /// Also replicate this absolute path, which a service mounts from its machine; may be repeated
    #[arg(long, value_name = "PATH")]
    replicate: Vec<String>,
    /// Run this shell command in the web service before each new image starts, such as a migration
    #[arg(long, value_name = "COMMAND")]
    release: Option<String>,
    /// Also run the services of this profile; may be repeated
    #[arg(long, value_name = "NAME")]
    profile: Vec<String>,
    /// Take the variables from this file instead of `.env`; may be repeated
    #[arg(long, value_name = "FILE")]
    env_file: Vec<PathBuf>,
    /// Also look for newer images of the services that have data, such as a database
    #[arg(long)]
    pull: bool,
    /// Do not build the services that have `build`, and use the images of their names
    #[arg(long)]
    no_build: bool,
    /// Stop the project that plain Compose runs on this node, and begin with a copy of its data
    #[arg(long)]
    take_over: bool,
}

fn failure(error: Error) -> Failure {
    match error {
        Error::NoCompose => Failure::refused(error.to_string()),
        Error::Io(_, path, source) if source.kind() == std::io::ErrorKind::NotFound => {
            crate::cli::input::unreadable(&path, &source)
        }
        error => Failure::usage(error.to_string()),
    }
}

/// Reads the project, builds its images, uploads its files, and returns its name and the request.
pub(super) async fn prepare(
    data: &Path,
    paths: &[PathBuf],
    options: StackOptions,
    dry_run: bool,
) -> Result<(Name, AppAsk), Failure> {
    let compose = Compose::find().map_err(failure)?;
    let mut files = Files::new(paths).map_err(failure)?;
    let env_files = options.env_file.iter().map(|it| absolute(it.clone()).map(PathBuf::from));
    files.env_files = env_files.collect::<Result<_, _>>()?;
    files.profiles.clone_from(&options.profile);
    let mut reading = files.read(&compose).map_err(failure)?;
    let name = options.name.clone().map_or_else(|| name_of(&reading), Ok)?;
    // Building and uploading take time, in which a later command may deploy a later version.
    let expected = Some(super::latest_number(data, &name).await?);
    let earlier = definition_of(data, &name).await?;
    let remembered = earlier.as_ref().and_then(|it| it.stack.as_ref()?.options.get("profile"));
    if let Some(profiles) = remembered.filter(|_| options.profile.is_empty()) {
        files.profiles.clone_from(profiles);
        reading = files.read(&compose).map_err(failure)?;
    }
    let mut draft = draft(&reading, &name, &options, earlier.as_ref())?;
    if let Some(earlier) = earlier.as_ref().filter(|_| options.name.is_none()) {
        check_same_project(earlier, &draft.definition)?;
    }
    draft.notes.extend(unused_override(paths, &files.directory));
    draft.notes.iter().for_each(|line| note(&format!("note: {line}")));
    let known = earlier.as_ref().and_then(|it| it.stack.as_ref()).map(|it| &it.data);
    let has_data = |place: &String| options.take_over || known.is_some_and(|it| it.contains(place));
    let (packed, project) = files::pack(draft, &files.directory, &has_data)?;
    let project = project.encode(quorate_secrets::MAX_VALUE_BYTES).map_err(failure)?;
    if reading.has_builds() && !options.no_build {
        build(&files, &compose)?;
    }
    let definition = if dry_run { packed.definition } else { packed.upload(data).await? };
    let mut upload = StackUpload::new(project.into());
    upload.pulls = options.pull;
    upload.takes_over = options.take_over.then(|| absolute(files.directory.clone())).transpose()?;
    let origin = origin::of(&files.directory.join(USUAL_NAMES[0]));
    let definition = Box::new(definition);
    Ok((name, AppAsk::DeployStack { definition, upload, origin, expected, dry_run }))
}

fn name_of(reading: &Reading) -> Result<Name, Failure> {
    let name = reading.name().replace('_', "-");
    name.trim_matches('-')
        .parse()
        .map_err(|why| Failure::usage(format!("{why}: choose one with `--name`")))
}

async fn definition_of(data: &Path, name: &Name) -> Result<Option<Definition>, Failure> {
    let mut session = Session::open_soon(data, true).await?;
    let definition =
        match session.last_reply(wrap_request(AppAsk::Show { name: name.clone() })).await {
            Ok(Some(Reply::App(AppAnswer::Defined { definition }))) => Some(*definition),
            Err(failure) if failure.code != Code::NotFound => return Err(failure),
            _ => None,
        };
    session.close().await.map(|()| definition)
}

fn draft(
    reading: &Reading,
    name: &Name,
    options: &StackOptions,
    earlier: Option<&Definition>,
) -> Result<Draft, Failure> {
    let StackOptions { host, web, exclude, replicate, release, profile, .. } = options.clone();
    let given = [
        ("host", host),
        ("web", Vec::from_iter(web)),
        ("exclude", exclude),
        ("replicate", replicate),
        ("release", Vec::from_iter(release)),
        ("profile", profile),
    ];
    let given = given.into_iter().filter(|(_, values)| !values.is_empty());
    let mut given: Options = given.map(|(key, values)| (key.to_owned(), values)).collect();
    let running = earlier.and_then(|it| it.stack.as_ref());
    match Draft::new(reading, name, &given, running) {
        Err(Error::WhichWeb(candidates))
            if sys::stdin().is_terminal() && sys::stderr().is_terminal() =>
        {
            given.insert("web".to_owned(), vec![ask_for_web(&candidates)?]);
            Draft::new(reading, name, &given, running).map_err(failure)
        }
        draft => draft.map_err(failure),
    }
}

fn ask_for_web(candidates: &[String]) -> Result<String, Failure> {
    note(&format!("The services are: {}", candidates.join(", ")));
    let answer = prompt("Which SERVICE:PORT is the site?");
    answer.ok_or_else(|| failure(Error::WhichWeb(candidates.to_vec())))
}

/// Compose names a project after its directory, and many are called `app` or `docker`. A second one would
/// replace the first, and be served its data.
fn check_same_project(earlier: &Definition, next: &Definition) -> Result<(), Failure> {
    let name = &next.name;
    let Some((old, new)) = earlier.http.as_ref().zip(next.http.as_ref()) else { return Ok(()) };
    if earlier.stack.is_none() || old.host.iter().any(|host| new.host.contains(host)) {
        return Ok(());
    }
    Err(Failure::refused(format!(
        "`{name}` is the stack that serves {}. If this is another project, choose its name with `--name`; if it \
         is the same one with a new host name, confirm that with `--name {name}`",
        old.host[0]
    )))
}

/// Compose adds that file only if none is named.
fn unused_override(paths: &[PathBuf], directory: &Path) -> Option<String> {
    let [path] = paths else { return None };
    let name = path.with_extension("override").file_name()?.to_string_lossy().into_owned();
    let found = ["yaml", "yml"]
        .map(|it| format!("{name}.{it}"))
        .into_iter()
        .find(|it| directory.join(it).is_file());
    found
        .filter(|_| path.is_file())
        .map(|it| format!("{it} is not used: name it after {} if it should be", path.display()))
}

fn build(files: &Files, compose: &Compose) -> Result<(), Failure> {
    note("building the images; `--no-build` skips this");
    let mut command = files.command(compose);
    // Standard output may be JSON.
    let status = command.arg("build").stdin(Stdio::null()).stdout(std::io::stderr()).status();
    match status.map_err(|error| Failure::failed(format!("cannot run Compose: {error}")))?.success()
    {
        true => Ok(()),
        false => Err(Failure::failed("`docker compose build` has failed, and nothing was changed")),
    }
}
