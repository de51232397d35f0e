//! Streams the contents of a backup. Each store, the registry and each database is read from its
//! own consistent snapshot.
//!
//! Anything that cannot be read is reported as missing and the export continues, because a partial
//! backup is better than none.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_backup::{Contents, Origin};
use quorate_core::apps::record::View;
use quorate_core::entry::Newcomers;
use quorate_core::hash::Hash;
use quorate_core::machine::bug;
use quorate_core::membership::State;
use quorate_runtime_tokio::node::NodeError;
use quorate_runtime_tokio::node::cluster::{Item as RegistryItem, RegistrySnapshot};
use quorate_runtime_tokio::node::content::Reference;
use quorate_runtime_tokio::node::content::blob_store::Pin;
use quorate_runtime_tokio::node::data_dir::home_of;
use quorate_runtime_tokio::node::read::{Item, Keys, Snapshot, Value, VersionChange};
use quorate_runtime_tokio::node::stores::{declared, directory};
use quorate_runtime_tokio::node::values::RowValue;

use super::marker::Marker;
use super::records::{add_item, add_row};
use super::registry::{LEVEL_KEY, lacking};
use super::support::{PIECE_BYTES, cluster_failure, refused, send_bytes};
use super::wanted::{Scope, Wanted};
use super::{audit, databases, half_restored, omissions, program, secrets};
use crate::app::restoring;
use crate::boxed::boxed;
use crate::cluster::incomplete;
use crate::date::now_ms;
use crate::failures::node_failure;
use crate::handles::{NodeHandles, Replies};
use crate::protocol::Failure;
use crate::protocol::backup::{
    ExportReply, MissingDoc, NoteDoc, PartEndDoc, PartStartDoc, ReusedDoc,
};
use crate::stores::{Store, visit_all, visit_stopped};
use crate::token::is_reserved;

/// Maximum time a store syncs with its peers before it is exported.
const SYNC_TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout of the registry's read barrier. Long enough for a leader election.
const REGISTRY_TIMEOUT: Duration = Duration::from_secs(10);
/// The advice for a backup that is not encrypted.
const ENCRYPT: &str =
    "run `quorate backup enable LOCATION`, or back up to a new location with a passphrase";

/// A snapshot of one store, with the metadata needed to export it.
struct Capture {
    store: Store,
    snapshot: Snapshot,
    blobs: BTreeMap<Hash, Reference>,
    /// Keeps local blobs on disk even if their keys are overwritten meanwhile.
    _pins: Vec<Pin>,
    newcomers_read_all: Option<bool>,
    /// Why the store is known to be incomplete on this node.
    defect: Option<String>,
    /// The number of members that were not confirmed to be in sync.
    unsynced: usize,
}

pub(crate) async fn export(
    handles: &NodeHandles,
    wanted: &Wanted,
    replies: &Replies<ExportReply>,
) -> Result<(), Failure> {
    let node = &handles.node;
    if Marker::read(&handles.data)?.is_some() {
        return Err(refused("this node has an unfinished restore: see `quorate doctor`"));
    }
    let status = node.quick_status().await.map_err(node_failure)?;
    let state = node.standing(node.id()).await.map_err(node_failure)?;
    let Some(founding) = status.founding.filter(|_| state.is_some()) else {
        return Err(refused("this node has not received its store yet: run `quorate sync`"));
    };
    let (mesh, created_ms) = (founding.store().to_string(), now_ms());
    let origin = Origin { mesh, node: node.id().to_string(), created_ms, scheduled: false };
    replies.send(origin).await?;
    if state == Some(State::Removed) {
        missing(replies, "later writes: this node was removed from the mesh".into()).await?;
    }
    stores(handles, wanted, replies).await?;
    if crate::mirror::backup::describe_last(handles).await.is_some() {
        let text =
            "the stores that this node mirrors are not included: use `quorate mirror backup`";
        note(replies, text.into()).await?;
    }
    audit::export(handles, replies).await?;
    if !status.in_cluster {
        let text =
            "this node is not in a cluster, so the backup contains no registry and no applications";
        let is_alone = status.members.len() == 1;
        return if is_alone { Ok(()) } else { note(replies, text.into()).await };
    }
    let Some(view) = registry(handles, wanted.is_encrypted, replies).await? else { return Ok(()) };
    // The programs go first, since a deploy may give up those of the definitions that were just read.
    boxed(|| program::export_all(handles, &view, wanted, replies)).await?;
    match wanted.scope {
        Scope::WithoutData => Ok(()),
        _ => databases::export(handles, &view, replies).await,
    }
}

async fn missing(replies: &Replies<ExportReply>, what: String) -> Result<(), Failure> {
    replies.send(MissingDoc { what }).await
}

async fn note(replies: &Replies<ExportReply>, text: String) -> Result<(), Failure> {
    replies.send(NoteDoc { text }).await
}

async fn start(
    replies: &Replies<ExportReply>,
    label: String,
    bytes: Option<u64>,
) -> Result<(), Failure> {
    replies.send(PartStartDoc { label, bytes }).await
}

/// Exports every declared store, and reports each one that cannot be exported.
async fn stores(
    handles: &NodeHandles,
    wanted: &Wanted,
    replies: &Replies<ExportReply>,
) -> Result<(), Failure> {
    // A store that a peer has just created must be known and open before the others are captured.
    handles.node.sync(None, SYNC_TIMEOUT).await.map_err(node_failure)?;
    let mut left = declared::all(&handles.node).await.map_err(node_failure)?;
    if let Some(stores) = &handles.stores {
        stores.refresh().await;
    }
    for (name, captured) in visit_all(handles, capture).await? {
        left.retain(|store| store.name != name);
        let exported = match captured {
            Ok(captured) => store(&name, captured, wanted, replies).await,
            Err(failure) => Err(failure),
        };
        if let Err(why) = exported {
            missing(replies, format!("store `{name}`: {why}")).await?;
        }
    }
    for declared in left {
        let name = declared.name.clone();
        if directory(&handles.data, &declared).exists() {
            let label = name.as_str();
            let visit =
                |closed| async move { store(label, capture(closed).await?, wanted, replies).await };
            if let Err(why) = visit_stopped(handles, declared, &visit).await {
                missing(replies, format!("store `{name}`: {why}")).await?;
            }
        } else if declared.archived || !declared.is_for(&handles.node.id()) {
            let text =
                format!("store `{name}` is not on this node: back it up on one of its members");
            note(replies, text).await?;
        } else {
            missing(replies, format!("store `{name}`: it is not open on this node")).await?;
        }
    }
    Ok(())
}

async fn capture(store: Store) -> Result<Capture, Failure> {
    let node = &store.handles.node;
    let mut in_sync = 0;
    if store.handles.running {
        let synced = node.sync(None, SYNC_TIMEOUT).await.map_err(node_failure)?;
        in_sync = synced.iter().filter(|peer| peer.in_sync).count();
    }
    let snapshot = node.snapshot().await.map_err(node_failure)?;
    let status = node.quick_status().await.map_err(node_failure)?;
    let blobs = snapshot.references().await.map_err(node_failure)?;
    bug!(backup_omits_secondary_blobs => let blobs = match home_of(&store.handles.data).is_some() {
        true => BTreeMap::new(),
        false => blobs,
    });
    let pins = node
        .blob_store()
        .map(|blob_store| blobs.keys().map(|hash| blob_store.pin(*hash)).collect());
    let sealing = status.node.sealing;
    let unreadable = sealing.map_or(0, |sealing| sealing.sealed + sealing.opening);
    let is_member = status.members.iter().any(|member| member.node == node.id());
    let defect = if unreadable > 0 {
        Some(format!("this node cannot decrypt {unreadable} of its entries"))
    } else if store.handles.running && (!is_member || (status.suspect && !status.node.writable)) {
        Some("this node is still catching up with the other members".to_owned())
    } else {
        half_restored::is_marked_in(&snapshot).await?.then(|| half_restored::CAUSE.to_owned())
    };
    let active = status.members.iter().filter(|member| member.state == State::Active).count();
    let expected = match (store.handles.running, status.node.large) {
        (false, _) => 0,
        (true, true) => 1,
        (true, false) => active.saturating_sub(1),
    };
    Ok(Capture {
        snapshot,
        blobs,
        _pins: pins.unwrap_or_default(),
        newcomers_read_all: sealing.map(|sealing| sealing.newcomers == Newcomers::ReadAll),
        defect,
        unsynced: expected.saturating_sub(in_sync),
        store,
    })
}

async fn store(
    name: &str,
    mut captured: Capture,
    wanted: &Wanted,
    replies: &Replies<ExportReply>,
) -> Result<(), Failure> {
    if captured.newcomers_read_all.is_some() && !wanted.is_encrypted {
        return Err(refused(format!("it is encrypted, and this backup is not: {ENCRYPT}")));
    }
    let mut scanned = rows(name, &captured, replies).await;
    if matches!(scanned, Err(ScanError::Node(NodeError::Forgotten))) {
        // Pruning has removed an entry of the snapshot.
        captured = capture(captured.store).await?;
        scanned = rows(name, &captured, replies).await;
    }
    let blob_keys = scanned.map_err(|error| match error {
        ScanError::Node(error) => node_failure(error),
        ScanError::Caller(failure) => failure,
    })?;
    if let Some(defect) = &captured.defect {
        missing(replies, format!("part of store `{name}`: {defect}")).await?;
    }
    if captured.unsynced > 0 {
        let text = format!(
            "store `{name}`: could not sync with {} of the other members, so their latest writes may be missing",
            captured.unsynced
        );
        note(replies, text).await?;
    }
    for (hash, reference) in &captured.blobs {
        let contents = Contents::Blob { store: name.to_owned(), hash: hash.to_string() };
        if wanted.knows(&contents) {
            replies.send(ReusedDoc { contents }).await?;
            continue;
        }
        let key = blob_keys.get(hash).map_or("", String::as_str);
        start(replies, format!("blob `{key}` of store `{name}`"), Some(reference.bytes)).await?;
        match blob(&captured, reference, replies).await {
            Ok(()) => replies.send(PartEndDoc { contents, keys: 0 }).await?,
            Err(why) => {
                missing(replies, format!("the value of `{key}` in store `{name}`: {why}")).await?;
            }
        }
    }
    Ok(())
}

#[allow(clippy::large_enum_variant, reason = "it is rare and short-lived")]
enum ScanError {
    Node(NodeError),
    Caller(Failure),
}

impl From<NodeError> for ScanError {
    fn from(error: NodeError) -> ScanError {
        ScanError::Node(error)
    }
}

impl From<Failure> for ScanError {
    fn from(failure: Failure) -> ScanError {
        ScanError::Caller(failure)
    }
}

/// Sends a store's rows, preceded by the losing values of its conflicts. Returns a key for each blob, for messages.
async fn rows(
    name: &str,
    captured: &Capture,
    replies: &Replies<ExportReply>,
) -> Result<BTreeMap<Hash, String>, ScanError> {
    let (mut blob_keys, mut conflicts) = (BTreeMap::new(), Vec::new());
    let mut note_blob = |key: &[u8], value: &[u8]| {
        if let Some(reference) = Reference::read(value) {
            blob_keys.insert(reference.content, String::from_utf8_lossy(key).into_owned());
        }
    };
    start(replies, format!("store `{name}`"), None).await?;
    let (mut pages, mut out, mut keys) = (captured.snapshot.pages(Keys::default()), Vec::new(), 0);
    loop {
        let page = pages.next_rows().await?;
        if page.is_empty() {
            break;
        }
        for row in page.iter() {
            add_row(&mut out, row.key, row.value);
            keys += u64::from(!is_reserved(row.key));
            if let RowValue::Register(value) = row.value {
                note_blob(row.key, value);
                if row.conflict && !is_reserved(row.key) {
                    conflicts.push(row.key.to_vec());
                }
            }
        }
        send_bytes(replies, std::mem::take(&mut out).into()).await?;
    }
    let declared = captured.store.declared.as_ref();
    let only_for = declared.and_then(|declared| declared.only_for.as_ref());
    let contents = Contents::Store {
        name: name.to_owned(),
        newcomers_read_all: captured.newcomers_read_all,
        only_for: only_for.map(|nodes| nodes.iter().map(ToString::to_string).collect()),
        archived: declared.is_some_and(|declared| declared.archived),
    };
    // Read before the part ends, so that a retry never sends a store twice.
    let mut losers = 0;
    for key in conflicts {
        for head in captured.snapshot.heads(&key).await?.into_iter().skip(1) {
            if let (true, VersionChange::Put(value)) = (head.counts, head.change) {
                note_blob(&key, &value);
                add_row(&mut out, &key, RowValue::Register(&value));
                losers += 1;
            }
        }
    }
    replies.send(PartEndDoc { contents, keys }).await?;
    if losers > 0 {
        start(replies, format!("conflicts of store `{name}`"), None).await?;
        send_bytes(replies, out.into()).await?;
        let contents = Contents::Conflicts { store: name.to_owned() };
        replies.send(PartEndDoc { contents, keys: losers }).await?;
    }
    Ok(blob_keys)
}

/// Sends a blob, from the local disk or from the members that have it.
async fn blob(
    captured: &Capture,
    reference: &Reference,
    replies: &Replies<ExportReply>,
) -> Result<(), Failure> {
    let item =
        Item { key: Vec::new(), value: Value::Register(reference.text().into()), conflict: false };
    let download = captured.store.handles.node.download(&item, 0..u64::MAX);
    let mut download = download.expect("a register can be downloaded");
    while let Some(piece) = download.next().await.map_err(|error| node_failure(error.into()))? {
        send_bytes(replies, piece).await?;
    }
    Ok(())
}

/// Reports whether the registry is incomplete, and what the backup omits from it.
async fn report_gaps(
    snapshot: &RegistrySnapshot,
    items: &[RegistryItem],
    replies: &Replies<ExportReply>,
) -> Result<(), Failure> {
    if let Some(state) = incomplete::of_snapshot(snapshot) {
        missing(replies, lacking(state)).await?;
    }
    for item in items {
        if let Some(name) = restoring::marked_by(&item.key) {
            let why = restoring::explanation(name);
            missing(replies, format!("a consistent copy of `{name}`: {why}")).await?;
        }
    }
    for text in omissions::of_leases(snapshot, items) {
        note(replies, text).await?;
    }
    Ok(())
}

/// Sends the registry without its leased keys, and returns the applications in it.
async fn registry(
    handles: &NodeHandles,
    is_encrypted: bool,
    replies: &Replies<ExportReply>,
) -> Result<Option<View>, Failure> {
    let cluster = handles.node.cluster().with_timeout(REGISTRY_TIMEOUT);
    let snapshot = match cluster.snapshot().await {
        Ok(snapshot) => snapshot,
        Err(error) => {
            let (why, local) = (cluster_failure(handles, &error), cluster.local_snapshot().await);
            let Ok(local) = local else {
                missing(replies, format!("the registry and the applications: {why}")).await?;
                return Ok(None);
            };
            missing(replies, format!("the registry's latest writes, if any: {why}")).await?;
            local
        }
    };
    let mut items: Vec<_> = snapshot.items().collect();
    report_gaps(&snapshot, &items, replies).await?;
    let omitted = secrets::save(handles, &mut items, is_encrypted).await;
    if omitted.has_secrets {
        let what = format!("the secrets, because this backup is not encrypted: {ENCRYPT}");
        missing(replies, what).await?;
    } else if omitted.has_others {
        let text = "the backup has no certificates or webhooks, because it is not encrypted";
        note(replies, text.into()).await?;
    }
    for name in omitted.unreadable {
        let why = "this node cannot read it: back up on a node that `quorate secret list` names";
        missing(replies, format!("the secret {name}: {why}")).await?;
    }
    for app in omitted.artifacts {
        let why = "no running node can decrypt it: start one that runs applications";
        missing(replies, format!("an artifact of `{app}`: {why}")).await?;
    }
    start(replies, "the registry".into(), None).await?;
    let (mut view, mut out, mut keys) = (View::default(), Vec::new(), 0);
    for item in items {
        view.take(&item.key, Some(&item.value));
        // An earlier version restores that key like any other.
        if item.lease.is_none() && item.key != LEVEL_KEY {
            keys += u64::from(!is_reserved(&item.key));
            add_item(&mut out, item);
        }
        if out.len() >= PIECE_BYTES {
            send_bytes(replies, std::mem::take(&mut out).into()).await?;
        }
    }
    // A registry in etcd has no level.
    let level = cluster.levels().await.map_or(1, |levels| levels.cluster);
    let mut value = vec![level];
    serde_json::to_writer(&mut value, &snapshot.registry().quota()).expect("a Vec can grow");
    let level = RegistryItem {
        key: LEVEL_KEY.into(),
        value: value.into(),
        create_revision: 1,
        mod_revision: 1,
        version: 1,
        lease: None,
    };
    add_item(&mut out, level);
    send_bytes(replies, out.into()).await?;
    let contents = Contents::Registry { revision: snapshot.revision() };
    replies.send(PartEndDoc { contents, keys }).await?;
    Ok(Some(view))
}
