//! The routes that inspect a node, and administer its mesh and its stores.

use quorate_control::protocol::audit::{AuditQuery, AuditRecord};
use quorate_control::protocol::dev::{DevAsk, DevNodeDoc};
use quorate_control::protocol::scrub::ScrubReportDoc;
use quorate_control::protocol::store::{PlanDoc, StoreAnswer, StoreAsk};
use quorate_control::protocol::token::{TokenAnswer, TokenAsk, TokenDoc};
use quorate_control::protocol::{
    CheckDoc, ImportedDoc, NameAsk, PeerDoc, Reply, Request, StatusDoc,
};
use serde_json::json;

use super::common::{change, commands, confirmed, giving, listing, read};
use crate::bodies;
use crate::bodies::{Alias, Import, Invitation, NewToken, Prune, Seal, Sync, Ticket};
use crate::operation::Permission::{Owner, ReadAll};
use crate::operation::{Operation, Replies, Route};
use crate::schemas::of;

const SYNC_TIMEOUT_MS: u64 = 30_000;

/// Default and maximum number of audit records in a response.
const AUDIT_PAGE: u64 = 10_000;
const AUDIT_QUERY: &[(&str, &str)] = &[
    ("since_ms", "Only from this time on, in Unix milliseconds"),
    ("until_ms", "Only up to this time, for earlier pages"),
    ("action", "Only actions that contain this text"),
    ("subject", "Only subjects that contain this text"),
    ("actor", "Only actors that contain this text"),
    ("node", "Only what happened on this node: a name, id or id prefix"),
    ("request_id", "Only the records of this request"),
    ("failed", "`true`: only what did not succeed"),
    ("limit", "The number of latest records, at most 10,000"),
];

pub(super) const ROUTES: &[Route] = &[
    commands(
        "/v1/audit",
        &[Operation {
            query: AUDIT_QUERY,
            ..listing(
                read("audit", ReadAll, "List audit records, oldest first", |it| {
                    let mut query: Box<AuditQuery> = it.query()?;
                    query.limit = Some(query.limit.unwrap_or(AUDIT_PAGE).min(AUDIT_PAGE));
                    Ok(Request::Audit { query })
                })
                .returns(of::<AuditRecord>)
                .cli(&["audit"]),
            )
        }],
    ),
    commands(
        "/v1/stores/main/status",
        &[read("status", ReadAll, "Get the status of the node and a store", |_| {
            Ok(Request::Status { quick: false })
        })
        .returns(of::<StatusDoc>)
        .cli(&["status", "id", "node status"])],
    ),
    commands(
        "/v1/peers",
        &[listing(
            read("listPeers", ReadAll, "List the peers and their connections", |_| {
                Ok(Request::Peers)
            })
            .returns(of::<PeerDoc>)
            .cli(&["peers"]),
        )],
    ),
    commands(
        "/v1/doctor",
        &[listing(
            read("doctor", ReadAll, "Run the health checks", |_| {
                Ok(Request::Doctor { trust_disk: false })
            })
            .returns(of::<CheckDoc>)
            .cli(&["doctor"]),
        )],
    ),
    commands(
        "/v1/doctor/trust-disk",
        &[confirmed(listing(
            change(
                "POST",
                "trustDisk",
                "Lift the write fence of a restored data directory",
                |_| Ok(Request::Doctor { trust_disk: true }),
            )
            .returns(of::<CheckDoc>),
        ))],
    ),
    commands(
        "/v1/scrub",
        &[change("POST", "scrub", "Verify and repair all of the node's files now", |_| {
            Ok(Request::Scrub { since_ms: None })
        })
        .returns(of::<ScrubReportDoc>)
        .cli(&["scrub"])],
    ),
    commands(
        "/v1/dev/nodes",
        &[
            listing(read("listDevNodes", Owner, "List the nodes of `quorate dev`", |_| {
                Ok(Request::Dev { ask: DevAsk::Status })
            }))
            .returns(of::<DevNodeDoc>),
            listing(change(
                "POST",
                "injectFault",
                "Inject or undo a fault in `quorate dev`",
                |it| Ok(Request::Dev { ask: it.body()? }),
            ))
            .accepts(of::<DevAsk>)
            .returns(of::<DevNodeDoc>),
        ],
    ),
    commands(
        "/v1/debug/capsule",
        &[giving(
            Replies::Bytes,
            read("capture", Owner, "Download the flight recorder's capsule", |_| {
                Ok(Request::Capture)
            })
            .cli(&["debug capture"]),
        )],
    ),
    commands(
        "/v1/invitations",
        &[change("POST", "invite", "Admit a node, and return its ticket", |it| {
            let Invitation { node, mirror } = it.body()?;
            Ok(Request::Invite { node, mirror })
        })
        .accepts(of::<Invitation>)
        .returns(|it| it.variant::<Reply>("ticket"))
        .cli(&["invite"])],
    ),
    commands(
        "/v1/join",
        &[change("POST", "join", "Join a mesh with a ticket", |it| {
            Ok(Request::Join { ticket: it.body::<Ticket>()?.ticket })
        })
        .accepts(of::<Ticket>)
        .returns(|it| it.variant::<Reply>("joined"))
        .cli(&["join"])],
    ),
    commands(
        "/v1/members/{node}",
        &[confirmed(
            change("DELETE", "removeNode", "Remove another node from the mesh for good", |it| {
                Ok(Request::Remove { node: it.segment, leave: false })
            })
            .returns(|it| it.variant::<Reply>("removed"))
            .cli(&["remove"]),
        )],
    ),
    commands(
        "/v1/members/{node}/leave",
        &[confirmed(
            change("POST", "leave", "Remove this node from the mesh for good", |it| {
                Ok(Request::Remove { node: it.segment, leave: true })
            })
            .returns(|it| it.variant::<Reply>("removed")),
        )],
    ),
    commands(
        "/v1/aliases",
        &[listing(
            read("listAliases", ReadAll, "List the aliases of nodes and maintainers", |_| {
                Ok(Request::Names { ask: NameAsk::List })
            })
            .returns(|it| it.variant::<Reply>("name")),
        )],
    ),
    commands(
        "/v1/aliases/{who}",
        &[
            change("PUT", "setAlias", "Set the alias of a node or a maintainer", |it| {
                let name = it.body::<Alias>()?.name;
                Ok(Request::Names { ask: NameAsk::Give { who: it.segment, name } })
            })
            .accepts(of::<Alias>)
            .returns(|it| it.variant::<Reply>("name"))
            .cli(&["name"]),
            change("DELETE", "removeAlias", "Remove an alias", |it| {
                Ok(Request::Names { ask: NameAsk::Take { who: it.segment } })
            })
            .returns(|_| json!({ "type": "object" })),
        ],
    ),
    commands(
        "/v1/stores/main/sync",
        &[listing(
            change("POST", "sync", "Sync with one or all peers, and wait until done", |it| {
                let Sync { node, wait } = it.body()?;
                Ok(Request::Sync { node, limit_ms: wait.map_or(SYNC_TIMEOUT_MS, |wait| wait.0) })
            })
            .accepts(of::<bodies::Sync>)
            .returns(|it| it.variant::<Reply>("synced"))
            .cli(&["sync"]),
        )],
    ),
    commands(
        "/v1/stores/main/import",
        &[change(
            "POST",
            "importKeys",
            "Import keys, skipping those that already have their value",
            |it| {
                let Import { items, dry_run, keep_going } = it.body()?;
                let items = items.into_iter().map(|item| (item.key, item.value)).collect();
                Ok(Request::Import { items, dry_run, keep_going })
            },
        )
        .accepts(of::<Import>)
        .returns(of::<ImportedDoc>)
        .cli(&["import"])],
    ),
    commands(
        "/v1/stores/main/prune",
        &[change(
            "POST",
            "pruneStore",
            "Delete the history that every member has confirmed",
            |it| {
                let Prune { dry_run, absent_after, older_than } = it.body()?;
                let (absent_after_ms, older_than_ms) =
                    (absent_after.map(|it| it.0), older_than.map(|it| it.0));
                Ok(Request::Store {
                    ask: StoreAsk::Prune { dry_run, absent_after_ms, older_than_ms },
                })
            },
        )
        .accepts(of::<Prune>)
        .returns(of::<PlanDoc>)
        .cli(&["store prune"])],
    ),
    commands(
        "/v1/stores/main/encryption",
        &[
            read("encryptionStatus", ReadAll, "Get the encryption status of a store", |_| {
                Ok(Request::Store { ask: StoreAsk::Status })
            })
            .returns(|it| it.variant::<StoreAnswer>("status"))
            .cli(&["store status"]),
            change("POST", "sealStore", "Encrypt a store from now on", |it| {
                let Seal { newcomers_read } = it.body()?;
                Ok(Request::Store { ask: StoreAsk::Seal { newcomers_read } })
            })
            .accepts(of::<Seal>)
            .returns(|it| it.variant::<StoreAnswer>("sealed"))
            .cli(&["store seal"]),
        ],
    ),
    commands(
        "/v1/stores/main/encryption/rotate",
        &[change("POST", "rotateStoreKey", "Replace the key of an encrypted store", |_| {
            Ok(Request::Store { ask: StoreAsk::RotateKey })
        })
        .returns(|_| json!({ "type": "object" }))
        .cli(&["store rotate-key"])],
    ),
    commands(
        "/v1/archived-stores/{name}",
        &[change("PUT", "archiveStore", "Archive a secondary store", |it| {
            Ok(Request::Store { ask: StoreAsk::Archive { name: it.segment } })
        })
        .returns(|it| it.variant::<StoreAnswer>("archived"))
        .cli(&["store archive"])],
    ),
    commands(
        "/v1/stores/main/tokens",
        &[
            listing(
                read("listTokens", Owner, "List the access tokens of a store", |_| {
                    Ok(Request::Token { ask: TokenAsk::List })
                })
                .returns(of::<TokenDoc>)
                .cli(&["token list"]),
            ),
            change(
                "POST",
                "createToken",
                "Create an access token, which is returned only once",
                |it| {
                    let NewToken { name, prefix, read_only, write_only, admin, expires, rate } =
                        it.body()?;
                    let lifetime_ms = expires.map(|it| it.0);
                    Ok(Request::Token {
                        ask: TokenAsk::Create {
                            name,
                            prefix,
                            read_only,
                            write_only,
                            admin,
                            lifetime_ms,
                            rate,
                        },
                    })
                },
            )
            .accepts(of::<NewToken>)
            .returns(|it| it.variant::<TokenAnswer>("created"))
            .cli(&["token create"]),
        ],
    ),
    commands(
        "/v1/stores/main/tokens/{id}",
        &[change("DELETE", "revokeToken", "Revoke an access token", |it| {
            Ok(Request::Token { ask: TokenAsk::Revoke { id: it.segment } })
        })
        .returns(|it| it.variant::<TokenAnswer>("revoked"))
        .cli(&["token revoke"])],
    ),
];
