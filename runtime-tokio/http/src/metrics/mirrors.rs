//! The metrics of a mirror, and of the mirrors that host this node's store.

use quorate_control::protocol::mirror::{GoneDoc, MirrorAnswer, MirrorAsk, MirrorDoc};
use quorate_control::protocol::{Reply, Request};
use quorate_core::mirror::Mirror;
use quorate_core::mirror::books::Reason;

use crate::Front;
use crate::exposition::Exposition;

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

pub(super) async fn export(out: &mut Exposition, state: &Front) {
    let used =
        state.run_request(Request::Mirror { ask: MirrorAsk::List }).await.unwrap_or_default();
    let sides = used.iter().filter_map(|reply| match reply {
        Reply::Mirror(MirrorAnswer::Side(side)) => Some(side),
        _ => None,
    });
    out.gauge("quorate_mirror_connected", "Whether a mirror of this store is connected");
    for side in sides.clone() {
        out.sample(&[("peer", &side.mirror)], u8::from(side.linked));
    }
    out.gauge("quorate_mirror_entries", "Entries of this store that the mirror has acknowledged");
    for side in sides.clone() {
        out.sample(&[("peer", &side.mirror)], side.entries.unwrap_or(0));
    }
    out.counter("quorate_mirror_audit_failures_total", "Audits that the mirror has failed");
    for side in sides {
        out.sample(&[("peer", &side.mirror)], side.audits.get("failed").unwrap_or(&0));
    }
    let status = Request::Mirror { ask: MirrorAsk::Status { owner: None, store: None } };
    let status = state.run_request(status).await.unwrap_or_default();
    let totals = status.iter().find_map(|reply| match reply {
        Reply::Mirror(MirrorAnswer::Status(totals)) => Some(&**totals),
        _ => None,
    });
    for (name, help, read) in GAUGES {
        out.gauge(name, help);
        totals.into_iter().for_each(|totals| _ = out.sample(&[], read(totals)));
    }
    let hosting = match &state.hosted.mirror {
        Some(mirror) => mirror.look(leased_bytes_and_collections).await.ok().flatten(),
        None => None,
    };
    out.gauge("quorate_mirror_leased_bytes", "Total size of the mirrored stores that have a lease");
    hosting.iter().for_each(|(bytes, _)| _ = out.sample(&[], bytes));
    out.counter("quorate_mirror_collections_total", "Garbage collections that evicted a store");
    hosting.iter().for_each(|(_, collections)| _ = out.sample(&[], collections));
    // Every reason starts at zero, so that `increase` sees its first eviction.
    let reasons = [Reason::Deleted, Reason::Unleased, Reason::OverQuota, Reason::Operator];
    let evicted = reasons.iter().map(ToString::to_string).filter_map(|reason| {
        let gone = totals?.gone.get(&reason).copied();
        Some((reason, gone.unwrap_or(GoneDoc { stores: 0, bytes: 0 })))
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

/// Returns `None` if the node is not a mirror.
fn leased_bytes_and_collections(mirror: &Mirror) -> Option<(u64, u64)> {
    let leased = mirror.books()?.stores().filter(|(_, store)| store.is_leased());
    Some((leased.map(|(_, store)| store.bytes).sum(), mirror.collections()))
}
