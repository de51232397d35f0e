//! The settings `http` and `tcp`, and when the ingress may send a request again.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::fmt;
use core::str::FromStr;

use serde::{Deserialize, Deserializer, Serialize};

use crate::values::secret_name::SecretName;
use crate::values::{Name, Span, ValidationError, as_text};

pub mod certificate;
pub mod origin;
pub mod path;
pub mod published;

use path::PathPrefix;

/// The default `hold`, in milliseconds. It covers a failover with the default `ttl`.
pub const HOLD_MS: u64 = 30_000;
/// The default `drain`, in milliseconds.
const DRAIN_MS: u64 = 10_000;
/// Maximum number of times that a request without effect is sent again.
const MAX_REPEATS: u32 = 2;

/// A host name in lower case. Its first label may be `*`, which stands for any one label.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct HostName(String);

as_text! { HostName }

impl HostName {
    /// Returns the name as a string.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Returns the names whose application serves the `Host` header `authority`, the best first.
    #[must_use]
    pub fn candidates(authority: &str) -> [String; 2] {
        let host = authority.split(':').next().unwrap_or_default();
        let host = host.trim_end_matches('.').to_ascii_lowercase();
        let wildcard = format!("*.{}", host.split_once('.').map_or("", |(_, parent)| parent));
        [host, wildcard]
    }
}

impl fmt::Display for HostName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl FromStr for HostName {
    type Err = ValidationError;

    fn from_str(text: &str) -> Result<HostName, ValidationError> {
        let name = text.strip_suffix('.').unwrap_or(text).to_ascii_lowercase();
        let mut labels = name.strip_prefix("*.").unwrap_or(&name).split('.');
        if name.len() <= 253 && labels.all(|label| label.parse::<Name>().is_ok()) {
            return Ok(HostName(name));
        }
        let advice = match text.is_ascii() {
            true => {
                "give only the name, without a scheme, port or path, as in \"notes.example.com\""
            }
            false => "write it in its ASCII form, which begins with `xn--`",
        };
        Err(ValidationError(format!(
            "`{}` is not a valid host name: {advice}",
            text.escape_debug()
        )))
    }
}

/// How the ingress serves an application over HTTP.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[cfg_attr(feature = "schema", schemars(rename = "HttpIngress"))]
#[serde(deny_unknown_fields)]
#[serde(expecting = "a table, as in { port = 8080, host = \"shop.example.com\" }")]
#[non_exhaustive]
pub struct Http {
    /// The port on which the program speaks HTTP/1.1, or gRPC. Loopback is enough.
    pub port: u16,
    /// The host names.
    #[serde(deserialize_with = "one_or_more")]
    pub host: Vec<HostName>,
    /// The paths that it serves under those names. By default it serves all that no other application has.
    #[serde(default, deserialize_with = "one_or_more", skip_serializing_if = "Vec::is_empty")]
    pub path: Vec<PathPrefix>,
    /// Whether the program receives only what follows `path`.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub strip_path: bool,
    /// The paths that go to another port of the program, or to another service of a stack.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub routes: Vec<PathRoute>,
    /// The host names that are redirected to the first name in `host`.
    #[serde(default, deserialize_with = "one_or_more", skip_serializing_if = "Vec::is_empty")]
    pub redirect_from: Vec<HostName>,
    /// Whether it is served over HTTPS, to which plain requests are then redirected.
    #[serde(default = "yes")]
    pub https: bool,
    /// Whether plain requests are served beside HTTPS, and not redirected.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub allow_http: bool,
    /// Whether each ingress keeps a log of its requests.
    #[serde(default = "yes", skip_serializing_if = "Clone::clone")]
    pub access_log: bool,
    /// The secret that has the certificate chain and its key in PEM. Without it, ACME is used.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub certificate: Option<SecretName>,
    /// How long a request waits for a ready instance.
    #[serde(default = "hold")]
    pub hold: Span,
    /// How long the requests in progress delay a stop of the program.
    #[serde(default = "drain")]
    pub drain: Span,
}

impl Http {
    /// Returns the names in `host`, and then those that are redirected. Each needs a certificate.
    pub fn names(&self) -> impl Iterator<Item = &HostName> {
        self.host.iter().chain(&self.redirect_from)
    }

    /// Returns each path that it serves.
    pub(crate) fn paths(&self) -> impl Iterator<Item = ServedPath<'_>> {
        let everything = self.path.is_empty().then(PathPrefix::default);
        let own = self.path.iter().cloned().chain(everything).map(|path| (path, None));
        let routes = self.routes.iter().map(|it| (it.path.clone(), Some(it)));
        own.chain(routes).map(|(path, route)| {
            let strips = route.map_or(self.strip_path, |it| it.strip_path);
            ServedPath { stripped: strips.then(|| path.clone()), path, route }
        })
    }

    /// Returns the longest of its paths that covers `path`.
    pub(crate) fn serving(&self, path: &PathPrefix) -> Option<ServedPath<'_>> {
        let covering = self.paths().filter(|it| it.path.rest_of(path.as_str()).is_some());
        covering.max_by_key(|it| it.path.as_str().len())
    }
}

/// An entry of `http.path` or of `http.routes`.
pub(crate) struct ServedPath<'a> {
    pub(crate) path: PathPrefix,
    /// The prefix that the program does not receive.
    pub(crate) stripped: Option<PathPrefix>,
    pub(crate) route: Option<&'a PathRoute>,
}

impl ServedPath<'_> {
    pub(crate) fn destination(&self) -> Destination {
        match self.route {
            Some(_) => {
                Destination::Path { path: self.path.clone(), stripped: self.stripped.clone() }
            }
            None => Destination::Http,
        }
    }
}

/// A path that goes to another port than `http.port`.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields, expecting = "a table, as in { path = \"/api\", port = 4000 }")]
#[non_exhaustive]
pub struct PathRoute {
    /// The path, which covers everything below it.
    pub path: PathPrefix,
    /// The port on which the program or the service listens.
    pub port: u16,
    /// The service of a stack. By default that is the web service.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub service: Option<String>,
    /// Whether the program receives only what follows `path`.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub strip_path: bool,
}

/// One of an instance's ports to which the ingress connects.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Destination {
    /// That of `http.port`.
    Http,
    /// That of the entry in `tcp` which has this `listen`.
    Tcp(u16),
    /// The one at which the instance serves a path. During an update, that differs between instances.
    Path {
        /// The path.
        path: PathPrefix,
        /// The prefix that the ingress has removed from the request.
        stripped: Option<PathPrefix>,
    },
}

/// A TCP port that the ingress forwards.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[cfg_attr(feature = "schema", schemars(rename = "TcpIngress"))]
#[serde(deny_unknown_fields, expecting = "a table, as in { listen = 2222, port = 12222 }")]
#[non_exhaustive]
pub struct Tcp {
    /// The port on which the ingress listens.
    pub listen: u16,
    /// The port on which the program listens.
    pub port: u16,
}

fn yes() -> bool {
    true
}

fn hold() -> Span {
    Span(HOLD_MS)
}

fn drain() -> Span {
    Span(DRAIN_MS)
}

fn one_or_more<'de, D, T>(deserializer: D) -> Result<Vec<T>, D::Error>
where
    D: Deserializer<'de>,
    T: FromStr<Err = ValidationError>,
{
    #[derive(Deserialize)]
    #[serde(untagged, expecting = "expected a string, or a list of strings")]
    enum Names {
        One(String),
        More(Vec<String>),
    }
    let names = match Names::deserialize(deserializer)? {
        Names::One(name) => Vec::from([name]),
        Names::More(names) => names,
    };
    names.iter().map(|name| name.parse().map_err(serde::de::Error::custom)).collect()
}

/// What the ingress knows about a request when it decides how to send it.
#[derive(Clone, Copy, Debug)]
pub struct Delivery {
    is_safe: bool,
    is_repeatable: bool,
    repeats: u32,
}

impl Delivery {
    /// Starts the delivery of a request. Only the methods that RFC 9110 calls safe have no effect, and a
    /// body is streamed, so it cannot be sent twice.
    #[must_use]
    pub fn new(method: &str, has_body: bool) -> Delivery {
        let is_safe = ["GET", "HEAD", "OPTIONS"].contains(&method);
        Delivery { is_safe, is_repeatable: is_safe && !has_body, repeats: 0 }
    }

    /// Returns whether the request's method has no effect.
    #[must_use]
    pub fn is_safe(self) -> bool {
        self.is_safe
    }

    /// Returns whether the request can be sent again if its response is lost.
    #[must_use]
    pub fn is_repeatable(self) -> bool {
        self.is_repeatable && self.repeats < MAX_REPEATS
    }

    /// Records that the request was sent and got no response. Returns whether to send it again.
    pub fn on_lost(&mut self) -> bool {
        let repeats = self.is_repeatable();
        self.repeats += 1;
        repeats
    }

    /// Returns how long a connection may have been idle for this request, in milliseconds. A program may
    /// be closing an idle connection, and another machine may have died without closing it. A new
    /// connection proves that the instance is alive before the request is sent.
    #[must_use]
    pub fn max_idle_ms(self, is_local: bool) -> u64 {
        match (self.repeats, self.is_repeatable, is_local) {
            (1.., _, _) => 0,
            (0, true, _) => u64::MAX,
            (0, false, true) => 500,
            (0, false, false) => 50,
        }
    }
}
