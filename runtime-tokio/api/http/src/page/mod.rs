//! The status web page: a one-sentence summary of the node's health, followed by the details. The
//! page is rendered on the server, so it is complete without JavaScript. Its script keeps it up to
//! date and submits its forms to the API. At the bare address of the node, it opens the
//! [console](super::console) instead.
//!
//! The modules, from the bottom up: [`html`] escapes text; [`view`] gathers the data from the node;
//! [`apps`], [`nodes`] and [`sections`] render it; and this file has the handlers.

mod apps;
mod html;
mod nodes;
mod scrub;
mod sections;
mod view;

use std::sync::LazyLock;

use axum::Extension;
use axum::http::{HeaderName, HeaderValue, header};
use axum::response::{IntoResponse, Response};
use quorate_core::hash::Hash;
use serde::Deserialize;

use super::Front;
use super::access::{Caller, ConnectionInfo};
use super::extract::{Prefix, QueryParams, bytes};
use super::operation::Permission;
use super::problem::Problem;
use html::Html;
use view::View;

const SHELL: &str = include_str!("page.html");
const STYLE: &str = include_str!("page.css");
const SCRIPT: &str = include_str!("page.js");
const ICON: &str = "<svg xmlns=\"http://www.w3.org/2000/svg\" viewBox=\"0 0 32 32\"><g fill=\"#0b7a75\">\
<circle cx=\"16\" cy=\"7\" r=\"5\"/><circle cx=\"7\" cy=\"23\" r=\"5\"/>\
<circle cx=\"25\" cy=\"23\" r=\"5\" opacity=\".4\"/></g></svg>";

/// The page's Content Security Policy: no resources from other origins, and no embedding in frames.
const POLICY: &str =
    "default-src 'self'; base-uri 'none'; form-action 'self'; frame-ancestors 'none'";
/// The `Cache-Control` value for static files. Their URLs contain a content hash, so they can be
/// cached indefinitely.
pub(super) const CACHE_FOREVER: &str = "max-age=31536000, immutable";

/// The page template in three parts: before the title, between the title and the content, and after
/// the content.
static PARTS: LazyLock<[String; 3]> = LazyLock::new(|| {
    let named = |shell: String, file: &str, text: &str| {
        let hash = Hash::of(text.as_bytes()).to_string();
        shell.replace(file, &format!("{file}?{}", &hash[..16]))
    };
    let shell = named(SHELL.to_owned(), "style.css", STYLE);
    let shell = named(shell, "script.js", SCRIPT);
    let mut parts = shell.splitn(3, "<!---->").map(ToOwned::to_owned);
    std::array::from_fn(|_| parts.next().expect("the page template has two placeholders"))
});

/// The node's root as a URL relative to a page. All links are relative, so a proxy may serve the node under any path.
#[derive(Clone, Copy, Debug)]
pub(super) struct Root(&'static str);

impl Root {
    /// Returns the root for a page at `/stores/NAME`, with or without a trailing slash.
    pub(super) fn of(path: &str) -> Root {
        Root(if path.ends_with('/') { "../../" } else { "../" })
    }
}

/// The query that gives the key after which the listing starts.
#[derive(Debug, Deserialize)]
pub(super) struct AfterQuery {
    after: Option<String>,
    after_hex: Option<String>,
}

/// Responds with the whole page, or with a sign-in form if the caller may not read the node.
pub(super) async fn full_page(
    state: Front,
    Extension(ends): Extension<ConnectionInfo>,
    root: Option<Extension<Root>>,
    caller: Caller,
    prefix: Result<Prefix, Problem>,
    QueryParams(after): QueryParams<AfterQuery>,
) -> Result<Response, Problem> {
    let (title, body) = match caller.authorize(Permission::ReadAll, &[]) {
        Ok(()) => render(&state, &caller, prefix?, after).await?,
        Err(_) => ("Sign in".to_owned(), locked(ends.here.port())),
    };
    let root = format!("=\"{}", root.map_or("./", |Extension(Root(root))| root));
    let [head, middle, end] = PARTS.each_ref().map(|part| part.replace("=\"./", &root));
    let page = format!("{head}{title}{middle}{body}{end}");
    Ok(typed(page, "text/html; charset=utf-8", "no-store"))
}

/// Responds with the page's content only, for the script's periodic refresh.
pub(super) async fn now(
    state: Front,
    caller: Caller,
    prefix: Prefix,
    QueryParams(after): QueryParams<AfterQuery>,
) -> Result<Response, Problem> {
    let (_, body) = render(&state, &caller, prefix, after).await?;
    Ok(typed(body, "text/html; charset=utf-8", "no-store"))
}

pub(super) async fn style() -> Response {
    typed(STYLE, "text/css; charset=utf-8", CACHE_FOREVER)
}

pub(super) async fn script() -> Response {
    typed(SCRIPT, "text/javascript; charset=utf-8", CACHE_FOREVER)
}

pub(super) async fn icon() -> Response {
    typed(ICON, "image/svg+xml", CACHE_FOREVER)
}

/// Renders the page's title and content.
async fn render(
    state: &Front,
    caller: &Caller,
    prefix: Prefix,
    AfterQuery { after, after_hex }: AfterQuery,
) -> Result<(String, String), Problem> {
    let after = bytes("after", after, after_hex)?;
    Ok(sections::all(&View::of(state, caller, prefix, after).await?))
}

/// Renders the sign-in form, which explains who may read the node and how to obtain a token.
fn locked(port: u16) -> String {
    let mut html = Html::default();
    html.raw("<section id=\"locked\"><h1>Sign in to view this node.</h1>")
        .raw("<p>Sign in with an access token. Only the user who runs the node needs none, and only in a browser on the ")
        .raw("node's own machine. Access through a proxy or a tunnel such as <code>ssh -L ");
    html.text(port)
        .raw(":127.0.0.1:")
        .text(port)
        .raw(" MACHINE</code> always requires a token.</p>")
        .raw("<form id=\"token\" class=\"fields\"><label for=\"secret\">Token</label>")
        .raw(
            "<input id=\"secret\" name=\"secret\" type=\"password\" required autocomplete=\"off\">",
        )
        .raw("<div><button>Sign in</button><output></output></div></form>")
        .raw("<p class=\"quiet\">The node's operator can create a token with ")
        .raw("<code>quorate token create NAME --read-only</code></p></section>");
    html.into_string()
}

pub(super) fn typed(body: impl IntoResponse, kind: &'static str, cached: &'static str) -> Response {
    let headers: [(HeaderName, HeaderValue); 3] = [
        (header::CONTENT_TYPE, HeaderValue::from_static(kind)),
        (header::CACHE_CONTROL, HeaderValue::from_static(cached)),
        (header::CONTENT_SECURITY_POLICY, HeaderValue::from_static(POLICY)),
    ];
    (headers, body).into_response()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_page_is_small_and_loads_nothing_from_elsewhere() {
        assert!(SHELL.len() + STYLE.len() + SCRIPT.len() <= 50_000);
        for file in [SHELL, STYLE, SCRIPT] {
            assert!(!file.contains("//cdn") && !file.contains("http:") && !file.contains("https:"));
        }
        assert!(PARTS[0].ends_with("<title>") && PARTS[1].contains("style.css?"));
    }
}
