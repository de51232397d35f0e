//! The audit log in a backup.

use quorate_backup::Contents;

use super::support::{Source, at, blocking, failure, send_bytes};
use crate::audit::files::{Files, parse};
use crate::handles::{NodeHandles, Replies};
use crate::lines;
use crate::protocol::Failure;
use crate::protocol::audit::AuditQuery;
use crate::protocol::backup::{ExportReply, NoteDoc, PartEndDoc, PartStartDoc};

pub(super) async fn export(
    handles: &NodeHandles,
    replies: &Replies<ExportReply>,
) -> Result<(), Failure> {
    let files = Files::of(&handles.data);
    replies.send(PartStartDoc { label: "the audit log".into(), bytes: None }).await?;
    for day in files.sizes().unwrap_or_default().into_keys() {
        let files = files.clone();
        let read = blocking(move || {
            let (records, mut text) = (files.select(day, &AuditQuery::default())?, Vec::new());
            records.iter().try_for_each(|record| lines::append(&mut text, record)).map(|()| text)
        });
        match read.await {
            Ok(text) => send_bytes(replies, text.into()).await?,
            Err(error) => {
                let text = format!("a day of the audit log is left out: {error}");
                replies.send(NoteDoc { text }).await?;
            }
        }
    }
    replies.send(PartEndDoc { contents: Contents::Audit, keys: 0 }).await
}

/// Adds the backup's records to this node's. Repeating that only stores duplicates, which no query
/// returns.
pub(super) async fn restore(handles: &NodeHandles, source: &Source<'_>) -> Result<(), Failure> {
    for part in source.manifest.parts.iter().filter(|part| part.contents == Contents::Audit) {
        let (mut reader, mut text) = (source.repository.read(part), Vec::new());
        while let Some(chunk) = reader.next().await.map_err(failure)? {
            text.extend_from_slice(&chunk);
            let whole = text.iter().rposition(|byte| *byte == b'\n').map_or(0, |at| at + 1);
            let (files, records) =
                (Files::of(&handles.data), Vec::from_iter(parse(&text[..whole])));
            text.drain(..whole);
            blocking(move || files.append(&records)).await.map_err(at(&handles.data))?;
        }
    }
    Ok(())
}
