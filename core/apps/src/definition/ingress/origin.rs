//! The scheme and the host name with which a health check imitates a request through the ingress.

use alloc::format;
use alloc::string::String;
use core::fmt;

use super::{HostName, Http};

/// Stands for the `*` of a host name.
const WILDCARD_LABEL: &str = "www";

/// The scheme and the host name of a request, as the ingress reports them to the program.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Origin {
    /// `http` or `https`.
    pub scheme: &'static str,
    /// A name without a wildcard.
    pub host: String,
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}://{}", self.scheme, self.host)
    }
}

impl Http {
    /// Returns the origin of a health check: the first host name, and a wildcard only if there is no other.
    #[must_use]
    pub fn checked_origin(&self) -> Option<Origin> {
        let host = self.host.iter().min_by_key(|it| it.as_str().starts_with('*'))?;
        let scheme = if self.https { "https" } else { "http" };
        Some(Origin { scheme, host: host.as_str().replace('*', WILDCARD_LABEL) })
    }

    /// Returns the origin of a client's next request, if the redirect `location` answers a request for
    /// `path` at `from` and leads to the same path of this application. Such an answer shows nothing
    /// about that page.
    #[must_use]
    pub fn redirected_origin(&self, from: &Origin, path: &str, location: &str) -> Option<Origin> {
        let location = location.split('#').next()?;
        if location == path {
            return Some(from.clone());
        }
        let (scheme, rest) = location.split_once("//")?;
        let (scheme, default_port) = match (&scheme.to_ascii_lowercase()[..], from.scheme) {
            ("https:", _) | ("", "https") => ("https", ":443"),
            ("http:" | "", _) => ("http", ":80"),
            _ => return None,
        };
        let (authority, target) = rest.split_at(rest.find(['/', '?']).unwrap_or(rest.len()));
        let authority = authority.strip_suffix(default_port).unwrap_or(authority);
        let names = HostName::candidates(authority);
        let is_own = !authority.contains(':')
            && authority.parse::<HostName>().is_ok()
            && self.host.iter().any(|host| names.iter().any(|name| name == host.as_str()));
        let is_same_path = target == path || format!("/{target}") == path;
        // The ingress redirects a plain request to HTTPS.
        let scheme = if self.https { "https" } else { scheme };
        let [host, _] = names;
        (is_own && is_same_path).then_some(Origin { scheme, host })
    }
}

#[cfg(test)]
mod tests {
    use alloc::string::ToString;

    use super::*;

    fn http(settings: &str) -> Http {
        serde_json::from_str(&format!(r#"{{"port":80,{settings}}}"#)).unwrap()
    }

    #[test]
    fn a_check_prefers_a_name_without_a_wildcard() {
        let origin = |settings| http(settings).checked_origin().unwrap().to_string();
        assert_eq!(origin(r#""host":["*.a.test","b.test","c.test"]"#), "https://b.test");
        assert_eq!(origin(r#""host":"*.a.test","https":false"#), "http://www.a.test");
    }

    #[test]
    fn only_a_redirect_to_the_same_page_has_a_next_origin() {
        let http = http(r#""host":["a.test","*.b.test"],"https":false"#);
        let from = http.checked_origin().unwrap();
        for (path, location, expected) in [
            ("/ok", "/ok#top", Some("http://a.test")),
            ("/ok", "//A.test/ok", Some("http://a.test")),
            ("/ok", "https://a.test:443/ok", Some("https://a.test")),
            ("/", "http://x.b.test", Some("http://x.b.test")),
            ("/ok", "/ok/", None),
            ("/ok", "/login?next=http://a.test/ok", None),
            ("/ok", "https://a.test:8443/ok", None),
            ("/ok", "https://c.test/ok", None),
        ] {
            let next = http.redirected_origin(&from, path, location).map(|it| it.to_string());
            assert_eq!(next.as_deref(), expected, "{location}");
        }
    }
}
