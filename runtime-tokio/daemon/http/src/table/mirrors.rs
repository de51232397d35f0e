//! The routes of a mirror that have handlers of their own.

use quorate_control::operations::mirror::{
    DeletedDoc, GoingDoc, HeldDoc, MirrorDoc, OwnerDoc, UNTIL,
};

use crate::mirrors;
use crate::operation::Permission::{Owner, ReadAll};
use crate::operation::{Operation, delete, get, post};
use crate::routing::erased;
use crate::schemas::{list, object, of};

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
                ("mirror", of::<Option<MirrorDoc>>(it)),
                ("owners", list(of::<OwnerDoc>(it))),
                ("stores", list(of::<HeldDoc>(it))),
            ])
        })
        .cli(&["mirror status"]),
    post("/v1/mirror/collection", "collect", Owner)
        .summary("Run garbage collection now, and list the evicted stores")
        .handler(|| erased(mirrors::collect))
        .query(UNTIL)
        .returns(|it| object([("items", list(of::<GoingDoc>(it)))]))
        .cli(&["gc run"]),
    delete("/v1/mirror/stores/{id}", "deleteMirrored", Owner)
        .summary("Delete a store from this mirror")
        .handler(|| erased(mirrors::delete))
        .returns(of::<DeletedDoc>),
];
