//! `quorate deploy` for a Compose project.

mod build;
mod files;
mod identity;
mod inputs;

use std::path::{Path, PathBuf};

use clap::Args;
use quorate_control::operations::deploy::{self, DeployStack};
use quorate_control::protocol::deploy::{ProjectDoc, StackUpload};
use quorate_control::protocol::{Code, Failure};
use quorate_control::session::Session;
use quorate_core::apps::stack::plan::{Answer, Answers, Choice};
use quorate_core::apps::values::Name;
use quorate_stack::{
    Compose, Draft, Earlier, Error, Files, Options, Project, Reading, USUAL_NAMES,
};

use super::{origin, questions};
use crate::cli::app::volume::absolute;
use crate::cli::app_requests::definition_of;
use crate::cli::output::{Output, note};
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
    /// Do not replicate these volumes, paths or SERVICE:PATH, such as a cache
    #[arg(long, value_name = "VOLUME", value_delimiter = ',')]
    exclude: Vec<String>,
    /// Begin these absolute paths or volumes with a copy of what a node has there
    #[arg(long, value_name = "PATH", value_delimiter = ',')]
    replicate: Vec<String>,
    /// Continue without the data of these volumes, paths or projects, or the values of these variables
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    pub(super) without: Vec<String>,
    /// Let your changes of these mounted files replace a service's, of which copies are kept
    #[arg(long, value_name = "PATH", value_delimiter = ',')]
    overwrite: Vec<String>,
    /// Leave these mounted files as the stack has them
    #[arg(long, value_name = "PATH", value_delimiter = ',')]
    keep: Vec<String>,
    /// Open the new ports of these services to every network
    #[arg(long, value_name = "SERVICE", value_delimiter = ',')]
    publish: Vec<String>,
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

impl StackOptions {
    /// Returns whether any is given that a definition cannot have.
    pub(super) fn need_project(&self) -> bool {
        *self != StackOptions { without: self.without.clone(), ..StackOptions::default() }
    }

    /// Adds an answer to these options, or to the Compose files at `paths`.
    fn add(&mut self, choice: Choice, paths: &mut Vec<PathBuf>) -> Result<(), Failure> {
        let Choice { answer, values, .. } = choice;
        match answer {
            Answer::TakeOver => self.take_over = true,
            Answer::Pull => self.pull = true,
            Answer::Replicate => self.replicate.extend(values),
            Answer::Exclude => self.exclude.extend(values),
            Answer::Without => self.without.extend(values),
            Answer::Publish => self.publish.extend(values),
            Answer::Overwrite => self.overwrite.extend(values),
            Answer::Keep => self.keep.extend(values),
            Answer::Web => self.web = values.into_iter().next(),
            Answer::Files => {
                let directory = Files::new(paths).map_err(failure)?.checkout.directory;
                *paths = values.iter().map(|it| directory.join(it)).collect();
            }
        }
        Ok(())
    }

    /// Returns those that a later deploy continues to use.
    fn remembered(&self) -> Options {
        let StackOptions { host, web, exclude, replicate, overwrite, keep, release, .. } =
            self.clone();
        let given = [
            ("host", host),
            ("web", Vec::from_iter(web)),
            ("exclude", exclude),
            ("replicate", replicate),
            ("overwrite", overwrite),
            ("keep", keep),
            ("release", Vec::from_iter(release)),
        ];
        let given = given.into_iter().filter(|(_, values)| !values.is_empty());
        given.map(|(key, values)| (key.to_owned(), values)).collect()
    }
}

pub(super) fn failure(error: Error) -> Failure {
    match error {
        Error::NoCompose => Failure::refused(error.to_string()),
        Error::Questions(all) => Failure::of_questions(&all),
        Error::Io(_, path, source) if source.kind() == std::io::ErrorKind::NotFound => {
            crate::cli::input::unreadable(&path, &source)
        }
        error => Failure::usage(error.to_string()),
    }
}

/// Requests the deploy of a project, again after each round of questions. Returns its name and its number.
pub(super) async fn submit(
    data: &Path,
    mut paths: Vec<PathBuf>,
    mut options: StackOptions,
    dry_run: bool,
    out: &mut Output,
) -> Result<(Name, Option<u64>), Failure> {
    loop {
        let attempt = async {
            let (name, request) = prepare(data, &paths, &options, dry_run).await?;
            Ok((name, super::submit(data, request, out).await?))
        };
        let choices = match attempt.await {
            Err(refusal) => questions::answer(refusal, out)?,
            submitted => return submitted,
        };
        choices.into_iter().try_for_each(|it| options.add(it, &mut paths))?;
    }
}

/// Returns what the cluster has of a stack, even of a removed one, and whether that is stopped.
pub(super) async fn recall(data: &Path, name: &Name) -> Result<(Earlier, bool), Failure> {
    let mut earlier =
        Earlier { definition: definition_of(data, name).await?, ..Earlier::default() };
    if earlier.definition.is_some() && earlier.stack().is_none() {
        return Ok((earlier, false));
    }

    let mut session = Session::open_soon(data, true).await?;
    let reply = session.last::<ProjectDoc>(deploy::Project { name: name.clone() }).await;
    session.close().await?;
    let doc = match reply {
        Ok(Some(doc)) => doc,
        Ok(None) => {
            return Err(Failure::failed("the node has not sent the stack's project: try again"));
        }
        Err(failure) if failure.code == Code::NotFound => return Ok((earlier, false)),
        Err(failure) => return Err(failure),
    };

    earlier.project =
        doc.project.map(|it| Project::decode(it.expose())).transpose().map_err(failure)?;
    earlier.has_worked = doc.has_worked;
    earlier.is_removed = doc.removed.is_some();
    earlier.definition = earlier.definition.or(doc.removed.map(|it| *it));
    Ok((earlier, doc.is_stopped))
}

/// Reads the project, builds its images, uploads its files, and returns its name and the request.
async fn prepare(
    data: &Path,
    paths: &[PathBuf],
    options: &StackOptions,
    dry_run: bool,
) -> Result<(Name, DeployStack), Failure> {
    let compose = Compose::find().map_err(failure)?;
    let mut files = Files::new(paths).map_err(failure)?;
    let mut inputs =
        Inputs::given(&files.checkout.directory, paths, &options.env_file, &options.profile)?;
    inputs.apply(&mut files);
    let name = match &options.name {
        Some(name) => name.clone(),
        None => name_of(&files.find_name(&compose).map_err(failure)?)?,
    };

    // Building and uploading take time, in which a later command may deploy a later version.
    let expected = Some(super::latest_number(data, &name).await?);
    let (earlier, _) = recall(data, &name).await?;
    earlier.stack().into_iter().for_each(|it| inputs.recall(&it.options));
    inputs.check_files(&files.checkout.directory)?;
    inputs.apply(&mut files);
    files.name = project_name(&files, &compose, &earlier)?;

    let given = options.remembered();
    let mut reading = files.read(&compose, &earlier, &given).map_err(failure)?;
    let build = |reading: &Reading| match options.no_build {
        true => Ok(Built::default()),
        false => build::run(&files, reading, &compose, options.build_on_server),
    };
    // A Compose file is checked before the build, which takes time. A Dockerfile has nothing to check.
    let early = files.dockerfile().map(|_| build(&reading)).transpose()?;
    if let Some(built) = &early {
        reading.expose(&built.exposed_ports(&reading.only_image())?);
    }

    let mut draft = Draft::new(&reading, &name, &given, &earlier).map_err(failure)?;
    if let Some(earlier) = earlier.definition.as_ref().filter(|_| options.name.is_none()) {
        let names_host = !options.host.is_empty() || reading.names_host();
        identity::check(earlier, &draft.definition, &files.checkout, names_host)?;
    }
    if let Some(stack) = &mut draft.definition.stack {
        inputs.remember(&mut stack.options);
        identity::remember(&files.checkout, &mut stack.options);
    }
    draft.project.is_taken_over = options.take_over;
    let mut packed = files::pack(&mut draft, &files.checkout, &given, &earlier)?;
    let is_new = earlier.definition.is_none();
    draft.notes.extend(files.dockerfile().filter(|_| is_new).map(|_| DOCKERFILE_NOTE.to_owned()));
    draft.notes.iter().for_each(|line| note(&format!("note: {line}")));

    let upload = upload(&draft, options, &files)?;
    let built = early.map_or_else(|| build(&reading), Ok)?;
    // The nodes have not kept a removed stack's images.
    let running = earlier.definition.as_ref().filter(|_| !earlier.is_removed);
    images::provide(&mut packed.definition, running, &built)?;
    let definition = if dry_run { packed.definition } else { packed.upload(data).await? };
    let origin = origin::of(&files.checkout.directory.join(USUAL_NAMES[0]));
    let definition = Box::new(definition);
    Ok((name, DeployStack { definition, upload, origin, expected, dry_run }))
}

/// A stack stays the project that it began as, whatever a later checkout's directory is called.
fn project_name(
    files: &Files,
    compose: &Compose,
    earlier: &Earlier,
) -> Result<Option<String>, Failure> {
    let planned = earlier.stack().and_then(|it| Some(it.plan.as_ref()?.project.clone()));
    let known =
        planned.or(earlier.project.as_ref().map(Project::name)).filter(|_| earlier.has_worked);
    known.map_or_else(|| files.find_name(compose), Ok).map(Some).map_err(failure)
}

fn upload(draft: &Draft, options: &StackOptions, files: &Files) -> Result<StackUpload, Failure> {
    let project = draft.project.encode(quorate_secrets::MAX_VALUE_BYTES).map_err(failure)?;
    let mut upload = StackUpload::new(project.into());
    upload.answers = Answers {
        replicate: draft.replicate.clone(),
        without: options.without.clone(),
        publish: options.publish.clone(),
        pulls: options.pull,
        takes_over: options.take_over,
    };
    upload.is_named = options.name.is_some();
    upload.takes_over =
        options.take_over.then(|| absolute(files.checkout.directory.clone())).transpose()?;
    Ok(upload)
}

fn name_of(project: &str) -> Result<Name, Failure> {
    let name = project.replace('_', "-");
    name.trim_matches('-')
        .parse()
        .map_err(|why| Failure::usage(format!("{why}: choose one with `--name`")))
}
