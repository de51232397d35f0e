//! Cross-origin requests from browsers. They always need a token: a listed origin never has the
//! owner's rights.

use std::sync::Arc;
use std::time::Duration;

use axum::http::uri::Authority;
use axum::http::{HeaderValue, Method};
use tower_http::cors::{AllowHeaders, AllowOrigin, Any, CorsLayer};

/// Time for which a browser may cache the answer to a preflight request.
const PREFLIGHT_LIFETIME: Duration = Duration::from_secs(600);
const METHODS: [Method; 6] =
    [Method::GET, Method::HEAD, Method::PUT, Method::POST, Method::PATCH, Method::DELETE];

/// The origins whose pages may use the API.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Origins(Vec<HeaderValue>);

impl Origins {
    /// Parses origins such as `https://app.example.org`. `*` allows all.
    ///
    /// # Errors
    ///
    /// Fails if one is not an origin.
    pub fn parse(all: &[String]) -> Result<Origins, String> {
        let parse = |text: &String| HeaderValue::try_from(as_browsers_send(text)?).ok();
        let wrong = "expected a scheme and a host without a path, such as https://app.example.org";
        all.iter().map(parse).collect::<Option<_>>().map(Origins).ok_or_else(|| wrong.to_owned())
    }

    pub(super) fn layer(&self) -> Option<Arc<CorsLayer>> {
        let origins = match &self.0[..] {
            [] => return None,
            all if all.iter().any(|origin| origin == "*") => AllowOrigin::any(),
            all => AllowOrigin::list(all.iter().cloned()),
        };
        let layer = CorsLayer::new().allow_origin(origins).allow_methods(METHODS);
        let layer = layer.allow_headers(AllowHeaders::mirror_request()).expose_headers(Any);
        Some(Arc::new(layer.max_age(PREFLIGHT_LIFETIME)))
    }
}

/// Returns an origin in lower case, without a default port or a trailing slash.
fn as_browsers_send(text: &str) -> Option<String> {
    if text == "*" {
        return Some(text.to_owned());
    }
    let text = text.strip_suffix('/').unwrap_or(text).to_ascii_lowercase();
    let (scheme, host) = text.split_once("://")?;
    host.parse::<Authority>().ok().filter(|_| !scheme.is_empty() && !host.contains(['*', '@']))?;
    let default_port = if scheme == "https" { ":443" } else { ":80" };
    Some(format!("{scheme}://{}", host.strip_suffix(default_port).unwrap_or(host)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_origin_is_compared_as_browsers_send_it() {
        assert_eq!(as_browsers_send("HTTPS://App.Example:443/").unwrap(), "https://app.example");
        assert_eq!(as_browsers_send("http://localhost:8080").unwrap(), "http://localhost:8080");
        for wrong in ["app.example", "https://a.example/path", "https://*.example", "null", ""] {
            assert_eq!(as_browsers_send(wrong), None, "{wrong}");
        }
    }
}
