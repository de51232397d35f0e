//! Fetches an application's output from any node, and optionally follows it.

use std::io;
use std::time::Duration;

use quorate_app_host::output::ProgramOutput;
use quorate_core::apps::values::Name;
use quorate_core::machine::NodeId;
use tokio::time::sleep;

use crate::app::{Apps, missing, node_names};
use crate::handles::Replies;
use crate::protocol::app::SaidDoc;
use crate::protocol::{Blob, Failure};

/// Number of log lines that a route returns by default, as `quorate app logs` does.
pub const DEFAULT_LINES: u64 = 200;
/// Interval between polls for new output while following a log.
const FOLLOW_INTERVAL: Duration = Duration::from_secs(1);
/// Number of lines fetched per poll while following a log. If all of them are new, the whole log is
/// fetched.
const MAX_FOLLOWED: usize = 5_000;
/// Maximum number of log lines in one reply.
const REPLY_LINES: usize = 5_000;
/// Maximum length of an unfinished line in a note, in bytes.
const MAX_QUOTED_BYTES: usize = 1_000;

/// An application's output.
pub(super) struct Log<'a> {
    pub(super) app: &'a Name,
    /// The name under which only a part of it is kept, such as that of one service.
    pub(super) part: Option<Name>,
}

/// The last lines of an application's log, and the node that they came from.
struct LogTail {
    node: NodeId,
    said: ProgramOutput,
    note: Option<String>,
}

/// The last line of a followed log, while it has no end. A prompt or a progress report may never get one.
#[derive(Default)]
struct Unfinished {
    line: ProgramOutput,
    is_noted: bool,
}

impl Unfinished {
    /// Returns a note that quotes the line, once it has stayed the same between two polls.
    fn note(&mut self, output: &ProgramOutput) -> Option<String> {
        let line = output.tail(1);
        if line != self.line {
            *self = Unfinished { line, is_noted: false };
            return None;
        }
        let is_open = line.text.last().is_some_and(|byte| *byte != b'\n');
        if !is_open || std::mem::replace(&mut self.is_noted, true) {
            return None;
        }
        let end = &line.text[line.text.len().saturating_sub(MAX_QUOTED_BYTES)..];
        let text = String::from_utf8_lossy(end).replace(char::is_control, " ");
        Some(format!("the last line has no end yet: {text}"))
    }
}

/// Sends the last `lines` lines of an application's log. With `follow`, keeps sending new lines
/// until the client disconnects.
pub(super) async fn send_log(
    apps: &Apps<'_>,
    log: &Log<'_>,
    lines: u64,
    requested: Option<NodeId>,
    follow: bool,
    replies: &Replies<SaidDoc>,
) -> Result<(), Failure> {
    let lines = usize::try_from(lines).unwrap_or(usize::MAX);
    if !follow {
        let LogTail { node, said, note } = fetch_log(apps, log, lines, requested).await?;
        return send_lines(replies, node, said, note).await;
    }
    // Fetch more lines than are shown: the extra lines identify the position in the log.
    let found = fetch_log(apps, log, lines.max(MAX_FOLLOWED), requested).await?;
    let (mut node, mut seen) = (found.node, found.said.whole());
    send_lines(replies, node, seen.tail(lines), found.note).await?;
    let mut unfinished = Unfinished::default();
    loop {
        tokio::select! {
            () = replies.closed() => return Ok(()),
            () = sleep(FOLLOW_INTERVAL) => {}
        }
        // The application's location may be unknown while it moves between nodes.
        let fetched = tokio::select! {
            fetched = fetch_log(apps, log, MAX_FOLLOWED, requested) => fetched,
            () = wait_until_lost(apps, node) => continue,
        };
        let Ok(now) = fetched else { continue };
        let (moved, last_ms) = (now.node != node, seen.times_ms.last().copied());
        let note = unfinished.note(&now.said);
        let Ok(all) = fetch_log_since(apps, log, now.node, now.said, last_ms).await else {
            continue;
        };
        if moved {
            // The new node's log may also contain lines from an earlier run.
            let news = last_ms.map_or_else(|| all.clone(), |last_ms| all.after(last_ms));
            if news.text.is_empty() && note.is_none() {
                continue;
            }
            send_final_lines(apps, replies, log, node, &seen).await?;
            send_lines(replies, now.node, news, now.note).await?;
        } else {
            send_new_lines(replies, node, &all, &seen).await?;
        }
        (node, seen) = (now.node, all.tail(MAX_FOLLOWED));
        if note.is_some() {
            send_lines(replies, node, ProgramOutput::default(), note).await?;
        }
    }
}

async fn is_down(apps: &Apps<'_>, node: NodeId) -> bool {
    apps.registry.heard().await.is_ok_and(|view| !view.is_up(node))
}

/// Returns if `node` goes down, so that a frozen node does not delay the next one's output.
async fn wait_until_lost(apps: &Apps<'_>, node: NodeId) {
    let was_down = is_down(apps, node).await;
    loop {
        sleep(FOLLOW_INTERVAL).await;
        if !was_down && is_down(apps, node).await {
            return;
        }
    }
}

/// Returns the complete lines of a node's log, reaching back to before `last_ms` if the node
/// still has them. `latest` holds the log's last lines.
async fn fetch_log_since(
    apps: &Apps<'_>,
    log: &Log<'_>,
    node: NodeId,
    latest: ProgramOutput,
    last_ms: Option<u64>,
) -> Result<ProgramOutput, Failure> {
    if latest.times_ms.len() < MAX_FOLLOWED || latest.times_ms.first().copied() < last_ms {
        return Ok(latest.whole());
    }
    Ok(fetch_log(apps, log, usize::MAX, Some(node)).await?.said.whole())
}

/// Sends the lines of `all` that follow `seen`, with a note if lines are missing in between.
async fn send_new_lines(
    replies: &Replies<SaidDoc>,
    node: NodeId,
    all: &ProgramOutput,
    seen: &ProgramOutput,
) -> Result<(), Failure> {
    let news = all.continuation(seen);
    if news.is_none() && all.fills_a_file() {
        let note =
            "lines may be missing here: the log was rotated faster than it could be followed";
        send_lines(replies, node, ProgramOutput::default(), Some(note.to_owned())).await?;
    }
    let news = news.unwrap_or_else(|| all.clone());
    if news.text.is_empty() { Ok(()) } else { send_lines(replies, node, news, None).await }
}

/// Sends the last lines from the node that the program has left.
async fn send_final_lines(
    apps: &Apps<'_>,
    replies: &Replies<SaidDoc>,
    log: &Log<'_>,
    node: NodeId,
    seen: &ProgramOutput,
) -> Result<(), Failure> {
    let fetched = match node != apps.handles.node.id() && is_down(apps, node).await {
        true => Err(Failure::unreachable("the previous node is unreachable")),
        false => fetch_log(apps, log, usize::MAX, Some(node)).await,
    };
    match fetched {
        Ok(found) => send_new_lines(replies, node, &found.said.whole(), seen).await,
        Err(failure) => {
            let note = format!("lines may be missing here: {failure}");
            send_lines(replies, node, ProgramOutput::default(), Some(note)).await
        }
    }
}

/// Fetches the last lines of an application's log. The node is, in order of preference: the
/// requested node, this node if the application runs here, a node where it runs, or the node
/// with its most recent output.
async fn fetch_log(
    apps: &Apps<'_>,
    log: &Log<'_>,
    lines: usize,
    requested: Option<NodeId>,
) -> Result<LogTail, Failure> {
    let me = apps.handles.node.id();
    let Some(logs) = &apps.handles.logs else {
        return Err(Failure::refused("applications belong to the main store"));
    };
    let name = log.app;
    let logs = log.part.clone().map_or_else(|| logs.clone(), |part| logs.of_job(part));
    // Use a local read, so that this node's own logs are available without a quorum.
    let view = apps.registry.heard().await.unwrap_or_default();
    let names = node_names(apps.handles).await?;
    let at_work = view.reports(name).filter(|(_, report)| report.is_at_work());
    let runs: Vec<NodeId> = at_work.map(|(node, _)| node).collect();
    let here = Some(me).filter(|me| runs.contains(me));
    let node = match requested.or(here).or(runs.first().copied()) {
        Some(node) => node,
        None => {
            let up = view.nodes().into_iter().filter(|node| view.is_up(*node));
            logs.latest(name, up.chain([me])).await.unwrap_or(me)
        }
    };
    let node_name = names.node(node);
    let error = match logs.said(node, name, lines).await {
        Ok(output) => {
            let note = (node != me).then(|| format!("output from {node_name}"));
            return Ok(LogTail { node, said: output, note });
        }
        Err(error) => error,
    };
    if error.kind() == io::ErrorKind::NotFound {
        if view.app(name).is_none() {
            apps.view().await?.app(name).ok_or_else(|| missing(name))?;
        }
        let node_name = match node == me {
            true if requested.is_none() => "this node, or on another that is reachable",
            true => "this node",
            false => &node_name,
        };
        let message =
            format!("`{name}` has never run on {node_name}: see `quorate app status {name}`");
        return Err(Failure::not_found(message));
    }
    if node == me {
        let message = format!("the log of `{name}` cannot be read: {error}");
        return Err(Failure::storage(message));
    }
    if requested.is_none()
        && let Ok(output) = logs.said(me, name, lines).await
    {
        let note = format!(
            "this is earlier output from this node; the application has since run on {node_name}, \
             whose log cannot be fetched ({error})"
        );
        return Ok(LogTail { node: me, said: output, note: Some(note) });
    }
    let message = format!(
        "the log of `{name}` cannot be fetched from {node_name} ({error}): run `quorate app logs {name}` on that node"
    );
    Err(Failure::unreachable(message))
}

/// Sends the output of a program on `node`, in several replies if it is long.
pub(crate) async fn send_lines(
    replies: &Replies<SaidDoc>,
    node: NodeId,
    output: ProgramOutput,
    note: Option<String>,
) -> Result<(), Failure> {
    let mut parts = output.parts(REPLY_LINES);
    let last = parts.pop().unwrap_or_default();
    let parts = parts.into_iter().map(|part| (part, None)).chain([(last, note)]);
    for (ProgramOutput { text, times_ms }, note) in parts {
        let node = node.to_string();
        replies.send(SaidDoc { text: Blob(text), times_ms, node, note }).await?;
    }
    Ok(())
}
