//! The URLs of etcd's flags and of its members.

use std::fmt;
use std::net::{Ipv6Addr, SocketAddr, ToSocketAddrs};

use socket2::{Domain, Socket, Type};

/// Maximum length of a URL, in bytes.
const MAX_URL_BYTES: usize = 512;

/// An `http` or `https` URL with a host and a port, and nothing else.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Url {
    /// Whether its scheme is `https`.
    pub is_secure: bool,
    /// The host and the port, in lower case.
    pub address: String,
}

/// Why a text is not such a URL.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct InvalidUrl;

impl fmt::Display for InvalidUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("expected http://HOST:PORT or https://HOST:PORT")
    }
}

impl std::error::Error for InvalidUrl {}

impl Url {
    /// Parses a URL.
    ///
    /// # Errors
    ///
    /// It has another scheme, no port, or further parts.
    pub fn parse(text: &str) -> Result<Url, InvalidUrl> {
        let text = text.trim().to_ascii_lowercase();
        let (is_secure, address) = match text.split_once("://") {
            Some(("http", address)) => (false, address),
            Some(("https", address)) => (true, address),
            _ => return Err(InvalidUrl),
        };
        let address = address.strip_suffix('/').unwrap_or(address);
        let authority: hyper::http::uri::Authority = address.parse().map_err(|_| InvalidUrl)?;
        let is_plain = !address.contains('@') && address.len() <= MAX_URL_BYTES;
        if !is_plain || authority.port_u16().is_none() || authority.host().is_empty() {
            return Err(InvalidUrl);
        }
        Ok(Url { is_secure, address: address.to_owned() })
    }

    /// Returns whether both are equal once their host names are resolved. It blocks for that.
    #[must_use]
    pub fn resolves_like(&self, other: &Url) -> bool {
        let resolve =
            |url: &Url| Vec::from_iter(url.address.to_socket_addrs().into_iter().flatten());
        let overlap = |own: Vec<_>, others: Vec<_>| own.iter().any(|it| others.contains(it));
        self == other
            || (self.is_secure == other.is_secure && overlap(resolve(self), resolve(other)))
    }

    /// Returns the address to bind. For etcd, as for all programs in Go, `0.0.0.0` includes IPv6.
    #[must_use]
    pub fn bind_address(&self) -> String {
        let is_dual_stack = || {
            let socket = Socket::new(Domain::IPV6, Type::STREAM, None)?;
            socket.bind(&SocketAddr::from((Ipv6Addr::UNSPECIFIED, 0)).into())?;
            socket.only_v6().map(|is_only| !is_only)
        };
        match self.address.strip_prefix("0.0.0.0:") {
            Some(port) if is_dual_stack().unwrap_or(false) => format!("[::]:{port}"),
            _ => self.address.clone(),
        }
    }
}

impl fmt::Display for Url {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}://{}", if self.is_secure { "https" } else { "http" }, self.address)
    }
}
