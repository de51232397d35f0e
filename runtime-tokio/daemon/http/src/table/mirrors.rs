//! The routes of a mirror, and of the mirrors that host this node's store.

use quorate_control::protocol::Request;
use quorate_control::protocol::mirror::{
    EvictionDoc, GivenDoc, GoingDoc, HeldDoc, MirrorAnswer, MirrorDoc, MirrorRequest, OwnerDoc,
    SideDoc,
};
use quorate_core::apps::values::Span;
use schemars::JsonSchema;
use serde::Deserialize;

use crate::mirrors::{self, CollectQuery};
use crate::operation::Permission::{Owner, ReadAll};
use crate::operation::{Operation, delete, get, post, put};
use crate::routing::erased;
use crate::schemas::{list, object, of};

const UNTIL: &[(&str, &str)] =
    &[("until_bytes", "Evict stores until at most this many bytes remain in use")];

const TOKEN_LIFETIME_MS: u64 = 30 * 86_400_000;

fn mirror(ask: MirrorRequest) -> Request {
    Request::Mirror { ask }
}

/// The terms of a mirror token.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct MirrorToken {
    quota_bytes: Option<u64>,
    /// 30 days by default.
    expires: Option<Span>,
}

/// The terms of an owner on this mirror.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct Trust {
    quota_bytes: Option<u64>,
}

/// A mirror for this store.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct UseMirror {
    /// A mirror token, or `ID@HOST:PORT`.
    mirror: String,
    #[serde(default)]
    priority: u8,
    /// The secondary stores to mirror, as `NAME` or `NAME=PRIORITY`. By default, the earlier choice, or else all.
    #[serde(default)]
    stores: Vec<String>,
    /// Whether to mirror all stores, including future ones.
    #[serde(default)]
    all_stores: bool,
    /// Whether the mirror may get data that is not encrypted.
    #[serde(default)]
    plaintext: bool,
}

/// One of this store's mirrors.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct WhichMirror {
    /// Its id or id prefix; all by default.
    mirror: Option<String>,
}

pub(super) const OPERATIONS: &[Operation] = &[
    get("/v1/mirror", "mirror", ReadAll)
        .summary("Get this mirror's stores, with their owners and leases")
        .handler(|| erased(mirrors::status))
        .query(&[
            ("owner", "Show only this owner, given by node id or id prefix"),
            ("store", "Show only this store, given by id or id prefix"),
        ])
        .returns(|it| {
            object([
                ("mirror", it.of::<Option<MirrorDoc>>()),
                ("owners", list(it.of::<OwnerDoc>())),
                ("stores", list(it.of::<HeldDoc>())),
            ])
        })
        .cli(&["mirror status"]),
    get("/v1/mirror/collection", "planCollection", ReadAll)
        .summary("List the stores that garbage collection would evict")
        .lists_in("items", |it| {
            Ok(mirror(MirrorRequest::Plan { low_bytes: it.query::<CollectQuery>()?.until_bytes }))
        })
        .query(UNTIL)
        .returns(of::<GoingDoc>)
        .cli(&["gc plan"]),
    post("/v1/mirror/collection", "collect", Owner)
        .summary("Run garbage collection now, and list the evicted stores")
        .handler(|| erased(mirrors::collect))
        .query(UNTIL)
        .returns(|it| object([("items", list(it.of::<EvictionDoc>()))]))
        .cli(&["gc run"]),
    delete("/v1/mirror/stores/{id}", "deleteMirrored", Owner)
        .summary("Delete a store from this mirror")
        .handler(|| erased(mirrors::delete))
        .returns(|it| it.variant::<MirrorAnswer>("deleted")),
    get("/v1/mirror/evictions", "listEvictions", ReadAll)
        .summary("List the latest evictions")
        .lists(|_| Ok(mirror(MirrorRequest::History)))
        .returns(of::<EvictionDoc>)
        .cli(&["gc history"]),
    put("/v1/mirror/owners/{node}", "trustOwner", Owner)
        .summary("Allow a node to keep stores on this mirror")
        .sends(|it| {
            let Trust { quota_bytes } = it.body()?;
            Ok(mirror(MirrorRequest::Trust { node: it.segment, quota_bytes, trusted: true }))
        })
        .accepts(of::<Trust>)
        .returns(|it| it.variant::<MirrorAnswer>("trusted"))
        .cli(&["mirror trust"]),
    delete("/v1/mirror/owners/{node}", "distrustOwner", Owner)
        .summary("Stop trusting a node")
        .sends(|it| {
            Ok(mirror(MirrorRequest::Trust { node: it.segment, quota_bytes: None, trusted: false }))
        })
        .returns(|it| it.variant::<MirrorAnswer>("trusted")),
    get("/v1/mirror/tokens", "listMirrorTokens", Owner)
        .summary("List the valid mirror tokens")
        .lists(|_| Ok(mirror(MirrorRequest::Tokens)))
        .returns(of::<GivenDoc>),
    post("/v1/mirror/tokens/{node}", "createMirrorToken", Owner)
        .summary("Create a mirror token for a node")
        .sends(|it| {
            let MirrorToken { quota_bytes, expires } = it.body()?;
            let lifetime_ms = expires.map_or(TOKEN_LIFETIME_MS, |it| it.0);
            Ok(mirror(MirrorRequest::Token { node: it.segment, quota_bytes, lifetime_ms }))
        })
        .accepts(of::<MirrorToken>)
        .returns(|it| it.variant::<MirrorAnswer>("token"))
        .cli(&["mirror token"]),
    delete("/v1/mirror/tokens/{node}", "revokeMirrorTokens", Owner)
        .summary("Revoke a node's mirror tokens")
        .sends(|it| Ok(mirror(MirrorRequest::TakeBack { node: it.segment })))
        .returns(|it| it.variant::<MirrorAnswer>("taken_back")),
    get("/v1/mirrors", "listMirrors", ReadAll)
        .summary("List the mirrors that host this node's store")
        .lists(|_| Ok(mirror(MirrorRequest::List)))
        .returns(of::<SideDoc>)
        .cli(&["mirror list"]),
    post("/v1/mirrors", "useMirror", Owner)
        .summary("Replicate this node's store to a mirror")
        .lists(|it| {
            let UseMirror { mirror: named, priority, stores, all_stores, plaintext } = it.body()?;
            Ok(mirror(MirrorRequest::Use {
                mirror: named,
                priority,
                stores,
                all_stores,
                plaintext,
            }))
        })
        .accepts(of::<UseMirror>)
        .returns(of::<SideDoc>)
        .cli(&["mirror use"]),
    post("/v1/mirrors/renew", "renewMirrors", Owner)
        .summary("Renew this store's leases now")
        .lists(|it| Ok(mirror(MirrorRequest::Renew { mirror: it.body::<WhichMirror>()?.mirror })))
        .accepts(of::<WhichMirror>)
        .returns(of::<SideDoc>)
        .cli(&["mirror renew"]),
    post("/v1/mirrors/audit", "auditMirrors", Owner)
        .summary("Have the mirrors prove that they have this store")
        .lists(|it| Ok(mirror(MirrorRequest::Audit { mirror: it.body::<WhichMirror>()?.mirror })))
        .accepts(of::<WhichMirror>)
        .returns(of::<SideDoc>)
        .cli(&["mirror audit"]),
    delete("/v1/mirrors/stores/{id}", "leaveMirrors", Owner)
        .summary("Delete this node's store from its mirrors")
        .lists(|it| Ok(mirror(MirrorRequest::Delete { store: it.segment, mirror: None })))
        .confirmed()
        .returns(|it| it.variant::<MirrorAnswer>("deleted"))
        .cli(&["mirror delete"]),
];
