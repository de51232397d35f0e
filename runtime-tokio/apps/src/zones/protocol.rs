//! The protocol between zones: one request and its response, on a stream to an endpoint of the
//! other node. The requester authenticates with the secret that the zones share. Its node identity
//! is irrelevant, because the zones are not in the same mesh.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::time::Duration;

use quorate_core::apps::definition::Definition;
use quorate_core::apps::record::FileOwner;
use quorate_core::apps::words::{Id, Name};
use quorate_core::apps::zone::proof::Positions;
use quorate_core::apps::zone::witness::WitnessRequest;
use quorate_core::apps::zone::{Gate, SwitchoverRequest, ZoneAnnouncement, ZoneId};
use quorate_core::ticket::{from_text, letters, to_text};
use quorate_runtime_tokio::net::streams::{Stream, Streams};
use serde::{Deserialize, Serialize};
use tokio::io::AsyncReadExt;
use tokio::time::timeout;

use crate::framing::write_messages;

/// The refusal that a zone receives from a zone that has unlinked from it. It is sent on the wire
/// and compared, so its text must not change.
pub const VOID_TICKET: &str = "the ticket is not good any more, or not for this cluster";
/// The endpoint for requests between zones.
pub(super) const ROOM: &str = "zones";
/// Maximum size of a message, in bytes. It must fit the largest possible definition.
pub(super) const MAX_MESSAGE_BYTES: usize = 1 << 20;
/// Timeout for a response.
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// The prefix of a [`ZoneTicket`] in text form.
const PREFIX: &str = "quoratezone1";

/// A request to another zone.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct ZoneRequest {
    pub(super) app: Name,
    pub(super) secret: String,
    pub(super) what: RequestKind,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum RequestKind {
    /// Requests the application's definition and current primary zone.
    Meet,
    /// Sends this zone's announcement and requests the receiver's. A follower includes its database
    /// positions, which makes the request a long poll.
    Said(Box<ZoneAnnouncement>, Option<Positions>),
    /// Requests the pages of a database. The page comparison follows on the stream, as between
    /// replicas.
    Pages(Name),
    /// Sends this zone's announcement and requests a vote. The `ZoneId` is the zone that the
    /// request is meant for.
    Vote(Box<ZoneAnnouncement>, WitnessRequest, ZoneId),
}

/// A response to another zone.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum ZoneResponse {
    /// The request was refused for this reason.
    Refused(String),
    Met(Met),
    Said {
        said: Box<ZoneAnnouncement>,
        /// This node's database positions, if its zone is the primary and its replicas are in sync.
        stands: Option<Positions>,
        /// The switchover request for which the program was stopped. The positions then include all
        /// of its commits.
        given: Option<SwitchoverRequest>,
        /// The reason why the program is not running, if that is not a failure.
        rests: Option<IdleReason>,
    },
    Pages,
    Voted {
        said: Box<ZoneAnnouncement>,
        granted: bool,
    },
    /// The zone whose vote was requested no longer shares the application.
    Unknown,
}

/// For each database, the owner and mode of its file on the primary, followed by those of its
/// parent directories.
pub(super) type Ownership = BTreeMap<Name, Vec<FileOwner>>;

/// Follows an [`ZoneResponse::ZoneAnnouncement`] in the same frame. Earlier versions ignore it, and send none.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Trailer {
    /// Whether the answer is backed by a quorum read.
    pub(super) is_confirmed: bool,
    /// See [`quorate_core::apps::zone::proof::Attestation::in_sync`].
    pub(super) in_sync: BTreeSet<Id>,
    /// See [`quorate_core::apps::zone::proof::Attestation::is_handing_over`].
    pub(super) is_handing_over: bool,
    /// [`Ownership`] as JSON.
    pub(super) ownership: Vec<u8>,
}

/// The reason why a program is not running in its primary zone.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum IdleReason {
    /// An operator has stopped the application.
    Stopped,
    /// The node is shutting down gracefully, and knows of no other node that runs the program.
    Leaves,
}

/// A zone's response to a cluster that is joining as a standby zone.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Met {
    /// The zone's announcement of the application's primary zone.
    pub said: ZoneAnnouncement,
    /// The application's definition, as JSON.
    definition: Vec<u8>,
}

impl Met {
    pub(super) fn new(announcement: ZoneAnnouncement, definition: &Definition) -> Met {
        Met { said: announcement, definition: quorate_core::apps::record::encode(definition) }
    }

    /// Returns the application's definition, if this version can parse it.
    #[must_use]
    pub fn definition(&self) -> Option<Definition> {
        serde_json::from_slice(&self.definition).ok()
    }
}

/// A zone ticket: a line of text that lets another cluster become a standby zone for an
/// application. Its holder can read the databases and take the application over.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ZoneTicket {
    /// The application's name.
    pub app: Name,
    /// See [`quorate_core::apps::zone::Zone::secret`].
    pub secret: String,
    /// The cluster that issued the ticket.
    pub zone: ZoneId,
    /// The issuing zone's endpoints.
    pub gates: Vec<Gate>,
}

impl std::fmt::Display for ZoneTicket {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let bytes = postcard::to_allocvec(self).map_err(|_| std::fmt::Error)?;
        write!(f, "{PREFIX}{}", to_text(bytes))
    }
}

impl std::str::FromStr for ZoneTicket {
    type Err = String;

    fn from_str(text: &str) -> Result<ZoneTicket, String> {
        let text = letters(text);
        let rest = text.strip_prefix(PREFIX);
        let rest = rest.ok_or("this is not a zone ticket: `quorate zone invite APP` prints one")?;
        let pass = from_text(rest).and_then(|bytes| postcard::from_bytes(&bytes).ok());
        pass.ok_or_else(|| "the ticket is incomplete or mistyped: copy all of it again".to_owned())
    }
}

impl ZoneTicket {
    /// Contacts the issuing cluster, trying each of its nodes in turn.
    pub(crate) async fn meet(&self, streams: &Streams) -> Result<Met, String> {
        let mut last = "the ticket lists no node".to_owned();
        for gate in &self.gates {
            let question = ZoneRequest {
                app: self.app.clone(),
                secret: self.secret.clone(),
                what: RequestKind::Meet,
            };
            match send_request(streams, gate, &question).await {
                Ok((ZoneResponse::Met(met), _)) => return Ok(met),
                Ok((ZoneResponse::Refused(why), _)) => last = why,
                Ok(_) => last = "the node sent an unexpected answer".to_owned(),
                Err(error) => last = format!("{}: {error}", gate.address),
            }
        }
        Err(last)
    }
}

/// Sends a request to a node of another zone. Returns the response, and the stream for any data
/// that follows it.
pub(super) async fn send_request(
    streams: &Streams,
    gate: &Gate,
    question: &ZoneRequest,
) -> io::Result<(ZoneResponse, Stream)> {
    exchange(streams, gate, question).await.map(|(answer, _, stream)| (answer, stream))
}

/// Like [`send_request`], and also returns the answer's trailer.
pub(super) async fn exchange(
    streams: &Streams,
    gate: &Gate,
    question: &ZoneRequest,
) -> io::Result<(ZoneResponse, Option<Trailer>, Stream)> {
    let room = format!("{}/{ROOM}", gate.address);
    let request = async {
        let mut stream = streams.open(&room, gate.node.0).await?;
        write_messages(&mut stream, std::slice::from_ref(question)).await?;
        let length = stream.read_u32_le().await? as usize;
        if length > MAX_MESSAGE_BYTES {
            return Err(io::Error::other(format!("an answer of {length} bytes is too long")));
        }
        let mut frame = vec![0; length];
        stream.read_exact(&mut frame).await?;
        let (answer, trailer) = decode(&frame).map_err(io::Error::other)?;
        Ok((answer, trailer, stream))
    };
    timeout(REQUEST_TIMEOUT, request).await?
}

fn decode(frame: &[u8]) -> postcard::Result<(ZoneResponse, Option<Trailer>)> {
    let (answer, rest) = postcard::take_from_bytes(frame)?;
    let trailer = (!rest.is_empty()).then(|| postcard::from_bytes(rest)).transpose()?;
    Ok((answer, trailer))
}

#[cfg(test)]
mod tests {
    use quorate_core::apps::zone::Zone;

    use super::*;

    #[test]
    fn earlier_versions_ignore_the_trailer_and_are_recognised_by_its_absence() {
        let announcement = Box::new(Zone::new(ZoneId([1; 16]), String::new()).says(Vec::new()));
        let answer =
            ZoneResponse::Said { said: announcement, stands: None, given: None, rests: None };
        let trailer = Trailer { is_confirmed: true, ..Trailer::default() };
        let new = postcard::to_allocvec(&(&answer, &trailer)).unwrap();
        assert!(matches!(postcard::from_bytes(&new), Ok(ZoneResponse::Said { .. })));
        assert_eq!(decode(&new).unwrap().1, Some(trailer));
        assert_eq!(decode(&postcard::to_allocvec(&answer).unwrap()).unwrap().1, None);
    }
}
