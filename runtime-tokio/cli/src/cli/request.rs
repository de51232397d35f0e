//! Sends one request to the node and prints its replies. Most commands need nothing more.

use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use tokio::time::timeout;

use super::consent::consent;
use super::health;
use super::output::{Output, note, stdout_closed};
use super::text::{has_id, show_names};
use quorate_control::protocol::cluster::ClusterRequest;
use quorate_control::protocol::{CheckDoc, Code, Failure, NameRequest, Reply, Request};
use quorate_control::session::Session;

/// Extra time to wait for a reply after the request's own deadline.
pub(super) const REPLY_GRACE: Duration = Duration::from_secs(1);

/// Sends a request and prints the replies.
pub(super) async fn ask(data: &Path, request: Request, output: &mut Output) -> Result<(), Failure> {
    let is_doctor = matches!(request, Request::Doctor { .. });
    let is_status = matches!(request, Request::Status { .. }) && !output.is_json();
    if (is_doctor || is_status)
        && let Ok(Some(mismatch)) = timeout(REPLY_GRACE, version_mismatch(data)).await
    {
        if is_doctor {
            output.reply(&Reply::Check(CheckDoc::warn("version", mismatch)))?;
        } else {
            note(&mismatch);
        }
    }
    let result = exchange(data, request, output).await;
    // A node that hangs cannot give its own verdict.
    match result.as_ref().err().filter(|failure| failure.is_unanswered()) {
        Some(failure) if is_doctor => {
            output.reply(&Reply::Check(CheckDoc::fail("node", &failure.message)))?;
        }
        Some(failure) if is_status => output.raw(health::unanswered(failure).as_bytes())?,
        _ => {}
    }
    result
}

/// Returns a warning if the running node has another version than this command. If the node cannot
/// answer, the command's own request reports that.
async fn version_mismatch(data: &Path) -> Option<String> {
    let own = env!("CARGO_PKG_VERSION");
    let mut session = Session::open(data, true).await.ok()?;
    match session.last_reply(Request::Status { quick: true }).await.ok()?? {
        Reply::Status(status) if status.version != own => Some(format!(
            "the node runs version {}, but this command is {own}: after an upgrade, restart the node",
            status.version
        )),
        _ => None,
    }
}

async fn exchange(data: &Path, mut request: Request, output: &mut Output) -> Result<(), Failure> {
    let must_run = request.properties().needs_running_node;
    // A suspended or overloaded node would miss the deadline, so enforce it here too. The limit
    // applies to each page of a list separately.
    let limit = match &request {
        Request::Cluster { ask, .. }
            if matches!(
                **ask,
                ClusterRequest::Watch { .. } | ClusterRequest::WatchRange { .. }
            ) =>
        {
            None
        }
        Request::Cluster { timeout_ms, .. } => {
            Some(Duration::from_millis(*timeout_ms) + REPLY_GRACE)
        }
        _ => None,
    };
    let opened = Session::open_soon(data, must_run).await;
    if let (Err(failure), Request::Doctor { .. }) = (&opened, &request)
        && failure.code == Code::Storage
    {
        // Monitoring reads the checks, and no other can run without the log.
        output.reply(&Reply::Check(CheckDoc::fail("disk", &failure.message)))?;
    }
    let mut session = opened?;
    let names = !output.is_json() && shows_ids(&request);
    if names {
        load_aliases(&mut session).await?;
    }
    let result = match consent(&mut session, &mut request).await {
        Ok(()) => show(&mut session, request, limit, output).await,
        Err(failure) => Err(failure),
    };
    if let Err(why) = &result
        && !(names || output.is_json())
        && why.code != Code::Unreachable
        && has_id(&why.message)
    {
        // Best effort: the error is reported even if the aliases cannot be loaded.
        let _ = load_aliases(&mut session).await;
    }
    let closed = session.close().await;
    result.and(closed)
}

/// Returns whether the replies to `request` contain ids of nodes or maintainers.
fn shows_ids(request: &Request) -> bool {
    match request {
        Request::Status { .. }
        | Request::Peers
        | Request::History { .. }
        | Request::Heads { .. }
        | Request::Sync { .. }
        | Request::Remove { .. }
        | Request::Store { .. }
        | Request::Mirror { .. }
        | Request::Key { .. }
        | Request::App { .. }
        | Request::Service { .. }
        | Request::Zone { .. }
        | Request::Rollout { .. } => true,
        Request::Cluster { ask, .. } => {
            matches!(**ask, ClusterRequest::Status | ClusterRequest::Name { .. })
        }
        _ => false,
    }
}

/// Loads the node's aliases so that they are printed next to ids. Only an unreachable node is an error,
/// since ids can be printed without them.
pub(super) async fn load_aliases(session: &mut Session) -> Result<(), Failure> {
    session.ask(Request::Names { ask: NameRequest::List }).await?;
    let mut names = Vec::new();
    loop {
        match session.next().await {
            Ok(Some(Reply::Name { who, name })) => names.push((who, name)),
            Ok(Some(_)) => {}
            Ok(None) => break,
            Err(failure) if failure.code == Code::Unreachable => return Err(failure),
            Err(_) => return Ok(()),
        }
    }
    show_names(names.into_iter());
    Ok(())
}

/// Sends a request and prints the replies. `limit`, if set, is the timeout for sending and for each
/// reply.
pub(super) async fn show(
    session: &mut Session,
    mut request: Request,
    limit: Option<Duration>,
    output: &mut Output,
) -> Result<(), Failure> {
    if let Request::List { plain, .. } = &mut request {
        *plain = !output.is_json();
    }
    output.begin(&request);
    let sent = within(limit, session.ask(request)).await;
    sent.map_err(|late| session.explained(late))?;
    let mut unread = std::pin::pin!(stdout_closed());
    loop {
        let reply = tokio::select! {
            biased;
            reply = within(limit, session.next()) => reply,
            // Exit when stdout is closed. Otherwise only the next write would detect that, and the
            // next change may be days away.
            () = &mut unread, if output.streams() => return Ok(()),
        };
        let reply = reply.map_err(|late| session.explained(late))?;
        let Some(reply) = reply else { return output.end() };
        if !output.reply(&reply)? {
            return Ok(());
        }
    }
}

async fn within<T>(
    limit: Option<Duration>,
    work: impl Future<Output = Result<T, Failure>>,
) -> Result<T, Failure> {
    match limit {
        Some(limit) => timeout(limit, work).await.unwrap_or_else(|_| Err(no_reply())),
        None => work.await,
    }
}

/// Returns the failure for a running node that does not reply in time.
pub(super) fn no_reply() -> Failure {
    let message = "the running node did not answer in time: is it stopped, or overloaded?";
    Failure::unreachable(message).unanswered()
}

/// Returns the exit code of a command that has none of its own.
pub(super) fn success((): ()) -> ExitCode {
    ExitCode::SUCCESS
}
