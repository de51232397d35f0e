//! `quorate export`: prints a store's readable contents in the format that `quorate import`
//! accepts.

use std::path::Path;

use super::ask::show;
use super::output::{Output, note};
use quorate_control::backup::half_restored;
use quorate_control::protocol::{Blob, Code, Failure, Reply, Request};
use quorate_control::session::Session;

/// Prints the store's keys and values. Fails afterwards if corruption made some of them unreadable,
/// or a restore has not written them all.
pub(super) async fn run(data: &Path, prefix: Blob) -> Result<(), Failure> {
    let mut session = Session::open_soon(data, false).await?;
    let list =
        Request::List { prefix, from: None, to: None, limit: None, lines: true, plain: false };
    let whole = match check_complete(&mut session, true).await {
        // An older node does not support the quick status request and has closed the connection.
        Err(failure) if failure.code == Code::Usage => {
            session.reopen().await?;
            check_complete(&mut session, false).await
        }
        whole => whole,
    };
    let mut output = Output::for_export();
    let exported = match whole {
        Ok(whole) => whole.and(print(&mut session, list, &mut output).await),
        Err(failure) => Err(failure),
    };
    if let references @ 1.. = output.references() {
        note(&format!(
            "warning: this export refers to blobs ({references}) but does not contain them. It \
             can be imported only into a store that still has their data; `quorate backup create` \
             saves the data too"
        ));
    }
    let closed = session.close().await;
    exported.and(closed)
}

/// Prints the list. A restore may begin or end meanwhile, so its mark is read before and after.
async fn print(session: &mut Session, list: Request, output: &mut Output) -> Result<(), Failure> {
    let before = check_not_restoring(session).await;
    show(session, list, None, output).await?;
    before.and(check_not_restoring(session).await)
}

async fn check_not_restoring(session: &mut Session) -> Result<(), Failure> {
    match session.last_reply(Request::Get { key: half_restored::KEY.as_bytes().into() }).await {
        Err(failure) if failure.code == Code::NotFound => Ok(()),
        Err(failure) => Err(failure),
        Ok(_) => {
            Err(Failure::refused(format!("the export is incomplete: {}", half_restored::CAUSE)))
        }
    }
}

/// Checks whether the whole store is readable. The inner error describes the missing part.
async fn check_complete(
    session: &mut Session,
    quick: bool,
) -> Result<Result<(), Failure>, Failure> {
    let mut whole = Ok(());
    session.ask(Request::Status { quick }).await?;
    while let Some(reply) = session.next().await? {
        let Reply::Status(status) = reply else { continue };
        let (damaged, waiting) = (status.corrupted, status.orphans.waiting);
        if damaged > 0 && (waiting > 0 || status.suspect) {
            let message = format!(
                "the export is incomplete: {damaged} records of the log are damaged, and \
                 {waiting} intact entries depend on them; see `quorate doctor`"
            );
            whole = Err(Failure::storage(message));
        }
    }
    Ok(whole)
}
