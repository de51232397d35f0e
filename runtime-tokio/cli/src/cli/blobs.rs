//! `quorate put KEY -` and `quorate get KEY`, which stream values of any size (blobs).

use std::io::{Cursor, Read};
use std::path::Path;
use std::time::Duration;

use quorate_control::blob_stream::pieces_of;
use quorate_control::declaration::{Operation, Request};
use quorate_control::operations::keys::{Get, GetLong, Put};
use quorate_control::operations::registry;
use quorate_control::protocol::cluster::ReadDoc;
use quorate_control::protocol::{Blob, Code, Failure, ItemDoc, Reply, ValueDoc};
use quorate_control::session::Session;
use quorate_core::entry::MAX_BODY_BYTES;
use quorate_core::reference::Reference;
use quorate_platform::sys;
use tokio::time::timeout;

use super::output::Output;
use super::request::{ask, show};

/// Timeout for checking whether a key that `get` did not find is in the registry.
const REGISTRY_HINT_TIMEOUT: Duration = Duration::from_millis(50);

/// An inclusive byte range of a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ByteRange {
    first: u64,
    last: Option<u64>,
}

impl ByteRange {
    /// Returns the exclusive end of the range, or `None` if the range is open-ended.
    fn end(&self) -> Option<u64> {
        self.last.map(|last| last.saturating_add(1))
    }
}

/// Parses a byte range in the syntax of HTTP's `Range` header.
pub(super) fn part(text: &str) -> Result<ByteRange, Failure> {
    let wrong =
        || Failure::usage("expected a byte range such as 0-99, or 100- for the rest of the value");
    let (first, last) = text.split_once('-').ok_or_else(wrong)?;
    let first = first.parse().map_err(|_| wrong())?;
    let last = match last {
        "" => None,
        last => Some(last.parse().map_err(|_| wrong())?),
    };
    if last.is_some_and(|last| last < first) {
        Err(Failure::usage("the range ends before it begins"))
    } else {
        Ok(ByteRange { first, last })
    }
}

/// Stores standard input under `key`, as a blob if it is too large for an entry.
pub(super) async fn put(data: &Path, key: Blob, output: &mut Output) -> Result<(), Failure> {
    let mut start = Vec::new();
    let read = sys::stdin().take(MAX_BODY_BYTES as u64 + 1).read_to_end(&mut start);
    read.map_err(|error| Failure::failed(format!("standard input: {error}")))?;
    if start.len() <= MAX_BODY_BYTES {
        return ask(data, Put { key, value: Blob(start) }, output).await;
    }
    let mut session = Session::open_soon(data, false).await?;
    let mut pieces = pieces_of(Cursor::new(start).chain(sys::stdin()));
    let put = session.put_long(key, &mut pieces).await;
    let result = match put {
        Ok(written) => output.print(written).and_then(|_| output.end()),
        Err(failure) => Err(failure.of_a_change()),
    };
    let closed = session.close().await;
    result.and(closed)
}

/// Prints the value of `key`, or a byte range of it.
pub(super) async fn get(
    data: &Path,
    key: Blob,
    part: Option<ByteRange>,
    output: &mut Output,
) -> Result<(), Failure> {
    let mut session = Session::open_soon(data, false).await?;
    let result = print(&mut session, key, part, output).await;
    let closed = session.close().await;
    result.and(closed)
}

async fn print(
    session: &mut Session,
    key: Blob,
    part: Option<ByteRange>,
    output: &mut Output,
) -> Result<(), Failure> {
    let get = Get { key: key.clone() };
    output.begin(get.output());
    let mut item = match session.call(get).await {
        Ok(item) => item,
        Err(mut failure) => {
            if failure.code == Code::NotFound && is_in_registry(session, key).await {
                failure.message += "; the cluster's registry has this key: use `quorate reg get`";
            }
            return Err(failure);
        }
    };

    let (from, to) = part.map_or((0, None), |part| (part.first, part.end()));
    let reference = match &item.value {
        ValueDoc::Register(value) => Reference::read(&value.0).map(|it| (value.clone(), it.bytes)),
        _ => None,
    };
    if let Some((reference, bytes)) = reference.filter(|_| !output.is_json()) {
        check_range_start(from, bytes)?;
        return show(session, GetLong { reference, from, to }.into(), None, output).await;
    }

    if part.is_some() {
        apply_range(&mut item, from, to)?;
    }
    output.print(item)?;
    output.end()
}

/// Returns whether the running node's replica of the registry has `key`.
///
/// Best effort: the read is local, so it needs no quorum, and any error or timeout counts as
/// `false`. After a timeout the session may have an unread reply, so the caller must only close it.
async fn is_in_registry(session: &mut Session, key: Blob) -> bool {
    if !matches!(session, Session::Remote(_)) {
        return false;
    }

    let get = registry::Get { key, read: ReadDoc::Local };
    let lookup = async {
        session.ask(Request::within(REGISTRY_HINT_TIMEOUT, get)).await.ok()?;
        session.next().await.ok()?
    };
    let reply = timeout(REGISTRY_HINT_TIMEOUT, lookup).await;
    matches!(reply, Ok(Some(Reply::Document(_))))
}

/// Reduces the item's value to the byte range `from..to`.
fn apply_range(item: &mut ItemDoc, from: u64, to: Option<u64>) -> Result<(), Failure> {
    let ValueDoc::Register(Blob(value)) = &mut item.value else {
        return Err(Failure::usage("--range does not apply to a counter or a set"));
    };
    check_range_start(from, value.len() as u64)?;
    let clamp = |at: u64| usize::try_from(at).unwrap_or(usize::MAX).min(value.len());
    let (from, to) = (clamp(from), to.map_or(value.len(), clamp));
    *value = value[from..to].to_vec();
    Ok(())
}

/// Checks that a range starts inside the value. It may extend past the end.
fn check_range_start(from: u64, bytes: u64) -> Result<(), Failure> {
    if from == 0 || from < bytes {
        return Ok(());
    }
    let message = format!(
        "the range starts at byte {from} (counted from 0), but the value has only {bytes} bytes"
    );
    Err(Failure::usage(message))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn byte_ranges_use_http_syntax() {
        assert_eq!(part("0-99").unwrap(), ByteRange { first: 0, last: Some(99) });
        assert_eq!(part("100-").unwrap().end(), None);
        assert_eq!(part("5-5").unwrap().end(), Some(6));
        for wrong in ["", "5", "-5", "5-4", "a-b", "0-99-", "1-99999999999999999999"] {
            assert!(part(wrong).is_err(), "{wrong}");
        }
    }
}
