//! Everything that a node can be asked to do, in one file for each operation.
//!
//! That file has the operation's arguments, effects, reply, handler, commands and routes: see
//! `operations/token/revoke.rs`. To add one, write its file and name it in its subject's list, such as
//! `operations/token.rs`. Code that several operations or a background task need is beside this module.

pub mod app;
pub mod backup;
pub mod cluster;
pub mod deploy;
pub mod dns;
pub mod event;
pub mod join_token;
pub mod keys;
pub mod mesh;
pub mod mirror;
pub mod node;
pub mod node_key;
pub mod notify;
pub mod program;
pub mod registry;
pub mod rollout;
pub mod scheduling;
pub mod secret;
pub mod service;
pub mod store;
pub mod token;
pub mod zone;

use std::collections::BTreeMap;
use std::sync::LazyLock;

use serde::de::Error as _;

use crate::declaration::{CommandInfo, Declaration, Request};
use crate::protocol::Family;
use crate::protocol::wire::RequestLine;

/// Returns all operations. The help lists their commands in this order.
pub fn all() -> impl Iterator<Item = &'static Declaration> {
    let subjects = [
        node::ALL,
        mesh::ALL,
        node_key::ALL,
        join_token::ALL,
        token::ALL,
        keys::ALL,
        store::ALL,
        cluster::ALL,
        registry::ALL,
        app::ALL,
        deploy::ALL,
        program::ALL,
        scheduling::ALL,
        secret::ALL,
        notify::ALL,
        dns::ALL,
        service::ALL,
        event::ALL,
        zone::ALL,
        backup::ALL,
        mirror::ALL,
        rollout::ALL,
    ];
    subjects.into_iter().flatten()
}

/// Returns the commands of all operations.
pub fn commands() -> impl Iterator<Item = &'static CommandInfo> {
    all().flat_map(|operation| operation.commands)
}

/// Parses a line from the control socket.
pub fn parse(line: &[u8]) -> serde_json::Result<Request> {
    static BY_NAME: LazyLock<BTreeMap<(Family, &str), &Declaration>> =
        LazyLock::new(|| all().map(|it| ((it.family, it.name), it)).collect());

    let RequestLine { family, name, timeout, arguments } = RequestLine::read(line)?;
    let by_name: &BTreeMap<(Family, &str), &Declaration> = &BY_NAME;
    // A command of any version recognizes these words, and advises a restart of the node.
    let unknown = || serde_json::Error::custom(format!("unknown variant `{name}`"));
    let request = (by_name.get(&(family, name.as_str())).ok_or_else(unknown)?.parse)(&arguments)?;

    Ok(match timeout {
        Some(timeout) => Request::within(timeout, request),
        None => request,
    })
}

#[cfg(test)]
mod tests;
