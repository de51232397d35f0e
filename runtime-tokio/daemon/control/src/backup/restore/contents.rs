//! Writes a backup's stores, keys and secrets into a running cluster. Every step can be repeated.

use quorate_app_host::registry::Registry;
use quorate_app_host::secrets::{Secrets, key as secret_key};
use quorate_core::apps::program::secrets::SecretName;
use quorate_core::procedures::secrets::{BACKUPS, WEBHOOKS};
use quorate_core::registry::kv::Command;
use quorate_etcd_admin::Record;
use quorate_etcd_admin::incomplete::{Incomplete, Mark};
use quorate_etcd_admin::users::Users;
use quorate_runtime_tokio::node::cluster::{
    ClusterError, Error, Item, Read, Refusal, WriteOptions,
};
use quorate_runtime_tokio::node::stores::FIRST;
use quorate_secrets::Value;

use super::nodes::Nodes;
use super::stores::SavedStore;
use crate::backup::registry::{SavedRegistry, set_limits};
use crate::backup::secrets::SAVED;
use crate::backup::support::{Source, cluster_failure, refused};
use crate::backup::{audit, store};
use crate::dns;
use crate::handles::NodeHandles;
use crate::protocol::Failure;
use crate::token::is_reserved;

/// The prefix of the keys that list the stores which are complete.
const FILLED: &str = ".quorate/restored/store/";
/// Maximum size of the keys that one log entry imports, unless it has only one.
const BATCH_BYTES: usize = 1 << 20;
/// What a key adds to that size beyond its name and value.
const KEY_BYTES: usize = 64;

/// Returns what is left to do. A cluster that stays `is_stopped` tells no webhooks.
pub(super) async fn write(
    handles: &NodeHandles,
    source: &Source<'_>,
    saved: &SavedRegistry,
    is_stopped: bool,
) -> Result<Vec<String>, Failure> {
    store::begin(source, FIRST, &store::open(handles, FIRST, None).await?).await?;
    audit::restore(handles, source).await?;
    let mut nodes = Nodes::read(handles, source).await?;
    let mut todo = stores(handles, source, &mut nodes).await?;

    nodes.take_cards(&saved.view);
    let registry = Registry::new(handles.node.cluster());
    for (node, card) in nodes.inherited_cards() {
        let changed = registry.change_card(node.0, |own| own.labels.extend(card.labels)).await;
        changed.map_err(|error| cluster_failure(handles, &error))?;
    }
    nodes.forget_plain();
    nodes.write(handles, &mut todo).await?;

    set_limits(handles, saved.quota).await?;
    todo.extend(own_records(handles, saved).await?);
    users_keys(handles, source, &saved.items).await?;
    todo.extend(secrets(handles, &saved.secrets, is_stopped).await?);
    Ok(todo)
}

async fn stores(
    handles: &NodeHandles,
    source: &Source<'_>,
    nodes: &mut Nodes,
) -> Result<Vec<String>, Failure> {
    let mut todo = Vec::new();
    for saved in SavedStore::all(source, nodes) {
        todo.extend(saved.advice(handles).await?);
        let key = format!("{FILLED}{}", saved.saved_name);
        let filled = handles.node.cluster().get(key.clone(), Read::Linearizable).await;
        if filled.map_err(|error| cluster_failure(handles, &error))?.1.is_none() {
            saved.write(handles, source).await?;
            add(handles, key, Vec::new()).await?;
        }
    }
    Ok(todo)
}

/// Writes a key unless it exists.
async fn add(handles: &NodeHandles, key: String, value: Vec<u8>) -> Result<(), Failure> {
    let if_absent = WriteOptions { previous: Some(0), ..WriteOptions::default() };
    match handles.node.cluster().put(key, value, if_absent).await {
        Ok(_) | Err(ClusterError::Refused(Error::Refused(Refusal::StaleRevision { .. }))) => Ok(()),
        Err(error) => Err(cluster_failure(handles, &error)),
    }
}

/// Writes those of Quorate's own keys that guard the users'. The others describe the lost nodes.
async fn own_records(
    handles: &NodeHandles,
    saved: &SavedRegistry,
) -> Result<Option<String>, Failure> {
    if let Some(users) = saved.value(Users::KEY) {
        add(handles, Users::KEY.to_owned(), users.to_vec()).await?;
    }
    if saved.incomplete.is_none() {
        return Ok(None);
    }
    add(handles, Mark::KEY.to_owned(), Mark::Restored.encode()).await?;
    Ok(Some(Incomplete::Marked(Mark::Restored).to_string()))
}

/// Writes the users' keys with their revisions and versions.
async fn users_keys(
    handles: &NodeHandles,
    source: &Source<'_>,
    saved: &[Item],
) -> Result<(), Failure> {
    let all: Vec<&Item> = saved.iter().filter(|item| !is_reserved(&item.key)).collect();
    let mut done = 0;
    while done < all.len() {
        let mut bytes = 0;
        let fitting = all[done..].iter().take_while(|item| {
            bytes += KEY_BYTES + item.key.len() + item.value.len();
            bytes <= BATCH_BYTES
        });
        let count = fitting.count().max(1);
        let items = all[done..done + count].iter().copied().cloned().collect();

        let import = Command::Import { items, deleted: Vec::new() };
        let imported = handles.node.cluster().execute(import).await;
        imported.map_err(|why| refused(format!("the registry's keys were not restored: {why}")))?;
        done += count;
        source.progress("restoring the registry", 0, 0).await?;
    }
    Ok(())
}

/// Adds the secrets that the cluster lacks.
async fn secrets(
    handles: &NodeHandles,
    saved: &[Item],
    is_stopped: bool,
) -> Result<Vec<String>, Failure> {
    let secrets = Secrets::new(&handles.node);
    let known = secrets.load(Read::Linearizable).await;
    let known = known.map_err(|error| cluster_failure(handles, &error))?;

    let mut todo = Vec::new();
    for item in saved {
        let name = String::from_utf8_lossy(&item.key[SAVED.len()..]).into_owned();
        if let Some(current) = known.get(&name) {
            let value = current.open(&name, &handles.node.identity());
            let differs = value.is_some_and(|it| it.expose() != item.value);
            if differs && name.parse::<SecretName>().is_ok() {
                todo.push(format!(
                    "the secret {name} keeps the value that this cluster had for it"
                ));
            }
        } else if name == dns::setting::SECRET {
            // Only the operator knows whether this is a rehearsal, which must not take the visitors.
            todo.push(
                "to let this cluster change the DNS records, run `quorate dns connect`".into(),
            );
        } else if let Some(webhook) = name.strip_prefix(WEBHOOKS).filter(|_| is_stopped) {
            todo.push(format!("to use the webhook `{webhook}` again, run `quorate notify add`"));
        } else if name != BACKUPS {
            let sealed = secrets.seal(&name, &Value::from(item.value.to_vec()), &known).await;
            let sealed = sealed.map_err(|error| refused(error.to_string()))?;
            add(handles, secret_key(&name), sealed.encode()).await?;
        }
    }
    Ok(todo)
}
