//! `quorate app exec`, and the output of jobs.

use std::io;

use quorate_app_host::instances::exec::{Execution, Output, PIECE_BYTES};
use quorate_core::apps::data::replicas::{MigrationSite, migration_site};
use quorate_core::apps::record::{App, State, View};
use quorate_core::apps::values::Name;
use quorate_core::machine::NodeId;

use super::restore::lock_timeout;
use super::{Apps, missing, node_names};
use crate::protocol::app::AppAnswer;
use crate::protocol::{Blob, Failure};

impl Apps<'_> {
    /// Starts a command beside a ready instance: the one on `requested`, or else preferably this node's.
    pub(super) async fn start_beside(
        &self,
        name: &Name,
        run: Vec<String>,
        requested: Option<NodeId>,
        has_terminal: bool,
    ) -> Result<(NodeId, Execution), Failure> {
        let is_starting = |view: &View| {
            let has =
                |state| view.live_reports(name).iter().any(|(_, report)| report.state == state);
            let runs = view.has_running_nodes() && view.app(name).is_some_and(App::runs);
            runs && ![State::Ready, State::Pausing, State::Failed].into_iter().any(has)
        };
        // A script may run this right after `app apply`.
        self.wait_while(is_starting).await?;
        let view = self.view().await?;
        let app = view.app(name).ok_or_else(|| missing(name))?;
        app.definition.check_command(&run).map_err(|why| Failure::usage(why.to_string()))?;
        if app.stopped {
            let message = format!("`{name}` is stopped: run `quorate app start {name}` first");
            return Err(Failure::refused(message));
        }
        let ready = view.live_reports(name).into_iter().filter(|(node, it)| {
            it.state == State::Ready && requested.is_none_or(|it| it == *node)
        });
        let Some(node) =
            ready.map(|(node, _)| node).min_by_key(|node| *node != self.handles.node.id())
        else {
            let there = if requested.is_some() { " on that node" } else { "" };
            let message = format!(
                "`{name}` has no ready instance{there} to run beside: see `quorate app status {name}`"
            );
            return Err(Failure::refused(message));
        };
        let node_name = node_names(self.handles).await?.node(node);
        let started = self.instances()?.exec_with(node, name, run, has_terminal).await;
        let execution = started.map_err(|why| {
            Failure::refused(format!("cannot run a command beside `{name}` on {node_name}: {why}"))
        })?;
        Ok((node, execution))
    }

    /// Runs a command, or else a shell, and sends its output. A stack runs it in one of its services.
    pub(super) async fn exec(
        &self,
        name: &Name,
        service: Option<&str>,
        mut run: Vec<String>,
        requested: Option<NodeId>,
        has_terminal: bool,
    ) -> Result<(), Failure> {
        if run.is_empty() {
            run = ["sh", "-i"].map(String::from).into();
        }
        if let Some(stack) =
            self.view().await?.app(name).and_then(|it| it.definition.stack.as_ref())
        {
            let service = stack
                .service(service)
                .map_err(|why| Failure::usage(format!("{why} with `--service`")))?;
            run.insert(0, service.clone());
        }
        let (node, execution) = self.start_beside(name, run, requested, has_terminal).await?;
        self.follow_execution(name, node, execution).await
    }

    /// Runs a command on the databases of a stopped application, and sends its output.
    pub(super) async fn migrate(&self, name: &Name, run: Vec<String>) -> Result<(), Failure> {
        self.check_not_restoring(name).await?;
        let view = self.view().await?;
        let app = view.app(name).ok_or_else(|| missing(name))?;
        app.definition.check_command(&run).map_err(|why| Failure::usage(why.to_string()))?;
        let me = self.handles.node.id();
        let names = node_names(self.handles).await?;
        let refusal = |why: &str| Failure::refused(format!("`{name}` was not migrated: {why}"));
        match migration_site(&view, app, me) {
            MigrationSite::Here => {}
            MigrationSite::On(node) => {
                let why = format!(
                    "run the command on {}, which has its latest commits",
                    names.node(node)
                );
                return Err(refusal(&why).with("node", node.to_string()));
            }
            MigrationSite::Running => {
                return Err(refusal(&format!("run `quorate app stop {name}` first")));
            }
            _ => return Err(refusal("no node that is up has a `database` of it in sync")),
        }
        let started =
            self.instances()?.migrate(app.definition.clone(), run, lock_timeout(&view, app)).await;
        self.follow_execution(name, me, started.map_err(|why| refusal(&why.to_string()))?).await
    }

    async fn follow_execution(
        &self,
        name: &Name,
        node: NodeId,
        mut execution: Execution,
    ) -> Result<(), Failure> {
        let node_name = node_names(self.handles).await?.node(node);
        self.send(AppAnswer::Executing { id: execution.id, node: node.to_string() }).await?;
        loop {
            let output = tokio::select! {
                output = execution.output.recv() => output,
                () = self.replies.closed() => return Ok(()),
            };
            match output {
                Some(Output::Stdout(bytes)) => {
                    self.send(AppAnswer::Output { bytes: Blob(bytes), stderr: false }).await?;
                }
                Some(Output::Stderr(bytes)) => {
                    self.send(AppAnswer::Output { bytes: Blob(bytes), stderr: true }).await?;
                }
                Some(Output::Exited(status)) => {
                    return self.send(AppAnswer::Exited { status }).await;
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

    pub(super) async fn feed(&self, id: u64, bytes: &[u8]) -> Result<(), Failure> {
        let closing = bytes.is_empty().then_some(bytes);
        for piece in bytes.chunks(PIECE_BYTES).chain(closing) {
            if !self.instances()?.feed(id, piece.to_vec()).await {
                return Err(Failure::not_found("that command is no longer running"));
            }
        }
        Ok(())
    }

    /// Sends a job's output from `requested`, or else from the node that has the latest.
    pub(super) async fn job_logs(
        &self,
        name: &Name,
        job: Name,
        lines: usize,
        requested: Option<NodeId>,
    ) -> Result<(), Failure> {
        let view = self.view().await?;
        view.app(name).ok_or_else(|| missing(name))?;
        let none = || {
            Failure::not_found(format!(
                "no node that is up has output of `{job}`: see `quorate app status {name}`"
            ))
        };
        let logs = self.handles.logs.as_ref().ok_or_else(none)?.of_job(job.clone());
        let node = match requested {
            Some(node) => node,
            None => logs
                .latest(name, view.nodes().into_iter().filter(|it| view.is_up(*it)))
                .await
                .ok_or_else(none)?,
        };
        match logs.said(node, name, lines).await {
            Ok(output) => self.send_lines(node, output, None).await,
            Err(error) if error.kind() == io::ErrorKind::NotFound => Err(none()),
            Err(error) => {
                Err(Failure::unreachable(format!("the output of `{job}` cannot be read: {error}")))
            }
        }
    }
}
