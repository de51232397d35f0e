//! `quorate deploy` for a Compose project.

mod build;
mod files;
mod identity;
mod inputs;

use std::path::{Path, PathBuf};

use clap::Args;
use quorate_control::protocol::Failure;
use quorate_control::protocol::app::AppAsk;
use quorate_control::protocol::deploy::StackUpload;
use quorate_core::apps::definition::Definition;
use quorate_core::apps::words::Name;
use quorate_platform::sys::{self, IsTerminal};
use quorate_stack::{Compose, Draft, Error, Files, Options, Reading, USUAL_NAMES};

use super::origin;
use crate::cli::app::volume::absolute;
use crate::cli::app_requests::definition_of;
use crate::cli::consent::prompt;
use crate::cli::output::note;
use crate::cli::remote::images::{self, Built};
use inputs::Inputs;

const DOCKERFILE_NOTE: &str = "the container keeps only the data in its image's `VOLUME` paths. Its variables come \
                               from `--env-file`, and `--web PORT` corrects its port";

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
    /// Let the files of this writable mount, such as source code, replace a service's changes; may be repeated
    #[arg(long, value_name = "PATH")]
    overwrite: Vec<String>,
    /// Run this shell command in the web service before each new image starts, such as a migration
    #[arg(long, value_name = "COMMAND")]
    release: Option<String>,
    /// Also run the services of this profile; may be repeated
    #[arg(long, value_name = "NAME")]
    profile: Vec<String>,
    /// Take the variables from this file instead of `.env`, or give them to a Dockerfile's container; may be repeated
    #[arg(long, value_name = "FILE")]
    env_file: Vec<PathBuf>,
    /// Also look for newer images of the services that have data, such as a database
    #[arg(long)]
    pull: bool,
    /// Do not build the services that have `build`, and use the images of their names
    #[arg(long)]
    no_build: bool,
    /// Build them with the server's engine, as is done if this machine has none
    #[arg(long, conflicts_with = "no_build")]
    build_on_server: bool,
    /// Stop the project that plain Compose runs on this node, and begin with a copy of its data
    #[arg(long)]
    pub(super) take_over: bool,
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
    let directory = Files::new(paths).map_err(failure)?.directory;
    let mut inputs = Inputs::given(&directory, paths, &options.env_file, &options.profile)?;
    let read = |inputs: &Inputs| {
        let files = inputs.files(&directory)?;
        files.read(&compose).map(|reading| (files, reading))
    };
    let first = options.name.is_none().then(|| read(&inputs)).transpose().map_err(failure)?;
    let name = match (&options.name, &first) {
        (_, Some((_, reading))) => name_of(reading)?,
        (name, None) => name.clone().expect("the project is read unless it has a name"),
    };
    // Building and uploading take time, in which a later command may deploy a later version.
    let expected = Some(super::latest_number(data, &name).await?);
    let earlier = definition_of(data, &name).await?;
    let running = earlier.as_ref().and_then(|it| it.stack.as_ref());
    let has_changed = running.is_some_and(|it| inputs.recall(&it.options));
    let (files, mut reading) =
        first.filter(|_| !has_changed).map_or_else(|| read(&inputs), Ok).map_err(failure)?;
    let build = |reading: &Reading| match options.no_build {
        true => Ok(Built::default()),
        false => build::run(&files, reading, &compose, options.build_on_server),
    };
    // A Compose file is checked before the build, which takes time. A Dockerfile has nothing to check.
    let early = files.dockerfile().map(|_| build(&reading)).transpose()?;
    if let Some(built) = &early {
        reading.expose(&built.exposed_ports(&reading.only_image())?);
    }
    let mut draft = draft(&reading, &name, &options, earlier.as_ref())?;
    if let Some(earlier) = earlier.as_ref().filter(|_| options.name.is_none()) {
        identity::check(
            earlier,
            &draft.definition,
            &directory,
            !options.host.is_empty() || reading.names_host(),
        )?;
    }
    if let Some(stack) = &mut draft.definition.stack {
        inputs.remember(&mut stack.options);
        identity::remember(&directory, &mut stack.options);
    }
    print_notes(&draft, paths, &files, &options, earlier.is_none());
    let known = running.map(|it| &it.data);
    draft.project.is_taken_over = options.take_over;
    let has_data = |place: &String| options.take_over || known.is_some_and(|it| it.contains(place));
    let (mut packed, project) = files::pack(draft, &files.directory, &has_data)?;
    let project = project.encode(quorate_secrets::MAX_VALUE_BYTES).map_err(failure)?;
    let built = early.map_or_else(|| build(&reading), Ok)?;
    images::provide(&mut packed.definition, earlier.as_ref(), &built)?;
    let definition = if dry_run { packed.definition } else { packed.upload(data).await? };
    let mut upload = StackUpload::new(project.into());
    upload.pulls = options.pull;
    upload.is_named = options.name.is_some();
    upload.takes_over = options.take_over.then(|| absolute(files.directory.clone())).transpose()?;
    let origin = origin::of(&files.directory.join(USUAL_NAMES[0]));
    let definition = Box::new(definition);
    Ok((name, AppAsk::DeployStack { definition, upload, origin, expected, dry_run }))
}

fn print_notes(
    draft: &Draft,
    paths: &[PathBuf],
    files: &Files,
    options: &StackOptions,
    is_new: bool,
) {
    let mut notes = draft.notes.clone();
    let mut local = draft.definition.stack.iter().flat_map(|it| &it.local);
    if options.take_over && local.any(|it| it.what.contains("excluded")) {
        notes.push("what is excluded is not copied, and begins empty. To keep files on each machine, mount \
                    them by an absolute path".to_owned());
    }
    notes.extend(unused_override(paths, &files.directory));
    notes.extend(files.dockerfile().filter(|_| is_new).map(|_| DOCKERFILE_NOTE.to_owned()));
    notes.iter().for_each(|line| note(&format!("note: {line}")));
}

fn name_of(reading: &Reading) -> Result<Name, Failure> {
    let name = reading.name().replace('_', "-");
    name.trim_matches('-')
        .parse()
        .map_err(|why| Failure::usage(format!("{why}: choose one with `--name`")))
}

fn draft(
    reading: &Reading,
    name: &Name,
    options: &StackOptions,
    earlier: Option<&Definition>,
) -> Result<Draft, Failure> {
    let StackOptions { host, web, exclude, replicate, overwrite, release, .. } = options.clone();
    let given = [
        ("host", host),
        ("web", Vec::from_iter(web)),
        ("exclude", exclude),
        ("replicate", replicate),
        ("overwrite", overwrite),
        ("release", Vec::from_iter(release)),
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
