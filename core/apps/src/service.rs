//! Service discovery: which services programs offer, at which addresses, and whether they are
//! healthy.
//!
//! Each **instance** of a service has its own registry key, which is attached to a lease: either
//! the lease of the node that monitors the instance, or one that the registrant renews. A dead
//! instance therefore disappears even if it never deregisters.
//!
//! | instance | registered by | registered until |
//! |---|---|---|
//! | an application | its node, in an activation [step](crate::activation::Step::Publish) once it is ready | that step is undone, before the program stops |
//! | an external program with a health check | the node that received the registration, which then runs the check | it is deregistered |
//! | an external program with a TTL | the program itself, repeatedly | it fails to renew within the TTL |
//!
//! Every node watches these keys, builds a [`catalog`] from them, and answers queries from the
//! catalogue alone. A partitioned node keeps answering from its last known state, because a stale
//! address is more useful than none.

pub mod backoff;
pub mod breaker;
pub mod call;
pub mod catalog;
pub mod checks;
pub mod health;

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::String;

use quorate_machine::NodeId;
use serde::{Deserialize, Serialize};

use crate::values::{Id, Name, Ready, Span, ValidationError};
use crate::zone::ZoneId;

/// The prefix of all service instance keys in the registry.
pub const SERVICES: &str = ".quorate/service/";
/// Maximum number of tags of a service, and of its `meta` pairs.
pub const MAX_WORDS: usize = 64;
/// Maximum total size of a service's tags and `meta`, in bytes.
pub const MAX_WORDS_BYTES: usize = 8 << 10;
/// Maximum length of a host name, in bytes.
const MAX_HOST_BYTES: usize = 253;
/// Minimum and maximum TTL of a registration, in milliseconds.
pub const TTL_MS: (u64, u64) = (1_000, 86_400_000);

/// A service that a program offers.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields, expecting = "a table, as in { port = 8080 }")]
pub struct Service {
    /// The port on which the program listens.
    pub port: u16,
    /// Tags by which queries can filter instances.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub tags: BTreeSet<String>,
    /// Key-value metadata by which queries can filter instances.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub meta: BTreeMap<String, String>,
    /// The IP address or host name of the service, if it differs from its node's address.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub address: Option<String>,
}

/// The registration of an external program, one that is not an application, for service discovery.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct Registration {
    /// The port on which the program listens.
    pub port: u16,
    /// Tags by which queries can filter instances.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub tags: BTreeSet<String>,
    /// Key-value metadata by which queries can filter instances.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub meta: BTreeMap<String, String>,
    /// The IP address or host name of the service, if it differs from its node's address.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub address: Option<String>,
    /// The health check that the node runs against its own machine.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub check: Option<Ready>,
    /// An alternative to `check`: the registration expires unless it is renewed within this time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ttl: Option<Span>,
}

/// The health of a service instance.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize,
)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[cfg_attr(feature = "schema", schemars(rename = "ServiceState"))]
#[serde(rename_all = "snake_case")]
pub enum State {
    /// The last health check passed.
    #[default]
    Passing,
    /// Recent health checks failed, but the instance still receives traffic.
    Warning,
    /// Too many consecutive health checks failed, and the instance receives no traffic.
    Critical,
}

impl State {
    /// Returns whether the instance is healthy enough to receive traffic.
    #[must_use]
    pub fn is_well(self) -> bool {
        self != State::Critical
    }

    /// Returns the state's name as it appears in JSON.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            State::Passing => "passing",
            State::Warning => "warning",
            State::Critical => "critical",
        }
    }
}

/// A service instance, as stored in the registry.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Instance {
    /// The node that registered the instance.
    pub node: Id,
    /// The application to which the instance belongs, or `None` for an external program.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub app: Option<Name>,
    /// The instance's IP address or host name.
    pub address: String,
    /// The service that the instance offers.
    pub service: Service,
    /// The instance's health.
    pub state: State,
    /// The error from the last health check, or empty if it passed.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub why: String,
    /// The TTL, if the instance renews its own registration.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ttl: Option<Span>,
    /// Set if the instance runs in another zone.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub origin: Option<Origin>,
}

/// Where an imported instance runs.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Origin {
    /// Its zone.
    pub zone: ZoneId,
    /// The application that links the two zones.
    pub link: Name,
    /// The instance's ID in its zone.
    pub id: String,
}

/// A counter of consecutive failed health checks, from which an instance's [`State`] is derived.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Answers {
    missed: u32,
    /// The number of consecutive failures at which the instance becomes critical.
    threshold: u32,
}

impl Answers {
    /// Returns the counter of a program that has just passed a check. It becomes critical after
    /// `most` failures.
    #[must_use]
    pub fn new(most: u32) -> Answers {
        Answers { missed: 0, threshold: most }
    }

    /// Returns the counter of a program that has never passed a check, which starts as critical.
    #[must_use]
    pub fn none(most: u32) -> Answers {
        Answers { missed: most, threshold: most }
    }

    /// Records a health check result and returns the new state.
    pub fn heard(&mut self, answered: bool) -> State {
        self.missed = if answered { 0 } else { self.missed.saturating_add(1) };
        match self.missed {
            0 => State::Passing,
            missed if missed < self.threshold => State::Warning,
            _ => State::Critical,
        }
    }
}

impl Service {
    /// Validates the service.
    ///
    /// # Errors
    ///
    /// Returns the first problem found, with a suggested fix.
    pub fn check(&self) -> Result<(), ValidationError> {
        let words = self.tags.iter().chain(self.meta.keys()).chain(self.meta.values());
        let bytes: usize = words.map(String::len).sum();
        if self.tags.len() > MAX_WORDS || self.meta.len() > MAX_WORDS || bytes > MAX_WORDS_BYTES {
            return Err(ValidationError(format!(
                "a service can have at most {MAX_WORDS} `tags`, the same number of `meta` pairs, \
                 and {MAX_WORDS_BYTES} bytes of both in total"
            )));
        }
        if self.tags.contains("") || self.meta.contains_key("") {
            return Err(ValidationError(
                "tags and `meta` keys must have at least one character".into(),
            ));
        }
        if self.port == 0 {
            return Err(ValidationError(
                "`port` must be the port on which the program listens, from 1 to 65535".into(),
            ));
        }
        match self.address.as_deref().filter(|address| !is_host(address)) {
            Some(address) => Err(ValidationError(format!(
                "`{}` is not a valid `address`: use an IP address or a host name, without a port",
                address.escape_debug()
            ))),
            None => Ok(()),
        }
    }
}

impl Registration {
    /// Returns the service that this registration offers.
    #[must_use]
    pub fn service(&self) -> Service {
        let Registration { port, tags, meta, address, .. } = self.clone();
        Service { port, tags, meta, address }
    }

    /// Validates the registration, including its health check or TTL.
    ///
    /// # Errors
    ///
    /// Returns the first problem found, with a suggested fix.
    pub fn check(&self) -> Result<(), ValidationError> {
        self.service().check()?;
        let wrong = |why: &str| Err(ValidationError(why.into()));
        match (&self.check, self.ttl) {
            (Some(_), Some(_)) => wrong(
                "set either `check` (the node runs a health check) or `ttl` (the program renews \
                 its registration), not both",
            ),
            (Some(Ready::Started | Ready::Notify), _) => wrong(
                "`check` must look like `tcp:8080` or `http://127.0.0.1:8080/health`, and runs on \
                 the node's own machine",
            ),
            (None, None) if self.address.is_some() => wrong(
                "the node cannot check the health of a service at another `address`: set `ttl` \
                 and renew the registration, or set a `check` on this machine",
            ),
            (None, Some(ttl)) if !(TTL_MS.0..=TTL_MS.1).contains(&ttl.0) => {
                Err(ValidationError(format!(
                    "`ttl` must be between {} and {}, not {ttl}",
                    Span(TTL_MS.0),
                    Span(TTL_MS.1)
                )))
            }
            _ => Ok(()),
        }
    }

    /// Returns the health check that the node runs, or `None` if the registration has a TTL.
    #[must_use]
    pub fn asks(&self) -> Option<Ready> {
        match self.ttl {
            Some(_) => None,
            None => Some(self.check.clone().unwrap_or(Ready::Tcp(self.port))),
        }
    }
}

/// Returns the registry key of a service instance.
#[must_use]
pub fn key(service: &Name, id: &str) -> String {
    format!("{SERVICES}{service}/{id}")
}

/// Returns the service instance ID of an application on a node. It cannot collide with a
/// user-chosen ID, which never contains a dot.
#[must_use]
pub fn id_of(app: &Name, node: NodeId) -> String {
    format!("{app}.{node}")
}

/// Parses a registry key into the service name and the instance ID.
#[must_use]
pub fn read_key(key: &[u8]) -> Option<(Name, &str)> {
    let rest = core::str::from_utf8(key).ok()?.strip_prefix(SERVICES)?;
    let (service, id) = rest.split_once('/')?;
    let fits = !id.is_empty() && !id.contains('/');
    fits.then_some((service.parse().ok()?, id))
}

/// Returns the host part of an address with a port, such as `192.0.2.7:4470` or
/// `[2001:db8::7]:4470`.
#[must_use]
pub fn host_of(address: &str) -> &str {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    host.trim_start_matches('[').trim_end_matches(']')
}

fn is_host(text: &str) -> bool {
    let is_label = |label: &str| {
        let letters =
            label.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte));
        letters && (1..=63).contains(&label.len())
    };
    let is_name =
        text.len() <= MAX_HOST_BYTES && text.trim_end_matches('.').split('.').all(is_label);
    is_name || text.parse::<core::net::IpAddr>().is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn registration(text: &str) -> Result<Registration, String> {
        let read: Registration = serde_json::from_str(text).map_err(|error| format!("{error}"))?;
        read.check().map(|()| read).map_err(|wrong| wrong.0)
    }

    #[test]
    fn a_registration_determines_its_health_check() {
        let asks = |text| registration(text).unwrap().asks();
        assert_eq!(asks(r#"{"port":80}"#), Some(Ready::Tcp(80)));
        assert_eq!(
            asks(r#"{"port":80,"check":"tcp:81","address":"db.example"}"#),
            Some(Ready::Tcp(81))
        );
        assert_eq!(asks(r#"{"port":80,"ttl":"30s","address":"2001:db8::7"}"#), None);
        for (bad, why) in [
            (r#"{"port":0}"#, "port"),
            (r#"{"port":80,"ttl":"30s","check":"tcp:80"}"#, "either"),
            (r#"{"port":80,"check":"notify"}"#, "own machine"),
            (r#"{"port":80,"address":"db.example"}"#, "ttl"),
            (r#"{"port":80,"ttl":"5ms"}"#, "between 1s and 24h"),
            (r#"{"port":80,"ttl":"9s","address":"db.example:80"}"#, "without a port"),
            (r#"{"port":80,"tags":[""]}"#, "one character"),
            (r#"{"port":80,"colour":"red"}"#, "colour"),
        ] {
            let error = registration(bad).unwrap_err();
            assert!(error.contains(why), "{bad}: {error}");
        }
    }

    #[test]
    fn an_instance_gets_a_warning_before_it_is_critical() {
        let mut answers = Answers::new(3);
        let states =
            [true, false, false, false, false, true, false].map(|it| answers.heard(it).as_str());
        assert_eq!(
            states,
            ["passing", "warning", "warning", "critical", "critical", "passing", "warning"]
        );
        assert_eq!(Answers::new(1).heard(false), State::Critical);
        assert_eq!(Answers::none(3).heard(false), State::Critical);
    }

    #[test]
    fn keys_are_read_as_they_are_written() {
        let (web, shop) = ("web".parse::<Name>().unwrap(), "shop".parse::<Name>().unwrap());
        let id = id_of(&shop, NodeId([7; 32]));
        assert_eq!(read_key(key(&web, &id).as_bytes()), Some((web, &id[..])));
        for other in
            ["", ".quorate/service/web", ".quorate/service/web/", ".quorate/service/web/a/b"]
        {
            assert_eq!(read_key(other.as_bytes()), None, "{other}");
        }
        assert_eq!(host_of("192.0.2.7:4470"), "192.0.2.7");
        assert_eq!(host_of("[2001:db8::7]:4470"), "2001:db8::7");
    }
}
