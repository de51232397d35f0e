//! Reports on the stores and blobs that mirrors keep, and on the bucket.

use std::collections::{BTreeMap, BTreeSet};

use quorate_bulk::lines::size;
use quorate_core::hash::Hash;
use quorate_core::machine::NodeId;
use quorate_core::membership::State;
use quorate_core::mirror::{Mirror as Machine, Side};
use quorate_runtime_tokio::Node;
use quorate_runtime_tokio::mirror::{BlobStatus, Mirror};
use quorate_runtime_tokio::node::stores::{FIRST, Stores};

use crate::handles::NodeHandles;
use crate::ids::full_id;
use crate::protocol::mirror::{
    AuditResult, BucketDoc, MirroredBlobsDoc, MirroredStoreDoc, SideDoc,
};
use crate::protocol::{CheckDoc, Failure};

/// Fails if a mirror could read anything in the store of `node`. It has no `name` if the command
/// addresses it.
pub(crate) async fn check_store(name: Option<&str>, node: &Node) -> Result<(), Failure> {
    if !node.has_plaintext().await? {
        return Ok(());
    }

    let store = name.map_or_else(|| "the store".to_owned(), |name| format!("the store `{name}`"));
    let option = name.map_or_default(|name| format!("quorate --store {name} "));
    let message = match node.sealing().await? {
        Some(_) => format!(
            "{store} has writes from before it was encrypted, which the mirror could read: allow \
             that with `--plaintext`, or move the data to a new, encrypted store"
        ),
        None => format!(
            "{store} is not encrypted, so the mirror could read it: run `{option}store seal` first, \
             or allow that with `--plaintext`"
        ),
    };
    Err(Failure::refused(message))
}

/// Returns the mirrors that should have the secondary store of `node`: those that are connected to it,
/// and those that this node has chosen for it, unless they have refused or evicted it.
pub(crate) async fn mirrors_of(
    handles: &NodeHandles,
    node: &Node,
) -> Result<BTreeSet<NodeId>, Failure> {
    let status = node.quick_status().await?;
    let (peers, _) = node.peers().await?;
    let is_open = |id: &NodeId| peers.iter().any(|peer| peer.node == *id && peer.open);
    let admitted = status.members.iter().filter(|member| member.state == State::Mirror);
    let mut mirrors: BTreeSet<NodeId> = admitted.map(|it| it.node).filter(is_open).collect();
    let (Some(mirror), Some(founding)) = (&handles.mirror, status.founding) else {
        return Ok(mirrors);
    };
    let store = founding.store();
    let chosen = move |machine: &Machine| {
        let has_declined = |id: &NodeId| {
            let mut sides = machine.secondary_sides().filter(|(of, _)| *of == store);
            sides.any(|(_, it)| {
                it.using.mirror == *id && (it.refusal.is_some() || it.lost.is_some())
            })
        };
        let used = machine.sides().filter(|it| !it.using.leaving).map(|it| it.using.mirror);
        used.filter(|id| machine.selection(id).contains(&store) && !has_declined(id))
            .collect::<Vec<_>>()
    };
    mirrors.extend(mirror.look(chosen).await?);
    Ok(mirrors)
}

/// Adds the blobs and the secondary stores to the document of a mirror in use.
pub(super) async fn annotate(
    handles: &NodeHandles,
    mirror: &Mirror,
    doc: &mut SideDoc,
) -> Result<(), Failure> {
    let id = full_id(&doc.mirror)?;
    let read = move |machine: &Machine| {
        let sides = machine.secondary_sides().filter(|(_, side)| side.using.mirror == id);
        let main = machine.sides().find(|side| side.using.mirror == id);
        let main = main.and_then(|side| Some(side.receipt.as_ref()?.store));
        (main, machine.selection(&id), sides.map(|(store, side)| (store, side.clone())).collect())
    };
    let (main, selection, sides): (_, _, BTreeMap<Hash, Side>) = mirror.look(read).await?;
    let all_blobs = mirror.blobs();
    let blobs = |store: Hash| all_blobs.get(&(store, id)).map(blobs_doc);
    doc.blobs = main.and_then(blobs);
    for kept in handles.stores.as_ref().map_or_default(Stores::kept) {
        let (name, store) = (kept.declared.name, kept.declared.founding.store());
        if !selection.contains(&store) {
            doc.other_stores.push(name);
            continue;
        }
        let peers = match &kept.opened {
            Ok(opened) => opened.node.peers().await?.0,
            Err(_) => Vec::new(),
        };
        let (side, is_full) =
            (sides.get(&store), peers.iter().any(|peer| peer.node == id && peer.full));
        let refused = side.and_then(|side| side.refusal).map(|why| format!("refused: {why}"));
        let lost =
            side.and_then(|side| side.lost).map(|notice| format!("evicted: {}", notice.reason));
        let is_withheld = match (&kept.opened, side) {
            (Ok(opened), None) => {
                // A replica that is still empty does not know whether its store is encrypted.
                opened.node.quick_status().await?.node.held > 0
                    && handles.node.withholds(&opened.node, id, &selection).await?
            }
            _ => false,
        };
        let withheld = is_withheld.then(|| {
            "withheld, because it has plaintext: repeat `quorate mirror use` with `--plaintext`, or \
             with `--stores` to leave it out"
                .to_owned()
        });
        doc.stores.push(MirroredStoreDoc {
            name,
            store: store.to_string(),
            entries: side.and_then(|side| Some(side.receipt.as_ref()?.entries)),
            problem: refused
                .or(lost)
                .or(withheld)
                .or_else(|| is_full.then(|| "full: entries are missing".to_owned())),
            audit: side.and_then(|side| side.verdict).map(AuditResult::from),
            blobs: blobs(store),
        });
    }
    Ok(())
}

fn blobs_doc(status: &BlobStatus) -> MirroredBlobsDoc {
    let BlobStatus { listed, stored, bytes, is_full, .. } = *status;
    MirroredBlobsDoc { listed, stored, bytes, full: is_full && stored < listed }
}

pub(crate) fn bucket(mirror: &Mirror) -> Option<BucketDoc> {
    mirror.bucket().map(|it| BucketDoc {
        location: it.location,
        behind: it.behind,
        failures: it.failures,
        damaged: it.damaged,
        error: it.error,
    })
}

/// Describes in a few words how many blobs a mirror has.
pub(crate) fn describe_blobs(
    MirroredBlobsDoc { listed, stored, bytes, full }: MirroredBlobsDoc,
) -> String {
    let why = if full { "; the quota is too small for the others" } else { "" };
    format!("has {stored} of {listed} blobs, {}{why}", size(bytes))
}

/// Describes the state of a mirror's bucket in a few words.
pub(crate) fn describe_bucket(bucket: &BucketDoc) -> String {
    let state = match (&bucket.error, bucket.behind) {
        (Some(error), _) => format!("failing, so new data is only on this disk: {error}"),
        (None, 0) => "up to date".to_owned(),
        (None, 1) => "1 upload is pending".to_owned(),
        (None, behind) => format!("{behind} uploads are pending"),
    };
    match bucket.damaged {
        0 => state,
        damaged => format!(
            "{state}; {damaged} damaged objects were found since the start: have each owner connect \
             and run `quorate mirror audit`, and then restart this mirror"
        ),
    }
}

/// Fails if a lease on any store is about to lapse.
pub(crate) async fn lapsing(mirror: &Mirror) -> Result<Option<CheckDoc>, Failure> {
    let read = |machine: &Machine| {
        let mut all = machine.sides().chain(machine.secondary_sides().map(|(_, side)| side));
        all.find(|side| side.is_lapsing && !side.using.leaving).map(|side| side.using.mirror)
    };
    Ok(mirror.look(read).await?.map(|id| {
        let finding = format!(
            "a lease at {} has lapsed or is about to, so that mirror may drop the store: `quorate \
             mirror renew` shows why it is not renewed",
            id.short()
        );
        CheckDoc::fail("mirrors", finding)
    }))
}

/// Warns of the mirrors that are connected, but store nothing. A full one is reported otherwise.
pub(crate) async fn stalled(
    mirror: &Mirror,
    used: &[SideDoc],
) -> Result<Option<CheckDoc>, Failure> {
    let read = |machine: &Machine| -> Vec<String> {
        let all = machine.sides().chain(machine.secondary_sides().map(|(_, side)| side));
        all.filter(|side| side.is_stalled()).map(|side| side.using.mirror.to_string()).collect()
    };
    let stalled = mirror.look(read).await?;
    let mut candidates = used.iter().filter(|side| !side.leaving && side.lacks.is_none());
    Ok(candidates.find(|side| stalled.contains(&side.mirror)).map(|side| {
        let finding = format!(
            "{:.10} is connected, but stores no new entries: run `quorate doctor` there",
            side.mirror
        );
        CheckDoc::warn("mirrors", finding)
    }))
}

/// Returns the findings of `doctor` about secondary stores and blobs at mirrors, and the bucket.
pub(crate) fn examine(mirror: &Mirror, used: &[SideDoc]) -> Vec<CheckDoc> {
    let mut checks = Vec::new();
    for side in used.iter().filter(|side| !side.leaving) {
        let main = (FIRST, None, side.audit, side.blobs);
        let others =
            side.stores.iter().map(|it| (&it.name[..], it.problem.clone(), it.audit, it.blobs));
        for (name, problem, audit, blobs) in [main].into_iter().chain(others) {
            let failed =
                (audit == Some(AuditResult::Failed)).then(|| "failed the last audit".to_owned());
            let problem = problem.or(failed).or(blobs.filter(|it| it.full).map(describe_blobs));
            let finding =
                problem.map(|problem| format!("{:.10}, store {name}: {problem}", side.mirror));
            checks.extend(finding.map(|finding| CheckDoc::fail("mirrors", finding)));
        }
    }
    checks.extend(bucket(mirror).map(|it| match (&it.error, it.damaged) {
        (None, 1..) => CheckDoc::warn("bucket", describe_bucket(&it)),
        (error, _) => CheckDoc::new("bucket", error.is_none(), describe_bucket(&it)),
    }));
    checks
}
