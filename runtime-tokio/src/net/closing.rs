//! Reasons why a connection closes or never becomes a link, with a counter for each.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};

use tracing::{debug, warn};

/// Log message for a connection whose peer has our own key. One end cannot distinguish the two
/// possible causes.
const OWN_KEY: &str = "connection refused: the peer has this node's own key; it is either this node itself or \
     another process running on a copy of its data directory, in which case one of the two must \
     be stopped";

macro_rules! close_reasons {
    ($($(#[$doc:meta])* $name:ident => $label:literal,)*) => {
        /// Why a connection ended, or never became a link.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
        pub enum CloseReason { $($(#[$doc])* $name,)* }

        impl CloseReason {
            /// All close reasons.
            pub const ALL: &[CloseReason] = &[$(CloseReason::$name,)*];

            /// Returns a short snake-case name for logs and metrics.
            #[must_use]
            pub const fn as_str(self) -> &'static str {
                match self { $(CloseReason::$name => $label,)* }
            }
        }
    };
}

close_reasons! {
    /// The address could not be reached.
    Unreachable => "unreachable",
    /// The handshake timed out.
    HandshakeTimeout => "handshake_timeout",
    /// The peer does not implement our protocol, or violated it during the handshake.
    HandshakeFailed => "handshake_failed",
    /// A different node answered than the one that was dialled.
    WrongPeer => "wrong_peer",
    /// The peer has our own key: it is this host, or another host with a copy of the key.
    SelfConnection => "self_connection",
    /// The connection addressed an endpoint that does not exist here. See [`shared_listener`](crate::net::shared_listener).
    NoSuchRoom => "no_such_room",
    /// The application's delegate did not admit the peer.
    NotAdmitted => "not_admitted",
    /// Too many handshakes were in progress. This one was evicted as the oldest of the source with
    /// the most handshakes.
    TooManyHandshakes => "too_many_handshakes",
    /// Too many handshakes from this source were in progress. This one was evicted as the oldest of
    /// them.
    TooManyFromSource => "too_many_from_source",
    /// The limit on open links was reached.
    TooManyConnections => "too_many_connections",
    /// The address was removed from the dial list.
    Undialled => "undialled",
    /// A link to this peer already existed and remains in use.
    Duplicate => "duplicate",
    /// A newer connection to the same peer replaced this one.
    Replaced => "replaced",
    /// A frame exceeded the size limit.
    Oversized => "oversized",
    /// The stream ended inside a frame.
    Truncated => "truncated",
    /// A frame was not a valid message.
    Undecodable => "undecodable",
    /// The peer read too slowly to keep up with the data queued for it.
    SlowReceiver => "slow_receiver",
    /// The idle timeout expired: nothing arrived, not even an empty keepalive frame.
    Idle => "idle",
    /// The peer closed the connection.
    PeerClosed => "peer_closed",
    /// The stream failed with an I/O error.
    Failed => "failed",
    /// The application's delegate requested the disconnect.
    Disconnected => "disconnected",
    /// This host is shutting down.
    Shutdown => "shutdown",
}

impl fmt::Display for CloseReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// Counts the occurrences of each close reason.
#[derive(Debug)]
pub(crate) struct CloseCounters(Vec<AtomicU64>);

impl CloseCounters {
    pub(crate) fn new() -> Self {
        Self(CloseReason::ALL.iter().map(|_| AtomicU64::new(0)).collect())
    }

    pub(crate) fn count(&self, reason: CloseReason) {
        self.0[reason as usize].fetch_add(1, Ordering::Relaxed);
    }

    /// Counts a connection that never became a link. Warnings back off exponentially, because
    /// unauthenticated peers can open any number of connections.
    pub(crate) fn refused(&self, addr: &str, reason: CloseReason) {
        let times = self.0[reason as usize].fetch_add(1, Ordering::Relaxed) + 1;
        let what = match reason {
            CloseReason::SelfConnection => OWN_KEY,
            _ => "connection refused",
        };
        if times.is_power_of_two() {
            warn!(addr, %reason, times, "{what}");
        } else {
            debug!(addr, %reason, times, "{what}");
        }
    }

    /// Counts a connection that never became a link, if this node dialled it or the peer had
    /// authenticated. Logs at debug level, unless the peer has our own key.
    pub(crate) fn unlinked(&self, addr: &str, reason: CloseReason) {
        if reason == CloseReason::SelfConnection {
            return self.refused(addr, reason);
        }
        self.count(reason);
        debug!(addr, %reason, "connection did not become a link");
    }

    pub(crate) fn read(&self) -> BTreeMap<CloseReason, u64> {
        let each = CloseReason::ALL.iter().zip(&self.0);
        each.map(|(&reason, n)| (reason, n.load(Ordering::Relaxed)))
            .filter(|&(_, n)| n > 0)
            .collect()
    }
}
