//! Mutually authenticated TLS 1.3 with raw Ed25519 public keys (RFC 7250) instead of certificates.
//!
//! A node's key pair is its entire identity. The 32-byte public key in the peer's
//! SubjectPublicKeyInfo *is* its [`NodeId`], and the handshake signature proves possession of the
//! private key. There is no authority, name or expiry to check. Higher layers decide by ID which
//! nodes may be peers. Session resumption is disabled, so every connection proves its key.
//!
//! A node that has [rotated](quorate_store::keys) its key appends its key chain to the
//! SubjectPublicKeyInfo, which gives its ID. A connection ends when either key is replaced or revoked.

use std::fmt;
use std::io;
use std::pin::Pin;
use std::sync::{Arc, PoisonError, RwLock};
use std::time::{Duration, UNIX_EPOCH};

use quorate_machine::{NodeId, WallTime};
use quorate_store::identity::Identity as NodeIdentity;
use quorate_store::keys::KeyChain;
use rustls::client::AlwaysResolvesClientRawPublicKeys;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{CryptoProvider, verify_tls13_signature_with_raw_key};
use rustls::pki_types::{CertificateDer, ServerName, SubjectPublicKeyInfoDer, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::{CertifiedKey, Signer, SigningKey};
use rustls::time_provider::TimeProvider;
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, DistinguishedName, OtherError,
    PeerIncompatible, ServerConfig, SignatureAlgorithm, SignatureScheme, version::TLS13,
};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::{sleep, timeout};
use tokio_rustls::{TlsAcceptor, TlsConnector, TlsStream};

use crate::net::peer_keys::PeerKeys;

/// Returns the cryptography for all TLS connections.
#[must_use]
#[expect(
    deprecated,
    reason = "`aws-lc`, which has post-quantum algorithms, is a much larger C build"
)]
pub fn crypto_provider() -> CryptoProvider {
    rustls::crypto::ring::default_provider()
}

/// The ALPN protocol name that both ends must negotiate.
pub const ALPN: &[u8] = b"quorate/1";
/// The ALPN protocol name for a [multiplexed](quorate_mesh::mux) connection.
const ALPN_SHARED: &[u8] = b"quorate/1 shared";
/// The ALPN protocol name for a multiplexed connection that is paced, and may carry fragments of frames.
const ALPN_PACED: &[u8] = b"quorate/1 paced";
/// The protocols of an end that supports multiplexing, best first.
const ALPN_SHARING: [&[u8]; 3] = [ALPN_PACED, ALPN_SHARED, ALPN];

/// Maximum size of a TLS record, in bytes. A record is unreadable until all of it has arrived, so
/// on a slow link a small one proves seconds earlier that the sender is alive.
const RECORD_BYTES: usize = 4 << 10;

/// After a rotation, each connection is renewed within this many steps of this length, so that the
/// node never loses all of them at once.
const RENEWAL_STEPS: (u8, Duration) = (32, Duration::from_millis(250));

/// The bytes that precede the key in the SubjectPublicKeyInfo of an Ed25519 key, RFC 8410.
const SPKI_PREFIX: [u8; 12] =
    [0x30, 0x2a, 0x30, 0x05, 0x06, 0x03, 0x2b, 0x65, 0x70, 0x03, 0x21, 0x00];

/// A node's key pair, with the TLS configuration for both sides of a handshake. Clones share the key.
#[derive(Clone)]
pub struct Identity {
    id: NodeId,
    key: Arc<OwnKey>,
    peers: Arc<PeerKeys>,
    provider: Arc<CryptoProvider>,
    server: Arc<ServerConfig>,
    /// The server configuration for a host, which also offers multiplexing.
    sharing: Arc<ServerConfig>,
}

/// Why a key is unusable or a handshake failed.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    /// The node's own key cannot be used.
    #[error("the node's key cannot be used: {0}")]
    Key(rustls::Error),
    /// The peer authenticated with a different key than the one that was dialled.
    #[error("expected the node {expected}, found {found}")]
    WrongPeer {
        /// The node that was dialled.
        expected: NodeId,
        /// The node that answered.
        found: NodeId,
    },
    /// The peer does not implement this protocol, or violated it.
    #[error("the handshake failed: {0}")]
    Handshake(io::Error),
}

impl Identity {
    /// Creates an identity from an Ed25519 seed, the 32 bytes of an RFC 8032 private key.
    pub fn from_seed(seed: &[u8; 32]) -> Result<Self, TlsError> {
        Self::with_provider(seed, crypto_provider())
    }

    /// Like [`from_seed`](Self::from_seed), but with a custom crypto provider, such as a
    /// simulation's deterministic one.
    pub fn with_provider(seed: &[u8; 32], provider: CryptoProvider) -> Result<Self, TlsError> {
        Self::of(&NodeIdentity::from_seed(*seed), provider)
    }

    /// Creates an identity that connects with the newest key of `identity`.
    pub(crate) fn of(identity: &NodeIdentity, provider: CryptoProvider) -> Result<Self, TlsError> {
        let (id, provider, peers) = (identity.id(), Arc::new(provider), Arc::<PeerKeys>::default());
        let key = Arc::new(OwnKey(RwLock::new(certified(identity))));
        let mut server = ServerConfig::builder_with_details(Arc::clone(&provider), Arc::new(Clock))
            .with_protocol_versions(&[&TLS13])
            .map_err(TlsError::Key)?
            .with_client_cert_verifier(Arc::new(PeerKey::new(&provider, &peers, None)))
            .with_cert_resolver(Arc::clone(&key) as Arc<dyn ResolvesServerCert>);
        server.alpn_protocols = vec![ALPN.to_vec()];
        server.send_tls13_tickets = 0;
        server.max_fragment_size = Some(RECORD_BYTES);
        let mut sharing = server.clone();
        sharing.alpn_protocols = ALPN_SHARING.map(<[u8]>::to_vec).into();
        Ok(Self { id, key, peers, provider, server: Arc::new(server), sharing: Arc::new(sharing) })
    }

    /// Switches to the newest key of `identity`.
    pub(crate) fn set_keys(&self, identity: &NodeIdentity) {
        *self.key.0.write().unwrap_or_else(PoisonError::into_inner) = certified(identity);
        self.peers.changed.send_replace(());
    }

    /// Returns the keys that this identity accepts from its peers.
    pub(crate) fn peer_keys(&self) -> &Arc<PeerKeys> {
        &self.peers
    }

    /// Returns a future that completes when a new connection must be closed, because one of its two
    /// keys has been replaced or revoked.
    pub(crate) fn expiry<S>(&self, stream: &TlsStream<S>) -> Expiry {
        let (key, peers, own) = (Arc::clone(&self.key), Arc::clone(&self.peers), self.key.get());
        let (chain, mut changed) = (peer_chain(stream), peers.changed.subscribe());
        Box::pin(async move {
            let Ok(chain) = chain else { return };
            while Arc::ptr_eq(&own, &key.get()) {
                match peers.acceptable_for(&chain, wall()) {
                    Some(Duration::ZERO) => return,
                    Some(left) => drop(timeout(left, changed.changed()).await),
                    None => drop(changed.changed().await),
                }
            }
            sleep(RENEWAL_STEPS.1 * (1 + chain.node().0[0] % RENEWAL_STEPS.0).into()).await;
        })
    }

    /// Returns the node's ID, which is its public key.
    #[must_use]
    pub fn id(&self) -> NodeId {
        self.id
    }

    /// Performs the server side of the handshake. The caller applies the timeout.
    pub async fn accept<S>(&self, stream: S) -> Result<(NodeId, TlsStream<S>), TlsError>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        self.accept_with(&self.server, stream).await
    }

    /// Like [`accept`](Self::accept), but negotiates a [multiplexed](is_shared) connection if the
    /// peer requests one.
    pub(crate) async fn accept_shared<S>(
        &self,
        stream: S,
    ) -> Result<(NodeId, TlsStream<S>), TlsError>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        self.accept_with(&self.sharing, stream).await
    }

    /// Performs the client side of the handshake. If `expected` is given, rejects any other node
    /// before revealing this node's key. The caller applies the timeout.
    pub async fn dial<S>(
        &self,
        stream: S,
        expected: Option<NodeId>,
    ) -> Result<(NodeId, TlsStream<S>), TlsError>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        self.dial_with(&[ALPN], stream, expected).await
    }

    /// Like [`dial`](Self::dial), but negotiates a [multiplexed](is_shared) connection if the peer
    /// supports one.
    pub(crate) async fn dial_shared<S>(
        &self,
        stream: S,
        expected: Option<NodeId>,
    ) -> Result<(NodeId, TlsStream<S>), TlsError>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        self.dial_with(&ALPN_SHARING, stream, expected).await
    }

    async fn dial_with<S>(
        &self,
        protocols: &[&[u8]],
        stream: S,
        expected: Option<NodeId>,
    ) -> Result<(NodeId, TlsStream<S>), TlsError>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        let (key, provider) = (self.key.get(), Arc::clone(&self.provider));
        let mut client = ClientConfig::builder_with_details(provider, Arc::new(Clock))
            .with_protocol_versions(&[&TLS13])
            .map_err(TlsError::Key)?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(PeerKey::new(
                &self.provider,
                &self.peers,
                expected,
            )))
            .with_client_cert_resolver(Arc::new(AlwaysResolvesClientRawPublicKeys::new(key)));
        client.alpn_protocols = protocols.iter().map(|protocol| protocol.to_vec()).collect();
        client.enable_sni = false;
        client.max_fragment_size = Some(RECORD_BYTES);
        client.resumption = rustls::client::Resumption::disabled();
        // The API requires a server name. With SNI disabled it is neither sent nor verified.
        let name = ServerName::try_from("quorate").expect("a valid DNS name");
        let connector = TlsConnector::from(Arc::new(client));
        let stream = connector.connect(name, stream).await.map_err(classify)?;
        let (peer, stream) = self.established(TlsStream::Client(stream))?;
        self.peers.pin(&peer);
        Ok((peer, stream))
    }

    async fn accept_with<S: AsyncRead + AsyncWrite + Unpin>(
        &self,
        server: &Arc<ServerConfig>,
        stream: S,
    ) -> Result<(NodeId, TlsStream<S>), TlsError> {
        let stream =
            TlsAcceptor::from(Arc::clone(server)).accept(stream).await.map_err(classify)?;
        self.established(TlsStream::Server(stream))
    }

    /// Checks the protocol of a completed handshake, and identifies the peer.
    fn established<S>(&self, stream: TlsStream<S>) -> Result<(NodeId, TlsStream<S>), TlsError> {
        let fail = |error| TlsError::Handshake(io::Error::new(io::ErrorKind::InvalidData, error));
        // rustls's own negotiation accepts a peer that offers no ALPN protocol at all.
        if stream.get_ref().1.alpn_protocol() != Some(ALPN) && !is_shared(&stream) {
            return Err(fail(rustls::Error::NoApplicationProtocol));
        }
        let chain = peer_chain(&stream).map_err(fail)?;
        self.peers.seen(&chain);
        Ok((chain.node(), stream))
    }
}

impl fmt::Debug for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Identity").field("id", &self.id).finish_non_exhaustive()
    }
}

/// See [`Identity::expiry`].
pub(crate) type Expiry = Pin<Box<dyn Future<Output = ()> + Send + Sync>>;

/// The key with which this node currently connects.
#[derive(Debug)]
struct OwnKey(RwLock<Arc<CertifiedKey>>);

impl OwnKey {
    fn get(&self) -> Arc<CertifiedKey> {
        Arc::clone(&self.0.read().unwrap_or_else(PoisonError::into_inner))
    }
}

impl ResolvesServerCert for OwnKey {
    fn resolve(&self, _: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(self.get())
    }

    fn only_raw_public_keys(&self) -> bool {
        true
    }
}

/// Returns the newest key of `identity`, in the form in which rustls presents it.
fn certified(identity: &NodeIdentity) -> Arc<CertifiedKey> {
    let chain = if identity.has_rotated() { identity.key_chain().encode() } else { Vec::new() };
    // rustls passes raw public keys in place of certificates.
    let public = [&SPKI_PREFIX[..], &identity.newest().id().0, &chain].concat();
    let signer = Arc::new(HandshakeSigner(identity.newest().clone()));
    Arc::new(CertifiedKey::new(vec![CertificateDer::from(public)], signer))
}

#[derive(Clone, Debug)]
struct HandshakeSigner(NodeIdentity);

impl SigningKey for HandshakeSigner {
    fn choose_scheme(&self, offered: &[SignatureScheme]) -> Option<Box<dyn Signer>> {
        offered.contains(&self.scheme()).then(|| Box::new(self.clone()) as Box<dyn Signer>)
    }

    fn algorithm(&self) -> SignatureAlgorithm {
        SignatureAlgorithm::ED25519
    }
}

impl Signer for HandshakeSigner {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, rustls::Error> {
        Ok(self.0.sign(message).to_bytes().to_vec())
    }

    fn scheme(&self) -> SignatureScheme {
        SignatureScheme::ED25519
    }
}

/// Returns whether both ends negotiated multiplexing.
pub(crate) fn is_shared<S>(stream: &TlsStream<S>) -> bool {
    stream.get_ref().1.alpn_protocol() == Some(ALPN_SHARED) || is_paced(stream)
}

/// Returns whether both ends negotiated pacing and fragments.
pub(crate) fn is_paced<S>(stream: &TlsStream<S>) -> bool {
    stream.get_ref().1.alpn_protocol() == Some(ALPN_PACED)
}

fn peer_chain<S>(stream: &TlsStream<S>) -> Result<KeyChain, rustls::Error> {
    let presented = stream.get_ref().1.peer_certificates().and_then(<[_]>::first);
    chain_of(presented.ok_or(rustls::Error::NoCertificatesPresented)?)
}

/// Parses an Ed25519 SubjectPublicKeyInfo and any key chain after it. Rejects any other kind of key.
fn chain_of(presented: &[u8]) -> Result<KeyChain, rustls::Error> {
    let chain = match presented.strip_prefix(&SPKI_PREFIX[..]).and_then(<[u8]>::split_first_chunk) {
        Some((key, [])) => Some(KeyChain::new(NodeId(*key))),
        Some((key, chain)) => KeyChain::decode(chain).filter(|chain| chain.newest().0 == *key),
        None => None,
    };
    chain.ok_or(rustls::Error::InvalidCertificate(CertificateError::BadEncoding))
}

fn wall() -> WallTime {
    let since = quorate_platform::sys::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    WallTime(u64::try_from(since.as_millis()).unwrap_or(u64::MAX))
}

/// Converts a handshake error, recognizing this module's own key mismatch inside the rustls error.
fn classify(error: io::Error) -> TlsError {
    let inner = error.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>());
    if let Some(rustls::Error::InvalidCertificate(CertificateError::Other(other))) = inner
        && let Some(&Mismatch { expected, found }) = other.0.downcast_ref::<Mismatch>()
    {
        return TlsError::WrongPeer { expected, found };
    }
    TlsError::Handshake(error)
}

#[derive(Debug, thiserror::Error)]
#[error("expected the node {expected}, found {found}")]
struct Mismatch {
    expected: NodeId,
    found: NodeId,
}

/// A verifier that accepts any Ed25519 key, or only the expected one, if its holder signed this
/// handshake.
#[derive(Debug)]
struct PeerKey {
    provider: Arc<CryptoProvider>,
    peers: Arc<PeerKeys>,
    expected: Option<NodeId>,
}

impl PeerKey {
    fn new(
        provider: &Arc<CryptoProvider>,
        peers: &Arc<PeerKeys>,
        expected: Option<NodeId>,
    ) -> Self {
        Self { provider: Arc::clone(provider), peers: Arc::clone(peers), expected }
    }

    fn check(&self, key: &CertificateDer<'_>) -> Result<(), rustls::Error> {
        let chain = chain_of(key)?;
        let found = chain.node();
        match self.expected {
            Some(expected) if expected != found => {
                let mismatch = OtherError(Arc::new(Mismatch { expected, found }));
                Err(rustls::Error::InvalidCertificate(CertificateError::Other(mismatch)))
            }
            _ => self.peers.check(&chain, wall()).map_err(|_| CertificateError::Revoked.into()),
        }
    }
}

/// The wall clock for TLS. No check here depends on it. Before 1970 it returns the Unix epoch,
/// where rustls's default clock would panic.
#[derive(Debug)]
struct Clock;

impl TimeProvider for Clock {
    fn current_time(&self) -> Option<UnixTime> {
        let since = quorate_platform::sys::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        Some(UnixTime::since_unix_epoch(since))
    }
}

/// Defines the methods that rustls's client and server verifier traits have in common.
macro_rules! verify_signatures {
    () => {
        fn verify_tls12_signature(
            &self,
            _message: &[u8],
            _key: &CertificateDer<'_>,
            _signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, rustls::Error> {
            // TLS 1.2 is never offered. Reject it in case rustls calls this anyway.
            Err(PeerIncompatible::Tls12NotOfferedOrEnabled.into())
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            key: &CertificateDer<'_>,
            signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, rustls::Error> {
            verify_tls13_signature_with_raw_key(
                message,
                &SubjectPublicKeyInfoDer::from(&key[..key.len().min(SPKI_PREFIX.len() + 32)]),
                signature,
                &self.provider.signature_verification_algorithms,
            )
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            vec![SignatureScheme::ED25519]
        }

        fn requires_raw_public_keys(&self) -> bool {
            true
        }
    };
}

impl ServerCertVerifier for PeerKey {
    fn verify_server_cert(
        &self,
        key: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _name: &ServerName<'_>,
        _ocsp: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        self.check(key).map(|()| ServerCertVerified::assertion())
    }

    verify_signatures!();
}

impl ClientCertVerifier for PeerKey {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        key: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _now: UnixTime,
    ) -> Result<ClientCertVerified, rustls::Error> {
        self.check(key).map(|()| ClientCertVerified::assertion())
    }

    verify_signatures!();
}
