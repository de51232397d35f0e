//! The constructors and query parameters that several subjects share.

use axum::routing::MethodRouter;

use crate::operation::{Build, Operation, Permission, Replies, Route};
use crate::routing::{delete, get, post, put};
use crate::{Front, command};

pub(super) const KEY: &[(&str, &str)] = &[
    ("key", "The key, as an alternative to giving it in the path"),
    ("key_hex", "`key`, encoded in hexadecimal"),
];
pub(super) const LIST_QUERY: &[(&str, &str)] = &[
    ("prefix", "Include only keys that start with this prefix"),
    ("prefix_hex", "`prefix`, encoded in hexadecimal"),
    ("after", "Start after this key, for pagination"),
    ("after_hex", "`after`, encoded in hexadecimal"),
    ("limit", "Maximum number of keys to return"),
];
pub(super) const WATCH_QUERY: &[(&str, &str)] = &[
    ("prefix", "Include only keys that start with this prefix"),
    ("prefix_hex", "`prefix`, encoded in hexadecimal"),
    ("key", "Watch only this key"),
    ("key_hex", "`key`, encoded in hexadecimal"),
];
pub(super) const EVENTS: &str = "text/event-stream";

pub(super) const fn on(
    method: &'static str,
    id: &'static str,
    needs: Permission,
    summary: &'static str,
) -> Operation {
    Operation {
        method,
        id,
        needs,
        summary,
        about: &[],
        query: &[],
        takes: None,
        example: None,
        gives: "application/json",
        command: None,
        request: None,
        response: None,
        cli: &[],
        is_routine: false,
    }
}

/// Adds a JSON request body, with an example, to an operation.
pub(super) const fn with(example: &'static str, operation: Operation) -> Operation {
    Operation { takes: Some("application/json"), example: Some(example), ..operation }
}

/// Timeout of the cluster requests that a command makes, in milliseconds.
pub(super) const TIMEOUT_MS: u64 = 10_000;

/// A command that changes something, which only the owner may run.
pub(super) const fn change(
    method: &'static str,
    id: &'static str,
    summary: &'static str,
    build: Build,
) -> Operation {
    Operation { command: Some((build, Replies::One)), ..on(method, id, Permission::Owner, summary) }
}

/// A command that reads one document.
pub(super) const fn read(
    id: &'static str,
    needs: Permission,
    summary: &'static str,
    build: Build,
) -> Operation {
    Operation { needs, ..change("GET", id, summary, build) }
}

/// Makes a command return its replies in another form than as one document.
pub(super) const fn giving(replies: Replies, operation: Operation) -> Operation {
    let Some((build, _)) = operation.command else { panic!("the operation is not a command") };
    let gives = match replies {
        Replies::One | Replies::List => "application/json",
        Replies::Stream => EVENTS,
        Replies::Bytes => "application/octet-stream",
    };
    Operation { command: Some((build, replies)), gives, ..operation }
}

/// Makes a command return an array.
pub(super) const fn listing(operation: Operation) -> Operation {
    giving(Replies::List, operation)
}

/// Adds the parameter that confirms a destructive command.
pub(super) const fn confirmed(operation: Operation) -> Operation {
    Operation { query: &[("yes", "`true` confirms it; otherwise nothing is changed")], ..operation }
}

/// A route whose operations are all commands.
pub(super) const fn commands(path: &'static str, operations: &'static [Operation]) -> Route {
    Route { path, handlers: MethodRouter::new, operations }
}

/// Returns a route's handlers, including those of its commands.
pub(crate) fn handlers(route: &Route) -> MethodRouter<Front> {
    let commands = route.operations.iter().filter(|operation| operation.command.is_some());
    commands.fold((route.handlers)(), |all, operation| {
        all.merge(match operation.method {
            "GET" => get(command::run),
            "PUT" => put(command::run),
            "POST" => post(command::run),
            "DELETE" => delete(command::run),
            other => unreachable!("no command has the method {other}"),
        })
    })
}
