//! Sends one request to the node and prints its replies. Most commands need nothing more.

use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use futures_util::future::LocalBoxFuture;
use quorate_control::declaration::{Client, Request};
use quorate_control::operations::mesh::load_aliases;
use quorate_control::protocol::{Code, Failure, Family};
use quorate_control::session::{REPLY_GRACE, Session, no_reply};
use tokio::time::timeout;

use super::consent::consent;
use super::output::{Output, OutputKind, stdout_closed};
use super::text::has_id;

/// Returns what the commands of operations use to reach the node of `data`.
pub(super) fn client<'a>(data: &'a Path, out: &'a mut Output) -> Client<'a> {
    Client::new(data, out, |data, request, out| Box::pin(exchange(data, request, out)))
}

/// Sends a request, after any confirmation, and prints the replies.
pub(super) fn ask<'a>(
    data: &'a Path,
    request: impl Into<Request>,
    out: &'a mut Output,
) -> LocalBoxFuture<'a, Result<(), Failure>> {
    Box::pin(exchange(data, request.into(), out))
}

async fn exchange(data: &Path, mut request: Request, output: &mut Output) -> Result<(), Failure> {
    // A suspended or overloaded node would miss the deadline, so enforce it here too. The limit
    // applies to each page of a list separately.
    let has_deadline =
        request.family() == Family::Cluster && request.output() != OutputKind::Stream;
    let limit = has_deadline.then(|| request.timeout() + REPLY_GRACE);

    let mut session = Session::open_soon(data, request.properties().needs_running_node).await?;
    let names = !output.is_json() && request.properties().shows_ids;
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

/// Sends a request and prints the replies. `limit`, if set, is the timeout for sending and for each
/// reply.
pub(super) async fn show(
    session: &mut Session,
    request: Request,
    limit: Option<Duration>,
    output: &mut Output,
) -> Result<(), Failure> {
    output.begin(request.output());
    let sent = within(limit, session.ask(request.clone())).await;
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
        if !request.print(reply, output)? {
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

/// Returns the exit code of a command that has none of its own.
pub(super) fn success((): ()) -> ExitCode {
    ExitCode::SUCCESS
}
