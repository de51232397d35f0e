//! The routes of the registry's ranges, history and limits. They need feature level 3.

use quorate_control::protocol::Blob;
use quorate_control::protocol::cluster::{Answer, ClusterRequest, FenceDoc, KeyDoc, ReadDoc};
use quorate_control::protocol::ranges::{KeysDoc, LimitsDoc, SelectDoc, UsageDoc};
use schemars::JsonSchema;
use serde::Deserialize;
use serde_json::json;

use super::cluster::cluster;
use crate::operation::Permission::{Owner, Read, ReadAll, Write, WriteAll};
use crate::operation::{Operation, get, post, put};
use crate::schemas::of;

/// Maximum number of keys in one response. `PAGE_KEYS` is the default.
const MAX_KEYS: u64 = 10_000;
const PAGE_KEYS: u64 = 1_000;

#[derive(Deserialize)]
struct Watched {
    prefix: Option<String>,
    start: Option<String>,
    end: Option<String>,
    from: Option<u64>,
}

/// A lease with a chosen id.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct ChosenLease {
    /// The id, above 2^63.
    lease: u64,
    ttl_ms: u64,
}

/// The oldest revision to keep.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct Compaction {
    revision: u64,
}

/// A range of registry keys to delete.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct RangeDeletion {
    #[serde(deserialize_with = "KeysDoc::from_object")]
    keys: KeysDoc,
    fence: Option<FenceDoc>,
}

/// A read of a range of registry keys: 1,000 by default, and at most 10,000.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct RangeRead {
    #[serde(default)]
    select: SelectDoc,
    read: Option<ReadDoc>,
}

pub(super) const OPERATIONS: &[Operation] = &[
    post("/v1/registry/range", "readRegistryRange", Read)
        .summary("Read a range of keys at one revision; the last element has their count")
        .lists(|it| {
            let RangeRead { mut select, read } = it.body()?;
            select.limit = Some(select.limit.unwrap_or(PAGE_KEYS).min(MAX_KEYS));
            Ok(cluster(ClusterRequest::Range {
                select,
                read: read.unwrap_or(ReadDoc::Linearizable),
            }))
        })
        .accepts(of::<RangeRead>)
        .returns(|it| json!({ "anyOf": [it.of::<KeyDoc>(), it.variant::<Answer>("range")] }))
        .cli(&["reg range"]),
    post("/v1/registry/range/delete", "deleteRegistryRange", Write)
        .summary("Delete a range of keys atomically")
        .sends(|it| {
            let RangeDeletion { keys, fence } = it.body()?;
            Ok(cluster(ClusterRequest::DeleteRange { keys, previous: false, fence }))
        })
        .accepts(of::<RangeDeletion>)
        .returns(|it| it.variant::<Answer>("deleted_range"))
        .cli(&["reg delete-range"]),
    get("/v1/registry/range/watch", "watchRegistryRange", Read)
        .summary("Stream a range's changes with their previous values, and its progress")
        .streams(|it| {
            let Watched { prefix, start, end, from } = it.query()?;
            let [prefix, start, end] =
                [prefix, start, end].map(|key| key.map(|key| Blob(key.into())));
            Ok(cluster(ClusterRequest::WatchRange { keys: KeysDoc { prefix, start, end }, from }))
        })
        .query(&[
            ("prefix", "Include only keys that start with this prefix"),
            ("start", "Include only keys from this one on"),
            ("end", "Include only keys before this one"),
            ("from", "Start at this revision, rather than with the next change"),
        ])
        .cli(&["reg watch-range"]),
    post("/v1/registry/compact", "compactRegistry", WriteAll)
        .summary("Discard the history before a revision")
        .sends(|it| {
            Ok(cluster(ClusterRequest::Compact { revision: it.body::<Compaction>()?.revision }))
        })
        .accepts(of::<Compaction>)
        .returns(|it| it.variant::<Answer>("done"))
        .cli(&["reg compact"]),
    post("/v1/registry/chosen-leases", "grantChosenLease", Write)
        .summary("Grant a lease with a chosen id")
        .sends(|it| {
            let ChosenLease { lease, ttl_ms } = it.body()?;
            Ok(cluster(ClusterRequest::GrantId { lease, ttl_ms }))
        })
        .accepts(of::<ChosenLease>)
        .returns(|it| it.variant::<Answer>("granted")),
    get("/v1/registry/limits", "registryLimits", ReadAll)
        .summary("Get the registry's quota and how much history it keeps")
        .sends(|_| Ok(cluster(ClusterRequest::Limits(LimitsDoc::default()))))
        .returns(of::<UsageDoc>),
    put("/v1/registry/limits", "setRegistryLimits", Owner)
        .summary("Change the registry's limits")
        .sends(|it| Ok(cluster(ClusterRequest::Limits(it.body()?))))
        .accepts(of::<LimitsDoc>)
        .returns(of::<UsageDoc>)
        .cli(&["reg limits"]),
];
