//! The routes of the cluster's registry: keys, transactions, leases and locks.

use quorate_control::protocol::cluster::{Answer, KeyDoc, TxnDoc};

use super::common::{EVENTS, KEY, LIST_QUERY, WATCH_QUERY, on, with};
use crate::operation::{Operation, Permission, Route};
use crate::routing::{delete, get, post, put};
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
const REGISTRY_KEY: &[Operation] = &[
    Operation {
        about: KEY,
        query: &[READ],
        gives: "application/octet-stream",
        ..on(
            "GET",
            "getRegistryKey",
            Permission::Read,
            "Get the value of a registry key; the ETag is its revision",
        )
        .returns(of::<KeyDoc>)
        .cli(&["reg get"])
    },
    Operation {
        about: KEY,
        query: &[LEASE, FENCE],
        takes: Some("application/octet-stream"),
        ..on("PUT", "putRegistryKey", Permission::Write, "Set a registry key to the request body")
            .returns(|it| it.variant::<Answer>("written"))
            .cli(&["reg put"])
    },
    Operation {
        about: KEY,
        query: &[FENCE],
        ..on("DELETE", "deleteRegistryKey", Permission::Write, "Delete a registry key")
            .returns(|it| it.variant::<Answer>("deleted"))
            .cli(&["reg delete"])
    },
];
const LOCK: &[Operation] = &[
    Operation {
        about: NAME,
        ..on(
            "GET",
            "holder",
            Permission::Read,
            "Get the holder of a lock or election, and the number of waiting candidates",
        )
        .returns(|it| it.variant::<Answer>("name"))
    },
    Operation {
        about: NAME,
        ..with(
            r#"{ "lease": 42, "priority": 0, "value": "", "wait_ms": 30000 }"#,
            on(
                "POST",
                "campaign",
                Permission::Write,
                "Wait to acquire a lock, and return the fencing token",
            )
            .accepts(of::<locks::Campaign>)
            .returns(|it| it.variant::<Answer>("held"))
            .cli(&["leader", "lock"]),
        )
    },
    Operation {
        about: NAME,
        query: &[
            ("token", "The holder's fencing token, to release the lock"),
            ("lease", "A waiting candidate's lease, to leave the queue"),
        ],
        ..on("DELETE", "resign", Permission::Write, "Release a lock, or stop waiting for it")
            .returns(|it| it.variant::<Answer>("done"))
    },
];

pub(super) const ROUTES: &[Route] = &[
    Route {
        path: "/v1/registry/keys/{*key}",
        handlers: || put(registry::put).merge(get(registry::get)).merge(delete(registry::delete)),
        operations: REGISTRY_KEY,
    },
    Route {
        path: "/v1/registry/key",
        handlers: || put(registry::put).merge(get(registry::get)).merge(delete(registry::delete)),
        operations: REGISTRY_KEY,
    },
    Route {
        path: "/v1/registry/keys",
        handlers: || get(registry::list),
        operations: &[Operation {
            query: &[
                LIST_QUERY[0],
                LIST_QUERY[1],
                LIST_QUERY[2],
                LIST_QUERY[3],
                LIST_QUERY[4],
                ("keys_only", "`true`: omit the values"),
                READ,
            ],
            ..on(
                "GET",
                "listRegistryKeys",
                Permission::Read,
                "List registry keys in key order, one page at a time",
            )
            .returns(of::<registry::Page>)
            .cli(&["reg list"])
        }],
    },
    Route {
        path: "/v1/registry/txn",
        handlers: || post(registry::txn),
        operations: &[with(
            r#"{ "compare": [{ "key": "a", "subject": { "mod_revision": 0 }, "relation": "=" }],
                 "then": [{ "put": { "key": "a", "value": "1" } }], "otherwise": [{ "get": { "key": "a" } }] }"#,
            on(
                "POST",
                "txn",
                Permission::Write,
                "Run a transaction: `then` if every comparison holds, and `otherwise` if not",
            )
            .accepts(of::<TxnDoc>)
            .returns(|it| it.variant::<Answer>("txn"))
            .cli(&["reg cas", "reg txn"]),
        )],
    },
    Route {
        path: "/v1/registry/leases",
        handlers: || post(locks::grant),
        operations: &[with(
            r#"{ "ttl_ms": 10000 }"#,
            on("POST", "grantLease", Permission::Write, "Grant a new lease")
                .accepts(of::<locks::Grant>)
                .returns(|it| it.variant::<Answer>("granted"))
                .cli(&["reg lease grant"]),
        )],
    },
    Route {
        path: "/v1/registry/leases/{lease}",
        handlers: || post(locks::keep_alive).merge(delete(locks::revoke)),
        operations: &[
            on("POST", "keepLeaseAlive", Permission::Write, "Renew a lease for its full TTL")
                .returns(|it| it.variant::<Answer>("renewed"))
                .cli(&["reg lease keep-alive"])
                .routine(),
            on(
                "DELETE",
                "revokeLease",
                Permission::Write,
                "Revoke a lease, deleting its keys and releasing its locks",
            )
            .returns(|it| it.variant::<Answer>("done"))
            .cli(&["reg lease revoke"]),
        ],
    },
    Route {
        path: "/v1/registry/names/{*name}",
        handlers: || get(locks::holder).merge(post(locks::campaign)).merge(delete(locks::resign)),
        operations: LOCK,
    },
    Route {
        path: "/v1/registry/name",
        handlers: || get(locks::holder).merge(post(locks::campaign)).merge(delete(locks::resign)),
        operations: LOCK,
    },
    Route {
        path: "/v1/registry/watch",
        handlers: || get(revisions::watch),
        operations: &[Operation {
            query: &[
                WATCH_QUERY[0],
                WATCH_QUERY[1],
                WATCH_QUERY[2],
                WATCH_QUERY[3],
                ("from", "Stream only changes, starting at this revision"),
            ],
            gives: EVENTS,
            ..on(
                "GET",
                "watchRegistry",
                Permission::Read,
                "Stream the current registry keys, then every change; event ids are revisions",
            )
            .cli(&["reg watch"])
        }],
    },
];
