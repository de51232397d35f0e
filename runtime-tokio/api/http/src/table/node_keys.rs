//! The routes of nodes' keys.

use quorate_control::protocol::Request;
use quorate_control::protocol::key::{DecisionDoc, KeyAnswer, KeyAsk, KeysDoc, RotatedDoc};
use quorate_runtime_tokio::node::keys::DEFAULT_WINDOW;

use super::common::{change, commands, confirmed, read};
use crate::bodies::{ApproveKey, RevokeKey, RotateKey};
use crate::operation::{Permission, Route};
use crate::schemas::of;

fn key(ask: KeyAsk) -> Request {
    Request::Key { ask }
}

pub(super) const ROUTES: &[Route] = &[
    commands(
        "/v1/node-keys",
        &[read(
            "nodeKeys",
            Permission::ReadAll,
            "Get the public keys of this node and its peers",
            |_| Ok(key(KeyAsk::Status)),
        )
        .returns(of::<KeysDoc>)
        .cli(&["key status"])],
    ),
    commands(
        "/v1/node-keys/rotate",
        &[change("POST", "rotateNodeKey", "Replace this node's key", |it| {
            let RotateKey { window, force } = it.body()?;
            let window_ms = window.map_or(DEFAULT_WINDOW.as_millis() as u64, |it| it.0);
            Ok(key(KeyAsk::Rotate { window_ms, force }))
        })
        .accepts(of::<RotateKey>)
        .returns(of::<RotatedDoc>)
        .cli(&["key rotate"])],
    ),
    commands(
        "/v1/node-keys/approve",
        &[change("POST", "approveNodeKey", "Approve another member's new key", |it| {
            Ok(key(KeyAsk::Approve { request: it.body::<ApproveKey>()?.request }))
        })
        .accepts(of::<ApproveKey>)
        .returns(of::<DecisionDoc>)
        .cli(&["key approve"])],
    ),
    commands(
        "/v1/node-keys/revoked/{node}",
        &[confirmed(
            change("PUT", "revokeNodeKey", "Revoke another member's key", |it| {
                let RevokeKey { since_ms } = it.body()?;
                Ok(key(KeyAsk::Revoke { node: it.segment, since_ms, key_file: None }))
            })
            .accepts(of::<RevokeKey>)
            .returns(of::<DecisionDoc>)
            .cli(&["key revoke"]),
        )],
    ),
    commands(
        "/v1/node-keys/pinned/{node}",
        &[change("DELETE", "forgetNodeKey", "Forget the key of a peer outside the mesh", |it| {
            Ok(key(KeyAsk::Forget { node: it.segment }))
        })
        .returns(|it| it.variant::<KeyAnswer>("forgotten"))
        .cli(&["key forget"])],
    ),
];
