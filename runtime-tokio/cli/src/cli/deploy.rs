//! `quorate app apply`, which uploads the artifact first, and `app restore --before-release`.

use std::io::{self, BufWriter, Seek};
use std::path::Path;

use quorate_app_host::artifact::{is_occupied, link_above, pack};
use quorate_control::long::pieces_of;
use quorate_control::protocol::app::{AppAnswer, AppAsk};
use quorate_control::protocol::{Blob, Failure, Reply, Request, ValueDoc};
use quorate_control::session::Session;
use quorate_core::apps::artifact::{DIGEST_PREFIX, key_prefix};
use quorate_core::apps::definition::Definition;
use quorate_core::apps::words::Name;

use super::app::{self, wrap_request};
use super::ask::ask;
use super::output::{Output, note};
use super::text::utc;

pub(super) async fn run(data: &Path, path: &Path, output: &mut Output) -> Result<(), Failure> {
    let mut definition = app::definition(path)?;
    if let Some(artifact) = definition.artifact.as_ref().filter(|it| !it.starts_with(DIGEST_PREFIX))
    {
        let source = path.parent().unwrap_or(path).join(artifact);
        check_data_paths(&source, &definition)?;
        upload(data, &source, &mut definition).await?;
    }
    ask(data, wrap_request(AppAsk::Apply { definition: Box::new(definition) }), output).await
}

/// Checks that a program that opens its data by a relative path gets the replicated files.
fn check_data_paths(source: &Path, definition: &Definition) -> Result<(), Failure> {
    for path in definition.linked_paths().filter(|_| definition.dir.is_none() && source.is_dir()) {
        let link = link_above(source, path.as_ref())
            .map_err(|error| Failure::usage(format!("`artifact`: {error}")))?;
        // A link that is itself a replicated path gets the warning below.
        let is_data = |link: &Path| definition.linked_paths().any(|it| link == Path::new(it));
        if let Some(link) = link.filter(|it| !is_data(it)) {
            return Err(Failure::usage(format!(
                "`{path}` would not be replicated, because `{}` is a link that leads out of the \
                 artifact: leave the link out, or replicate its target by its absolute path",
                link.display()
            )));
        }
        if !is_occupied(&source.join(path)) {
            continue;
        }
        note(&format!(
            "warning: the artifact has its own `{path}`, which is not replicated, and which each \
             deploy replaces. Leave it out, or give the program ${{QUORATE_FILES_1}} or \
             ${{QUORATE_DATABASE_MAIN}}"
        ));
    }
    Ok(())
}

/// Stores the files at `source`, unless the store has them, and puts their digest into the definition.
async fn upload(data: &Path, source: &Path, definition: &mut Definition) -> Result<(), Failure> {
    let packed = || {
        let mut archive = tempfile::tempfile().map_err(|error| {
            let folder = std::env::temp_dir();
            io::Error::other(format!("cannot write to {}: {error}. Set TMPDIR", folder.display()))
        })?;
        let digest = pack(source, BufWriter::new(&archive))?;
        archive.rewind()?;
        io::Result::Ok((archive, digest))
    };
    let (archive, digest) =
        packed().map_err(|error| Failure::usage(format!("`artifact`: {error}")))?;
    definition.artifact = Some(format!("{DIGEST_PREFIX}{digest}"));
    let key = Blob(format!("{}{digest}", key_prefix(&definition.name)).into_bytes());
    let mut session = Session::open_soon(data, true).await?;
    if !is_stored(&mut session, key.clone()).await {
        session.put_long(key, &mut pieces_of(archive)).await?;
    }
    session.close().await
}

/// Reads the whole blob, since a deploy is how its only copy is repaired.
async fn is_stored(session: &mut Session, key: Blob) -> bool {
    let Ok(Some(Reply::Item(item))) = session.last_reply(Request::Get { key }).await else {
        return false;
    };
    let ValueDoc::Register(reference) = item.value else { return false };
    session.last_reply(Request::GetLong { reference, from: 0, to: None }).await.is_ok()
}

/// Returns when the application's latest release command began.
pub(super) async fn release_time(data: &Path, name: &Name) -> Result<u64, Failure> {
    let mut session = Session::open_soon(data, true).await?;
    let status =
        session.last_reply(wrap_request(AppAsk::Status { name: Some(name.clone()) })).await?;
    session.close().await?;
    match status {
        Some(Reply::App(AppAnswer::App(app))) if let Some(at_ms) = app.deployment.release_ms => {
            let Some(first_ms) = app.deployment.failed_release_ms else { return Ok(at_ms) };
            let message = format!(
                "an earlier release of `{name}` has failed or was rolled back. Use --at '{}' for the data from \
                 before the first attempt, or --at '{}' to keep that attempt's changes and the writes \
                 that followed it",
                utc(first_ms),
                utc(at_ms)
            );
            Err(Failure::refused(message))
        }
        _ => Err(Failure::not_found(format!("`{name}` has not run a `release` command: use --at"))),
    }
}
