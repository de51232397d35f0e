//! The routes of nodes' keys.

use quorate_control::protocol::Request;
use quorate_control::protocol::key::{DecisionDoc, KeyAnswer, KeyRequest, KeysDoc, RotatedDoc};
use quorate_core::apps::values::Span;
use quorate_runtime_tokio::node::keys::DEFAULT_WINDOW;
use schemars::JsonSchema;
use serde::Deserialize;

use crate::operation::Permission::{Owner, ReadAll};
use crate::operation::{Operation, delete, get, post, put};
use crate::schemas::of;

fn key(ask: KeyRequest) -> Request {
    Request::Key { ask }
}

/// The approval of a member's new key.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct ApproveKey {
    /// The `request` in that member's key status.
    request: String,
}

/// The revocation of a member's key.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct RevokeKey {
    /// The time after which its writes are discarded, in milliseconds since the Unix epoch.
    since_ms: Option<u64>,
}

/// A rotation of this node's key.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct RotateKey {
    /// How long peers still accept the old key; 10 minutes by default.
    window: Option<Span>,
}

pub(super) const OPERATIONS: &[Operation] = &[
    get("/v1/node-keys", "nodeKeys", ReadAll)
        .summary("Get the public keys of this node and its peers")
        .sends(|_| Ok(key(KeyRequest::Status)))
        .returns(of::<KeysDoc>)
        .cli(&["key status"]),
    post("/v1/node-keys/rotate", "rotateNodeKey", Owner)
        .summary("Replace this node's key")
        .sends(|it| {
            let RotateKey { window } = it.body()?;
            let window_ms = window.map_or(DEFAULT_WINDOW.as_millis() as u64, |it| it.0);
            Ok(key(KeyRequest::Rotate { window_ms }))
        })
        .accepts(of::<RotateKey>)
        .returns(of::<RotatedDoc>)
        .cli(&["key rotate"]),
    post("/v1/node-keys/approve", "approveNodeKey", Owner)
        .summary("Approve another member's new key")
        .sends(|it| Ok(key(KeyRequest::Approve { request: it.body::<ApproveKey>()?.request })))
        .accepts(of::<ApproveKey>)
        .returns(of::<DecisionDoc>)
        .cli(&["key approve"]),
    put("/v1/node-keys/revoked/{node}", "revokeNodeKey", Owner)
        .summary("Revoke another member's key")
        .sends(|it| {
            let RevokeKey { since_ms } = it.body()?;
            Ok(key(KeyRequest::Revoke { node: it.segment, since_ms, key_file: None }))
        })
        .confirmed()
        .accepts(of::<RevokeKey>)
        .returns(of::<DecisionDoc>)
        .cli(&["key revoke"]),
    delete("/v1/node-keys/pinned/{node}", "forgetNodeKey", Owner)
        .summary("Forget the key of a peer outside the mesh")
        .sends(|it| Ok(key(KeyRequest::Forget { node: it.segment })))
        .returns(|it| it.variant::<KeyAnswer>("forgotten"))
        .cli(&["key forget"]),
];
