//! The routes of zones that have a handler.

use quorate_control::operations::zone::DoneDoc;

use crate::operation::Permission::Owner;
use crate::operation::{Operation, post};
use crate::routing::erased;
use crate::schemas::of;
use crate::zones;

const CONFIRMATION: &[(&str, &str)] = &[
    ("yes", "`true`: promote even if commits would be lost"),
    ("lossless", "`true`: promote only if the primary zone proves that no commit is lost"),
];

pub(super) const OPERATIONS: &[Operation] =
    &[post("/v1/zones/{name}/promote", "promoteZone", Owner)
        .summary(
            "Make this cluster an application's primary zone; unless confirmed, fail with a \
             preview",
        )
        .handler(|| erased(zones::promote))
        .query(CONFIRMATION)
        .returns(of::<DoneDoc>)
        .cli(&["zone promote"])];
