//! The metrics of a mirror, and of the mirrors that host this node's store.

use quorate_control::operations::mirror::{GoneDoc, HeldDoc, List, MirrorDoc, Status};
use quorate_control::protocol::Reply;
use quorate_control::protocol::mirror::{AuditResult, BucketDoc, EvictionReason, SideDoc};
use quorate_core::mirror::Mirror;

use crate::ApiState;
use quorate_control::exposition::Exposition;

type Gauge = (&'static str, &'static str, fn(&MirrorDoc) -> u64);

const GAUGES: &[Gauge] = &[
    ("quorate_mirrored_stores", "Stores that this node mirrors for other owners", |it| it.stores),
    ("quorate_mirrored_bytes", "Total size of the mirrored stores", |it| it.held_bytes),
    ("quorate_mirrored_quota_bytes", "Total quota for mirrored stores", |it| it.quota_bytes),
    ("quorate_mirror_reserved_bytes", "The part of the quota that is reserved for owners", |it| {
        it.reserved_bytes
    }),
    ("quorate_mirror_owners", "Nodes that have a store on this mirror", |it| it.owners),
    ("quorate_mirror_trusted_owners", "Nodes that `mirror trust` has admitted", |it| {
        it.trusted.len() as u64
    }),
];

fn stores<'a>(out: &mut Exposition, sides: impl Iterator<Item = &'a SideDoc> + Clone) {
    out.gauge("quorate_mirror_blobs_missing", "Blobs of a store that its mirror does not have");
    for side in sides.clone() {
        let others = side.stores.iter().map(|store| (&store.name[..], store.blobs));
        for (store, blobs) in [("main", side.blobs)].into_iter().chain(others) {
            let labels = [("peer", &side.mirror[..]), ("store", store)];
            blobs
                .into_iter()
                .for_each(|it| _ = out.sample(&labels, it.listed.saturating_sub(it.stored)));
        }
    }
    let help =
        "Secondary stores that the mirror has refused, evicted or filled, or whose audit failed";
    out.gauge("quorate_mirror_stores_failing", help);
    for side in sides {
        let failing = side
            .stores
            .iter()
            .filter(|it| it.problem.is_some() || it.audit == Some(AuditResult::Failed));
        out.sample(&[("peer", &side.mirror)], failing.count());
    }
}

fn bucket(out: &mut Exposition, bucket: Option<&BucketDoc>) {
    out.gauge("quorate_mirror_bucket_pending", "Uploads to the mirror's bucket that are pending");
    out.optional(bucket.map(|it| it.behind));
    out.counter(
        "quorate_mirror_bucket_failures_total",
        "Requests to the mirror's bucket that failed",
    );
    out.optional(bucket.map(|it| it.failures));
    out.counter(
        "quorate_mirror_bucket_damaged_total",
        "Damaged objects found in the mirror's bucket",
    );
    out.optional(bucket.map(|it| it.damaged));
}

pub(super) async fn export(out: &mut Exposition, state: &ApiState) {
    let used = state.run_request(List.into()).await.unwrap_or_default();
    let sides = used.iter().filter_map(Reply::get::<SideDoc>).map(|side| (&side.mirror, side));
    let sides: Vec<_> = sides.collect();
    out.gauge("quorate_mirror_connected", "Whether a mirror of this store is connected");
    out.each("peer", &sides, |side| u8::from(side.linked));
    out.gauge("quorate_mirror_entries", "Entries of this store that the mirror has acknowledged");
    out.each("peer", &sides, |side| side.entries.unwrap_or(0));
    stores(out, sides.iter().map(|(_, side)| *side));
    out.counter("quorate_mirror_audit_failures_total", "Audits that the mirror has failed");
    out.each("peer", &sides, |side| side.audits.get(&AuditResult::Failed).copied().unwrap_or(0));

    let status = Status { owner: None, store: None };
    let status = state.run_request(status.into()).await.unwrap_or_default();
    let totals = status.iter().find_map(Reply::get::<MirrorDoc>);
    for (name, help, read) in GAUGES {
        out.gauge(name, help);
        out.optional(totals.map(read));
    }
    bucket(out, totals.and_then(|totals| totals.bucket.as_ref()));
    let hosting = match &state.handles.mirror {
        Some(mirror) => mirror.look(leased_bytes_and_collections).await.ok().flatten(),
        None => None,
    };
    out.gauge("quorate_mirror_leased_bytes", "Total size of the mirrored stores that have a lease");
    out.optional(hosting.as_ref().map(|(bytes, _)| bytes));
    out.gauge("quorate_mirror_raised_stores", "Mirrored stores whose priority reads have raised");
    out.optional(totals.map(|_| status.iter().filter(|it| is_raised(it)).count()));
    out.counter("quorate_mirror_collections_total", "Garbage collections that evicted a store");
    out.optional(hosting.as_ref().map(|(_, collections)| collections));
    // Every reason starts at zero, so that `increase` sees its first eviction.
    let reasons = [
        EvictionReason::Deleted,
        EvictionReason::Unleased,
        EvictionReason::OverQuota,
        EvictionReason::Operator,
    ];
    let evicted = reasons.iter().filter_map(|reason| {
        let gone = totals?.gone.get(reason).copied();
        Some((reason.to_string(), gone.unwrap_or(GoneDoc { stores: 0, bytes: 0 })))
    });
    out.counter("quorate_mirror_evictions_total", "Stores that this mirror has deleted, by reason");
    for (reason, gone) in evicted.clone() {
        out.sample(&[("reason", &reason)], gone.stores);
    }
    out.counter("quorate_mirror_evicted_bytes_total", "Total size of those stores, by reason");
    for (reason, gone) in evicted {
        out.sample(&[("reason", &reason)], gone.bytes);
    }
}

fn is_raised(reply: &Reply) -> bool {
    let Some(store) = reply.get::<HeldDoc>() else { return false };
    store.leases.iter().any(|lease| lease.raised_priority.is_some())
}

/// Returns `None` if the node is not a mirror.
fn leased_bytes_and_collections(mirror: &Mirror) -> Option<(u64, u64)> {
    let leased = mirror.accounting()?.stores().filter(|(_, store)| store.is_leased());
    Some((leased.map(|(_, store)| store.bytes).sum(), mirror.collections()))
}
