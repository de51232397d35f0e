//! Commands on stores, and their effects.

use std::time::{Duration, Instant};

use serde_json::{Value, json};

use crate::ledger::{Contents, Ledger};
use crate::plan::{CLUSTER, HOSTS, Host, StoreAction};
use crate::report::require;
use crate::world::{Backup, Output, PATIENCE, World, eventually};

/// The prefix of the keys whose values are checked.
pub const PREFIX: &str = "key/";
/// Larger than an entry, so that the value is stored as a blob.
const BLOB_BYTES: usize = 270_000;
/// Time within which nodes reconnect after a partition.
const RECONNECT_TIME: Duration = Duration::from_secs(60);

/// Returns the keys and values in the output of `list` or `reg list`.
pub fn contents(output: &Output) -> Option<Contents> {
    let item = |item: Value| Some((item["key"].as_str()?.to_owned(), item["value"].to_string()));
    output.is_ok().then(|| output.documents().into_iter().filter_map(item).collect())
}

pub async fn list(world: &World, host: Host, store: &str) -> Option<Contents> {
    contents(&world.look(host, &format!("--store {store} list {PREFIX} --json")).await)
}

pub async fn list_registry(world: &World, host: Host, options: &str) -> Option<Contents> {
    contents(&world.look(host, &format!("reg list {PREFIX} --json {options}")).await)
}

/// Returns one of a few blobs, so that some keys share theirs.
pub fn blob(choice: usize) -> Vec<u8> {
    vec![b'a' + (choice % 7) as u8; BLOB_BYTES]
}

pub fn is_blob(value: &str) -> bool {
    value.contains("quorate-content")
}

pub async fn check_blob(world: &World, host: Host, store: &str, key: &str) {
    let get = async || world.look(host, &format!("--store {store} get {key}")).await;
    // Retry while the error is transient: the only node with the blob may still be reconnecting.
    eventually(RECONNECT_TIME, async || !get().await.stderr.contains("try again")).await;
    let blob = get().await;
    let is_whole = blob.stdout.trim().len() == BLOB_BYTES;
    require!(
        Durability,
        is_whole,
        "{} cannot read `{key}` of {store}: {}",
        HOSTS[host],
        blob.stderr
    );
}

pub fn names(world: &World) -> Vec<String> {
    world.stores.borrow().keys().cloned().collect()
}

pub fn pick(world: &World, choice: usize) -> String {
    let mut names = names(world);
    names.swap_remove(choice % names.len())
}

fn ledger<T>(world: &World, store: &str, act: impl FnOnce(&mut Ledger) -> T) -> Option<T> {
    world.stores.borrow_mut().get_mut(store).map(act)
}

pub async fn perform(world: &World, host: Host, action: StoreAction) {
    let key = format!("{PREFIX}{}", world.unique());
    let write = async |store, line: String, input: Vec<u8>, value| {
        write(world, host, &pick(world, store), &key, (&line, input), value).await;
    };
    match action {
        StoreAction::Put(store) => {
            write(store, format!("put {key} v"), vec![], Some(json!("v"))).await
        }
        StoreAction::PutBlob(store) => {
            write(store, format!("put {key} -"), blob(store), None).await
        }
        StoreAction::Count(store) => {
            write(store, format!("counter add {key} 3"), vec![], Some(json!(3))).await
        }
        StoreAction::AddToSet(store) => {
            write(store, format!("set add {key} m"), vec![], Some(json!(["m"]))).await
        }
        StoreAction::Import(store) => {
            let row = json!({ "key": key, "type": "register", "value": "v", "conflict": false });
            write(store, "import -".to_owned(), format!("{row}\n").into(), Some(json!("v"))).await;
        }
        StoreAction::Delete(store, choice) => {
            delete(world, host, &pick(world, store), choice).await
        }
        StoreAction::Create => create(world, host).await,
        StoreAction::Archive(store) => archive(world, host, &pick(world, store)).await,
        StoreAction::Sync => sync(world, host).await,
        StoreAction::Token => token(world, host).await,
        StoreAction::Backup => back_up(world, host).await,
        StoreAction::RestoreCopy(store) => restore(world, host, store, false).await,
        StoreAction::RestoreInPlace(store) => restore(world, host, store, true).await,
    }
}

/// Writes a new key. `value` is `None` for a blob, which is listed as a reference.
async fn write(
    world: &World,
    host: Host,
    store: &str,
    key: &str,
    (line, input): (&str, Vec<u8>),
    value: Option<Value>,
) {
    if !world.run_with(host, &format!("--store {store} {line}"), input, PATIENCE).await.is_ok() {
        return;
    }
    let found = list(world, host, store).await.map(|mut contents| contents.remove(key));
    let value = value.map(|value| value.to_string()).or(found.clone().flatten());
    ledger(world, store, |ledger| {
        let is_wrong = found.is_some_and(|found| found.is_none() || found != value);
        require!(
            Effect,
            ledger.is_excused || !is_wrong,
            "{} does not list `{key}` in {store}",
            HOSTS[host]
        );
        value.into_iter().for_each(|value| ledger.acknowledge(key, Some(value)));
    });
}

async fn delete(world: &World, host: Host, store: &str, choice: usize) {
    let Some((key, _)) = ledger(world, store, |ledger| ledger.pick(choice)).flatten() else {
        return;
    };
    // A delete removes only what its node has seen.
    if list(world, host, store).await.is_some_and(|contents| contents.contains_key(&key)) {
        ledger(world, store, |ledger| ledger.forget(&key));
        if world.run(host, &format!("--store {store} delete {key}")).await.is_ok() {
            ledger(world, store, |ledger| ledger.acknowledge(&key, None));
        }
    }
}

async fn create(world: &World, host: Host) {
    let name = format!("store{}", world.unique());
    if world.run(host, &format!("store create {name}")).await.is_ok() {
        let listed = world.look(host, "store list --json").await;
        let is_listed = listed.documents().iter().any(|store| store["name"] == *name);
        require!(Effect, is_listed || !listed.is_ok(), "the new store {name} is not listed");
        world.stores.borrow_mut().insert(name, Ledger::default());
    }
}

async fn archive(world: &World, host: Host, store: &str) {
    if store != "main" {
        world.stores.borrow_mut().remove(store);
    }
    if world.run(host, &format!("store archive {store}")).await.is_ok() {
        let is_written = world.look(host, &format!("--store {store} put late v")).await.is_ok();
        require!(Effect, !is_written, "the archived store {store} accepts a write");
    }
}

async fn sync(world: &World, host: Host) {
    let mut before = Vec::new();
    for store in names(world) {
        before.extend(list(world, host, &store).await.map(|contents| (store, contents)));
    }
    let output = world.run(host, "sync --wait 5 --json").await;
    for synced in output.documents().iter().filter(|synced| synced["in_sync"] == true) {
        let Some(peer) = CLUSTER.into_iter().find(|peer| synced["node"] == *world.id(*peer)) else {
            continue;
        };
        for (store, contents) in &before {
            let Some(found) = list(world, peer, store).await else { continue };
            let is_missing = |key: &&String| {
                !found.contains_key(*key)
                    && ledger(world, store, |ledger| ledger.expects(key)) == Some(true)
            };
            let missing = contents.keys().find(is_missing);
            require!(
                Effect,
                missing.is_none(),
                "{} is in sync, but lacks {missing:?} in {store}",
                HOSTS[peer]
            );
        }
    }
}

async fn token(world: &World, host: Host) {
    let created =
        world.run(host, &format!("token create t{} --json", world.unique())).await.document();
    let Some(id) = created["id"].as_str() else { return };
    let is_listed = async || {
        let listed = world.look(host, "token list --json").await;
        listed.is_ok().then(|| listed.stdout.contains(id))
    };
    require!(Effect, is_listed().await != Some(false), "the new token {id} is not listed");
    if world.run(host, &format!("token revoke {id}")).await.is_ok() {
        require!(Effect, is_listed().await != Some(true), "the revoked token {id} is listed");
    }
}

/// Returns what a backup on `host` would have to contain now.
async fn visible(world: &World, host: Host) -> Backup {
    let mut backup = Backup::default();
    for store in names(world) {
        let is_stable = ledger(world, &store, |ledger| !ledger.is_excused) == Some(true);
        backup.stores.extend(
            list(world, host, &store).await.filter(|_| is_stable).map(|contents| (store, contents)),
        );
    }
    backup.registry = list_registry(world, host, "--timeout 500ms").await.unwrap_or_default();
    let shop = world.shop.borrow();
    backup.orders =
        (!shop.is_excused && !world.notes.borrow().has_mistake).then(|| shop.acknowledged.clone());
    backup
}

async fn back_up(world: &World, host: Host) {
    let mut backup = visible(world, host).await;
    let output =
        world.run(host, "backup create backups/ --passphrase-file passphrase --json").await;
    if !output.is_ok() {
        return;
    }
    let after = visible(world, host).await;
    backup.stores.retain(|store, contents| {
        after
            .stores
            .get(store)
            .inspect(|after| contents.retain(|key, _| after.contains_key(key)))
            .is_some()
    });
    backup.registry.retain(|key, _| after.registry.contains_key(key));
    let document = output.document();
    let created = if document["backup"].is_object() { &document["backup"] } else { &document };
    let is_complete = created["databases"][usize::from(world.features.uploads)].is_string();
    let orders = backup.orders.zip(after.orders).filter(|_| is_complete);
    backup.orders = orders.map(|(before, after)| &before & &after);
    backup.finished = Some(Instant::now());
    backup.id = created["id"].as_str().expect("a backup has an id").to_owned();
    let verified = world
        .look(
            host,
            &format!("backup verify backups/ --passphrase-file passphrase --id {}", backup.id),
        )
        .await;
    require!(Effect, verified.code != 6, "the new backup is damaged: {}", verified.stderr);
    world.backup.replace(Some(backup));
}

async fn restore(world: &World, host: Host, choice: usize, in_place: bool) {
    let Some(backup) = world.backup.borrow().clone() else { return };
    let Some((store, expected)) = backup.stores.iter().nth(choice % backup.stores.len().max(1))
    else {
        return;
    };
    let target = if in_place { store.clone() } else { format!("copy{}", world.unique()) };
    ledger(world, &target, |ledger| ledger.is_excused = true);
    let line = format!(
        "backup restore backups/ --passphrase-file passphrase --id {} --store {store} --into {target} --yes",
        backup.id
    );
    world.notes.borrow_mut().last_restore = Some((host, line.clone()));
    let faults = world.faults();
    if world.run(host, &line).await.is_ok()
        && !in_place
        && let Some(found) = list(world, host, &target).await
    {
        let missing = expected.keys().find(|key| !found.contains_key(*key));
        require!(Effect, missing.is_none(), "the restored store lacks {missing:?}");
        for (key, _) in expected.iter().filter(|(_, value)| is_blob(value)) {
            if world.faults() == faults {
                check_blob(world, host, &target, key).await;
            }
        }
    }
}
