//! What an application needs besides its definition and its data: its artifact, images and secrets.
//! With them, it can be restored alone into a cluster that has never had it.

use std::time::Duration;

use quorate_app_host::secrets::artifacts::{Artifact, Reader};
use quorate_backup::Contents;
use quorate_core::apps::definition::Definition;
use quorate_core::apps::image::pinned_id;
use quorate_core::apps::program::artifact::ENCRYPTION;
use quorate_core::apps::record::View;
use quorate_runtime_tokio::node::cluster::{Item, Read};

use super::support::{Source, failure, send_bytes};
use super::wanted::{Scope, Wanted};
use super::{images, secrets};
use crate::artifacts::{self, artifact_failure};
use crate::failures::node_failure;
use crate::handles::{NodeHandles, Replies};
use crate::protocol::backup::{
    AppsDoc, ExportReply, MissingDoc, NoteDoc, PartEndDoc, PartStartDoc, ReusedDoc,
};
use crate::protocol::{Code, Failure};

/// Maximum time that an export waits for the store to bring an artifact that was just deployed.
const SYNC_TIMEOUT: Duration = Duration::from_secs(5);

/// Exports the programs of all applications, for a backup of the cluster.
pub(super) async fn export_all(
    handles: &NodeHandles,
    view: &View,
    wanted: &Wanted,
    replies: &Replies<ExportReply>,
) -> Result<(), Failure> {
    let own = view.apps().filter(|(_, app)| app.zone.as_ref().is_none_or(|zone| zone.owns()));
    let definitions: Vec<&Definition> = own.map(|(_, app)| &app.definition).collect();
    if wanted.scope == Scope::WithoutPrograms {
        let what =
            "the built images, which this command is too old to store: upgrade it".to_owned();
        let has_built =
            definitions.iter().flat_map(|it| it.images()).any(|it| pinned_id(it).is_some());
        return if has_built { replies.send(MissingDoc { what }).await } else { Ok(()) };
    }

    let names = definitions.iter().map(|it| it.name.to_string()).collect();
    replies.send(AppsDoc { names }).await?;
    let mut gaps = images::export(handles, view, &definitions, wanted, replies).await?;
    // The store has them too, but a single application is restored without its store.
    if wanted.is_encrypted {
        for definition in definitions {
            gaps.extend(export_artifact(handles, definition, wanted, replies).await?);
        }
    }

    for what in gaps {
        replies.send(MissingDoc { what }).await?;
    }
    Ok(())
}

/// Exports one application's program, for its snapshot. What is lacking is only noted, since an
/// incomplete snapshot gets no increments, and a program can be deployed again but data cannot.
pub(super) async fn export(
    handles: &NodeHandles,
    view: &View,
    definition: &Definition,
    wanted: &Wanted,
    replies: &Replies<ExportReply>,
) -> Result<(), Failure> {
    let mut gaps = secrets::gaps_of_app(handles, definition, wanted).await?;
    let has_program =
        definition.artifact_digest().is_some() || definition.images().next().is_some();
    // A node of 0.3.0 could not continue these snapshots after a failover.
    if has_program && view.lacking(ENCRYPTION).next().is_some() {
        gaps.push("its program, until every node is upgraded".to_owned());
    } else if wanted.is_encrypted || definition.stack.is_none() {
        // A stack cannot run without its project, which is a secret, and its files may hold others.
        gaps.extend(images::export(handles, view, &[definition], wanted, replies).await?);
        gaps.extend(export_artifact(handles, definition, wanted, replies).await?);
    }

    for what in gaps {
        replies.send(NoteDoc { text: format!("the snapshot lacks {what}") }).await?;
    }
    Ok(())
}

/// Sends the plain artifact, whose versions can share chunks. Returns a description if it cannot.
async fn export_artifact(
    handles: &NodeHandles,
    definition: &Definition,
    wanted: &Wanted,
    replies: &Replies<ExportReply>,
) -> Result<Option<String>, Failure> {
    let Some(artifact) = Artifact::of(definition) else { return Ok(None) };
    let app = artifact.app.to_string();
    let label = format!("the artifact of `{app}`");
    let contents = Contents::Artifact { app, digest: artifact.digest.clone() };
    if wanted.knows(&contents) {
        return replies.send(ReusedDoc { contents }).await.map(|()| None);
    }

    replies.send(PartStartDoc { label: label.clone(), bytes: None }).await?;
    let mut reader = match open(handles, &artifact).await {
        Ok(reader) => reader,
        Err(why) => return Ok(Some(format!("{label}: {why}"))),
    };
    loop {
        match reader.next().await {
            Ok(Some(piece)) => send_bytes(replies, piece).await?,
            Ok(None) => return replies.send(PartEndDoc { contents, keys: 0 }).await.map(|()| None),
            Err(why) => return Ok(Some(format!("{label}: {why}"))),
        }
    }
}

async fn open(handles: &NodeHandles, artifact: &Artifact) -> Result<Reader, Failure> {
    match artifacts::open(handles, artifact, Read::Local).await {
        Err(why) if why.code == Code::NotFound => {
            handles.node.sync(None, SYNC_TIMEOUT).await.map_err(node_failure)?;
            artifacts::open(handles, artifact, Read::Local).await
        }
        opened => opened,
    }
}

/// Gives the cluster the artifact and those of the `saved` secrets that `definition` needs, unless
/// it has them. Returns what is left to do.
pub(super) async fn restore(
    handles: &NodeHandles,
    source: &Source<'_>,
    definition: &Definition,
    saved: &[Item],
) -> Result<Vec<String>, Failure> {
    let todo = secrets::restore_of_app(handles, definition, saved).await?;
    let Some(artifact) = Artifact::of(definition) else { return Ok(todo) };
    let contents =
        Contents::Artifact { app: artifact.app.to_string(), digest: artifact.digest.clone() };
    let Some(part) = source.manifest.parts.iter().find(|it| it.contents == contents) else {
        return Ok(todo);
    };
    if secrets::recover_artifact(handles, &artifact, saved).await? {
        return Ok(todo);
    }

    let failed = |error| artifact_failure(handles, error);
    let label = format!("restoring the artifact of `{}`", artifact.app);
    let mut writer = artifacts::upload(handles, artifact).await?;
    let mut reader = source.repository.read(part);
    let mut done = 0;
    while let Some(chunk) = reader.next().await.map_err(failure)? {
        done += chunk.len() as u64;
        writer.write(&chunk).await.map_err(failed)?;
        source.progress(&label, done, part.bytes).await?;
    }
    writer.finish().await.map_err(failed)?;
    Ok(todo)
}
