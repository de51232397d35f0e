//! Mutually authenticated TLS 1.3 with raw Ed25519 public keys (RFC 7250) instead of certificates.
//!
//! A node's key pair is its entire identity. The 32-byte public key in the peer's
//! SubjectPublicKeyInfo *is* its [`NodeId`], and the handshake signature proves possession of the
//! private key. There is no authority, name or expiry to check. Higher layers decide by ID which
//! nodes may be peers. Session resumption is disabled, so every connection proves its key.

use std::fmt;
use std::io;
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use quorate_core::machine::NodeId;
use rustls::client::AlwaysResolvesClientRawPublicKeys;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{CryptoProvider, verify_tls13_signature_with_raw_key};
use rustls::pki_types::{
    CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer, ServerName, SubjectPublicKeyInfoDer,
    UnixTime,
};
use rustls::server::AlwaysResolvesServerRawPublicKeys;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::sign::CertifiedKey;
use rustls::time_provider::TimeProvider;
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, DistinguishedName, OtherError,
    PeerIncompatible, ServerConfig, SignatureScheme, version::TLS13,
};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::{TlsAcceptor, TlsConnector, TlsStream};

/// The ALPN protocol name that both ends must negotiate.
pub const ALPN: &[u8] = b"quorate/1";
/// The ALPN protocol name for a [multiplexed](quorate_core::mux) connection.
const ALPN_SHARED: &[u8] = b"quorate/1 shared";

/// Maximum size of a TLS record, in bytes. A record is unreadable until all of it has arrived, so
/// on a slow link a small one proves seconds earlier that the sender is alive.
const RECORD_BYTES: usize = 4 << 10;

/// The bytes that precede the seed in the PKCS#8 (version 1) encoding of an Ed25519 key, RFC 8410.
const PKCS8_PREFIX: [u8; 16] = [
    0x30, 0x2e, 0x02, 0x01, 0x00, 0x30, 0x05, 0x06, 0x03, 0x2b, 0x65, 0x70, 0x04, 0x22, 0x04, 0x20,
];

/// The bytes that precede the key in the SubjectPublicKeyInfo of an Ed25519 key, RFC 8410.
const SPKI_PREFIX: [u8; 12] =
    [0x30, 0x2a, 0x30, 0x05, 0x06, 0x03, 0x2b, 0x65, 0x70, 0x03, 0x21, 0x00];

/// A node's key pair, with the TLS configuration for both sides of a handshake.
#[derive(Clone)]
pub struct Identity {
    id: NodeId,
    key: Arc<CertifiedKey>,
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
        Self::with_provider(seed, rustls::crypto::ring::default_provider())
    }

    /// Like [`from_seed`](Self::from_seed), but with a custom crypto provider, such as a
    /// simulation's deterministic one.
    pub fn with_provider(seed: &[u8; 32], provider: CryptoProvider) -> Result<Self, TlsError> {
        let provider = Arc::new(provider);
        let mut pkcs8 = PKCS8_PREFIX.to_vec();
        pkcs8.extend_from_slice(seed);
        let private = PrivateKeyDer::Pkcs8(PrivatePkcs8KeyDer::from(pkcs8));
        let private = provider.key_provider.load_private_key(private).map_err(TlsError::Key)?;
        let public = private.public_key().ok_or(TlsError::Key(rustls::Error::General(
            "the crypto provider does not expose public keys".into(),
        )))?;
        let id = node_id(&public).map_err(TlsError::Key)?;
        // rustls passes raw public keys in place of certificates.
        let public = CertificateDer::from(public.to_vec());
        let key = Arc::new(CertifiedKey::new(vec![public], private));

        let mut server = ServerConfig::builder_with_details(Arc::clone(&provider), Arc::new(Clock))
            .with_protocol_versions(&[&TLS13])
            .map_err(TlsError::Key)?
            .with_client_cert_verifier(Arc::new(PeerKey::new(&provider, None)))
            .with_cert_resolver(Arc::new(AlwaysResolvesServerRawPublicKeys::new(Arc::clone(&key))));
        server.alpn_protocols = vec![ALPN.to_vec()];
        server.send_tls13_tickets = 0;
        server.max_fragment_size = Some(RECORD_BYTES);
        let mut sharing = server.clone();
        sharing.alpn_protocols.insert(0, ALPN_SHARED.to_vec());
        Ok(Self { id, key, provider, server: Arc::new(server), sharing: Arc::new(sharing) })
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
        accept_with(&self.server, stream).await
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
        accept_with(&self.sharing, stream).await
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
        self.dial_with(&[ALPN_SHARED, ALPN], stream, expected).await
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
        let key = Arc::clone(&self.key);
        let provider = Arc::clone(&self.provider);
        let mut client = ClientConfig::builder_with_details(provider, Arc::new(Clock))
            .with_protocol_versions(&[&TLS13])
            .map_err(TlsError::Key)?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(PeerKey::new(&self.provider, expected)))
            .with_client_cert_resolver(Arc::new(AlwaysResolvesClientRawPublicKeys::new(key)));
        client.alpn_protocols = protocols.iter().map(|protocol| protocol.to_vec()).collect();
        client.enable_sni = false;
        client.max_fragment_size = Some(RECORD_BYTES);
        client.resumption = rustls::client::Resumption::disabled();
        // The API requires a server name. With SNI disabled it is neither sent nor verified.
        let name = ServerName::try_from("quorate").expect("a valid DNS name");
        let connector = TlsConnector::from(Arc::new(client));
        let stream = connector.connect(name, stream).await.map_err(classify)?;
        established(TlsStream::Client(stream))
    }
}

impl fmt::Debug for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Identity").field("id", &self.id).finish_non_exhaustive()
    }
}

async fn accept_with<S>(
    server: &Arc<ServerConfig>,
    stream: S,
) -> Result<(NodeId, TlsStream<S>), TlsError>
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    let acceptor = TlsAcceptor::from(Arc::clone(server));
    let stream = acceptor.accept(stream).await.map_err(classify)?;
    established(TlsStream::Server(stream))
}

/// Returns whether both ends negotiated multiplexing.
pub(crate) fn is_shared<S>(stream: &TlsStream<S>) -> bool {
    stream.get_ref().1.alpn_protocol() == Some(ALPN_SHARED)
}

/// Checks the protocol of a completed handshake, and identifies the peer.
fn established<S>(stream: TlsStream<S>) -> Result<(NodeId, TlsStream<S>), TlsError> {
    let (_, session) = stream.get_ref();
    let fail = |error| TlsError::Handshake(io::Error::new(io::ErrorKind::InvalidData, error));
    // rustls's own negotiation accepts a peer that offers no ALPN protocol at all.
    if session.alpn_protocol() != Some(ALPN) && !is_shared(&stream) {
        return Err(fail(rustls::Error::NoApplicationProtocol));
    }
    let key = session.peer_certificates().and_then(<[_]>::first);
    let key = key.ok_or_else(|| fail(rustls::Error::NoCertificatesPresented))?;
    let peer = node_id(&SubjectPublicKeyInfoDer::from(key.as_ref())).map_err(fail)?;
    Ok((peer, stream))
}

/// Extracts the key from an Ed25519 SubjectPublicKeyInfo, and rejects any other kind.
fn node_id(spki: &SubjectPublicKeyInfoDer<'_>) -> Result<NodeId, rustls::Error> {
    let key = spki.strip_prefix(&SPKI_PREFIX[..]).and_then(|key| key.try_into().ok());
    key.map(NodeId).ok_or(rustls::Error::InvalidCertificate(CertificateError::BadEncoding))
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
    expected: Option<NodeId>,
}

impl PeerKey {
    fn new(provider: &Arc<CryptoProvider>, expected: Option<NodeId>) -> Self {
        Self { provider: Arc::clone(provider), expected }
    }

    fn check(&self, key: &CertificateDer<'_>) -> Result<(), rustls::Error> {
        let found = node_id(&SubjectPublicKeyInfoDer::from(key.as_ref()))?;
        match self.expected {
            Some(expected) if expected != found => {
                let mismatch = OtherError(Arc::new(Mismatch { expected, found }));
                Err(rustls::Error::InvalidCertificate(CertificateError::Other(mismatch)))
            }
            _ => Ok(()),
        }
    }
}

/// The wall clock for TLS. No check here depends on it. Before 1970 it returns the Unix epoch,
/// where rustls's default clock would panic.
#[derive(Debug)]
struct Clock;

impl TimeProvider for Clock {
    fn current_time(&self) -> Option<UnixTime> {
        let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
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
                &SubjectPublicKeyInfoDer::from(key.as_ref()),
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
