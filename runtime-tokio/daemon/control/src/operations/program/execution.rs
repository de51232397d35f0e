//! Starts a command beside a program, and sends its output.

use std::io::{self, Write};

use quorate_app_host::instances::exec::{self, Execution};
use quorate_core::apps::record::{App, State, View};
use quorate_core::apps::values::Name;
use quorate_core::machine::NodeId;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::app::{Apps, missing, node_names};
use crate::client::output::{Output, Show};
use crate::handles::Replies;
use crate::protocol::properties::{Properties, change};
use crate::protocol::{Blob, Document, Failure, Tags, one_of};

/// Returns the properties of a request to run the command `run` beside `name`.
pub(super) fn properties(name: &Name, run: &[String]) -> Properties<'static> {
    // Its arguments may contain a password, and so may a mistyped first word.
    let is_path = |it: char| it.is_alphanumeric() || "/._-+".contains(it);
    let program = run.first().map_or("sh", String::as_str);
    let program = if program.chars().all(is_path) { program } else { "[redacted]" };
    change().audited("run command beside", &format!("{name} {program}"))
}

/// Starts a command beside a ready instance: the one on `requested`, or else preferably this node's.
pub(super) async fn start_beside(
    apps: &Apps<'_>,
    name: &Name,
    run: Vec<String>,
    requested: Option<NodeId>,
    has_terminal: bool,
) -> Result<(NodeId, Execution), Failure> {
    let is_starting = |view: &View| {
        let has = |state| view.live_reports(name).iter().any(|(_, report)| report.state == state);
        let runs = view.has_running_nodes() && view.app(name).is_some_and(App::runs);
        runs && ![State::Ready, State::Pausing, State::Failed].into_iter().any(has)
    };
    // A script may run this right after `app apply`.
    apps.wait_while(is_starting).await?;
    let view = apps.view().await?;
    let app = view.app(name).ok_or_else(|| missing(name))?;
    app.definition.check_command(&run).map_err(|why| Failure::usage(why.to_string()))?;
    if app.stopped {
        let message = format!("`{name}` is stopped: run `quorate app start {name}` first");
        return Err(Failure::refused(message));
    }
    let ready = view
        .live_reports(name)
        .into_iter()
        .filter(|(node, it)| it.state == State::Ready && requested.is_none_or(|it| it == *node));
    let Some(node) = ready.map(|(node, _)| node).min_by_key(|node| *node != apps.handles.node.id())
    else {
        let there = if requested.is_some() { " on that node" } else { "" };
        let message = format!(
            "`{name}` has no ready instance{there} to run beside: see `quorate app status {name}`"
        );
        return Err(Failure::refused(message));
    };
    let node_name = node_names(apps.handles).await?.node(node);
    let started = apps.instances()?.exec_with(node, name, run, has_terminal).await;
    let execution = started.map_err(|why| {
        Failure::refused(format!("cannot run a command beside `{name}` on {node_name}: {why}"))
    })?;
    Ok((node, execution))
}

/// Runs a command, or else a shell, and sends its output. A stack runs it in one of its services.
pub(super) async fn run_beside(
    apps: &Apps<'_>,
    name: &Name,
    service: Option<&str>,
    mut run: Vec<String>,
    requested: Option<NodeId>,
    has_terminal: bool,
    replies: &Replies<ExecReply>,
) -> Result<(), Failure> {
    if run.is_empty() {
        run = ["sh", "-i"].map(String::from).into();
    }
    if let Some(stack) = apps.view().await?.app(name).and_then(|it| it.definition.stack.as_ref()) {
        let service = stack
            .service(service)
            .map_err(|why| Failure::usage(format!("{why} with `--service`")))?;
        run.insert(0, service.clone());
    }
    let (node, execution) = start_beside(apps, name, run, requested, has_terminal).await?;
    follow_execution(apps, name, node, execution, replies).await
}

pub(super) async fn follow_execution(
    apps: &Apps<'_>,
    name: &Name,
    node: NodeId,
    mut execution: Execution,
    replies: &Replies<ExecReply>,
) -> Result<(), Failure> {
    let node_name = node_names(apps.handles).await?.node(node);
    replies.send(ExecutingDoc { id: execution.id, node: node.to_string() }).await?;
    loop {
        let output = tokio::select! {
            output = execution.output.recv() => output,
            () = replies.closed() => return Ok(()),
        };
        match output {
            Some(exec::Output::Stdout(bytes)) => {
                replies.send(OutputDoc { bytes: Blob(bytes), stderr: false }).await?;
            }
            Some(exec::Output::Stderr(bytes)) => {
                replies.send(OutputDoc { bytes: Blob(bytes), stderr: true }).await?;
            }
            Some(exec::Output::Exited(status)) => {
                return replies.send(ExitedDoc { status }).await;
            }
            _ => {
                let message = format!(
                    "the command was interrupted, because `{name}` has stopped on {node_name} or that node is lost"
                );
                return Err(Failure::unreachable(message));
            }
        }
    }
}

one_of! {
    /// The course of a command.
    pub enum ExecReply {
        Executing(ExecutingDoc),
        Output(OutputDoc),
        Exited(ExitedDoc),
    }
}

/// A command has started beside the program on `node`.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "StartedCommand")]
pub struct ExecutingDoc {
    pub id: u64,
    pub node: String,
}

impl Document for ExecutingDoc {
    const TAGS: Tags<'static> = Tags::answer("app", "executing");
}

impl Show for ExecutingDoc {
    fn show(&self, _: &mut Output) -> io::Result<()> {
        Ok(())
    }
}

/// A piece of that command's output.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "CommandOutput")]
pub struct OutputDoc {
    pub bytes: Blob,
    pub stderr: bool,
}

impl Document for OutputDoc {
    const TAGS: Tags<'static> = Tags::answer("app", "output");
    const IS_VERBATIM: bool = true;
}

impl Show for OutputDoc {
    fn show(&self, out: &mut Output) -> io::Result<()> {
        out.write_all(&self.bytes.0)
    }
}

/// That command's exit status, as a shell reports it.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "ExitedCommand")]
pub struct ExitedDoc {
    pub status: i32,
}

impl Document for ExitedDoc {
    const TAGS: Tags<'static> = Tags::answer("app", "exited");
}

impl Show for ExitedDoc {
    fn show(&self, _: &mut Output) -> io::Result<()> {
        Ok(())
    }
}
