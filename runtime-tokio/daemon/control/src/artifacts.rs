//! Stores and reads artifacts for commands and backups.

use quorate_app_host::registry::Registry;
use quorate_app_host::secrets::SecretError;
use quorate_app_host::secrets::artifacts::{
    Artifact, ArtifactError, ArtifactStore, Reader, Writer,
};
use quorate_core::apps::program::artifact::ENCRYPTION;
use quorate_runtime_tokio::node::cluster::Read;
use quorate_secrets::{Sealed, Value};

use crate::failures::node_failure;
use crate::handles::{NodeHandles, Replies};
use crate::protocol::{Failure, Nothing};
use crate::refusals;

pub(crate) fn artifact_failure(handles: &NodeHandles, error: ArtifactError) -> Failure {
    match error {
        ArtifactError::Store(error) => node_failure(*error),
        ArtifactError::Key(SecretError::Registry(error)) => {
            refusals::failure(handles.node.id(), "the artifact", None, &error)
        }
        other => Failure::refused(other.to_string()),
    }
}

/// Begins an upload, unless a node could not run the encrypted artifact.
pub(crate) async fn upload(handles: &NodeHandles, artifact: Artifact) -> Result<Writer, Failure> {
    let failed = |error| artifact_failure(handles, error);
    let view = Registry::new(handles.node.cluster()).view().await;
    let older = view.map_err(|error| failed(error.into()))?.lacking(ENCRYPTION).next();
    if let Some(node) = older {
        return Err(Failure::refused(format!(
            "`{}` was not changed, because a new `artifact` is encrypted, which needs this version on \
             every node, but {} runs an older one: upgrade it, or remove it from the cluster",
            artifact.app,
            node.short()
        )));
    }
    ArtifactStore::new(&handles.node).upload(artifact).await.map_err(failed)
}

/// Sends the plain archive in pieces. It is authentic only if this succeeds.
pub(crate) async fn read(
    handles: &NodeHandles,
    artifact: &Artifact,
    replies: &Replies<Nothing>,
) -> Result<(), Failure> {
    let failed = |error| artifact_failure(handles, error);
    let mut reader = open(handles, artifact, Read::Linearizable).await?;
    while let Some(piece) = reader.next().await.map_err(failed)? {
        replies.send_piece(piece).await?;
    }
    Ok(())
}

/// Begins to read the plain archive.
pub(crate) async fn open(
    handles: &NodeHandles,
    artifact: &Artifact,
    read: Read,
) -> Result<Reader, Failure> {
    let found = ArtifactStore::new(&handles.node).find(artifact, read).await;
    let stored = found.map_err(|error| artifact_failure(handles, error))?;
    let stored = stored.ok_or_else(|| Failure::not_found("the store has no such artifact"))?;
    let key = match &stored.key {
        Some((name, sealed)) => {
            let key = open_key(handles, name, sealed).await;
            Some(key.ok_or_else(|| Failure::refused("no running node can decrypt the artifact"))?)
        }
        None => None,
    };
    Ok(stored.read(key))
}

/// Returns the value of the secret `name`, which is an artifact's key. A node that keeps no secrets borrows it.
pub(crate) async fn open_key(handles: &NodeHandles, name: &str, sealed: &Sealed) -> Option<Value> {
    let own = sealed.open(name, &handles.node.identity());
    if own.is_some() {
        return own;
    }
    handles.instances.as_ref()?.borrow_artifact_key(name, sealed).await
}
