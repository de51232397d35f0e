//! The settings `http` and `tcp`, and where the ingress sends a request.
//!
//! Every node with an ingress derives its routes from its view of the registry, which may be stale.
//! That is safe, because the node of an instance admits a connection only while the instance is
//! ready, and a request that was refused has not been sent.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::fmt;
use core::str::FromStr;

use quorate_machine::NodeId;
use serde::{Deserialize, Deserializer, Serialize};

use crate::definition::{Definition, MAX_LISTED};
use crate::record::{AWAITING_TRAFFIC, FAILED_CHECK, Report, State, View};
use crate::secrets::SecretName;
use crate::words::{Name, Ready, Span, Wrong, as_text};

pub mod certificate;
#[cfg(test)]
mod tests;

/// Maximum `hold` and `drain`, in milliseconds.
const MAX_WAIT_MS: u64 = 600_000;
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
    type Err = Wrong;

    fn from_str(text: &str) -> Result<HostName, Wrong> {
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
        Err(Wrong(format!("`{}` is not a valid host name: {advice}", text.escape_debug())))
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
    /// The port on which the program speaks HTTP/1.1. Loopback is enough.
    pub port: u16,
    /// The host names.
    #[serde(deserialize_with = "one_or_more")]
    pub host: Vec<HostName>,
    /// Whether it is served over HTTPS, to which plain requests are then redirected.
    #[serde(default = "yes")]
    pub https: bool,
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

fn one_or_more<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<HostName>, D::Error> {
    #[derive(Deserialize)]
    #[serde(untagged, expecting = "expected a host name, or a list of them")]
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

impl Definition {
    /// Makes a program count as ready only once it accepts requests, unless it has another check.
    pub(crate) fn await_http_port(&mut self) {
        if let (Some(http), Ready::Started) = (&self.http, &self.ready) {
            self.ready = Ready::Tcp(http.port);
        }
    }

    /// Returns the port to which the ingress forwards its TCP port `listen`, or else HTTP.
    #[must_use]
    pub fn forwarded_port(&self, listen: Option<u16>) -> Option<u16> {
        match listen {
            None => self.http.as_ref().map(|http| http.port),
            Some(listen) => self.tcp.iter().find(|tcp| tcp.listen == listen).map(|tcp| tcp.port),
        }
    }

    fn program_ports(&self) -> impl Iterator<Item = u16> {
        self.http.iter().map(|http| http.port).chain(self.tcp.iter().map(|tcp| tcp.port))
    }

    pub(crate) fn check_ingress(&self) -> Result<(), Wrong> {
        let wrong = |why: &str| Err(Wrong(why.to_string()));
        if self.program_ports().any(|port| port == 0) || self.tcp.iter().any(|it| it.listen == 0) {
            return wrong("the ports in `http` and `tcp` must be 1 to 65535");
        }
        if self.tcp.len() > MAX_LISTED {
            return Err(Wrong(format!("`tcp` can have at most {MAX_LISTED} entries")));
        }
        for (index, Tcp { listen, .. }) in self.tcp.iter().enumerate() {
            let mut taken =
                self.tcp[..index].iter().map(|it| it.listen).chain(self.program_ports());
            if taken.any(|port| port == *listen) {
                return Err(Wrong(format!(
                    "`tcp`: port {listen} is used twice. The ingress and the program may share a \
                     machine, so `listen` must differ from every other port"
                )));
            }
        }
        let Some(http) = &self.http else { return Ok(()) };
        if !(1..=MAX_LISTED).contains(&http.host.len()) {
            return Err(Wrong(format!("`http.host` must have 1 to {MAX_LISTED} names")));
        }
        http.hold.check("http.hold", 0..=MAX_WAIT_MS)?;
        http.drain.check("http.drain", 0..=MAX_WAIT_MS)?;
        let has_wildcard = http.host.iter().any(|host| host.0.starts_with('*'));
        match (http.https, &http.certificate) {
            (false, Some(_)) => wrong("`http.certificate` has no use with `https = false`"),
            (true, None) if has_wildcard => wrong(
                "`http.host`: a name with `*` needs your own `certificate`, or `https = false`",
            ),
            _ => Ok(()),
        }
    }
}

/// Checks that no other application has one of the host names or TCP ports of `definition`. A version
/// that is on trial may be rolled back, so the names of its predecessor stay taken.
pub(crate) fn check_unique(view: &View, definition: &Definition) -> Result<(), Wrong> {
    let hosts = |of: &Definition| of.http.iter().flat_map(|it| it.host.clone()).collect::<Vec<_>>();
    let own_hosts = hosts(definition);
    for (name, app) in view.apps().filter(|(name, _)| **name != definition.name) {
        let previous = crate::update::Trial::of(view, name).map(|trial| &trial.update.previous);
        for other in [&app.definition].into_iter().chain(previous) {
            if let Some(host) = hosts(other).iter().find(|host| own_hosts.contains(host)) {
                return Err(Wrong(format!(
                    "`{name}` already has the host name {host}: remove it there first"
                )));
            }
            let is_taken = |tcp: &&Tcp| other.forwarded_port(Some(tcp.listen)).is_some();
            if let Some(tcp) = definition.tcp.iter().find(is_taken) {
                let port = tcp.listen;
                return Err(Wrong(format!(
                    "`{name}` already listens on port {port}: choose another"
                )));
            }
        }
    }
    Ok(())
}

/// What the ingress may send to an instance.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Standing {
    /// Any request.
    Healthy,
    /// Requests only while no instance is healthy, because its last health check failed.
    Failing,
    /// No new request, but it still answers those that it has.
    Draining,
}

/// Returns the instances of an application that can answer, each with the time of its last change of
/// state.
pub fn instances<'a>(
    view: &'a View,
    name: &Name,
) -> impl Iterator<Item = (NodeId, Standing, u64)> + 'a {
    let standing = |report: &Report| match report.state {
        State::Ready if report.why == AWAITING_TRAFFIC => Some(Standing::Draining),
        State::Ready if report.why.starts_with(FAILED_CHECK) => Some(Standing::Failing),
        State::Ready => Some(Standing::Healthy),
        State::Stopping => Some(Standing::Draining),
        _ => None,
    };
    let reports: Vec<_> = view.reports(name).collect();
    reports.into_iter().filter_map(move |(node, it)| Some((node, standing(it)?, it.since_ms)))
}

/// What the ingress knows about a request when it decides how to send it.
#[derive(Clone, Copy, Debug)]
pub struct Delivery {
    is_repeatable: bool,
    repeats: u32,
}

impl Delivery {
    /// Starts the delivery of a request. Only the methods that RFC 9110 calls safe have no effect, and a
    /// body is streamed, so it cannot be sent twice.
    #[must_use]
    pub fn new(method: &str, has_body: bool) -> Delivery {
        let is_safe = ["GET", "HEAD", "OPTIONS"].contains(&method);
        Delivery { is_repeatable: is_safe && !has_body, repeats: 0 }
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
