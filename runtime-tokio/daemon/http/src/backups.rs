//! Backups over HTTP: download one, restore one, and run the schedule. The body is a single-file backup.

use std::io::{self, Write};
use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::body::{Body, Bytes};
use axum::http::{HeaderMap, header};
use axum::response::{IntoResponse, Response};
use futures_util::StreamExt;
use futures_util::stream::unfold;
use quorate_backup::{Passphrase, Writer};
use quorate_control::backup::save::{Saver, defect};
use quorate_control::backup::{failure, stage, upload};
use quorate_control::declaration::Request;
use quorate_control::execute::execute;
use quorate_control::handles::REPLY_QUEUE;
use quorate_control::operations::backup::{
    CreateSnapshot, ExportAll, ExportDatabase, Key, KeyDoc, Record, Restore, Run,
};
use quorate_control::protocol::backup::{
    CreatedDoc, PartEndDoc, PartStartDoc, RestoreOptions, RestoreScope,
};
use quorate_control::protocol::{Failure, Reply};
use quorate_core::apps::values::Name;
use quorate_runtime_tokio::task;
use serde::Deserialize;
use tokio::sync::mpsc;
use tokio::task::spawn_blocking;
use tokio::time::timeout;
use tokio_util::task::AbortOnDropHandle;
use tracing::{Instrument, warn};

use super::extract::{QueryParams, Segment};
use super::problem::Problem;
use super::{ApiState, documents};

/// The header with a backup's passphrase.
pub(super) const PASSPHRASE: &str = "Quorate-Passphrase";
/// Maximum number of download pieces queued for the client.
const WAITING_PIECES: usize = 8;
/// Maximum time an upload may make no progress.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);

/// Runs the scheduled backup now.
pub(super) async fn run(state: ApiState) -> Result<Response, Problem> {
    answer(&state, Run.into()).await
}

/// Returns the reply to a request. A backup that it has created must be complete.
async fn answer(state: &ApiState, request: Request) -> Result<Response, Problem> {
    let replies = state.run_request(request).await?;
    if let Some(created) = replies.last().and_then(Reply::get::<CreatedDoc>)
        && let Some(defect) = defect(created)
    {
        return Err(Failure::failed(defect).into());
    }
    Ok(Json(documents(&replies).pop()).into_response())
}

struct BodyWriter(mpsc::Sender<io::Result<Bytes>>);

impl Write for BodyWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let sent = self.0.blocking_send(Ok(Bytes::copy_from_slice(bytes)));
        sent.map(|()| bytes.len()).map_err(|_| io::ErrorKind::BrokenPipe.into())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn given_passphrase(headers: &HeaderMap) -> Result<Option<Passphrase>, Failure> {
    headers.get(PASSPHRASE).map(|it| Passphrase::new(it.as_bytes())).transpose().map_err(failure)
}

async fn recovery_key(state: &ApiState) -> Result<Option<Passphrase>, Problem> {
    let replies = state.run_request(Key { location: String::new() }.into()).await?;
    let key = replies.last().and_then(Reply::get::<KeyDoc>).and_then(|it| it.passphrase.as_ref());
    Ok(key.map(|it| Passphrase::new(&it.0)).transpose().map_err(failure)?)
}

/// Streams an encrypted backup. If the backup fails or is incomplete, the transfer is aborted so that the
/// client reports an error.
pub(super) async fn download(state: ApiState, headers: HeaderMap) -> Result<Response, Problem> {
    let passphrase = match given_passphrase(&headers)? {
        Some(given) => given,
        None => recovery_key(&state).await?.ok_or_else(|| {
            Failure::refused(format!(
                "a backup is encrypted, and this cluster has no recovery key: run `quorate backup \
                 enable LOCATION` once, or send a passphrase in the header `{PASSPHRASE}`"
            ))
        })?,
    };

    let (sender, mut replies) = mpsc::channel(REPLY_QUEUE);
    let request = ExportAll { is_encrypted: true, known: Vec::new() }.into();
    let export = execute(Arc::clone(&state.handles), request, sender);
    let export = AbortOnDropHandle::new(task::spawn(export.in_current_span()));
    let (body, pieces) = mpsc::channel(WAITING_PIECES);
    let output = Box::new(BodyWriter(body.clone()));
    let mut saver = Saver::new(Writer::stream("the response", output, Some(passphrase)));
    match replies.recv().await {
        Some(Reply::Failure(failure)) => return Err(failure.into()),
        first => saver.take(first.unwrap_or(Reply::End)).await?,
    }
    let save = async move {
        let _export = export;
        loop {
            match replies.recv().await {
                Some(Reply::End) => break,
                Some(Reply::Failure(failure)) => return Err(failure),
                reply => saver.take(reply.unwrap_or(Reply::End)).await?,
            }
        }
        let created = saver.finish(false, None).await?;
        if let Some(defect) = defect(&created) {
            return Err(Failure::failed(defect));
        }
        state.run_request(Record((&created).into()).into()).await
    };
    let task = AbortOnDropHandle::new(task::spawn(async move {
        if let Err(failure) = save.await {
            warn!(%failure, "a backup download failed");
            let _ = body.send(Err(io::Error::other(failure.message))).await;
        }
    }));
    let stream = unfold((pieces, task), |(mut pieces, task)| async move {
        Some((pieces.recv().await?, (pieces, task)))
    });
    let headers = [
        (header::CONTENT_TYPE, "application/octet-stream"),
        (header::CONTENT_DISPOSITION, "attachment; filename=\"quorate.backup\""),
    ];
    Ok((headers, Body::from_stream(stream)).into_response())
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct RestoreQuery {
    store: Option<String>,
    into: Option<String>,
    app: Option<String>,
    overwrite: bool,
    stopped: bool,
    allow_incomplete: bool,
}

/// Restores the backup in the request body.
pub(super) async fn restore(
    state: ApiState,
    QueryParams(query): QueryParams<RestoreQuery>,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, Problem> {
    let RestoreQuery { store, into, app, overwrite, stopped, allow_incomplete } = query;
    let scope = match (store, app, into) {
        (None, None, None) => RestoreScope::All,
        (Some(name), None, into) => {
            RestoreScope::Store { into: into.unwrap_or_else(|| name.clone()), name }
        }
        (None, Some(name), None) => RestoreScope::App { name },
        _ => {
            return Err(Problem::usage("specify either `app`, or `store` with an optional `into`"));
        }
    };
    let (mut staged, mut pieces) =
        (stage::create_file(&state.handles.data)?, body.into_data_stream());
    let _held = stage::hold(&state.handles, &staged)?;
    let cut_short = || Problem::usage("the request body is incomplete");
    while let Some(piece) = timeout(STALL_TIMEOUT, pieces.next()).await.map_err(|_| cut_short())? {
        let piece = piece.map_err(|_| cut_short())?;
        let written = spawn_blocking(move || staged.write_all(&piece).map(|()| staged)).await;
        let written = written.map_err(io::Error::other).and_then(|written| written);
        staged = written.map_err(|error| Failure::storage(error.to_string()))?;
    }

    let passphrase = match given_passphrase(&headers)? {
        None if upload::is_encrypted(staged.as_file()).await? => {
            Some(recovery_key(&state).await?.ok_or_else(|| {
                Failure::refused(format!(
                    "the backup is encrypted: send its recovery key or passphrase in the header `{PASSPHRASE}`"
                ))
            })?)
        }
        given => given,
    };
    let plain = match passphrase {
        Some(passphrase) => {
            Some(upload::decrypt(&state.handles, staged.as_file(), passphrase).await?)
        }
        None => None,
    };
    let file = stage::name_of(plain.as_ref().map_or(&staged, |(file, _held)| file));
    let options = RestoreOptions { scope, overwrite, stopped, allow_incomplete, min_revision: 0 };
    let request = Restore { file, options };
    let replies = state.run_request(request.into()).await?;
    Ok(Json(documents(&replies[replies.len().saturating_sub(1)..]).pop()).into_response())
}

pub(super) async fn snapshot(
    state: ApiState,
    Segment(app): Segment<Name>,
) -> Result<Response, Problem> {
    answer(&state, CreateSnapshot { app }.into()).await
}

#[derive(Debug, Deserialize)]
pub(super) struct ExportQuery {
    database: Option<Name>,
    id: Option<String>,
}

/// Streams a database. If its source fails or it is corrupt, the transfer is aborted.
pub(super) async fn export(
    state: ApiState,
    Segment(app): Segment<Name>,
    QueryParams(ExportQuery { database, id }): QueryParams<ExportQuery>,
) -> Result<Response, Problem> {
    let (sender, mut replies) = mpsc::channel(REPLY_QUEUE);
    let request = ExportDatabase { app, database, id }.into();
    let export = execute(Arc::clone(&state.handles), request, sender).in_current_span();
    let task = AbortOnDropHandle::new(task::spawn(export));
    let first = loop {
        match replies.recv().await {
            Some(Reply::Failure(failure)) => return Err(failure.into()),
            Some(reply) if reply.get::<PartStartDoc>().is_some() => {}
            first => break first,
        }
    };
    let stream = unfold((first, replies, task), |(first, mut replies, task)| async move {
        let piece = match if first.is_some() { first } else { replies.recv().await } {
            Some(Reply::Piece(piece)) => Ok(piece),
            Some(reply) if reply.get::<PartEndDoc>().is_some() => Ok(Bytes::new()),
            Some(Reply::End) => return None,
            _ => Err(io::Error::other("the export has failed")),
        };
        Some((piece, (None, replies, task)))
    });
    Ok(([(header::CONTENT_TYPE, "application/octet-stream")], Body::from_stream(stream))
        .into_response())
}
