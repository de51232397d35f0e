//! The handshake, which two nodes complete before they run any other protocol.
//!
//! The transport has already authenticated both ends and encrypts the traffic. It cannot know
//! whether they use the same protocol and belong to the same mesh. Each end therefore sends an
//! introduction and validates the other's:
//!
//! - **Version.** Each end states the highest and lowest versions that it supports. The lower of
//!   the two highest versions is used, provided that both ends support it.
//! - **Features.** The features that both ends support are used, so an older peer gets the subset
//!   that it knows.
//! - **Network.** The id of the mesh's main store. A node of another mesh is refused with that
//!   reason.
//! - The parent may also refuse a peer, for example if it is not a member, was removed, lacks a
//!   [required feature](feature::REQUIRED), or exceeds the peer limit.
//!
//! Additional credentials go into `extension`, which is passed to the parent without being parsed
//! here. It starts with an invitation, followed by anything that later versions add. An
//! unrecognized refusal reason becomes [`Reason::Unknown`]. An older node can thus always decode
//! enough of a newer node's messages to accept or refuse it.
//!
//! **Protocol.** Messages may be lost, duplicated and reordered, because the simulator's links do
//! that and because a peer can restart at any time. Each end therefore runs its own challenge and
//! response:
//!
//! ```text
//! A                                                B
//!  │ Hello { nonce 1, introduction of A }  ───────▶  │ validates A
//!  │ ◀───────  Welcome { nonce 1, introduction of B }│
//!  │ validates B: open                               │
//!  │          the same in the other direction        │
//! ```
//!
//! A Hello is resent until its Welcome arrives. Each round uses a new nonce, so a Welcome proves
//! that the peer's session was alive after the round began. Only a Welcome opens the link. A Hello
//! proves nothing, because it may be a delayed old message. It is always answered, and if it names
//! a session other than the open one, the peer may have restarted, so the receiver sends a Hello of
//! its own. If the peer did restart, its Welcome names the new session, and the link is closed and
//! reopened. If the Hello was stale, the Welcome names the open session and nothing changes. A
//! Welcome never triggers another Hello, so two nodes cannot get into a message loop.
//!
//! A refusal names the session to which it applies. After a refusal the link is unusable and must
//! be closed, and until then every Hello gets the same refusal. One refusal from either end
//! terminates the handshake for both.
//!
//! The challenge follows TCP: "The principle reason for the three-way handshake is to prevent old
//! duplicate connection initiations from causing confusion" (RFC 793, 3.4).

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::vec::Vec;

use quorate_machine::sorted::SortedMap;
use quorate_machine::{Cx, Effects, Input, Machine, Never, NodeId, Time, earliest};
use quorate_store::hash::Hash;
use quorate_store::invitation::MAX_INVITATION_BYTES;
use rand_core::Rng;

use crate::contact::is_loopback;

pub use message::{Introduction, Message, Reason, feature};

mod message;

/// The highest protocol version that this code supports.
pub const PROTOCOL_VERSION: u16 = 1;
/// The oldest protocol version that this code supports.
pub const MIN_PROTOCOL_VERSION: u16 = 1;
/// Maximum number of links with handshake state. Further links are refused with [`Reason::Full`].
pub const MAX_PEERS: usize = 1024;
/// Maximum length of the address in an introduction, in bytes. Far longer than any `host:port` in
/// use.
pub const MAX_ADDRESS: usize = 255;
/// Maximum size of an introduction's extension, in bytes.
pub const MAX_EXTENSION: usize = 1024;
const _: () =
    assert!(MAX_INVITATION_BYTES + 2 <= MAX_EXTENSION, "an invitation must fit in the extension");
/// Interval at which a Hello is resent, in milliseconds. It exceeds most round trips, and a
/// needless resend is harmless.
pub const RETRY_MS: u64 = 500;
/// Maximum number of Hellos in one round. With [`RETRY_MS`], this gives a peer ten seconds to
/// reply.
pub const HELLO_ATTEMPTS: u32 = 20;
/// Number of times that a refusal is sent unprompted, in case one is lost before the link is
/// closed.
pub const REFUSE_ATTEMPTS: u32 = 3;

/// The reason why a handshake failed without a refusal.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Failure {
    /// [`HELLO_ATTEMPTS`] Hellos were not answered.
    Silent,
}

/// A command from the parent machine to the handshake.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Command {
    /// Sets the mesh to which this node belongs, and restarts the handshake on every link if it has
    /// changed.
    Network(Hash),
    /// Sets this node's listening address, which is sent in later handshakes.
    Address(Option<String>),
    /// Marks a peer whose link is about to come up as running on this machine. Until the link goes
    /// down, the peer may be sent a loopback address.
    Near(NodeId),
    /// Sets the extension sent in later handshakes, at most [`MAX_EXTENSION`] bytes.
    Extension(Vec<u8>),
    /// Refuses a peer for a reason determined by the parent, until its link comes up again.
    Refuse {
        /// The peer to refuse.
        peer: NodeId,
        /// The reason sent to the peer.
        reason: Reason,
    },
}

/// An event that the handshake emits to its parent machine. For each peer, `Opened` and `Closed`
/// alternate.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Event {
    /// Both ends have accepted each other. The two ends emit this at slightly different times, so
    /// messages of other protocols that arrive before `Opened` are early but valid.
    Opened {
        /// The peer.
        peer: NodeId,
        /// The negotiated protocol version.
        version: u16,
        /// The [`feature`] bits that both ends support.
        features: u64,
        /// The peer's session id, which is specific to this link and this incarnation of the peer.
        session: u64,
        /// The listening address that the peer advertises.
        address: Option<String>,
        /// The extension from the peer's introduction.
        extension: Vec<u8>,
    },
    /// An open session has ended because the link went down, the peer restarted (`Opened` follows),
    /// one end refused (`Refused` or `RefusedBy` follows), or this node changed its mesh.
    Closed {
        /// The peer.
        peer: NodeId,
    },
    /// This node refused the peer. The link must be closed.
    Refused {
        /// The refused peer.
        peer: NodeId,
        /// The reason for the refusal.
        reason: Reason,
    },
    /// The peer refused this node. The link must be closed.
    RefusedBy {
        /// The refusing peer.
        peer: NodeId,
        /// The reason for the refusal.
        reason: Reason,
    },
    /// The peer does not answer. The link must be closed.
    Failed {
        /// The peer.
        peer: NodeId,
        /// The cause of the failure.
        reason: Failure,
    },
}

/// The parameters that a node advertises in its introduction.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Config {
    /// The highest supported protocol version.
    pub version: u16,
    /// The lowest supported protocol version, at most `version`.
    pub min_version: u16,
    /// The supported [`feature`] bits.
    pub features: u64,
    /// The id of the mesh's main store.
    pub network: Hash,
    /// The node's listening address, at most [`MAX_ADDRESS`] bytes.
    pub address: Option<String>,
    /// Additional credentials, such as an invitation, at most [`MAX_EXTENSION`] bytes.
    pub extension: Vec<u8>,
}

impl Config {
    /// Creates a configuration for the mesh `network` with all versions and features that this code
    /// supports.
    #[must_use]
    pub const fn new(network: Hash, address: Option<String>) -> Self {
        Self {
            version: PROTOCOL_VERSION,
            min_version: MIN_PROTOCOL_VERSION,
            features: feature::ALL,
            network,
            address,
            extension: Vec::new(),
        }
    }
}

/// The handshakes of one node with all its peers. See the [module documentation](self).
#[derive(Clone, Debug, serde::Serialize, serde::Deserialize)]
pub struct Handshake {
    config: Config,
    peers: SortedMap<NodeId, PeerSession>,
    /// The peers that run on this machine.
    near: BTreeSet<NodeId>,
    /// A lower bound on the earliest `retry_at`.
    next: Option<Time>,
    refused: BTreeMap<Reason, u64>,
    refused_by: BTreeMap<Reason, u64>,
}

#[derive(Clone, Debug, serde::Serialize, serde::Deserialize)]
struct PeerSession {
    /// This node's session id on this link.
    session: u64,
    /// The nonce of the current or most recent round of Hellos.
    nonce: u64,
    /// When to resend the Hello or the refusal, if either is being resent.
    retry_at: Option<Time>,
    /// The number of sends remaining.
    attempts: u32,
    /// The peer's most recent session id, to which a refusal is addressed.
    theirs: Option<u64>,
    state: SessionState,
}

#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
enum SessionState {
    Closed,
    Open(Agreement),
    Refused(Reason),
    RefusedBy,
}

#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
struct Agreement {
    version: u16,
    features: u64,
    session: u64,
    address: Option<String>,
}

impl Handshake {
    /// Creates the handshake state of a node with no links.
    ///
    /// # Panics
    ///
    /// If peers would reject `config` as malformed.
    #[must_use]
    pub fn new(config: Config) -> Self {
        assert!(config.min_version <= config.version, "min_version is greater than version");
        assert!(fits(config.address.as_ref()), "the address is longer than {MAX_ADDRESS} bytes");
        let (refused, refused_by) = (BTreeMap::new(), BTreeMap::new());
        let (peers, near) = (SortedMap::new(), BTreeSet::new());
        Self { config, peers, near, next: None, refused, refused_by }
    }

    /// Advertises further [`feature`] bits on the links that come up from now on.
    pub fn advertise(&mut self, features: u64) {
        self.config.features |= features;
    }

    /// Returns whether this node and `peer` have accepted each other.
    #[must_use]
    pub fn is_open(&self, peer: NodeId) -> bool {
        self.agreement(peer).is_some()
    }

    /// Returns the protocol version negotiated with an open peer.
    #[must_use]
    pub fn version(&self, peer: NodeId) -> Option<u16> {
        self.agreement(peer).map(|agreement| agreement.version)
    }

    /// Returns the [`feature`] bits negotiated with an open peer.
    #[must_use]
    pub fn features(&self, peer: NodeId) -> Option<u64> {
        self.agreement(peer).map(|agreement| agreement.features)
    }

    /// Returns whether all feature bits in `wanted` were negotiated with an open peer.
    #[must_use]
    pub fn knows(&self, peer: NodeId, wanted: u64) -> bool {
        self.features(peer).is_some_and(|features| features & wanted == wanted)
    }

    /// Returns how many peers this node has refused, by reason.
    #[must_use]
    pub const fn refused(&self) -> &BTreeMap<Reason, u64> {
        &self.refused
    }

    /// Returns how many times this node was refused, by reason. All unknown reasons count as
    /// `Unknown(0)`.
    #[must_use]
    pub const fn refused_by(&self) -> &BTreeMap<Reason, u64> {
        &self.refused_by
    }

    /// Returns whether `address` is meaningful between this node and `peer`. A loopback address is
    /// meaningful only if both are on the same machine.
    #[must_use]
    pub fn leads_there(&self, peer: NodeId, address: &str) -> bool {
        !is_loopback(address) || self.near.contains(&peer)
    }

    fn agreement(&self, peer: NodeId) -> Option<&Agreement> {
        match &self.peers.get(&peer)?.state {
            SessionState::Open(agreement) => Some(agreement),
            SessionState::Closed | SessionState::Refused(_) | SessionState::RefusedBy => None,
        }
    }

    fn introduction(&self, to: NodeId, session: u64) -> Introduction {
        let address = self.config.address.as_ref();
        Introduction {
            version: self.config.version,
            min_version: self.config.min_version,
            features: self.config.features,
            network: self.config.network,
            session,
            address: address.filter(|address| self.leads_there(to, address)).cloned(),
            extension: self.config.extension.clone(),
        }
    }

    /// Validates a peer's introduction, and returns the negotiated parameters or the reason to
    /// refuse it.
    fn negotiate(&self, introduction: &Introduction) -> Result<Agreement, Reason> {
        let theirs = introduction;
        if theirs.min_version > theirs.version
            || !fits(theirs.address.as_ref())
            || theirs.extension.len() > MAX_EXTENSION
        {
            return Err(Reason::Malformed);
        }
        if theirs.version < self.config.min_version {
            return Err(Reason::TooOld);
        }
        if theirs.min_version > self.config.version {
            return Err(Reason::TooNew);
        }
        // Check the network after the version, because a later version may identify networks
        // differently.
        if theirs.network != self.config.network {
            return Err(Reason::OtherNetwork);
        }
        let features = self.config.features & theirs.features;
        bug!(features_are_ones_own => let features = self.config.features);
        Ok(Agreement {
            version: theirs.version.min(self.config.version),
            features,
            session: theirs.session,
            address: theirs.address.clone(),
        })
    }

    /// Starts a new session on the link to a peer, replacing any previous one.
    fn start(&mut self, cx: Cx, id: NodeId, random: &mut impl Rng, fx: &mut dyn Effects<Self>) {
        let session = random.next_u64();
        let fresh = PeerSession {
            session,
            nonce: 0,
            retry_at: None,
            attempts: 0,
            theirs: None,
            state: SessionState::Closed,
        };
        let before = self.peers.insert(id, fresh);
        if before.is_some_and(|peer| matches!(peer.state, SessionState::Open(_))) {
            fx.emit(Event::Closed { peer: id });
        }
        self.start_round(cx, id, random, fx);
    }

    /// Starts a round of Hellos with a new nonce.
    fn start_round(
        &mut self,
        cx: Cx,
        id: NodeId,
        random: &mut impl Rng,
        fx: &mut dyn Effects<Self>,
    ) {
        let Some(peer) = self.peers.get_mut(&id) else { return };
        peer.nonce = random.next_u64();
        peer.attempts = HELLO_ATTEMPTS;
        self.repeat(cx, id, fx);
    }

    /// Sends the pending Hello or refusal, or gives up if no attempts remain.
    fn repeat(&mut self, cx: Cx, id: NodeId, fx: &mut dyn Effects<Self>) {
        let Some(peer) = self.peers.get_mut(&id) else { return };
        if peer.attempts == 0 {
            peer.retry_at = None;
            // An open peer that does not answer is left to the failure detector.
            if peer.state == SessionState::Closed {
                fx.emit(Event::Failed { peer: id, reason: Failure::Silent });
            }
            return;
        }
        peer.attempts -= 1;
        peer.retry_at = Some(cx.now.after_ms(RETRY_MS));
        self.next = earliest(self.next, peer.retry_at);
        bug!(greeting_never_repeated => if peer.attempts + 1 < HELLO_ATTEMPTS { return });
        match (&peer.state, peer.theirs) {
            (SessionState::Closed | SessionState::Open(_), _) => {
                let (nonce, session) = (peer.nonce, peer.session);
                let introduction = self.introduction(id, session);
                fx.send(id, Message::Hello { nonce, introduction });
            }
            (SessionState::Refused(reason), Some(session)) => {
                fx.send(id, Message::Refuse { session, reason: *reason });
            }
            // A refusal needs the peer's session id, which is unknown until its Hello arrives.
            (SessionState::Refused(_), None) | (SessionState::RefusedBy, _) => peer.retry_at = None,
        }
    }

    fn refuse(&mut self, cx: Cx, id: NodeId, reason: Reason, fx: &mut dyn Effects<Self>) {
        let Some(peer) = self.peers.get_mut(&id) else { return };
        match peer.state {
            SessionState::Closed => {}
            SessionState::Open(_) => fx.emit(Event::Closed { peer: id }),
            SessionState::Refused(_) | SessionState::RefusedBy => return,
        }
        peer.state = SessionState::Refused(reason);
        peer.attempts = REFUSE_ATTEMPTS;
        count(&mut self.refused, reason);
        fx.emit(Event::Refused { peer: id, reason });
        self.repeat(cx, id, fx);
    }

    fn on_hello(
        &mut self,
        cx: Cx,
        id: NodeId,
        nonce: u64,
        theirs: &Introduction,
        fx: &mut dyn Effects<Self>,
    ) {
        let Some(peer) = self.peers.get_mut(&id) else {
            // At the peer limit, refuse without storing any state. Otherwise this end of the link
            // is not up yet, and the peer will resend its Hello.
            if self.peers.len() >= MAX_PEERS {
                let reason = Reason::Full;
                fx.send(id, Message::Refuse { session: theirs.session, reason });
            }
            return;
        };
        peer.theirs = Some(theirs.session);
        match &peer.state {
            SessionState::Refused(reason) => {
                let (session, reason) = (theirs.session, *reason);
                return fx.send(id, Message::Refuse { session, reason });
            }
            SessionState::RefusedBy => return,
            SessionState::Closed | SessionState::Open(_) => {}
        }
        let (greeting, session) = (peer.retry_at.is_some(), peer.session);
        let open = self.agreement(id).map(|agreement| agreement.session);
        match self.negotiate(theirs) {
            Ok(_) => {
                let introduction = self.introduction(id, session);
                fx.send(id, Message::Welcome { nonce, introduction });
            }
            // A stale Hello must not close an open session. The peer's current incarnation will
            // answer this node's Hello.
            Err(_) if open.is_some() => {}
            Err(reason) => return self.refuse(cx, id, reason, fx),
        }
        if open != Some(theirs.session) && !greeting {
            self.start_round(cx, id, &mut cx.random("handshake"), fx);
        }
    }

    fn on_welcome(
        &mut self,
        cx: Cx,
        id: NodeId,
        nonce: u64,
        theirs: &Introduction,
        fx: &mut dyn Effects<Self>,
    ) {
        let judgement = self.negotiate(theirs);
        let Some(peer) = self.peers.get_mut(&id) else { return };
        let greeting = peer.retry_at.is_some() && peer.nonce == nonce;
        if !greeting || matches!(peer.state, SessionState::Refused(_) | SessionState::RefusedBy) {
            return;
        }
        peer.theirs = Some(theirs.session);
        let extension = theirs.extension.clone();
        let agreement = match judgement {
            Ok(agreement) => agreement,
            Err(reason) => return self.refuse(cx, id, reason, fx),
        };
        peer.retry_at = None;
        if let SessionState::Open(open) = &peer.state {
            if open.session == agreement.session {
                return;
            }
            fx.emit(Event::Closed { peer: id });
        }
        peer.state = SessionState::Open(agreement.clone());
        let Agreement { version, features, session, address } = agreement;
        fx.emit(Event::Opened { peer: id, version, features, session, address, extension });
    }

    fn on_refuse(&mut self, id: NodeId, session: u64, reason: Reason, fx: &mut dyn Effects<Self>) {
        let Some(peer) = self.peers.get_mut(&id) else { return };
        // A refusal for another session is stale.
        if peer.session != session {
            return;
        }
        match peer.state {
            SessionState::Closed => {}
            SessionState::Open(_) => fx.emit(Event::Closed { peer: id }),
            SessionState::Refused(_) | SessionState::RefusedBy => return,
        }
        peer.state = SessionState::RefusedBy;
        peer.retry_at = None;
        let counted = if let Reason::Unknown(_) = reason { Reason::Unknown(0) } else { reason };
        count(&mut self.refused_by, counted);
        fx.emit(Event::RefusedBy { peer: id, reason });
    }

    fn link(&mut self, cx: Cx, id: NodeId, up: bool, fx: &mut dyn Effects<Self>) {
        if !up {
            self.near.remove(&id);
            bug!(strangers_are_remembered => if !self.is_open(id) {
                self.peers.entry(id).and_modify(|peer| peer.retry_at = None);
                return;
            });
            let before = self.peers.remove(&id);
            if before.is_some_and(|peer| matches!(peer.state, SessionState::Open(_))) {
                fx.emit(Event::Closed { peer: id });
            }
        } else if self.peers.len() >= MAX_PEERS && !self.peers.contains_key(&id) {
            count(&mut self.refused, Reason::Full);
            fx.emit(Event::Refused { peer: id, reason: Reason::Full });
        } else {
            self.start(cx, id, &mut cx.random("handshake"), fx);
        }
    }

    fn command(&mut self, cx: Cx, command: Command, fx: &mut dyn Effects<Self>) {
        match command {
            Command::Network(network) if network == self.config.network => {}
            Command::Network(network) => {
                self.config.network = network;
                let mut random = cx.random("handshake");
                let ids: Vec<NodeId> = self.peers.keys().copied().collect();
                for id in ids {
                    self.start(cx, id, &mut random, fx);
                }
            }
            Command::Address(address) => {
                assert!(fits(address.as_ref()), "the address is longer than {MAX_ADDRESS} bytes");
                self.config.address = address;
            }
            Command::Near(peer) if self.near.len() < MAX_PEERS => drop(self.near.insert(peer)),
            Command::Near(_) => {}
            Command::Extension(extension) => {
                assert!(
                    extension.len() <= MAX_EXTENSION,
                    "an extension of {} bytes is too long",
                    extension.len()
                );
                self.config.extension = extension;
            }
            Command::Refuse { peer, reason } => self.refuse(cx, peer, reason, fx),
        }
    }

    fn tick(&mut self, cx: Cx, fx: &mut dyn Effects<Self>) {
        let due = |peer: &PeerSession| peer.retry_at.is_some_and(|at| at <= cx.now);
        let ids: Vec<NodeId> =
            self.peers.iter().filter(|(_, peer)| due(peer)).map(|(id, _)| *id).collect();
        for id in ids {
            self.repeat(cx, id, fx);
        }
        self.next = self.peers.values().filter_map(|peer| peer.retry_at).min();
        assert!(self.next.is_none_or(|next| next > cx.now), "a tick must advance the deadline");
    }
}

impl Machine for Handshake {
    type Message = Message;
    type Record = Never;
    type Command = Command;
    type Event = Event;

    fn restore(&mut self, record: Never) {
        match record {}
    }

    // All messages wait for fsync, because a refusal may depend on a record that is not durable
    // yet.
    fn handle(&mut self, cx: Cx, input: Input<Self>, fx: &mut dyn Effects<Self>) {
        match input {
            Input::Start => {}
            Input::Message { from, message: Message::Hello { nonce, introduction } } => {
                self.on_hello(cx, from, nonce, &introduction, fx);
            }
            Input::Message { from, message: Message::Welcome { nonce, introduction } } => {
                self.on_welcome(cx, from, nonce, &introduction, fx);
            }
            Input::Message { from, message: Message::Refuse { session, reason } } => {
                self.on_refuse(from, session, reason, fx);
            }
            Input::Command(command) => self.command(cx, command, fx),
            Input::Link { peer, up } => self.link(cx, peer, up, fx),
            Input::Tick => self.tick(cx, fx),
        }
    }

    fn deadline(&self) -> Option<Time> {
        self.next
    }

    fn check(&self) {
        assert!(self.peers.len() <= MAX_PEERS);
        for (id, peer) in &self.peers {
            let due = earliest(self.next, peer.retry_at);
            assert_eq!(due, self.next, "the deadline does not cover {id:?}");
            if let SessionState::Open(agreement) = &peer.state {
                assert!(agreement.version >= self.config.min_version);
                assert!(agreement.version <= self.config.version);
                assert_eq!(agreement.features & !self.config.features, 0);
            }
        }
    }
}

fn fits(address: Option<&String>) -> bool {
    address.is_none_or(|address| address.len() <= MAX_ADDRESS)
}

fn count(counters: &mut BTreeMap<Reason, u64>, reason: Reason) {
    *counters.entry(reason).or_insert(0) += 1;
}

#[cfg(test)]
mod tests;
