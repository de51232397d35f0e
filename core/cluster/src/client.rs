//! The client side of leases: campaigning for a lock ([`Candidate`]) and maintaining ephemeral keys
//! ([`Session`]). The library, the command line, applications and the simulator all run this code.
//!
//! A client is a value with a `poll` method. Its owner puts the time and at most one [`Response`]
//! into a [`Port`], polls the clients that share the port, and performs the resulting [`Call`]s. It
//! polls again when the next response arrives or [`Port::deadline`] is reached.
//!
//! ```
//! use quorate_cluster::client::{Call, Port, Session};
//! use quorate_machine::{NodeId, Time};
//!
//! let (mut port, mut session) = (Port::new(NodeId([1; 32]), 0), Session::new(5_000));
//! session.set("workers/1".into(), Some(b"idle".to_vec()));
//! port.step(Time::ZERO, None, |port| session.poll(port));
//! assert!(matches!(port.take_calls()[..], [Call::Ask(_)])); // requests a lease
//! ```

mod candidate;
mod connection;
mod port;
mod session;
#[cfg(test)]
mod tests;

pub use candidate::{Campaign, Candidate, Stage};
pub use connection::{ClusterError, Connection};
pub use port::{Call, Port, Response, TIMEOUT_MS};
pub use session::Session;

use crate::cluster::Error;
use crate::registry::Refusal;

/// Returns whether `error` means that a lease, grant or candidacy no longer exists.
#[must_use]
pub fn is_gone(error: &Error) -> bool {
    matches!(
        error,
        Error::Refused(
            Refusal::UnknownLease
                | Refusal::UnknownName
                | Refusal::StaleToken { .. }
                | Refusal::NotACandidate
        )
    )
}
