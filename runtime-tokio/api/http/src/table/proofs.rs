//! The routes of signed roots and proofs. Reading them needs access to the whole store, because a
//! proof of absence reveals the name of another key.

use quorate_control::protocol::Request;
use quorate_control::protocol::proof::{ProofDoc, RootDoc};

use super::common::{KEY, change, commands, on, read};
use crate::operation::{Operation, Permission, Route};
use crate::proofs;
use crate::routing::get;
use crate::schemas::of;

const PROVE_KEY: &[Operation] = &[Operation {
    about: KEY,
    ..on("GET", "proveKey", Permission::ReadAll, "Get a proof of a key's value or of its absence")
        .returns(of::<ProofDoc>)
        .cli(&["proof get"])
}];

pub(super) const ROUTES: &[Route] = &[
    commands(
        "/v1/stores/main/root",
        &[
            read("getRoot", Permission::ReadAll, "Get the store's signed Merkle root", |_| {
                Ok(Request::Root { publish: false })
            })
            .returns(of::<RootDoc>)
            .cli(&["proof root"]),
            change(
                "POST",
                "publishRoot",
                "Publish this node's signature on the root, so that other nodes add it to proofs",
                |_| Ok(Request::Root { publish: true }),
            )
            .returns(of::<RootDoc>)
            .cli(&["proof publish"]),
        ],
    ),
    Route {
        path: "/v1/stores/main/proofs/{*key}",
        handlers: || get(proofs::key),
        operations: PROVE_KEY,
    },
    Route { path: "/v1/stores/main/proof", handlers: || get(proofs::key), operations: PROVE_KEY },
    Route {
        path: "/v1/stores/main/proofs",
        handlers: || get(proofs::listing),
        operations: &[Operation {
            query: &[
                ("prefix", "Include only keys that start with this prefix"),
                ("prefix_hex", "`prefix`, encoded in hexadecimal"),
            ],
            ..on(
                "GET",
                "proveListing",
                Permission::ReadAll,
                "Get a proof of all keys with a prefix, and of their values",
            )
            .returns(of::<ProofDoc>)
            .cli(&["proof list"])
        }],
    },
];
