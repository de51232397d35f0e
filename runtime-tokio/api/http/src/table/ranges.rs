//! The routes of the registry's ranges, history and limits. They need feature level 3.

use quorate_control::protocol::Blob;
use quorate_control::protocol::cluster::{Answer, Ask, KeyDoc, ReadDoc};
use quorate_control::protocol::ranges::{KeysDoc, LimitsDoc, UsageDoc};
use serde::Deserialize;
use serde_json::json;

use super::cluster::cluster;
use super::common::{change, commands, giving, listing, read};
use crate::bodies::{ChosenLease, Compaction, RangeDeletion, RangeRead};
use crate::operation::Permission::{Read, ReadAll, Write, WriteAll};
use crate::operation::{Operation, Replies, Route};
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

pub(super) const ROUTES: &[Route] = &[
    commands(
        "/v1/registry/range",
        &[Operation {
            needs: Read,
            ..listing(
                change(
                    "POST",
                    "readRegistryRange",
                    "Read a range of keys at one revision; the last element has their count",
                    |it| {
                        let RangeRead { mut select, read } = it.body()?;
                        select.limit = Some(select.limit.unwrap_or(PAGE_KEYS).min(MAX_KEYS));
                        Ok(cluster(Ask::Range {
                            select,
                            read: read.unwrap_or(ReadDoc::Linearizable),
                        }))
                    },
                )
                .accepts(of::<RangeRead>)
                .returns(
                    |it| json!({ "anyOf": [it.of::<KeyDoc>(), it.variant::<Answer>("range")] }),
                )
                .cli(&["reg range"]),
            )
        }],
    ),
    commands(
        "/v1/registry/range/delete",
        &[Operation {
            needs: Write,
            ..change("POST", "deleteRegistryRange", "Delete a range of keys atomically", |it| {
                let RangeDeletion { keys, fence } = it.body()?;
                Ok(cluster(Ask::DeleteRange { keys, previous: false, fence }))
            })
            .accepts(of::<RangeDeletion>)
            .returns(|it| it.variant::<Answer>("deleted_range"))
            .cli(&["reg delete-range"])
        }],
    ),
    commands(
        "/v1/registry/range/watch",
        &[Operation {
            query: &[
                ("prefix", "Include only keys that start with this prefix"),
                ("start", "Include only keys from this one on"),
                ("end", "Include only keys before this one"),
                ("from", "Start at this revision, rather than with the next change"),
            ],
            ..giving(
                Replies::Stream,
                read(
                    "watchRegistryRange",
                    Read,
                    "Stream a range's changes with their previous values, and its progress",
                    |it| {
                        let Watched { prefix, start, end, from } = it.query()?;
                        let [prefix, start, end] =
                            [prefix, start, end].map(|key| key.map(|key| Blob(key.into())));
                        Ok(cluster(Ask::WatchRange { keys: KeysDoc { prefix, start, end }, from }))
                    },
                )
                .cli(&["reg watch-range"]),
            )
        }],
    ),
    commands(
        "/v1/registry/compact",
        &[Operation {
            needs: WriteAll,
            ..change("POST", "compactRegistry", "Discard the history before a revision", |it| {
                Ok(cluster(Ask::Compact { revision: it.body::<Compaction>()?.revision }))
            })
            .accepts(of::<Compaction>)
            .returns(|it| it.variant::<Answer>("done"))
            .cli(&["reg compact"])
        }],
    ),
    commands(
        "/v1/registry/chosen-leases",
        &[Operation {
            needs: Write,
            ..change("POST", "grantChosenLease", "Grant a lease with a chosen id", |it| {
                let ChosenLease { lease, ttl_ms } = it.body()?;
                Ok(cluster(Ask::GrantId { lease, ttl_ms }))
            })
            .accepts(of::<ChosenLease>)
            .returns(|it| it.variant::<Answer>("granted"))
        }],
    ),
    commands(
        "/v1/registry/limits",
        &[
            read(
                "registryLimits",
                ReadAll,
                "Get the registry's quota and how much history it keeps",
                |_| Ok(cluster(Ask::Limits(LimitsDoc::default()))),
            )
            .returns(of::<UsageDoc>),
            change("PUT", "setRegistryLimits", "Change the registry's limits", |it| {
                Ok(cluster(Ask::Limits(it.body()?)))
            })
            .accepts(of::<LimitsDoc>)
            .returns(of::<UsageDoc>)
            .cli(&["reg limits"]),
        ],
    ),
];
