//! The routes of a mirror, and of the mirrors that host this node's store.

use quorate_control::protocol::Request;
use quorate_control::protocol::mirror::{
    EvictionDoc, GivenDoc, GoingDoc, HeldDoc, MirrorAnswer, MirrorAsk, MirrorDoc, OwnerDoc, SideDoc,
};

use super::common::{change, commands, confirmed, listing, on, read};
use crate::bodies::{MirrorToken, Trust, UseMirror, WhichMirror};
use crate::mirrors;
use crate::operation::{Operation, Permission, Route};
use crate::routing::{delete, get, post};
use crate::schemas::{list, object, of};

const UNTIL: &[(&str, &str)] =
    &[("until_bytes", "Evict stores until at most this many bytes remain in use")];

const TOKEN_LIFETIME_MS: u64 = 30 * 86_400_000;

fn mirror(ask: MirrorAsk) -> Request {
    Request::Mirror { ask }
}

pub(super) const ROUTES: &[Route] = &[
    Route {
        path: "/v1/mirror",
        handlers: || get(mirrors::status),
        operations: &[Operation {
            query: &[
                ("owner", "Show only this owner, given by node id or id prefix"),
                ("store", "Show only this store, given by id or id prefix"),
            ],
            ..on(
                "GET",
                "mirror",
                Permission::ReadAll,
                "Get this mirror's stores, with their owners and leases",
            )
            .returns(|it| {
                object([
                    ("mirror", it.of::<Option<MirrorDoc>>()),
                    ("owners", list(it.of::<OwnerDoc>())),
                    ("stores", list(it.of::<HeldDoc>())),
                ])
            })
            .cli(&["mirror status"])
        }],
    },
    Route {
        path: "/v1/mirror/collection",
        handlers: || get(mirrors::plan).merge(post(mirrors::collect)),
        operations: &[
            Operation {
                query: UNTIL,
                ..on(
                    "GET",
                    "planCollection",
                    Permission::ReadAll,
                    "List the stores that garbage collection would evict",
                )
                .returns(|it| object([("items", list(it.of::<GoingDoc>()))]))
                .cli(&["gc plan"])
            },
            Operation {
                query: UNTIL,
                ..on(
                    "POST",
                    "collect",
                    Permission::Owner,
                    "Run garbage collection now, and list the evicted stores",
                )
                .returns(|it| object([("items", list(it.of::<EvictionDoc>()))]))
                .cli(&["gc run"])
            },
        ],
    },
    Route {
        path: "/v1/mirror/stores/{id}",
        handlers: || delete(mirrors::delete),
        operations: &[on(
            "DELETE",
            "deleteMirrored",
            Permission::Owner,
            "Delete a store from this mirror",
        )
        .returns(|it| it.variant::<MirrorAnswer>("deleted"))],
    },
    commands(
        "/v1/mirror/evictions",
        &[listing(
            read("listEvictions", Permission::ReadAll, "List the latest evictions", |_| {
                Ok(mirror(MirrorAsk::History))
            })
            .returns(of::<EvictionDoc>)
            .cli(&["gc history"]),
        )],
    ),
    commands(
        "/v1/mirror/owners/{node}",
        &[
            change("PUT", "trustOwner", "Allow a node to keep stores on this mirror", |it| {
                let Trust { quota_bytes } = it.body()?;
                Ok(mirror(MirrorAsk::Trust { node: it.segment, quota_bytes, trusted: true }))
            })
            .accepts(of::<Trust>)
            .returns(|it| it.variant::<MirrorAnswer>("trusted"))
            .cli(&["mirror trust"]),
            change("DELETE", "distrustOwner", "Stop trusting a node", |it| {
                Ok(mirror(MirrorAsk::Trust { node: it.segment, quota_bytes: None, trusted: false }))
            })
            .returns(|it| it.variant::<MirrorAnswer>("trusted")),
        ],
    ),
    commands(
        "/v1/mirror/tokens",
        &[listing(
            read("listMirrorTokens", Permission::Owner, "List the valid mirror tokens", |_| {
                Ok(mirror(MirrorAsk::Tokens))
            })
            .returns(of::<GivenDoc>),
        )],
    ),
    commands(
        "/v1/mirror/tokens/{node}",
        &[
            change("POST", "createMirrorToken", "Create a mirror token for a node", |it| {
                let MirrorToken { quota_bytes, expires } = it.body()?;
                let lifetime_ms = expires.map_or(TOKEN_LIFETIME_MS, |it| it.0);
                Ok(mirror(MirrorAsk::Token { node: it.segment, quota_bytes, lifetime_ms }))
            })
            .accepts(of::<MirrorToken>)
            .returns(|it| it.variant::<MirrorAnswer>("token"))
            .cli(&["mirror token"]),
            change("DELETE", "revokeMirrorTokens", "Revoke a node's mirror tokens", |it| {
                Ok(mirror(MirrorAsk::TakeBack { node: it.segment }))
            })
            .returns(|it| it.variant::<MirrorAnswer>("taken_back")),
        ],
    ),
    commands(
        "/v1/mirrors",
        &[
            listing(
                read(
                    "listMirrors",
                    Permission::ReadAll,
                    "List the mirrors that host this node's store",
                    |_| Ok(mirror(MirrorAsk::List)),
                )
                .returns(of::<SideDoc>)
                .cli(&["mirror list"]),
            ),
            listing(
                change("POST", "useMirror", "Replicate this node's store to a mirror", |it| {
                    let UseMirror { mirror: named, priority, stores, all_stores } = it.body()?;
                    Ok(mirror(MirrorAsk::Use { mirror: named, priority, stores, all_stores }))
                })
                .accepts(of::<UseMirror>)
                .returns(of::<SideDoc>)
                .cli(&["mirror use"]),
            ),
        ],
    ),
    commands(
        "/v1/mirrors/renew",
        &[listing(
            change("POST", "renewMirrors", "Renew this store's leases now", |it| {
                Ok(mirror(MirrorAsk::Renew { mirror: it.body::<WhichMirror>()?.mirror }))
            })
            .accepts(of::<WhichMirror>)
            .returns(of::<SideDoc>)
            .cli(&["mirror renew"]),
        )],
    ),
    commands(
        "/v1/mirrors/audit",
        &[listing(
            change(
                "POST",
                "auditMirrors",
                "Have the mirrors prove that they have this store",
                |it| Ok(mirror(MirrorAsk::Audit { mirror: it.body::<WhichMirror>()?.mirror })),
            )
            .accepts(of::<WhichMirror>)
            .returns(of::<SideDoc>)
            .cli(&["mirror audit"]),
        )],
    ),
    commands(
        "/v1/mirrors/stores/{id}",
        &[confirmed(listing(
            change("DELETE", "leaveMirrors", "Delete this node's store from its mirrors", |it| {
                Ok(mirror(MirrorAsk::Delete { store: it.segment, mirror: None }))
            })
            .returns(|it| it.variant::<MirrorAnswer>("deleted"))
            .cli(&["mirror delete"]),
        ))],
    ),
];
