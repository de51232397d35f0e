//! Secrets in a backup. A restore creates new nodes, which could not decrypt the registry's records. So an
//! encrypted backup has the values. Any other has only the keys of artifacts, without which no program could
//! be restored.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorate_app_host::secrets::artifacts::{Artifact, ArtifactStore, EncryptedCopy};
use quorate_app_host::secrets::{Known, PREFIX, Secrets, key};
use quorate_core::apps::definition::Definition;
use quorate_core::apps::program::secrets::SecretName;
use quorate_core::apps::values::Name;
use quorate_runtime_tokio::host::{secret, wall};
use quorate_runtime_tokio::node::cluster::{Item, Read, WriteOptions};
use quorate_secrets::{Sealed, Value};

use super::support::{cluster_failure, refused};
use super::wanted::Wanted;
use crate::artifacts::{artifact_failure, open_key};
use crate::handles::NodeHandles;
use crate::protocol::Failure;

/// The prefix of a value's key in a backup. Earlier versions drop it with the other records of nodes, so
/// they do not write the value to their journal.
pub(super) const SAVED: &str = ".quorate/node/saved-secret/";

/// What a backup lacks.
#[derive(Debug, Default)]
pub(super) struct Omitted {
    /// Whether it lacks secrets of applications because it is not encrypted.
    pub(super) has_secrets: bool,
    /// The same for those that a new cluster can do without, such as certificates.
    pub(super) has_others: bool,
    /// The secrets that this node cannot decrypt. Certificates do not count, since they are ordered again.
    pub(super) unreadable: Vec<String>,
    /// The applications that have an artifact whose key no running node provides.
    pub(super) artifacts: BTreeSet<Name>,
}

/// Replaces the registry's records of secrets with what the backup has of them.
pub(super) async fn save(
    handles: &NodeHandles,
    items: &mut Vec<Item>,
    is_encrypted: bool,
) -> Omitted {
    let mut omitted = Omitted::default();
    let records: Vec<Item> =
        items.extract_if(.., |item| item.key.starts_with(PREFIX.as_bytes())).collect();
    for item in records {
        let mut known = Known::default();
        known.take(&item.key, Some(&item.value));
        let Some((name, sealed)) = known.all().next() else { continue };
        if let Some(copy) = EncryptedCopy::of_secret(name) {
            match open_key(handles, name, sealed).await {
                Some(value) => items.push(saved(name, &value, item)),
                None => _ = omitted.artifacts.insert(copy.artifact.app),
            }
            continue;
        }

        let is_needed = name.parse::<SecretName>().is_ok();
        match is_encrypted.then(|| sealed.open(name, &handles.node.identity())) {
            Some(Some(value)) => items.push(saved(name, &value, item)),
            Some(None) => omitted.unreadable.extend(is_needed.then(|| name.to_owned())),
            None if is_needed => omitted.has_secrets = true,
            None => omitted.has_others = true,
        }
    }
    omitted
}

/// Returns a backup's record of a secret, with the revisions of `item`.
fn saved(name: &str, value: &Value, item: Item) -> Item {
    let value = Bytes::copy_from_slice(value.expose());
    Item { key: format!("{SAVED}{name}").into(), value, ..item }
}

/// Returns a snapshot's records of an application's secrets, with the revisions of `item`. Unless an
/// encrypted snapshot is `wanted` with the program, that is only the key of its artifact.
pub(super) async fn of_app(
    handles: &NodeHandles,
    definition: &Definition,
    item: &Item,
    wanted: Option<&Wanted>,
) -> Result<Vec<Item>, Failure> {
    let mut all = Vec::from_iter(save_artifact_key(handles, definition, item).await?);
    if wanted.is_some_and(|it| it.is_encrypted) {
        for (name, value) in open_of_app(handles, definition).await? {
            all.extend(value.map(|value| saved(name.as_str(), &value, item.clone())));
        }
    }
    Ok(all)
}

/// Describes the secrets that [`of_app`] leaves out.
pub(super) async fn gaps_of_app(
    handles: &NodeHandles,
    definition: &Definition,
    wanted: &Wanted,
) -> Result<Vec<String>, Failure> {
    let all = open_of_app(handles, definition).await?;
    if !wanted.is_encrypted {
        let what = if definition.stack.is_some() { "its project" } else { "its secrets" };
        let gap = format!("{what}, because it is not encrypted: use `quorate backup enable`");
        return Ok(if all.is_empty() { Vec::new() } else { vec![gap] });
    }
    let unreadable = all.iter().filter(|(_, value)| value.is_none());
    Ok(unreadable.map(|(name, _)| format!("the secret {name}: this node cannot read it")).collect())
}

/// Returns the secrets of `definition` that are set, with their values if this node can read them.
async fn open_of_app(
    handles: &NodeHandles,
    definition: &Definition,
) -> Result<BTreeMap<SecretName, Option<Value>>, Failure> {
    let mut all = BTreeMap::new();
    for name in definition.all_secrets().cloned().collect::<BTreeSet<_>>() {
        let found = handles.node.cluster().get(key(name.as_str()), Read::Local).await;
        if let (_, Some(item)) = found.map_err(|error| cluster_failure(handles, &error))? {
            let sealed = Sealed::decode(&item.value);
            let value = sealed.and_then(|it| it.open(name.as_str(), &handles.node.identity()));
            all.insert(name, value);
        }
    }
    Ok(all)
}

/// Sets the secrets of `definition` that the cluster lacks to their `saved` values. One that it has
/// stays, since another application may use it. Returns advice about those that differ.
pub(super) async fn restore_of_app(
    handles: &NodeHandles,
    definition: &Definition,
    saved: &[Item],
) -> Result<Vec<String>, Failure> {
    let failed = |error| cluster_failure(handles, &error);
    let secrets = Secrets::new(&handles.node);
    let known = secrets.load(Read::Linearizable).await.map_err(failed)?;
    let current = open_of_app(handles, definition).await?;

    let mut todo = Vec::new();
    for name in definition.all_secrets().cloned().collect::<BTreeSet<_>>() {
        let saved_key = format!("{SAVED}{name}");
        let Some(item) = saved.iter().find(|item| item.key == saved_key) else { continue };
        match current.get(&name) {
            Some(Some(value)) if value.expose() != item.value => todo.push(format!(
                "the secret {name} differs from the one in the backup, and was kept: check that \
                 `{}` works with it",
                definition.name
            )),
            Some(_) => {}
            None => {
                let value = Value::from(item.value.to_vec());
                let sealed = secrets.seal(name.as_str(), &value, &known).await;
                let sealed = sealed.map_err(|error| refused(error.to_string()))?;
                let if_absent = WriteOptions { previous: Some(0), ..WriteOptions::default() };
                let cluster = handles.node.cluster();
                cluster
                    .put(key(name.as_str()), sealed.encode(), if_absent)
                    .await
                    .map_err(failed)?;
            }
        }
    }
    Ok(todo)
}

/// Returns a snapshot's record of the key of an application's artifact, with the revisions of `item`. The
/// store, and so the artifact, may outlive the registry.
async fn save_artifact_key(
    handles: &NodeHandles,
    definition: &Definition,
    item: &Item,
) -> Result<Option<Item>, Failure> {
    let Some(artifact) = Artifact::of(definition) else { return Ok(None) };
    let found = ArtifactStore::new(&handles.node).find(&artifact, Read::Local).await;
    let found = found.map_err(|error| artifact_failure(handles, error))?;
    let Some((name, sealed)) = found.and_then(|it| it.key) else { return Ok(None) };
    let value = open_key(handles, &name, &sealed).await;
    Ok(value.map(|value| saved(&name, &value, item.clone())))
}

/// Returns whether the cluster has `artifact`. If only its key is lost, that is taken from the backup's `secrets`.
pub(super) async fn recover_artifact(
    handles: &NodeHandles,
    artifact: &Artifact,
    secrets: &[Item],
) -> Result<bool, Failure> {
    let store = ArtifactStore::new(&handles.node);
    let failed = |error| artifact_failure(handles, error);
    let stored = store.find(artifact, Read::Linearizable).await.map_err(failed)?;
    let is_readable = match stored.map(|it| it.key) {
        // Every node that could read the key may be gone.
        Some(Some((name, sealed))) => open_key(handles, &name, &sealed).await.is_some(),
        Some(None) => true,
        None => false,
    };
    if is_readable {
        return Ok(true);
    }

    for item in secrets {
        let copy = EncryptedCopy::of_secret(&String::from_utf8_lossy(&item.key[SAVED.len()..]));
        let Some(copy) = copy.filter(|it| it.artifact == *artifact) else { continue };
        if store.recover(&copy, &Value::from(item.value.to_vec())).await.map_err(failed)? {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Encrypts a saved value for this node, which shares it with the others as they join.
pub(super) fn restore(handles: &NodeHandles, item: Item) -> Result<Item, Failure> {
    let name = String::from_utf8_lossy(&item.key[SAVED.len()..]).into_owned();
    let sealed = Sealed::new(
        &name,
        &item.value.to_vec().into(),
        secret(),
        &handles.node.identity(),
        wall().0,
    );
    let sealed = sealed.ok_or_else(|| {
        refused("this node's key cannot encrypt the backup's secrets: use another node")
    })?;
    Ok(Item { key: key(&name).into(), value: sealed.encode().into(), ..item })
}
