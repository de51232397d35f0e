//! `quorate app snapshot export`, which writes a local file.

use std::io::{Seek, Write};
use std::path::{Path, PathBuf};

use clap::Subcommand;
use quorate_control::operations::backup::ExportDatabase;
use quorate_control::protocol::backup::{ExportReply, MissingDoc};
use quorate_control::protocol::{Failure, Reply};
use quorate_core::apps::values::Name;
use serde_json::json;

use super::ask;
use crate::cli::output::Output;
use crate::cli::own_files;
use crate::cli::text::size;

#[derive(Clone, Debug, Subcommand)]
pub(in crate::cli) enum SnapshotCommand {
    /// Write a consistent copy of a database to a new SQLite file, or its volumes to an archive
    #[command(display_order = 100)]
    Export {
        /// The application's name
        name: Name,
        /// The file to create
        file: PathBuf,
        /// The database to export, if the application has several
        #[arg(long, value_name = "NAME")]
        database: Option<Name>,
        /// The snapshot, by its id or number [default: the current state]
        #[arg(long)]
        id: Option<String>,
    },
}

pub(in crate::cli) async fn run(
    data: &Path,
    command: SnapshotCommand,
    output: &mut Output,
) -> Result<(), Failure> {
    let SnapshotCommand::Export { name, file, database, id } = command;
    export(data, ExportDatabase { app: name, database, id }, &file, output).await
}

async fn export(
    data: &Path,
    request: ExportDatabase,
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
            Reply::Piece(piece) => file.write_all(&piece).map_err(failed)?,
            reply => match reply.take() {
                // The node starts over with another replica.
                Some(ExportReply::PartStart(_)) => {
                    file.rewind().and_then(|()| file.as_file().set_len(0)).map_err(failed)?;
                }
                Some(ExportReply::Missing(MissingDoc { what })) => defect = Some(what),
                _ => {}
            },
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
