//! Follows a deploy to its end: its steps, its program's output, and why it has failed.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_app_host::output::ProgramOutput;
use quorate_core::apps::definition::release::OUTPUT_NAME;
use quorate_core::apps::definition::release::undo::{Obstacle, Stage};
use quorate_core::apps::deploy::progress::{Step, step};
use quorate_core::apps::deploy::{Cause, Deploy, Kind, Phase, awaits_first_version, is_working};
use quorate_core::apps::program::own_user;
use quorate_core::apps::record::{State, View};
use quorate_core::apps::stack;
use quorate_core::apps::values::Name;
use quorate_core::machine::NodeId;
use tokio::time::{Instant, sleep, timeout};

use super::progress::ProgressDoc;
use crate::app::deployment::describe_deploy;
use crate::app::status::NodeNames;
use crate::app::{Apps, health, missing, node_names};
use crate::declaration::prelude::*;
use crate::operations::program::send_lines;
use crate::protocol::Code;
use crate::protocol::app::{AppDoc, AppState, SaidDoc};
use crate::protocol::deploy::DeployDoc;

/// Interval between two reads of the registry.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Timeout for reading a node's log. A node that has died must not delay the report.
const LOG_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum number of new lines that one poll shows.
const MAX_NEW_LINES: usize = 200;
/// Maximum size of the program's output that a deploy shows, in bytes.
const MAX_SHOWN_BYTES: usize = 64 << 10;
/// Number of lines of the log in the report of a failure.
const LAST_LINES: usize = 20;

pub(super) const DECLARATION: Declaration = declare::<AwaitDeploy>().routes(&[get(
    "/v1/apps/{name}/deploys/watch",
    "followDeploy",
    Permission::Owner,
)
.summary("Stream a deploy's progress and its program's output, until it has ended")
.streams(from_query)
.query(&[("number", "The deploy's number; the latest by default")])]);

/// Streams the progress of a deploy, or else of the latest one. Fails unless its version is ready.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AwaitDeploy {
    pub name: Name,
    pub number: Option<u64>,
}

impl Operation for AwaitDeploy {
    const FAMILY: Family = Family::App;
    const NAME: &str = "await_deploy";
    type Reply = AwaitDeployReply;

    fn properties(&self) -> Properties<'_> {
        read()
    }

    async fn run(
        self,
        context: Context<'_>,
        replies: &Replies<AwaitDeployReply>,
    ) -> Result<(), Failure> {
        let (apps, name) = (&Apps::new(context), &self.name);
        let names = node_names(apps.handles).await?;
        let members = health::Members::of(apps.handles).await;
        let view = apps.view_after_change().await?;
        // `app apply` records no deploy for an unchanged definition.
        let unfinished = view.deploys(name).rfind(|it| !it.phase.is_over());
        let number = self.number.or(unfinished.map(|it| it.number));

        let said = &replies.narrow();
        let mut shown = BTreeMap::<Source, ProgramOutput>::new();
        let mut bytes_left = MAX_SHOWN_BYTES;
        let mut last = String::new();
        loop {
            let view = apps.view_after_change().await?;
            let app = view.app(name).ok_or_else(|| missing(name))?;
            let status = health::assess(&view, &names, &members, (name, app));
            let Some(number) = number else {
                match is_working(&view, name) && status.state == AppState::Ready {
                    true => return Ok(()),
                    false => check_hopeful(&status, Code::Refused)?,
                }
                sleep(POLL_INTERVAL).await;
                continue;
            };
            let deploy = view.deploys(name).find(|it| it.number == number).ok_or_else(|| {
                Failure::not_found(format!("`{name}` has no deploy {number}, or no longer has it"))
            })?;
            send_output(apps, &view, deploy, &mut shown, &mut bytes_left, said).await?;
            let Some(step) = step(&view, deploy) else {
                let mut doc = describe_deploy(&view, deploy);
                doc.urls = status.deployment.urls;
                replies.send(doc).await?;
                return conclude(apps, &view, &names, deploy).await;
            };
            if deploy.kind != Kind::Deploy && !app.runs() {
                check_hopeful(&status, Code::Failed)?;
            }
            let text = explain(&view, &names, deploy, step, &status);
            if text != last {
                replies.send(ProgressDoc { number, step, text: text.clone() }).await?;
                last = text;
            }
            tokio::select! {
                () = replies.closed() => return Ok(()),
                () = sleep(POLL_INTERVAL) => {}
            }
        }
    }
}

one_of! {
    /// The reports on a deploy.
    pub enum AwaitDeployReply {
        Progress(ProgressDoc),
        Said(SaidDoc),
        Ended(DeployDoc),
    }
}

/// A node's log of the program, or else of the command with this name.
type Source = (NodeId, Option<&'static str>);

/// Sends the new lines of the nodes that run the deploy's version.
async fn send_output(
    apps: &Apps<'_>,
    view: &View,
    deploy: &Deploy,
    shown: &mut BTreeMap<Source, ProgramOutput>,
    bytes_left: &mut usize,
    replies: &Replies<SaidDoc>,
) -> Result<(), Failure> {
    let name = &deploy.definition.name;
    let (Phase::Starting, Some(started_ms), Some(app)) =
        (deploy.phase, deploy.started_ms, view.app(name))
    else {
        return Ok(());
    };
    let nodes = view.reports(name).filter(|(_, it)| it.is_at_work() && it.build == app.build);
    let parts = parts(deploy);
    let sources = nodes.flat_map(|(node, _)| parts.iter().map(move |part| (node, *part)));
    let sources: Vec<Source> = sources.collect();
    let until = Instant::now() + LOG_TIMEOUT;
    for source in sources.into_iter().take_while(|_| Instant::now() < until) {
        let is_program = source.1.is_none();
        if is_program && *bytes_left == 0 {
            continue;
        }
        let Some(output) = read_log(apps, name, source, MAX_NEW_LINES).await else { continue };
        let output = output.whole().after(started_ms);
        let new = output.since(shown.entry(source).or_default());
        shown.insert(source, output);
        if !new.text.is_empty() {
            *bytes_left = bytes_left.saturating_sub(if is_program { new.text.len() } else { 0 });
            let note = (is_program && *bytes_left == 0)
                .then(|| format!("`quorate app logs {name}` has the rest of its output"));
            send_lines(replies, source.0, new, note).await?;
        }
    }
    Ok(())
}

/// Returns `None` if there is no such log, or if its node does not answer. `app logs` reports that.
async fn read_log(
    apps: &Apps<'_>,
    name: &Name,
    source: Source,
    lines: usize,
) -> Option<ProgramOutput> {
    let (node, part) = source;
    let logs = apps.handles.logs.as_ref()?;
    let logs =
        part.and_then(|it| it.parse().ok()).map_or_else(|| logs.clone(), |it| logs.of_job(it));
    timeout(LOG_TIMEOUT, logs.said(node, name, lines)).await.ok()?.ok()
}

/// Returns the result of a deploy that has ended.
async fn conclude(
    apps: &Apps<'_>,
    view: &View,
    names: &NodeNames,
    deploy: &Deploy,
) -> Result<(), Failure> {
    let Deploy { number, definition, .. } = deploy;
    let name = &definition.name;
    let cause = match (deploy.phase, &deploy.failure) {
        (Phase::Ready, _) => return Ok(()),
        (Phase::Failed, Some(cause)) => cause,
        _ => {
            let message = format!(
                "deploy {number} of `{name}` was replaced by another change before its end: see \
                 `quorate app history {name}`"
            );
            return Err(Failure::new(Code::Stale, message));
        }
    };
    let mut message = format!("deploy {number} of `{name}` failed{}. ", locate(names, cause));
    message += &aftermath(view, names, deploy);

    // Whoever runs the node as root sees the files that the program calls missing or forbidden.
    let has_own_user = definition.user.as_deref().and_then(own_user::id_of).is_some();
    let has_worked = view.deploys(name).any(|it| it.was_ready);
    if has_own_user && !has_worked && cause.node.is_some() {
        message += ". It runs as a user of its own, who cannot write to its artifact or read root's \
                    private files: if it needs to, set `user = \"root\"`";
    }

    let failure = Failure::failed(message).with("deploy", *number);
    Err(failure.with("log", last_lines(apps, deploy, cause).await))
}

/// Returns the last lines that the failed version or its release command has printed.
async fn last_lines(apps: &Apps<'_>, deploy: &Deploy, cause: &Cause) -> Vec<String> {
    let (Some(node), Some(started_ms)) = (cause.node, deploy.started_ms) else {
        return Vec::new();
    };
    let mut lines = Vec::new();
    for part in parts(deploy) {
        let read = read_log(apps, &deploy.definition.name, (node.0, part), MAX_NEW_LINES);
        let ProgramOutput { text, times_ms } = read.await.unwrap_or_default();
        let text = String::from_utf8_lossy(&text);
        let stamped = times_ms.into_iter().zip(text.lines().map(str::to_owned));
        // The previous version may have started on that node since.
        let during = started_ms..=deploy.failed_ms.unwrap_or(u64::MAX);
        lines.extend(stamped.filter(|(at_ms, _)| during.contains(at_ms)));
    }
    // The previous version's last output comes before that of the release command.
    lines.sort_by_key(|(at_ms, _)| *at_ms);
    let skipped = lines.len().saturating_sub(LAST_LINES);
    lines.into_iter().skip(skipped).map(|(_, line)| line).collect()
}

/// Returns the logs in which a deploy's version has output.
fn parts(Deploy { definition, .. }: &Deploy) -> Vec<Option<&'static str>> {
    let release = (!definition.release.is_empty()).then_some(OUTPUT_NAME);
    let compose = definition.stack.as_ref().map(|_| stack::OUTPUT_NAME);
    release.into_iter().chain(compose).map(Some).chain([None]).collect()
}

/// Fails if an application that has no deploy in progress will not become ready by itself.
fn check_hopeful(status: &AppDoc, code: Code) -> Result<(), Failure> {
    if matches!(status.state, AppState::Ready | AppState::Starting | AppState::Stopping) {
        return Ok(());
    }
    let AppDoc { name, state, why, .. } = status;
    Err(Failure::new(
        code,
        format!("`{name}` is not ready: {}", why.as_deref().unwrap_or(state.as_str())),
    ))
}

fn locate(names: &NodeNames, Cause { why, node, .. }: &Cause) -> String {
    match node {
        Some(node) => format!(" on {}: {why}", names.node(node.0)),
        None => format!(": {why}"),
    }
}

/// Describes what runs after a failure, and what has happened to the data.
fn aftermath(view: &View, names: &NodeNames, deploy: &Deploy) -> String {
    let name = &deploy.definition.name;
    let current = view.deploys(name).find(|it| describe_deploy(view, it).current);
    let previous = current.filter(|it| it.number != deploy.number);
    let previous =
        previous.map_or("The previous version".to_owned(), |it| format!("Deploy {}", it.number));
    let state = match &deploy.rollback_failure {
        _ if deploy.started_ms.is_none() && awaits_first_version(view, name) => {
            format!("Nothing was started, and `quorate app remove {name}` frees its names")
        }
        _ if deploy.started_ms.is_none() => "Nothing was changed".to_owned(),
        Some(cause) => format!("The previous version has failed too{}", locate(names, cause)),
        None if view.app(name).is_some_and(|app| app.stopped) => {
            "The application is stopped".to_owned()
        }
        None if view.app(name).is_some_and(|app| app.definition == deploy.definition) => {
            format!("It was not rolled back: `quorate app rollback {name}` does that")
        }
        None => format!("{previous} is serving"),
    };
    match (deploy.has_migrated, deploy.definition.database.is_empty()) {
        (false, _)
            if deploy.definition.stack.is_some()
                && deploy.started_ms.is_some()
                && current.is_some_and(|it| it.was_ready) =>
        {
            format!(
                "{state}. If the failed version has changed the data, `quorate app restore {name} --before-deploy` \
             undoes that, with every later write"
            )
        }
        (false, _) => state,
        (true, false) => format!("{state}. {}", fate_of_changes(view, deploy)),
        (true, true) => format!(
            "{state}. The release command has run. Its changes to data outside Quorate remain, and \
             `quorate app exec {name} -- COMMAND` can run the command that undoes them"
        ),
    }
}

/// Describes the outcome for the changes that the release command of `deploy` has made to replicated data.
fn fate_of_changes(view: &View, deploy: &Deploy) -> String {
    let name = &deploy.definition.name;
    // The next deploy may have begun its own.
    let next_ms =
        view.deploys(name).find(|it| it.number > deploy.number).and_then(|it| it.started_ms);
    let attempt = view.attempt(name).filter(|it| next_ms.is_none_or(|ms| it.began_ms < ms));
    let is_stopped = view.app(name).is_none_or(|app| app.stopped);
    let why = match attempt.map(|it| &it.stage) {
        Some(Stage::Undone) => return "The changes of the release command were undone".to_owned(),
        Some(Stage::Kept(why)) => format!(", because {why}"),
        Some(_) if is_stopped => format!(", because {}", Obstacle::Stopped),
        Some(_) => {
            return "The changes of the release command are undone before the next start"
                .to_owned();
        }
        None => String::new(),
    };
    format!(
        "The release command has run, and its changes remain{why}: `quorate app restore {name} \
         --before-release` undoes them, with every later write"
    )
}

/// Describes what a deploy is waiting for.
fn explain(view: &View, names: &NodeNames, deploy: &Deploy, step: Step, status: &AppDoc) -> String {
    let name = &deploy.definition.name;
    let build = view.app(name).map(|app| app.build);
    let new = || view.reports(name).filter(|(_, it)| Some(it.build) == build);
    let nodes = |state| {
        let nodes = new().filter(|(_, it)| it.state == state).map(|(node, _)| names.node(node));
        nodes.collect::<Vec<_>>().join(", ")
    };
    let problem = new().filter(|(_, it)| it.is_at_work()).find_map(|(_, it)| it.problem());
    // A program is rarely listening at once.
    let problem = problem.filter(|why| !why.contains("refused"));
    let problem = problem.or(status.why.as_deref().filter(|_| status.needs_attention()));
    let text = match step {
        Step::Queue => "waiting for an earlier deploy".to_owned(),
        Step::Fetch => return "the nodes are fetching and checking the new version".to_owned(),
        Step::Release => return "running the release command".to_owned(),
        Step::Start => "starting the new version".to_owned(),
        Step::Trial => format!("ready on {}, and on trial", nodes(State::Ready)),
        Step::Switch => "the trial has passed; replacing the previous version".to_owned(),
        _ => {
            let cause = deploy.failure.as_ref().map(|cause| locate(names, cause));
            return format!("rolling back, because it failed{}", cause.unwrap_or_default());
        }
    };
    problem.map_or_else(|| text.clone(), |why| format!("{text} ({why})"))
}

#[derive(Deserialize)]
struct WatchQuery {
    number: Option<u64>,
}

fn from_query(input: Input) -> Result<Request, Failure> {
    let WatchQuery { number } = input.query()?;
    Ok(AwaitDeploy { name: input.segment()?, number }.into())
}
