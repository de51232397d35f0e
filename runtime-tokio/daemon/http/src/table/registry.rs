//! The routes of the cluster's registry: keys, transactions, leases and locks.

use quorate_control::operations::registry::{
    DeletedDoc, DoneDoc, GrantedDoc, HeldDoc, NameDoc, RenewedDoc, TxnResultDoc, WrittenDoc,
};
use quorate_control::protocol::cluster::{KeyDoc, TxnDoc};

use super::common::{KEY, LAST_EVENT_ID, LIST_QUERY, UNCHANGED, WATCH_QUERY};
use crate::operation::Permission::{Read, Write};
use crate::operation::{BYTES, EVENTS, Operation, delete, get, post, put};
use crate::routing::erased;
use crate::schemas::of;
use crate::{locks, registry, revisions};

const READ: (&str, &str) = (
    "read",
    "Consistency level: `linearizable`, `by_lease`, or `local` (possibly stale, but needs no quorum)",
);
const LEASE: (&str, &str) =
    ("lease", "Attach the key to this lease, so that it is deleted when the lease ends");
const FENCE: (&str, &str) = (
    "fence",
    "Apply the change only while this lock is held with this fencing token, as in `jobs:42`",
);
const NAME: &[(&str, &str)] = &[
    ("name", "The lock name, as an alternative to giving it in the path"),
    ("name_hex", "`name`, encoded in hexadecimal"),
];
const LISTING: &[(&str, &str)] = &[
    LIST_QUERY[0],
    LIST_QUERY[1],
    LIST_QUERY[2],
    LIST_QUERY[3],
    LIST_QUERY[4],
    ("keys_only", "`true`: omit the values"),
    READ,
];
const WATCHING: &[(&str, &str)] = &[
    WATCH_QUERY[0],
    WATCH_QUERY[1],
    WATCH_QUERY[2],
    WATCH_QUERY[3],
    ("from", "Stream only changes, starting at this revision"),
];

pub(super) const OPERATIONS: &[Operation] = &[
    put("/v1/registry/keys/{*key}", "putRegistryKey", Write)
        .summary("Set a registry key to the request body")
        .handler(|| erased(registry::put))
        .by_query("/v1/registry/key", KEY)
        .query(&[LEASE, FENCE])
        .headers(&[
            ("If-Match", "Write only if the key is at this revision"),
            ("If-None-Match", "`*`: write only if the key does not exist"),
        ])
        .takes_bytes()
        .returns(of::<WrittenDoc>)
        .cli(&["reg put"]),
    get("/v1/registry/keys/{*key}", "getRegistryKey", Read)
        .summary("Get the value of a registry key; the ETag is its revision")
        .handler(|| erased(registry::get))
        .by_query("/v1/registry/key", KEY)
        .query(&[READ])
        .headers(&[("If-Match", "Return the value only if the key is still at this revision")])
        .gives(BYTES)
        .returns(of::<KeyDoc>)
        .statuses(&[UNCHANGED])
        .cli(&["reg get"]),
    delete("/v1/registry/keys/{*key}", "deleteRegistryKey", Write)
        .summary("Delete a registry key")
        .handler(|| erased(registry::delete))
        .by_query("/v1/registry/key", KEY)
        .query(&[FENCE])
        .headers(&[("If-Match", "Delete only if the key is at this revision")])
        .returns(of::<DeletedDoc>)
        .cli(&["reg delete"]),
    get("/v1/registry/keys", "listRegistryKeys", Read)
        .summary("List registry keys in key order, one page at a time")
        .handler(|| erased(registry::list))
        .query(LISTING)
        .returns(of::<registry::Page>)
        .cli(&["reg list"]),
    post("/v1/registry/txn", "txn", Write)
        .summary("Run a transaction: `then` if every comparison holds, and `otherwise` if not")
        .handler(|| erased(registry::txn))
        .accepts(of::<TxnDoc>)
        .example(
            r#"{ "compare": [{ "key": "a", "subject": { "mod_revision": 0 }, "relation": "=" }],
                 "then": [{ "put": { "key": "a", "value": "1" } }],
                 "otherwise": [{ "get": { "key": "a" } }] }"#,
        )
        .returns(of::<TxnResultDoc>)
        .cli(&["reg cas", "reg txn"]),
    post("/v1/registry/leases", "grantLease", Write)
        .summary("Grant a new lease")
        .handler(|| erased(locks::grant))
        .accepts(of::<locks::Grant>)
        .example(r#"{ "ttl_ms": 10000 }"#)
        .returns(of::<GrantedDoc>)
        .cli(&["reg lease grant"]),
    post("/v1/registry/leases/{lease}", "keepLeaseAlive", Write)
        .summary("Renew a lease for its full TTL")
        .handler(|| erased(locks::keep_alive))
        .returns(of::<RenewedDoc>)
        .cli(&["reg lease keep-alive"])
        .routine(),
    delete("/v1/registry/leases/{lease}", "revokeLease", Write)
        .summary("Revoke a lease, deleting its keys and releasing its locks")
        .handler(|| erased(locks::revoke))
        .returns(of::<DoneDoc>)
        .cli(&["reg lease revoke"]),
    get("/v1/registry/names/{*name}", "holder", Read)
        .summary("Get the holder of a lock or election, and the number of waiting candidates")
        .handler(|| erased(locks::holder))
        .by_query("/v1/registry/name", NAME)
        .returns(of::<NameDoc>),
    post("/v1/registry/names/{*name}", "campaign", Write)
        .summary("Wait to acquire a lock, and return the fencing token")
        .handler(|| erased(locks::campaign))
        .by_query("/v1/registry/name", NAME)
        .accepts(of::<locks::Campaign>)
        .example(r#"{ "lease": 42, "priority": 0, "value": "", "wait_ms": 30000 }"#)
        .returns(of::<HeldDoc>)
        .cli(&["leader", "lock"]),
    delete("/v1/registry/names/{*name}", "resign", Write)
        .summary("Release a lock, or stop waiting for it")
        .handler(|| erased(locks::resign))
        .by_query("/v1/registry/name", NAME)
        .query(&[
            ("token", "The holder's fencing token, to release the lock"),
            ("lease", "A waiting candidate's lease, to leave the queue"),
        ])
        .returns(of::<DoneDoc>),
    get("/v1/registry/watch", "watchRegistry", Read)
        .summary("Stream the current registry keys, then every change; event ids are revisions")
        .handler(|| erased(revisions::watch))
        .query(WATCHING)
        .headers(&[LAST_EVENT_ID])
        .gives(EVENTS)
        .cli(&["reg watch"]),
];
