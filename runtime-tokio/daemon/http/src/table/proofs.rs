//! The routes of proofs. Reading them needs access to the whole store, because a
//! proof of absence reveals the name of another key.

use quorate_control::operations::store::ProofDoc;

use super::common::KEY;
use crate::operation::Permission::ReadAll;
use crate::operation::{Operation, get};
use crate::proofs;
use crate::routing::erased;
use crate::schemas::of;

pub(super) const OPERATIONS: &[Operation] = &[
    get("/v1/stores/main/proofs/{*key}", "proveKey", ReadAll)
        .summary("Get a proof of a key's value or of its absence")
        .handler(|| erased(proofs::key))
        .by_query("/v1/stores/main/proof", KEY)
        .returns(of::<ProofDoc>)
        .cli(&["proof get"]),
    get("/v1/stores/main/proofs", "proveListing", ReadAll)
        .summary("Get a proof of all keys with a prefix, and of their values")
        .handler(|| erased(proofs::listing))
        .query(&[
            ("prefix", "Include only keys that start with this prefix"),
            ("prefix_hex", "`prefix`, encoded in hexadecimal"),
        ])
        .returns(of::<ProofDoc>)
        .cli(&["proof list"]),
];
