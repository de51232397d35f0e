//! The routes of stores and their keys.

use quorate_control::protocol::store::{StoreAnswer, StoreAsk, StoreDoc};
use quorate_control::protocol::{ItemDoc, Request, VersionDoc, WrittenDoc};

use super::common::{EVENTS, KEY, LIST_QUERY, WATCH_QUERY, change, on, with};
use crate::bodies::NewStore;
use crate::operation::{Operation, Permission, Route};
use crate::routing::{delete, get, post, put};
use crate::schemas::{list, object, of};
use crate::{changes, keys, stores, typed, versions};

const KEY_OPERATIONS: &[Operation] = &[
    Operation {
        about: KEY,
        gives: "application/octet-stream",
        ..on("GET", "getKey", Permission::Read, "Get the value of a key")
            .returns(of::<ItemDoc>)
            .cli(&["get"])
    },
    Operation {
        about: KEY,
        takes: Some("application/octet-stream"),
        ..on("PUT", "putKey", Permission::Write, "Set a key to the request body")
            .returns(of::<WrittenDoc>)
            .cli(&["put"])
    },
    Operation {
        about: KEY,
        ..on("DELETE", "deleteKey", Permission::Write, "Delete a key")
            .returns(of::<WrittenDoc>)
            .cli(&["delete"])
    },
];

const COUNT: &[Operation] = &[Operation {
    about: KEY,
    gives: "text/plain",
    ..with(
        r#"{ "add": 1 }"#,
        on("POST", "count", Permission::Write, "Add to or set a counter, and return its new value")
            .accepts(of::<typed::Count>)
            .returns(of::<ItemDoc>)
            .cli(&["counter"]),
    )
}];
const MEMBERS: &[Operation] = &[Operation {
    about: KEY,
    ..with(
        r#"{ "add": ["a"], "remove": ["b"] }"#,
        on("POST", "changeSet", Permission::Write, "Add and remove members of a set atomically")
            .accepts(of::<typed::Members>)
            .returns(of::<WrittenDoc>)
            .cli(&["set"]),
    )
}];
const HEADS: &[Operation] = &[Operation {
    about: KEY,
    ..on(
        "GET",
        "heads",
        Permission::Read,
        "List a key's heads, the writes that have not been replaced; several heads are a conflict",
    )
    .returns(|it| object([("items", list(it.of::<VersionDoc>()))]))
    .cli(&["heads"])
}];
const HISTORY: &[Operation] = &[Operation {
    about: KEY,
    query: &[("limit", "Maximum number of writes to return, counting from the latest")],
    ..on("GET", "history", Permission::Read, "List the writes to a key, oldest first")
        .returns(|it| object([("items", list(it.of::<VersionDoc>()))]))
        .cli(&["history"])
}];

pub(super) const ROUTES: &[Route] = &[
    Route {
        path: "/v1/stores/main/keys/{*key}",
        handlers: || put(keys::put).merge(get(keys::get)).merge(delete(keys::delete)),
        operations: KEY_OPERATIONS,
    },
    Route {
        path: "/v1/stores/main/key",
        handlers: || put(keys::put).merge(get(keys::get)).merge(delete(keys::delete)),
        operations: KEY_OPERATIONS,
    },
    Route {
        path: "/v1/stores/main/keys",
        handlers: || get(keys::list),
        operations: &[Operation {
            query: LIST_QUERY,
            ..on(
                "GET",
                "listKeys",
                Permission::Read,
                "List keys and their values in key order, one page at a time",
            ).returns(of::<keys::KeyPage>).cli(&["list", "export"])
        }],
    },
    Route {
        path: "/v1/stores/main/counters/{*key}",
        handlers: || post(typed::count),
        operations: COUNT,
    },
    Route { path: "/v1/stores/main/counters", handlers: || post(typed::count), operations: COUNT },
    Route {
        path: "/v1/stores/main/sets/{*key}",
        handlers: || post(typed::members),
        operations: MEMBERS,
    },
    Route { path: "/v1/stores/main/sets", handlers: || post(typed::members), operations: MEMBERS },
    Route {
        path: "/v1/stores/main/heads/{*key}",
        handlers: || get(versions::heads),
        operations: HEADS,
    },
    Route { path: "/v1/stores/main/heads", handlers: || get(versions::heads), operations: HEADS },
    Route {
        path: "/v1/stores/main/history/{*key}",
        handlers: || get(versions::history),
        operations: HISTORY,
    },
    Route {
        path: "/v1/stores/main/history",
        handlers: || get(versions::history),
        operations: HISTORY,
    },
    Route {
        path: "/v1/stores/main/batch",
        handlers: || post(typed::batch),
        operations: &[with(
            r#"{ "changes": [{ "put": { "key": "a", "value": "1" } }, { "delete": { "key": "b" } }] }"#,
            on("POST", "batch", Permission::Write, "Change several keys atomically").accepts(of::<typed::Batch>).returns(of::<WrittenDoc>).cli(&["batch"]),
        )],
    },
    Route {
        path: "/v1/stores",
        handlers: || get(stores::list),
        operations: &[
            on("GET", "listStores", Permission::ReadAll, "List the mesh's stores").returns(|it| object([("stores", list(it.of::<StoreDoc>()))])).cli(&["store list"]),
            change("POST", "createStore", "Create a secondary store", |it| {
                let NewStore { name, only_for } = it.body()?;
                Ok(Request::Store { ask: StoreAsk::Create { name, only_for } })
            }).accepts(of::<NewStore>).returns(|it| it.variant::<StoreAnswer>("created")).cli(&["store create"]),
        ],
    },
    Route {
        path: "/v1/stores/main/watch",
        handlers: || get(changes::watch),
        operations: &[Operation {
            query: WATCH_QUERY,
            gives: EVENTS,
            ..on(
                "GET",
                "watchKeys",
                Permission::Read,
                "Stream the current keys, then every change; with `Last-Event-ID`, resume on any node",
            ).cli(&["watch"])
        }],
    },
];
