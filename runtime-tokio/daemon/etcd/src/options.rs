//! The settings of the server.

use std::path::PathBuf;
use std::time::Duration;

use hyper::header::{HeaderMap, HeaderValue, ORIGIN};
use quorate_control::protocol::Failure;
use quorate_core::registry::MAX_OPS;
use quorate_runtime_tokio::node::cluster::kv::MAX_VALUE_BYTES;

use crate::tls::{TlsFiles, TlsPolicy};
use crate::url::Url;

/// The memory of a call apart from its messages, in bytes.
pub(crate) const CALL_BYTES: usize = 4 << 10;

/// The default of [`Options::login_idle_limit`], as in etcd.
const LOGIN_IDLE_LIMIT: Duration = Duration::from_mins(5);

/// A member's identity among its peers.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Peer {
    /// The member's name.
    pub name: String,
    /// Its advertised peer URLs. Other members dial the first.
    pub urls: Vec<Url>,
    /// Its advertised client URLs, if they were given.
    pub client_urls: Vec<String>,
    /// The peer URLs of each member with which a cluster would be founded.
    pub initial: Vec<Vec<Url>>,
    /// Its peer certificate, and the authorities of the others'.
    pub tls: Option<TlsFiles>,
    /// The common names that their certificates may have. Empty means any.
    pub allowed_names: Vec<String>,
    /// A snapshot from which the cluster would be founded.
    pub snapshot: Option<PathBuf>,
    /// The token of the cluster that it would found, or `None` if it would only join one.
    pub cluster_token: Option<String>,
    /// Whether `urls` were not given, so that those in the table of members stay.
    pub keeps_urls: bool,
}

/// The settings of one listener for etcd clients. [`Options`] has more.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Config {
    /// The address to listen on.
    pub address: String,
    /// The advertised client URL. By default it has the node's advertised host.
    pub url: Option<String>,
    /// The certificates. Without one of its own the listener does not use TLS.
    pub tls: TlsFiles,
    /// Whether clients need an access token or a user's login. `None` means yes, unless they must
    /// present a certificate.
    pub needs_tokens: Option<bool>,
}

/// An address to listen on.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Endpoint {
    /// The host and port.
    pub address: String,
    /// Whether it uses TLS.
    pub is_secure: bool,
    /// Whether it serves etcd's API. Every endpoint serves the metrics and the health checks.
    pub serves_clients: bool,
}

/// How much history to retain, instead of the registry's own limit on its age.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub enum Retention {
    /// Every revision, until a client compacts it or the history reaches its limit in bytes.
    All,
    /// The revisions of this period.
    Period(Duration),
    /// This many revisions.
    Revisions(u64),
}

/// All settings of the server.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Options {
    /// The addresses to listen on. At least one must serve clients.
    pub endpoints: Vec<Endpoint>,
    /// The advertised client URLs. By default there is one, with the node's advertised host.
    pub urls: Vec<String>,
    /// The certificates of the endpoints with TLS.
    pub tls: TlsFiles,
    /// Further restrictions on them.
    pub tls_policy: TlsPolicy,
    /// Whether the common name of a client's certificate is its user.
    pub certificates_name_users: bool,
    /// See [`Config::needs_tokens`].
    pub needs_tokens: Option<bool>,
    /// Whether the JSON gateway is served beside gRPC.
    pub serves_gateway: bool,
    /// The origins whose web pages may use the gateway. `*` stands for all.
    pub origins: Vec<String>,
    /// Maximum size of a write, in bytes. It can only lower the registry's limit.
    pub max_request_bytes: usize,
    /// Maximum number of operations in a branch of a transaction, likewise.
    pub max_txn_ops: usize,
    /// The quota that this node sets while it is the leader.
    pub quota_bytes: Option<u64>,
    /// The retention that it applies while it is the leader.
    pub retention: Option<Retention>,
    /// The interval at which idle watches report their progress, if they ask for it.
    pub progress_interval: Duration,
    /// The cost of new password hashes.
    pub bcrypt_cost: u32,
    /// The time without use after which a login ends. By default it is 5 minutes.
    pub login_idle_limit: Option<Duration>,
    /// The time after which a login ends even if it is in use. It replaces the idle limit.
    pub login_lifetime: Option<Duration>,
    /// Maximum number of calls in progress on one connection. It can only lower the default.
    pub max_streams: Option<u32>,
    /// A snapshot from which the cluster is founded.
    pub snapshot: Option<PathBuf>,
    /// Set if the node was started with etcd's flags. Like etcd, it then accepts clients only once it
    /// can serve them, and stops when it is removed.
    pub peer: Option<Peer>,
}

impl Endpoint {
    /// Returns an endpoint that serves etcd's API.
    #[must_use]
    pub fn for_clients(address: String, is_secure: bool) -> Endpoint {
        Endpoint { address, is_secure, serves_clients: true }
    }

    /// Returns an endpoint that serves only the metrics and the health checks.
    #[must_use]
    pub fn for_monitoring(address: String, is_secure: bool) -> Endpoint {
        Endpoint { address, is_secure, serves_clients: false }
    }
}

impl Options {
    /// Returns the time for which a new login is valid, in milliseconds.
    pub(crate) fn login_ms(&self) -> u64 {
        let time = self.login_lifetime.or(self.login_idle_limit).unwrap_or(LOGIN_IDLE_LIMIT);
        u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
    }

    /// Returns the origin of the page that sent a request, if it is among `origins`.
    pub(crate) fn permitted_origin(&self, headers: &HeaderMap) -> Option<HeaderValue> {
        let origin = headers.get(ORIGIN)?;
        self.origins.iter().any(|it| it == "*" || origin == it).then(|| origin.clone())
    }
}

impl Default for Options {
    fn default() -> Options {
        Options {
            endpoints: Vec::new(),
            urls: Vec::new(),
            tls: TlsFiles::default(),
            tls_policy: TlsPolicy::default(),
            certificates_name_users: true,
            needs_tokens: None,
            serves_gateway: true,
            origins: Vec::new(),
            max_request_bytes: MAX_VALUE_BYTES,
            max_txn_ops: MAX_OPS,
            quota_bytes: None,
            retention: None,
            progress_interval: Duration::from_secs(5),
            bcrypt_cost: 10,
            login_idle_limit: None,
            login_lifetime: None,
            max_streams: None,
            snapshot: None,
            peer: None,
        }
    }
}

impl From<Config> for Options {
    fn from(Config { address, url, tls, needs_tokens }: Config) -> Options {
        let endpoints = vec![Endpoint::for_clients(address, tls.certificate.is_some())];
        Options { endpoints, urls: Vec::from_iter(url), tls, needs_tokens, ..Options::default() }
    }
}

pub(crate) fn usage(message: &str) -> Failure {
    Failure::usage(format!("etcd: {message}"))
}
