//! The routes of a store's keys.

use quorate_control::protocol::{ItemDoc, VersionDoc, WrittenDoc};

use super::common::{KEY, LAST_EVENT_ID, LIST_QUERY, UNCHANGED, WATCH_QUERY};
use crate::operation::Permission::{Read, Write};
use crate::operation::{BYTES, EVENTS, Operation, delete, get, post, put};
use crate::routing::erased;
use crate::schemas::{list, object, of};
use crate::{changes, crdts, keys, versions};

pub(super) const OPERATIONS: &[Operation] = &[
    put("/v1/stores/main/keys/{*key}", "putKey", Write)
        .summary("Set a key to the request body")
        .handler(|| erased(keys::put))
        .by_query("/v1/stores/main/key", KEY)
        .headers(&[
            ("If-Match", "Write only if the current value has this ETag"),
            ("If-None-Match", "`*`: write only if the key does not exist"),
        ])
        .takes_bytes()
        .returns(of::<WrittenDoc>)
        .cli(&["put"]),
    get("/v1/stores/main/keys/{*key}", "getKey", Read)
        .summary("Get the value of a key")
        .handler(|| erased(keys::get))
        .by_query("/v1/stores/main/key", KEY)
        .headers(&[("If-Match", "Return the value only if it still has this ETag")])
        .gives(BYTES)
        .returns(of::<ItemDoc>)
        .statuses(&[("206", "The bytes in `Range`"), UNCHANGED])
        .cli(&["get"]),
    delete("/v1/stores/main/keys/{*key}", "deleteKey", Write)
        .summary("Delete a key")
        .handler(|| erased(keys::delete))
        .by_query("/v1/stores/main/key", KEY)
        .headers(&[("If-Match", "Delete only if the current value has this ETag")])
        .returns(of::<WrittenDoc>)
        .cli(&["delete"]),
    get("/v1/stores/main/keys", "listKeys", Read)
        .summary("List keys and their values in key order, one page at a time")
        .handler(|| erased(keys::list))
        .query(LIST_QUERY)
        .returns(of::<keys::KeyPage>)
        .cli(&["list", "export"]),
    post("/v1/stores/main/counters/{*key}", "count", Write)
        .summary("Add to or set a counter, and return its new value")
        .handler(|| erased(crdts::count))
        .by_query("/v1/stores/main/counters", KEY)
        .accepts(of::<crdts::Count>)
        .example(r#"{ "add": 1 }"#)
        .gives("text/plain")
        .returns(of::<ItemDoc>)
        .statuses(&[("204", "Success, for a write-only token")])
        .cli(&["counter"]),
    post("/v1/stores/main/sets/{*key}", "changeSet", Write)
        .summary("Add and remove members of a set atomically")
        .handler(|| erased(crdts::members))
        .by_query("/v1/stores/main/sets", KEY)
        .accepts(of::<crdts::Members>)
        .example(r#"{ "add": ["a"], "remove": ["b"] }"#)
        .returns(of::<WrittenDoc>)
        .cli(&["set"]),
    get("/v1/stores/main/heads/{*key}", "heads", Read)
        .summary(
            "List a key's heads, the writes that have not been replaced; several heads are a \
             conflict",
        )
        .handler(|| erased(versions::heads))
        .by_query("/v1/stores/main/heads", KEY)
        .returns(|it| object([("items", list(of::<VersionDoc>(it)))]))
        .cli(&["heads"]),
    get("/v1/stores/main/history/{*key}", "history", Read)
        .summary("List the writes to a key, oldest first")
        .handler(|| erased(versions::history))
        .by_query("/v1/stores/main/history", KEY)
        .query(&[("limit", "Maximum number of writes to return, counting from the latest")])
        .returns(|it| object([("items", list(of::<VersionDoc>(it)))]))
        .cli(&["history"]),
    post("/v1/stores/main/batch", "batch", Write)
        .summary("Change several keys atomically")
        .handler(|| erased(crdts::batch))
        .accepts(of::<crdts::Batch>)
        .example(
            r#"{ "changes": [{ "put": { "key": "a", "value": "1" } },
                             { "delete": { "key": "b" } }] }"#,
        )
        .returns(of::<WrittenDoc>)
        .cli(&["batch"]),
    get("/v1/stores/main/watch", "watchKeys", Read)
        .summary(
            "Stream the current keys, then every change; with `Last-Event-ID`, resume on any node",
        )
        .handler(|| erased(changes::watch))
        .query(WATCH_QUERY)
        .headers(&[LAST_EVENT_ID])
        .gives(EVENTS)
        .cli(&["watch"]),
];
