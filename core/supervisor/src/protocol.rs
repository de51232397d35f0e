//! The protocol between zones: one request and its response. The requester authenticates with the
//! secret that the zones share. Its node identity is irrelevant, because the zones are not in the
//! same mesh.

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::vec::Vec;

use quorate_apps::definition::Definition;
use quorate_apps::record::{FileOwner, encode};
use quorate_apps::values::{Id, Name};
use quorate_apps::zone::proof::Positions;
use quorate_apps::zone::witness::{Witness, WitnessRequest};
use quorate_apps::zone::{SwitchoverRequest, ZoneAnnouncement, ZoneId};
use quorate_machine::Time;
use serde::{Deserialize, Deserializer, Serialize};

/// The refusal that a zone receives from a zone that has unlinked from it. It is sent on the wire
/// and compared, so its text must not change.
pub const VOID_TICKET: &str = "the ticket is not good any more, or not for this cluster";
/// The reason that a standby replica reports while an operator has stopped the application in the
/// primary zone. It is stored in the registry and compared, so its text must not change.
pub const STOPPED_THERE: &str = "somebody has stopped it there";
/// Timeout for a response, in milliseconds.
pub const REQUEST_TIMEOUT_MS: u64 = 5_000;

/// A request to another zone.
#[derive(Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ZoneRequest {
    /// The application.
    pub app: Name,
    /// See [`Zone::secret`](quorate_apps::zone::Zone::secret).
    pub secret: String,
    /// The kind of request, with its arguments.
    pub what: RequestKind,
}

/// Omits the secret.
impl core::fmt::Debug for ZoneRequest {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        f.debug_struct("ZoneRequest")
            .field("app", &self.app)
            .field("what", &self.what)
            .finish_non_exhaustive()
    }
}

/// What a [`ZoneRequest`] asks for.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum RequestKind {
    /// Requests the application's definition and current primary zone.
    Meet,
    /// Sends this zone's announcement and requests the receiver's. A follower includes its database
    /// positions, which makes the request a long poll.
    Status(Box<ZoneAnnouncement>, Option<Positions>),
    /// Requests the pages of a database. The page comparison follows on the stream, as between
    /// replicas.
    Pages(Name),
    /// Sends this zone's announcement and requests a vote. The `ZoneId` is the zone that the
    /// request is meant for.
    Vote(Box<ZoneAnnouncement>, WitnessRequest, ZoneId),
    /// Requests the instances of the shared services.
    Services,
    /// Requests a connection to the instance of a shared service that has this ID.
    Connect(Name, String),
    /// A [`WitnessRequest::Stand`] whose lag was measured after the witness's node sent this
    /// [`ZoneResponse::Clock`].
    Campaign(Box<ZoneAnnouncement>, Witness, u64, ClockReading),
}

/// The lag of a [`WitnessRequest::Stand`] that only asks for the witness's [`ZoneResponse::Clock`].
/// A witness of an earlier version refuses it, like any other lag above the limit.
pub const CLOCK_PROBE: u64 = u64::MAX;

/// A node's clocks at one moment. Only that node interprets it, when another echoes it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ClockReading {
    pub(crate) monotonic: Time,
    pub(crate) wall_ms: u64,
}

impl ClockReading {
    /// Returns the milliseconds since `earlier`, or more. The monotonic clock starts again with the
    /// node and the wall clock can be set back, so the larger difference counts.
    pub(crate) fn ms_since(self, earlier: ClockReading) -> u64 {
        let Some(us) = self.monotonic.0.checked_sub(earlier.monotonic.0) else { return u64::MAX };
        self.wall_ms.saturating_sub(earlier.wall_ms).max(us / 1_000)
    }
}

/// A response to another zone. The encoding has no field names, so a variant cannot gain a field.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum ZoneResponse {
    /// The request was refused for this reason.
    Refused(String),
    /// Answers [`RequestKind::Meet`].
    Met(Met),
    /// Answers [`RequestKind::Status`].
    Status {
        /// The responding zone's announcement.
        announcement: Box<ZoneAnnouncement>,
        /// This node's database positions, if its zone is the primary and its replicas are in sync.
        positions: Option<Positions>,
        /// The switchover request for which the program was stopped. The positions then include all
        /// of its commits.
        given: Option<SwitchoverRequest>,
        /// The reason why the program is not running, if that is not a failure.
        idle: Option<IdleReason>,
    },
    /// The page comparison follows.
    Pages,
    /// Answers [`RequestKind::Vote`].
    Voted {
        /// The responding zone's announcement.
        announcement: Box<ZoneAnnouncement>,
        /// Whether the request is granted.
        granted: bool,
    },
    /// The zone whose vote was requested no longer shares the application.
    Unknown,
    /// Answers [`RequestKind::Services`] with each instance's registry key and record.
    Services(Vec<(Vec<u8>, Vec<u8>)>),
    /// Answers [`RequestKind::Connect`]. The instance's bytes follow.
    Connected,
    /// Answers a [`CLOCK_PROBE`].
    Clock(ClockReading),
    /// Answers the offer of a witness that knows another zone to be the primary, but cannot reach it.
    /// Earlier versions make no such offer.
    Primary(Box<ZoneAnnouncement>),
}

/// For each database, the owner and mode of its file on the primary, followed by those of its
/// parent directories.
pub type Ownership = BTreeMap<Name, Vec<FileOwner>>;

/// Follows a [`ZoneResponse::Status`] in the same frame. Earlier versions ignore it, and send none.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Trailer {
    /// Whether the answer is backed by a quorum read.
    pub is_confirmed: bool,
    /// See [`Attestation::in_sync`](quorate_apps::zone::proof::Attestation::in_sync).
    pub in_sync: BTreeSet<Id>,
    /// See [`Attestation::is_handing_over`](quorate_apps::zone::proof::Attestation::is_handing_over).
    pub is_handing_over: bool,
    /// [`Ownership`] as JSON.
    pub ownership: Vec<u8>,
    /// See [`Statement::token`](quorate_apps::zone::standby::Statement::token).
    #[serde(deserialize_with = "if_present")]
    pub token: Option<u64>,
}

/// Reads a last field, before which the frames of earlier versions end.
#[expect(clippy::unnecessary_wraps, reason = "serde needs this signature")]
fn if_present<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<u64>, D::Error> {
    Ok(Option::deserialize(deserializer).unwrap_or(None))
}

/// The reason why a program is not running in its primary zone.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum IdleReason {
    /// An operator has stopped the application.
    Stopped,
    /// The node is shutting down gracefully, and knows of no other node that runs the program.
    ShuttingDown,
}

/// A zone's response to a cluster that is joining as a standby zone.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Met {
    /// The zone's announcement of the application's primary zone.
    pub said: ZoneAnnouncement,
    /// The application's definition, as JSON.
    definition: Vec<u8>,
}

impl Met {
    pub(crate) fn new(announcement: ZoneAnnouncement, definition: &Definition) -> Met {
        Met { said: announcement, definition: encode(definition) }
    }

    /// Returns the application's definition, if this version can parse it.
    #[must_use]
    pub fn definition(&self) -> Option<Definition> {
        serde_json::from_slice(&self.definition).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn neither_a_restart_nor_a_clock_step_hides_a_delay() {
        let at = |ms, wall_ms| ClockReading { monotonic: Time::ZERO.after_ms(ms), wall_ms };
        let sent = at(7_000, 100_000);
        assert_eq!(at(9_000, 102_000).ms_since(sent), 2_000);
        assert_eq!(at(9_000, 50_000).ms_since(sent), 2_000, "the wall clock was set back");
        assert_eq!(at(9_000, 130_000).ms_since(sent), 30_000, "the node has restarted");
        assert_eq!(at(1_000, 50_000).ms_since(sent), u64::MAX, "both have happened");
    }
}
