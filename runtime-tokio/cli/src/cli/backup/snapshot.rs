//! `quorate app snapshot`.

use std::io::{Seek, Write};
use std::path::Path;

use quorate_control::protocol::backup::{BackupAnswer, BackupRequest};
use quorate_control::protocol::{Failure, Reply};
use serde_json::json;

use super::{ask, report};
use crate::cli::app::SnapshotCommand;
use crate::cli::output::Output;
use crate::cli::own_files;
use crate::cli::text::size;

pub(in crate::cli) async fn run(
    data: &Path,
    command: SnapshotCommand,
    output: &mut Output,
) -> Result<(), Failure> {
    let request = match command {
        SnapshotCommand::Create { name } => BackupRequest::CreateSnapshot { app: name },
        SnapshotCommand::List { name } => BackupRequest::ListSnapshots { app: name },
        SnapshotCommand::Export { name, file, database, id } => {
            return export(
                data,
                BackupRequest::ExportDatabase { app: name, database, id },
                &file,
                output,
            )
            .await;
        }
    };
    match ask(data, request).await?.next().await? {
        Some(Reply::Backup(BackupAnswer::Created(created))) => report(*created, output),
        Some(reply) => output.reply(&reply).and_then(|_| output.end()),
        None => Err(Failure::failed("the node sent no reply")),
    }
}

async fn export(
    data: &Path,
    request: BackupRequest,
    path: &Path,
    output: &mut Output,
) -> Result<(), Failure> {
    own_files::refuse(path)?;
    let shown = path.display().to_string();
    // SQLite would apply a leftover WAL to the new file.
    if let Some(taken) = ["", "-wal", "-journal"]
        .iter()
        .map(|end| format!("{shown}{end}"))
        .find(|it| Path::new(it).exists())
    {
        return Err(Failure::refused(format!("{taken} already exists: choose another file name")));
    }
    let failed = |error| Failure::storage(format!("cannot write {shown}: {error}"));
    let mut file =
        tempfile::NamedTempFile::new_in(path.parent().unwrap_or(path)).map_err(failed)?;
    let (mut session, mut defect) = (ask(data, request).await?, None);
    while let Some(reply) = session.next().await? {
        match reply {
            Reply::Piece { piece, .. } => file.write_all(&piece).map_err(failed)?,
            // The node starts over with another replica.
            Reply::Backup(BackupAnswer::PartStart { .. }) => {
                file.rewind().and_then(|()| file.as_file().set_len(0)).map_err(failed)?;
            }
            Reply::Backup(BackupAnswer::Missing { what }) => defect = Some(what),
            _ => {}
        }
    }
    let bytes = file.as_file().sync_all().and_then(|()| file.stream_position()).map_err(failed)?;
    file.persist_noclobber(path).map_err(|error| failed(error.error))?;
    if let Some(what) = defect {
        return Err(Failure::storage(format!("{shown} was written, but is not {what}")));
    }
    let line = match output.is_json() {
        true => json!({ "file": shown, "bytes": bytes }).to_string(),
        false => format!("wrote {shown} ({})", size(bytes)),
    };
    output.raw(format!("{line}\n").as_bytes())
}
