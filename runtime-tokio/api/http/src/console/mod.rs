//! Serves the web console, a program in `web/` that runs in the browser and uses the public API.
//!
//! | in `web/` | contents |
//! |---|---|
//! | `main.js`, `sections.js` | the entry point, and the table of views |
//! | `views/` | one file per view: a function from live data to a template |
//! | `actions/` | the dialogs that change something |
//! | `parts/` | tables, graphs and other shared elements |
//! | `lib/` | requests, polling, addresses and formatting, without markup |
//! | `vendor/` | lit-html and smol-toml, unmodified |
//!
//! There is no build step. A new file needs a line in [`files`].

mod files;

use std::sync::LazyLock;

use axum::Json;
use axum::http::Uri;
use axum::response::Response;
use quorate_control::protocol::Failure;
use quorate_core::hash::Hash;
use schemars::JsonSchema;
use serde::Serialize;

use super::Front;
use super::access::Caller;
use super::operation::Permission;
use super::page::{CACHE_FOREVER, typed};
use super::problem::Problem;
use files::FILES;

const SHELL: &str = include_str!("web/index.html");
const VERSION_CHARS: usize = 16;

/// The folder under which the files are served. It is named by their hash, so a browser may cache
/// them for good, and never mixes two versions.
static FOLDER: LazyLock<String> = LazyLock::new(|| {
    let all: String = FILES.iter().flat_map(|(path, text)| [*path, *text]).collect();
    format!("/console/{}/", &Hash::of(all.as_bytes()).to_string()[..VERSION_CHARS])
});

/// Who the caller is, so that the console offers only the actions that would be permitted.
#[derive(Debug, Serialize, JsonSchema)]
pub(super) struct ConsoleSession {
    /// Whether the caller is the node's owner, who may administer it.
    owner: bool,
    /// Whether the caller may change keys.
    writes: bool,
    /// The name of the caller's token, if it has one.
    token: Option<String>,
    /// Whether the caller may inject faults, because `quorate dev` runs the node.
    dev: bool,
}

/// Responds with the empty page that loads the console. Its links are relative, so a proxy may
/// serve the node under any path.
pub(super) async fn shell(uri: Uri) -> Response {
    let root = if uri.path().ends_with('/') { ".." } else { "." };
    let page = SHELL.replace("FILES/", &format!("ROOT{}", *FOLDER)).replace("ROOT", root);
    typed(page, "text/html; charset=utf-8", "no-store")
}

pub(super) async fn file(uri: Uri) -> Result<Response, Problem> {
    let wanted = uri.path().strip_prefix(FOLDER.as_str());
    let Some((path, text)) = FILES.iter().find(|(path, _)| Some(*path) == wanted) else {
        let message = "this version of the console has no such file: reload /console/";
        return Err(Failure::not_found(message).with("missing", "path").into());
    };
    let kind = match path.rsplit_once('.') {
        Some((_, "css")) => "text/css; charset=utf-8",
        _ => "text/javascript; charset=utf-8",
    };
    Ok(typed(*text, kind, CACHE_FOREVER))
}

pub(super) async fn session(front: Front, caller: Caller) -> Json<ConsoleSession> {
    Json(ConsoleSession {
        owner: caller.is_owner(),
        writes: caller.authorize(Permission::WriteAll, &[]).is_ok(),
        token: caller.token().map(|token| token.name.clone()),
        dev: caller.is_owner() && quorate_control::dev::directory_of(&front.hosted.data).is_some(),
    })
}
