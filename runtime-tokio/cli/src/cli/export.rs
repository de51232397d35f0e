//! `quorate export`: prints a store's readable contents in the format that `quorate import`
//! accepts.

use std::path::Path;

use super::output::Output;
use quorate_control::backup::half_restored;
use quorate_control::operations::keys::{Get, GetLong, List};
use quorate_control::operations::node::Status;
use quorate_control::protocol::{Blob, Code, Failure, ItemDoc, MAX_LINE_BYTES, Reply, ValueDoc};
use quorate_control::session::Session;
use quorate_core::reference::Reference;
use quorate_rows::{MAX_VALUE_BYTES, count_references};

/// Prints the store's keys and values. Fails afterwards if corruption made some of them unreadable,
/// a restore has not written them all, or a blob cannot be included.
pub(super) async fn run(data: &Path, prefix: Blob) -> Result<(), Failure> {
    let mut session = Session::open_soon(data, false).await?;
    let mut output = Output::new(true);
    let exported = match check_complete(&mut session).await {
        Ok(whole) => whole.and(print(&mut session, prefix, &mut output).await),
        Err(failure) => Err(failure),
    };
    let flushed = output.finish();
    let closed = session.close().await;
    exported.and(flushed).and(closed)
}

/// Prints the list. A restore may begin or end meanwhile, so its mark is read before and after.
async fn print(session: &mut Session, prefix: Blob, output: &mut Output) -> Result<(), Failure> {
    let before = check_not_restoring(session).await;
    session.ask(List { prefix, lines: true, ..List::default() }).await?;

    // A session answers one request at a time, so the blobs are read after the list.
    let mut blobs = Vec::new();
    let listed = loop {
        match session.next().await {
            Ok(Some(Reply::Lines(text))) => {
                if !output.bytes(&take_blobs(text, &mut blobs))? {
                    return before;
                }
            }
            Ok(Some(_)) => {}
            Ok(None) => break Ok(()),
            // The list of a damaged log fails at its end, and the intact blobs are still wanted.
            Err(failure) => break Err(failure),
        }
    };

    let included = print_blobs(session, blobs, output).await;
    before.and(listed).and(included)?;
    check_not_restoring(session).await
}

/// Moves the items that refer to a blob from `lines` to `blobs`, and returns the other lines.
fn take_blobs(lines: Vec<u8>, blobs: &mut Vec<(ItemDoc, Reference)>) -> Vec<u8> {
    if count_references(&lines) == 0 {
        return lines;
    }
    let mut others = Vec::with_capacity(lines.len());
    for line in lines.split_inclusive(|byte| *byte == b'\n') {
        match read_reference(line) {
            Some(blob) => blobs.push(blob),
            None => others.extend_from_slice(line),
        }
    }
    others
}

fn read_reference(line: &[u8]) -> Option<(ItemDoc, Reference)> {
    let item: ItemDoc = serde_json::from_slice(line).ok()?;
    let ValueDoc::Register(value) = &item.value else { return None };
    let reference = Reference::read(&value.0)?;
    Some((item, reference))
}

/// Prints each blob as an ordinary value. One that cannot be included is printed as its reference, and
/// makes the export fail.
async fn print_blobs(
    session: &mut Session,
    blobs: Vec<(ItemDoc, Reference)>,
    output: &mut Output,
) -> Result<(), Failure> {
    let mut first = None;
    let mut missing = 0_u64;
    for (item, reference) in blobs {
        let is_open = match line_with_blob(session, &item, &reference).await {
            Ok(line) => output.bytes(&line)?,
            Err(failure) if failure.is_unanswered() => return Err(failure),
            Err(failure) => {
                missing += 1;
                first = first.or(Some((item.key.clone(), failure)));
                output.print(item)?
            }
        };
        if !is_open {
            return Ok(());
        }
    }

    let Some((key, failure)) = first else { return Ok(()) };
    let message = format!(
        "the export is incomplete: it has only references to {missing} of the blobs. The first is \
         `{}`: {}",
        String::from_utf8_lossy(&key.0),
        failure.message
    );
    Err(Failure { message, ..failure })
}

/// Returns the line of `item` with the blob's data as its value, if `import` would accept that.
async fn line_with_blob(
    session: &mut Session,
    item: &ItemDoc,
    reference: &Reference,
) -> Result<Vec<u8>, Failure> {
    let too_large = || {
        Failure::refused(
            "it is too large for `import`. Use `quorate backup create`, or copy it with `get` and `put`",
        )
    };
    if reference.bytes > MAX_VALUE_BYTES as u64 {
        return Err(too_large());
    }

    let text = Blob(reference.text().into_bytes());
    session.ask(GetLong { reference: text, from: 0, to: None }).await?;
    let mut value = Vec::new();
    while let Some(reply) = session.next().await? {
        if let Reply::Piece(piece) = reply {
            value.extend_from_slice(&piece);
        }
    }
    if value.len() as u64 != reference.bytes {
        return Err(Failure::failed("the node sent only a part of it: see `quorate doctor`"));
    }

    let whole = ItemDoc { value: ValueDoc::Register(Blob(value)), ..item.clone() };
    let document =
        serde_json::to_value(whole).map_err(|error| Failure::failed(error.to_string()))?;
    let line = format!("{document}\n").into_bytes();
    if line.len() > MAX_LINE_BYTES { Err(too_large()) } else { Ok(line) }
}

async fn check_not_restoring(session: &mut Session) -> Result<(), Failure> {
    match session.call(Get { key: half_restored::KEY.as_bytes().into() }).await {
        Err(failure) if failure.code == Code::NotFound => Ok(()),
        Err(failure) => Err(failure),
        Ok(_) => {
            Err(Failure::refused(format!("the export is incomplete: {}", half_restored::CAUSE)))
        }
    }
}

/// Checks whether the whole store is readable. The inner error describes the missing part.
async fn check_complete(session: &mut Session) -> Result<Result<(), Failure>, Failure> {
    let status = session.call(Status { quick: true }).await?;
    let (damaged, waiting) = (status.corrupted, status.orphans.waiting);
    if damaged > 0 && (waiting > 0 || status.suspect) {
        let message = format!(
            "the export is incomplete: {damaged} records of the log are damaged, and \
             {waiting} intact entries depend on them; see `quorate doctor`"
        );
        return Ok(Err(Failure::storage(message)));
    }
    Ok(Ok(()))
}
