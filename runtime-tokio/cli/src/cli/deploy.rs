//! `quorate deploy` and `app apply`, which upload the artifact first, and `app restore --before-release`.

pub(super) mod directory;
pub(super) mod env;
mod origin;
mod questions;
mod stack;

use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use quorate_control::client::definition;
use quorate_control::declaration::Request;
use quorate_control::operations::app::Status;
use quorate_control::operations::deploy::{self, Apply, AwaitDeploy, History};
use quorate_control::operations::mesh::load_aliases;
use quorate_control::protocol::app::AppDoc;
use quorate_control::protocol::deploy::DeployDoc;
use quorate_control::protocol::{Code, Failure, Reply};
use quorate_control::session::Session;
use quorate_core::apps::definition::Definition;
use quorate_core::apps::values::Name;
use tokio::time::{Instant, sleep};

use super::app::artifact::Packed;
use super::app_requests::definition_of;
use super::output::{Output, note};
use super::remote::{images, link};
use super::request::ask;
use super::text::{plain, utc};

/// How long to wait for the node or the cluster to answer again.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(30);
const RECONNECT_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Args, Clone, Debug)]
pub(super) struct Deploy {
    /// A Compose file and those that override it, a Dockerfile, or a definition in TOML; `-` reads a definition
    /// from standard input [default: quorate.app.toml, the only definition here, the Compose project here, or
    /// the Dockerfile here]
    #[arg(value_name = "FILE")]
    files: Vec<PathBuf>,
    /// Only show what would change
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    stack: stack::StackOptions,
}

impl Deploy {
    pub(super) fn takes_over(&self) -> bool {
        self.stack.take_over
    }
}

/// Gives a server the image of a definition, if only this machine has it.
async fn send_image(data: &Path, definition: &Definition) -> Result<(), Failure> {
    if link::current().is_none() || definition.image.is_none() {
        return Ok(());
    }
    let earlier = definition_of(data, &definition.name).await?;
    images::provide(&mut definition.clone(), earlier.as_ref(), &images::Built::default())
}

/// Reads the definition at `path`, and gives the node its image and artifact. Also returns the number of the
/// latest deploy from before that, since a later command may deploy a later version meanwhile.
async fn prepare(data: &Path, path: &Path, dry_run: bool) -> Result<(Definition, u64), Failure> {
    let definition = definition::read(path)?;
    let latest = latest_number(data, &definition.name).await?;

    send_image(data, &definition).await?;
    let packed = Packed::of(definition, path)?;
    Ok((if dry_run { packed.definition } else { packed.upload(data).await? }, latest))
}

/// Requests a deploy of the definition at `path`. Returns its name and its number.
async fn submit_definition(
    data: &Path,
    path: &Path,
    mut without: Vec<String>,
    dry_run: bool,
    out: &mut Output,
) -> Result<(Name, Option<u64>), Failure> {
    let origin = origin::of(path);
    let (definition, latest) = prepare(data, path, dry_run).await?;

    loop {
        let request = deploy::Deploy {
            definition: Box::new(definition.clone()),
            without: without.clone(),
            origin: origin.clone(),
            expected: Some(latest),
            dry_run,
        };
        match submit(data, request, out).await {
            Ok(number) => return Ok((definition.name, number)),
            Err(refusal) => without.extend(questions::answer_without(refusal, out)?),
        }
    }
}

pub(super) async fn run(data: &Path, deploy: Deploy, out: &mut Output) -> Result<(), Failure> {
    let Deploy { mut files, dry_run, stack: options } = deploy;
    let takes_over = options.take_over;
    let has_options = options.need_project();
    if files.is_empty() {
        files.push(origin::default_file(has_options)?);
    }
    let (name, number) = match &files[..] {
        [first, ..] if origin::is_project(first) => {
            Box::pin(stack::submit(data, files, options, dry_run, out)).await?
        }
        [path] if !has_options => {
            submit_definition(data, path, options.without, dry_run, out).await?
        }
        _ => {
            return Err(Failure::usage(
                "several files, and options such as `--host`, are for a Dockerfile, or a Compose file, whose name \
                 ends with .yaml or .yml; a definition has its settings in the file",
            ));
        }
    };
    let with_way_back = |mut failure: Failure| {
        if takes_over {
            failure.message += ". The original project's data is unchanged: `docker compose up -d --force-recreate` \
                                starts it again";
        }
        failure
    };
    match number {
        Some(_) => follow(data, &name, number, out).await.map_err(with_way_back),
        None => Ok(()),
    }
}

/// Sends the request for a deploy. Returns its number, unless there is nothing to follow.
async fn submit(
    data: &Path,
    request: impl Into<Request>,
    out: &mut Output,
) -> Result<Option<u64>, Failure> {
    let mut number = None;
    let note_number = |reply: &Reply| {
        if let Some(deploy) = reply.get::<DeployDoc>() {
            number = Some(deploy.number);
        }
    };
    stream(data, request.into(), note_number, out).await.map(|()| number)
}

pub(super) async fn apply(
    data: &Path,
    path: &Path,
    mut without: Vec<String>,
    waits: bool,
    out: &mut Output,
) -> Result<(), Failure> {
    let (definition, latest) = prepare(data, path, false).await?;
    let name = &definition.name;
    // Only an upload or a question gives another deploy the time to come first. A node of 0.3.0 refuses the field.
    let has_upload =
        definition.artifact.is_some() || definition.image.is_some() && link::current().is_some();
    let mut expected = has_upload.then_some(latest);

    loop {
        let request =
            Apply { definition: Box::new(definition.clone()), without: without.clone(), expected };
        match ask(data, request, out).await {
            Ok(()) => break,
            Err(refusal) => without.extend(questions::answer_without(refusal, out)?),
        }
        expected = Some(latest);
    }
    if !waits {
        return Ok(());
    }

    // The version may have been rolled back already, and the previous one's readiness is no success.
    let number = Some(latest_number(data, name).await?).filter(|it| *it != latest);
    follow(data, name, number, out).await
}

/// Sends a request that replaces an application's definition, and with `waits` follows the result.
pub(super) async fn change(
    data: &Path,
    (name, request): (&Name, Request),
    waits: bool,
    out: &mut Output,
) -> Result<(), Failure> {
    ask(data, request, out).await?;
    if waits { follow(data, name, None, out).await } else { Ok(()) }
}

/// Returns the number of the application's latest deploy, or 0.
async fn latest_number(data: &Path, name: &Name) -> Result<u64, Failure> {
    let mut session = Session::open_soon(data, true).await?;
    let number = match session.call(History { name: name.clone() }).await {
        Ok(history) => history.deploys.first().map(|it| it.number),
        Err(failure) if failure.code != Code::NotFound => return Err(failure),
        Err(_) => None,
    };
    session.close().await?;
    Ok(number.unwrap_or(0))
}

/// Sends a request, and prints each reply as it arrives.
async fn stream(
    data: &Path,
    request: Request,
    mut inspect: impl FnMut(&Reply),
    out: &mut Output,
) -> Result<(), Failure> {
    let mut session = Session::open_soon(data, true).await?;
    if !out.is_json() {
        load_aliases(&mut session).await?;
    }
    session.ask(request.clone()).await?;
    while let Some(reply) = session.next().await? {
        inspect(&reply);
        // The exit code must be right even if standard output is closed.
        request.print(reply, out)?;
        out.finish()?;
    }
    session.close().await
}

/// Shows a deploy's progress until it has ended. It outlasts a restart of the node.
async fn follow(
    data: &Path,
    name: &Name,
    number: Option<u64>,
    out: &mut Output,
) -> Result<(), Failure> {
    let mut silent_since = None;
    loop {
        let request = AwaitDeploy { name: name.clone(), number }.into();
        let Err(failure) = stream(data, request, |_| silent_since = None, out).await else {
            return Ok(());
        };
        if failure.code != Code::Unreachable {
            print_last_lines(&failure, out);
            return Err(failure);
        }
        if silent_since.get_or_insert_with(Instant::now).elapsed() >= RECONNECT_TIMEOUT {
            let message = format!(
                "{}. The deploy continues without this command: `quorate app history {name}` on any \
                 node shows its result",
                failure.message
            );
            return Err(Failure { message, ..failure }.with("outcome", "unknown"));
        }
        sleep(RECONNECT_INTERVAL).await;
    }
}

fn print_last_lines(failure: &Failure, out: &Output) {
    let lines = failure.detail.get("log").and_then(|it| it.as_array());
    let Some(lines) = lines.filter(|it| !it.is_empty() && !out.is_json()) else { return };
    note("the last lines of the failed version:");
    lines.iter().filter_map(|it| it.as_str()).for_each(|it| note(&format!("  | {}", plain(it))));
}

/// Returns when the application's latest release command began.
pub(super) async fn release_time(data: &Path, name: &Name) -> Result<u64, Failure> {
    let mut session = Session::open_soon(data, true).await?;
    let status = session.last::<AppDoc>(Status { name: Some(name.clone()) }).await?;
    session.close().await?;
    match status {
        Some(app) if let Some(at_ms) = app.deployment.release_ms => {
            let Some(first_ms) = app.deployment.failed_release_ms else { return Ok(at_ms) };
            let message = format!(
                "an earlier release of `{name}` has failed or was rolled back. Use --at '{}' for the data from \
                 before the first attempt, or --at '{}' to keep that attempt's changes and the writes \
                 that followed it",
                utc(first_ms),
                utc(at_ms)
            );
            Err(Failure::refused(message))
        }
        _ => Err(Failure::not_found(format!("`{name}` has not run a `release` command: use --at"))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_definition_in_the_help_parses() {
        let help = crate::cli::app::APPLY_HELP;
        let lines: Vec<&str> = help.lines().filter_map(|line| line.strip_prefix("  ")).collect();
        let file = tempfile::NamedTempFile::new().unwrap();
        for lines in [&lines[..2], &lines[..]] {
            std::fs::write(&file, lines.join("\n")).unwrap();
            definition::read(file.path()).unwrap();
        }
    }
}
