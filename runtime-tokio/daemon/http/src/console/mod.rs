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
//! There is no build step. A new file needs a line in [`files`]. [`status`] has the data of the status
//! view that the API lacks.

mod files;
pub(super) mod status;

use std::sync::LazyLock;

use axum::http::{HeaderMap, HeaderName, HeaderValue, Uri, header};
use axum::response::{IntoResponse, Response};
use axum::{Extension, Json};
use quorate_control::protocol::Failure;
use quorate_core::hash::Hash;
use schemars::JsonSchema;
use serde::Serialize;

use super::ApiState;
use super::access::{Caller, invalid_token};
use super::operation::Permission;
use super::problem::Problem;
use files::FILES;

const SHELL: &str = include_str!("web/index.html");
const VERSION_CHARS: usize = 16;
/// The Content Security Policy: no resources from other origins, and no embedding in frames.
const POLICY: &str =
    "default-src 'self'; base-uri 'none'; form-action 'self'; frame-ancestors 'none'";
const CACHE_FOREVER: &str = "max-age=31536000, immutable";
const HTML: &str = "text/html; charset=utf-8";

/// The folder under which the files are served. It is named by their hash, so a browser may cache
/// them for good, and never mixes two versions.
static FOLDER: LazyLock<String> = LazyLock::new(|| {
    let all: String = FILES.iter().flat_map(|(path, text)| [*path, *text]).collect();
    format!("/console/{}/", &Hash::of(all.as_bytes()).to_string()[..VERSION_CHARS])
});

/// The node's root, relative to the console of a secondary store.
#[derive(Clone, Copy, Debug)]
pub(super) struct Root(&'static str);

impl Root {
    /// Returns the root for `/stores/NAME`, with or without a trailing slash.
    pub(super) fn of(path: &str) -> Root {
        Root(if path.ends_with('/') { "../.." } else { ".." })
    }
}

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

/// What a sign-in code was exchanged for.
#[derive(Serialize, JsonSchema)]
pub(super) struct ConsoleToken {
    token: String,
}

/// Responds with the empty page that loads the console. Its links are relative, so a proxy may
/// serve the node under any path.
pub(super) async fn shell(uri: Uri, of_store: Option<Extension<Root>>) -> Response {
    let root = match of_store {
        Some(Extension(Root(root))) => root,
        None if uri.path() == "/console/" => "..",
        None => ".",
    };
    let page = SHELL.replace("FILES/", &format!("ROOT{}", *FOLDER)).replace("ROOT", root);
    typed(page, HTML, "no-store")
}

pub(super) async fn file(uri: Uri) -> Result<Response, Problem> {
    let wanted = uri.path().strip_prefix(FOLDER.as_str());
    let Some((path, text)) = FILES.iter().find(|(path, _)| Some(*path) == wanted) else {
        let message = "this version of the console has no such file: reload /console/";
        return Err(Failure::not_found(message).with("missing", "path").into());
    };
    let kind = match path.rsplit_once('.') {
        Some((_, "css")) => "text/css; charset=utf-8",
        Some((_, "svg")) => "image/svg+xml",
        _ => "text/javascript; charset=utf-8",
    };
    Ok(typed(*text, kind, CACHE_FOREVER))
}

pub(super) async fn sign_in(
    api: ApiState,
    headers: HeaderMap,
) -> Result<Json<ConsoleToken>, Problem> {
    let code = headers.get(header::AUTHORIZATION).and_then(|it| it.to_str().ok());
    let code = code.and_then(|it| it.strip_prefix("Bearer "));
    let token = api.handles.owner.as_ref().zip(code).and_then(|(owner, code)| owner.redeem(code));
    let message = "this link has been used, or has expired: `quorate console` prints a new one";
    let token = token.ok_or_else(|| invalid_token(Failure::refused(message)))?;
    Ok(Json(ConsoleToken { token }))
}

pub(super) async fn session(api: ApiState, caller: Caller) -> Json<ConsoleSession> {
    Json(ConsoleSession {
        owner: caller.is_owner(),
        writes: caller.authorize(Permission::WriteAll, &[]).is_ok(),
        token: caller.token().map(|token| token.name.clone()),
        dev: caller.is_owner() && quorate_control::dev::directory_of(&api.handles.data).is_some(),
    })
}

fn typed(body: impl IntoResponse, kind: &'static str, cached: &'static str) -> Response {
    let headers: [(HeaderName, HeaderValue); 3] = [
        (header::CONTENT_TYPE, HeaderValue::from_static(kind)),
        (header::CACHE_CONTROL, HeaderValue::from_static(cached)),
        (header::CONTENT_SECURITY_POLICY, HeaderValue::from_static(POLICY)),
    ];
    (headers, body).into_response()
}
