//! The metrics of the peer protocols: gossip, heartbeats, providers, flow control, deduplication
//! and verification. Counters are exported from zero, so that `increase` sees their first event.

use axum::http::StatusCode;
use quorate_core::node::{Counters, GossipCounters};
use quorate_core::store::Refusal;
use quorate_runtime_tokio::net::link::CloseReason;
use quorate_runtime_tokio::node::status::Status;

use crate::ApiState;
use quorate_control::exposition::Exposition;

/// A store's name, status and counters.
pub(super) type StoreState = (String, Status, Counters);

/// A label value, and the function that reads its count.
type Series<T> = (&'static str, fn(&T) -> u64);

const GOSSIP_KINDS: &[Series<GossipCounters>] = &[
    ("push", |it| it.push),
    ("announce", |it| it.announce),
    ("graft", |it| it.graft),
    ("prune", |it| it.prune),
];
const PROVIDER_EVENTS: &[Series<Counters>] = &[
    ("published", |it| it.providers.published),
    ("refreshed", |it| it.providers.refreshed),
    ("received", |it| it.providers.received),
    ("expired", |it| it.providers.expired),
];
const VERIFICATIONS: &[Series<StoreState>] = &[
    ("entry_signature", |(_, status, _)| {
        status.node.refused.get(&Refusal::NotAuthentic).copied().unwrap_or(0)
    }),
    ("announcement", |(_, status, _)| status.node.announcements.1),
    ("blob_hash", |(.., counters)| counters.invalid_blob_parts),
    ("snapshot", |(.., counters)| counters.invalid_snapshots),
    ("checkpoint", |(.., counters)| counters.invalid_checkpoints),
    ("record_checksum", |(_, status, _)| status.corrupted),
    ("peer_identity", |(_, status, _)| {
        status.host.closed.get(&CloseReason::WrongPeer).copied().unwrap_or(0)
    }),
];

pub(super) async fn export(out: &mut Exposition, state: &ApiState, stores: &[StoreState]) {
    of_stores(out, stores);
    // Only the main store has a cluster. The others have links to the same peers.
    let main = stores.first().map_or_default(|(.., counters)| *counters);
    out.counter("quorate_heartbeats_sent_total", "Heartbeats sent to peers")
        .sample(&[], main.heartbeats.sent);
    let help = "Heartbeats after which nothing arrived from the peer until the next was due";
    out.counter("quorate_heartbeats_missed_total", help).sample(&[], main.heartbeats.missed);
    out.counter("quorate_peer_suspicions_total", "Times that a silent peer was suspected")
        .sample(&[], main.heartbeats.suspected);
    let help = "Forwarded cluster requests that arrived again, and were not executed again";
    out.counter("quorate_cluster_deduplicated_total", help)
        .sample(&[], main.duplicate_cluster_requests);
    let help = "Forwarded cluster requests that were checked for duplicates";
    out.counter("quorate_cluster_deduplication_lookups_total", help)
        .sample(&[], main.checked_cluster_requests);
    throttling(out, state);
    let help = "Blob parts that may be requested from the peer at once";
    out.gauge("quorate_peer_blob_window", help);
    for (peer, window) in state.handles.node.blob_windows().await.unwrap_or_default() {
        out.sample(&[("peer", &peer.to_string())], window);
    }
}

fn of_stores(out: &mut Exposition, stores: &[StoreState]) {
    out.counter("quorate_gossip_messages_total", "Gossip messages, by kind and direction");
    for (store, _, counters) in stores {
        for (direction, gossip) in [("in", counters.gossip_received), ("out", counters.gossip_sent)]
        {
            for (kind, read) in GOSSIP_KINDS {
                let labels = [("store", store.as_str()), ("kind", kind), ("direction", direction)];
                out.sample(&labels, read(&gossip));
            }
        }
    }
    out.counter(
        "quorate_provider_announcements_total",
        "Provider announcements that were published, refreshed, received or expired",
    );
    for (store, _, counters) in stores {
        for (event, read) in PROVIDER_EVENTS {
            out.sample(&[("store", store), ("event", event)], read(counters));
        }
    }
    let help = "Requests for a part of a blob that shared another reader's fetch";
    out.counter("quorate_blob_requests_deduplicated_total", help);
    for (store, _, counters) in stores {
        out.sample(&[("store", store)], counters.shared_blob_parts);
    }
    let help = "Requests for a part of a blob that were served from a peer, by their own fetch or a shared one";
    out.counter("quorate_blob_deduplication_lookups_total", help);
    for (store, _, counters) in stores {
        out.sample(&[("store", store)], counters.requested_blob_parts);
    }
    let help = "Signatures, hashes and checksums that did not match, by what was verified";
    out.counter("quorate_verification_failures_total", help);
    for store in stores {
        for (reason, read) in VERIFICATIONS {
            out.sample(&[("store", &store.0), ("reason", reason)], read(store));
        }
    }
}

fn throttling(out: &mut Exposition, state: &ApiState) {
    let flow = state.handles.node.flow_metrics();
    out.gauge("quorate_stream_window_bytes", "Total size of the streams' receive windows")
        .sample(&[], flow.window_bytes);
    out.gauge("quorate_stream_window_max_bytes", "Size of the largest receive window")
        .sample(&[], flow.largest_window_bytes);
    out.gauge("quorate_stream_unread_bytes", "Bytes received from peers but not yet read")
        .sample(&[], flow.unread_bytes);
    let help = "Times that a stream had data to send, but the peer's window was full";
    out.counter("quorate_stream_stalls_total", help).sample(&[], flow.stalls);
    out.gauge("quorate_upload_limit_bytes", "The upload limit per second; 0 if there is none")
        .sample(&[], flow.upload_limit.unwrap_or(0));
    let help = "Time during which the upload limit held data back";
    out.counter("quorate_upload_throttled_seconds_total", help)
        .sample(&[], flow.upload_throttled.as_secs_f64());
    let routes = state.measured.read();
    let status = StatusCode::TOO_MANY_REQUESTS.as_u16();
    let throttled: u64 = routes.values().filter_map(|route| route.failures.get(&status)).sum();
    out.counter("quorate_http_throttled_total", "HTTP requests refused by a token's rate limit")
        .sample(&[], throttled);
}
