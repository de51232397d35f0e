//! The routes that inspect a node, and administer its mesh and its stores.

use quorate_control::protocol::audit::{AuditQuery, AuditRecord};
use quorate_control::protocol::dev::{DevNodeDoc, DevRequest};
use quorate_control::protocol::scrub::ScrubReportDoc;
use quorate_control::protocol::store::{NewcomersDoc, PlanDoc, StoreAnswer, StoreRequest};
use quorate_control::protocol::token::{Rate, TokenAnswer, TokenDoc, TokenRequest};
use quorate_control::protocol::{
    Blob, CheckDoc, ImportedDoc, NameRequest, PeerDoc, Reply, Request, StatusDoc, ValueDoc,
};
use quorate_core::apps::values::Span;
use schemars::JsonSchema;
use serde::Deserialize;
use serde_json::json;

use crate::operation::Permission::{Owner, ReadAll};
use crate::operation::{Operation, delete, get, post, put};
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

/// The alias of a node or a maintainer.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct Alias {
    name: String,
}

/// Keys to import. Unlike a batch, an import is not atomic.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct Import {
    items: Vec<ImportItem>,
    #[serde(default)]
    dry_run: bool,
    /// Continue after an item is refused.
    #[serde(default)]
    keep_going: bool,
}

/// A key with a value: bytes, a counter or a set.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct ImportItem {
    key: Blob,
    value: ValueDoc,
}

/// A node to admit to the mesh.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct Invitation {
    /// Its id.
    node: String,
    /// Whether it may only replicate.
    #[serde(default)]
    mirror: bool,
    /// Whether a mirror may get data that is not encrypted.
    #[serde(default)]
    plaintext: bool,
}

/// An access token.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct NewToken {
    name: String,
    /// Restrict it to keys and lock names with this prefix.
    #[serde(default)]
    prefix: Blob,
    #[serde(default)]
    read_only: bool,
    #[serde(default)]
    write_only: bool,
    /// Give it every right of the owner, on this node only.
    #[serde(default)]
    admin: bool,
    expires: Option<Span>,
    rate: Option<Rate>,
}

/// What to prune.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct Prune {
    #[serde(default)]
    dry_run: bool,
    /// Skip the members that have been offline for this long.
    absent_after: Option<Span>,
    /// Keep newer history.
    older_than: Option<Span>,
}

/// How to encrypt a store.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct Seal {
    newcomers_read: NewcomersDoc,
}

/// The peers to sync with.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct Sync {
    /// One peer; all by default.
    node: Option<String>,
    /// The timeout; 30 s by default.
    wait: Option<Span>,
}

/// A ticket that another node has printed.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct Ticket {
    ticket: String,
}

pub(super) const OPERATIONS: &[Operation] = &[
    get("/v1/audit", "audit", ReadAll)
        .summary("List audit records, oldest first")
        .lists(|it| {
            let mut query: Box<AuditQuery> = it.query()?;
            query.limit = Some(query.limit.unwrap_or(AUDIT_PAGE).min(AUDIT_PAGE));
            Ok(Request::Audit { query })
        })
        .query(AUDIT_QUERY)
        .returns(of::<AuditRecord>)
        .cli(&["audit"]),
    get("/v1/stores/main/status", "status", ReadAll)
        .summary("Get the status of the node and a store")
        .sends(|_| Ok(Request::Status { quick: false }))
        .returns(of::<StatusDoc>)
        .cli(&["status", "id", "node status"]),
    get("/v1/peers", "listPeers", ReadAll)
        .summary("List the peers and their connections")
        .lists(|_| Ok(Request::Peers))
        .returns(of::<PeerDoc>)
        .cli(&["peers"]),
    get("/v1/doctor", "doctor", ReadAll)
        .summary("Run the health checks")
        .lists(|_| Ok(Request::Doctor { trust_disk: false }))
        .returns(of::<CheckDoc>)
        .cli(&["doctor"]),
    post("/v1/doctor/trust-disk", "trustDisk", Owner)
        .summary("Lift the write fence of a restored data directory")
        .lists(|_| Ok(Request::Doctor { trust_disk: true }))
        .confirmed()
        .returns(of::<CheckDoc>),
    post("/v1/scrub", "scrub", Owner)
        .summary("Verify and repair all of the node's files now")
        .sends(|_| Ok(Request::Scrub { since_ms: None }))
        .returns(of::<ScrubReportDoc>)
        .cli(&["scrub"]),
    get("/v1/dev/nodes", "listDevNodes", Owner)
        .summary("List the nodes of `quorate dev`")
        .lists(|_| Ok(Request::Dev { ask: DevRequest::Status }))
        .returns(of::<DevNodeDoc>),
    post("/v1/dev/nodes", "injectFault", Owner)
        .summary("Inject or undo a fault in `quorate dev`")
        .lists(|it| Ok(Request::Dev { ask: it.body()? }))
        .accepts(of::<DevRequest>)
        .returns(of::<DevNodeDoc>),
    get("/v1/debug/capsule", "capture", Owner)
        .summary("Download the flight recorder's capsule")
        .downloads(|_| Ok(Request::Capture))
        .cli(&["debug capture"]),
    post("/v1/invitations", "invite", Owner)
        .summary("Admit a node, and return its ticket")
        .sends(|it| {
            let Invitation { node, mirror, plaintext } = it.body()?;
            Ok(Request::Invite { node, mirror, plaintext })
        })
        .accepts(of::<Invitation>)
        .returns(|it| it.variant::<Reply>("ticket"))
        .cli(&["invite"]),
    post("/v1/join", "join", Owner)
        .summary("Join a mesh with a ticket")
        .sends(|it| Ok(Request::Join { ticket: it.body::<Ticket>()?.ticket }))
        .accepts(of::<Ticket>)
        .returns(|it| it.variant::<Reply>("joined"))
        .cli(&["join"]),
    delete("/v1/members/{node}", "removeNode", Owner)
        .summary("Remove another node from the mesh for good")
        .sends(|it| Ok(Request::Remove { node: it.segment, leave: false }))
        .confirmed()
        .returns(|it| it.variant::<Reply>("removed"))
        .cli(&["remove"]),
    post("/v1/members/{node}/leave", "leave", Owner)
        .summary("Remove this node from the mesh for good")
        .sends(|it| Ok(Request::Remove { node: it.segment, leave: true }))
        .confirmed()
        .returns(|it| it.variant::<Reply>("removed")),
    get("/v1/aliases", "listAliases", ReadAll)
        .summary("List the aliases of nodes and maintainers")
        .lists(|_| Ok(Request::Names { ask: NameRequest::List }))
        .returns(|it| it.variant::<Reply>("name")),
    put("/v1/aliases/{who}", "setAlias", Owner)
        .summary("Set the alias of a node or a maintainer")
        .sends(|it| {
            let name = it.body::<Alias>()?.name;
            Ok(Request::Names { ask: NameRequest::Give { who: it.segment, name } })
        })
        .accepts(of::<Alias>)
        .returns(|it| it.variant::<Reply>("name"))
        .cli(&["name"]),
    delete("/v1/aliases/{who}", "removeAlias", Owner)
        .summary("Remove an alias")
        .sends(|it| Ok(Request::Names { ask: NameRequest::Take { who: it.segment } }))
        .returns(|_| json!({ "type": "object" })),
    post("/v1/stores/main/sync", "sync", Owner)
        .summary("Sync with one or all peers, and wait until done")
        .lists(|it| {
            let Sync { node, wait } = it.body()?;
            Ok(Request::Sync { node, limit_ms: wait.map_or(SYNC_TIMEOUT_MS, |wait| wait.0) })
        })
        .accepts(of::<Sync>)
        .returns(|it| it.variant::<Reply>("synced"))
        .cli(&["sync"]),
    post("/v1/stores/main/import", "importKeys", Owner)
        .summary("Import keys, skipping those that already have their value")
        .sends(|it| {
            let Import { items, dry_run, keep_going } = it.body()?;
            let items = items.into_iter().map(|item| (item.key, item.value)).collect();
            Ok(Request::Import { items, dry_run, keep_going })
        })
        .accepts(of::<Import>)
        .returns(of::<ImportedDoc>)
        .cli(&["import"]),
    post("/v1/stores/main/prune", "pruneStore", Owner)
        .summary("Delete the history that every member has confirmed")
        .sends(|it| {
            let Prune { dry_run, absent_after, older_than } = it.body()?;
            let (absent_after_ms, older_than_ms) =
                (absent_after.map(|it| it.0), older_than.map(|it| it.0));
            Ok(Request::Store {
                ask: StoreRequest::Prune { dry_run, absent_after_ms, older_than_ms },
            })
        })
        .accepts(of::<Prune>)
        .returns(of::<PlanDoc>)
        .cli(&["store prune"]),
    get("/v1/stores/main/encryption", "encryptionStatus", ReadAll)
        .summary("Get the encryption status of a store")
        .sends(|_| Ok(Request::Store { ask: StoreRequest::Status }))
        .returns(|it| it.variant::<StoreAnswer>("status"))
        .cli(&["store status"]),
    post("/v1/stores/main/encryption", "sealStore", Owner)
        .summary("Encrypt a store from now on")
        .sends(|it| {
            let Seal { newcomers_read } = it.body()?;
            Ok(Request::Store { ask: StoreRequest::Seal { newcomers_read } })
        })
        .accepts(of::<Seal>)
        .returns(|it| it.variant::<StoreAnswer>("sealed"))
        .cli(&["store seal"]),
    post("/v1/stores/main/encryption/rotate", "rotateStoreKey", Owner)
        .summary("Replace the key of an encrypted store")
        .sends(|_| Ok(Request::Store { ask: StoreRequest::RotateKey }))
        .returns(|_| json!({ "type": "object" }))
        .cli(&["store rotate-key"]),
    put("/v1/archived-stores/{name}", "archiveStore", Owner)
        .summary("Archive a secondary store")
        .sends(|it| Ok(Request::Store { ask: StoreRequest::Archive { name: it.segment } }))
        .returns(|it| it.variant::<StoreAnswer>("archived"))
        .cli(&["store archive"]),
    get("/v1/stores/main/tokens", "listTokens", Owner)
        .summary("List the access tokens of a store")
        .lists(|_| Ok(Request::Token { ask: TokenRequest::List }))
        .returns(of::<TokenDoc>)
        .cli(&["token list"]),
    post("/v1/stores/main/tokens", "createToken", Owner)
        .summary("Create an access token, which is returned only once")
        .sends(|it| {
            let NewToken { name, prefix, read_only, write_only, admin, expires, rate } =
                it.body()?;
            let lifetime_ms = expires.map(|it| it.0);
            Ok(Request::Token {
                ask: TokenRequest::Create {
                    name,
                    prefix,
                    read_only,
                    write_only,
                    admin,
                    lifetime_ms,
                    rate,
                },
            })
        })
        .accepts(of::<NewToken>)
        .returns(|it| it.variant::<TokenAnswer>("created"))
        .cli(&["token create"]),
    delete("/v1/stores/main/tokens/{id}", "revokeToken", Owner)
        .summary("Revoke an access token")
        .sends(|it| Ok(Request::Token { ask: TokenRequest::Revoke { id: it.segment } }))
        .returns(|it| it.variant::<TokenAnswer>("revoked"))
        .cli(&["token revoke"]),
];
