//! The ports that a stack publishes on the machine that runs it.

use alloc::string::String;
use core::fmt;
use core::net::{IpAddr, SocketAddr};

use serde::{Deserialize, Serialize};

/// A TCP port that the node opens in the engine's place, so that the replies on it wait for the replicas.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct PublishedPort {
    /// The service that gets its connections.
    pub service: String,
    /// The port in that service's containers.
    pub target: u16,
    /// The machine's address, or `None` for all of them.
    pub ip: Option<IpAddr>,
    /// The first of the machine's ports that may be opened. Zero lets the kernel choose.
    pub first: u16,
    /// The last of them. The lowest that is free is opened.
    pub last: u16,
}

impl fmt::Display for PublishedPort {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.ip {
            Some(ip) => write!(f, "{}", SocketAddr::new(ip, self.first))?,
            None => write!(f, "{}", self.first)?,
        }
        if self.first < self.last {
            write!(f, "-{}", self.last)?;
        }
        Ok(())
    }
}
