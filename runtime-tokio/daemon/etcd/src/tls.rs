//! TLS with the operator's certificates. A server reads the files again when they change.

use std::error::Error;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use der::asn1::AnyRef;
use der::{Decode, SliceReader};
use quorate_control::access::certificates::{FileVersion, note_reload};
use quorate_control::failures::pem_key_error;
use quorate_runtime_tokio::net::tls::crypto_provider;
use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::ServerCertVerifier;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::{self, PemObject};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::{VerifierBuilderError, WebPkiClientVerifier};
use rustls::sign::CertifiedKey;
use rustls::{ClientConfig, RootCertStore, ServerConfig, SignatureScheme, SupportedCipherSuite};
use tokio::net::TcpStream;
use tokio_rustls::server::TlsStream;
use tokio_rustls::{TlsAcceptor, TlsConnector};
use tracing::{info, warn};

use crate::revocations::{Revocations, RevocationsError};
use crate::self_signed;

/// The PEM files of one end of a TLS connection.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TlsFiles {
    /// This end's certificate chain.
    pub certificate: Option<PathBuf>,
    /// Its private key. By default it is in the certificate's file.
    pub key: Option<PathBuf>,
    /// The authorities that may sign the other end's certificate. Without them, a server asks for
    /// none, and a client uses those of the system.
    pub authorities: Option<PathBuf>,
}

/// Restrictions on a server's connections.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct TlsPolicy {
    /// A file with lists of revoked client certificates, in PEM or DER.
    pub revocations: Option<PathBuf>,
    /// The cipher suites of TLS 1.2, by their IANA names. Empty means all.
    pub cipher_suites: Vec<String>,
    /// Whether TLS 1.2 is refused.
    pub refuses_1_2: bool,
    /// Whether TLS 1.3 is refused.
    pub refuses_1_3: bool,
}

/// A signature, with the certificates of its key.
pub(crate) struct Signed {
    pub(crate) chain: Vec<CertificateDer<'static>>,
    pub(crate) scheme: SignatureScheme,
    pub(crate) signature: Vec<u8>,
}

/// Returns the common name of a certificate's subject.
pub(crate) fn common_name(certificate: &CertificateDer<'_>) -> Option<String> {
    /// The object identifier 2.5.4.3.
    const COMMON_NAME: &[u8] = &[0x55, 4, 3];
    fn children(bytes: &[u8]) -> impl Iterator<Item = &[u8]> {
        let mut reader = SliceReader::new(bytes).ok();
        std::iter::from_fn(move || Some(AnyRef::decode(reader.as_mut()?).ok()?.value()))
    }
    let certificate = webpki::EndEntityCert::try_from(certificate).ok()?;
    let attributes = children(certificate.subject()).flat_map(children);
    let names = attributes.filter_map(|attribute| {
        let mut parts = children(attribute);
        parts.next().filter(|kind| *kind == COMMON_NAME).and(parts.next())
    });
    // Of several, etcd uses the last.
    String::from_utf8(names.last()?.to_vec()).ok().filter(|name| !name.is_empty())
}

/// Why the certificates or the policy cannot be used.
#[derive(Debug, thiserror::Error)]
pub(crate) enum TlsError {
    #[error("cannot read {0}: {1}")]
    Read(PathBuf, io::Error),
    #[error("cannot read {0}: {1}")]
    Pem(PathBuf, pem::Error),
    #[error("{0} contains no certificate")]
    Empty(PathBuf),
    #[error("cannot read a private key from {0}: {why}", why = pem_key_error(.0, .1))]
    Key(PathBuf, pem::Error),
    #[error("cannot use {0}: {1}")]
    Authority(PathBuf, rustls::Error),
    #[error(
        "cannot use the certificate and its key: {0}. A certificate must have version 3, and a \
         key of RSA, P-256, P-384 or Ed25519"
    )]
    Identity(rustls::Error),
    #[error("{0} needs a certificate")]
    NoCertificate(&'static str),
    #[error("the key's type is unsupported")]
    KeyType,
    #[error("no cipher suite is left: only ECDHE with GCM or ChaCha20 is supported")]
    NoCipherSuite,
    #[error(transparent)]
    Rustls(#[from] rustls::Error),
    #[error(transparent)]
    Verifier(#[from] VerifierBuilderError),
    #[error(transparent)]
    Revocations(#[from] RevocationsError),
}

impl TlsPolicy {
    fn provider(&self) -> Result<CryptoProvider, TlsError> {
        let mut provider = crypto_provider();
        let is_listed = |suite: &SupportedCipherSuite| {
            let name = suite.suite().as_str().unwrap_or_default();
            // Go also has the names of ChaCha20's suites without their hash.
            self.cipher_suites.iter().any(|it| it == name || format!("{it}_SHA256") == name)
        };
        // As in Go, the list does not apply to TLS 1.3.
        provider.cipher_suites.retain(|suite| match suite {
            SupportedCipherSuite::Tls13(_) => !self.refuses_1_3,
            SupportedCipherSuite::Tls12(_) => {
                !self.refuses_1_2 && (self.cipher_suites.is_empty() || is_listed(suite))
            }
        });
        let has_1_2 = provider.cipher_suites.iter().any(|it| it.tls13().is_none());
        let wants_1_2 = self.cipher_suites.iter().any(|it| it.contains("_WITH_"));
        if provider.cipher_suites.is_empty() || (wants_1_2 && !has_1_2 && !self.refuses_1_2) {
            return Err(TlsError::NoCipherSuite);
        }
        Ok(provider)
    }

    fn revoked(&self) -> Result<Revocations, RevocationsError> {
        self.revocations.as_deref().map_or_else(|| Ok(Revocations::default()), Revocations::read)
    }
}

type Identity = (Vec<CertificateDer<'static>>, PrivateKeyDer<'static>);

fn read_pem(path: &Path) -> Result<Vec<u8>, TlsError> {
    quorate_platform::pem::read(path).map_err(|error| TlsError::Read(path.to_owned(), error))
}

fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    match CertificateDer::pem_slice_iter(&read_pem(path)?).collect::<Result<Vec<_>, _>>() {
        Ok(all) if all.is_empty() => Err(TlsError::Empty(path.to_owned())),
        read => read.map_err(|error| TlsError::Pem(path.to_owned(), error)),
    }
}

impl TlsFiles {
    fn identity(&self) -> Result<Option<Identity>, TlsError> {
        let Some(certificate) = &self.certificate else { return Ok(None) };
        let (chain, path) = (certificates(certificate)?, self.key.as_ref().unwrap_or(certificate));
        let key = PrivateKeyDer::from_pem_slice(&read_pem(path)?);
        Ok(Some((chain, key.map_err(|error| TlsError::Key(path.clone(), error))?)))
    }

    fn roots(&self) -> Result<Option<RootCertStore>, TlsError> {
        let Some(path) = &self.authorities else { return Ok(None) };
        let mut roots = RootCertStore::empty();
        let added = certificates(path)?.into_iter().try_for_each(|it| roots.add(it));
        added.map(|()| Some(roots)).map_err(|error| TlsError::Authority(path.clone(), error))
    }

    fn trusted(&self) -> Result<Vec<CertificateDer<'static>>, TlsError> {
        self.authorities.as_deref().map_or(Ok(Vec::new()), certificates)
    }

    /// Returns the authorities, or those of the system.
    fn roots_or_system(&self) -> Result<RootCertStore, TlsError> {
        Ok(self.roots()?.unwrap_or_else(|| {
            let mut roots = RootCertStore::empty();
            roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
            roots
        }))
    }

    /// Signs `message` with this end's key.
    pub(crate) fn sign(&self, message: &[u8]) -> Result<Signed, TlsError> {
        let (chain, key) = self.identity()?.ok_or(TlsError::NoCertificate("a signature"))?;
        let provider = crypto_provider();

        let certified =
            CertifiedKey::from_der(chain, key, &provider).map_err(TlsError::Identity)?;
        let schemes = provider.signature_verification_algorithms.supported_schemes();
        let signer = certified.key.choose_scheme(&schemes).ok_or(TlsError::KeyType)?;
        let signature = signer.sign(message).map_err(TlsError::Identity)?;
        Ok(Signed { chain: certified.cert, scheme: signer.scheme(), signature })
    }

    /// Checks that `message` was signed with a trusted certificate for all of `hosts`.
    pub(crate) fn verify(
        &self,
        signed: &Signed,
        message: &[u8],
        hosts: &[&str],
    ) -> Result<(), Box<dyn Error>> {
        let provider = Arc::new(crypto_provider());
        let algorithms = provider.signature_verification_algorithms.mapping;
        let roots = self.roots_or_system()?.into();
        let verifier = WebPkiServerVerifier::builder_with_provider(roots, provider).build()?;
        let (own, intermediates) = signed.chain.split_first().ok_or("there is no certificate")?;
        for host in hosts {
            let name = ServerName::try_from(host.trim_matches(['[', ']']))?;
            match verifier.verify_server_cert(own, intermediates, &name, &[], UnixTime::now()) {
                Err(error) if self_signed::is_trusted(&self.trusted()?, own, &error) => {
                    rustls::client::verify_server_name(&own.try_into()?, &name)?;
                }
                verified => _ = verified?,
            }
        }
        let own = webpki::EndEntityCert::try_from(own).map_err(|error| error.to_string())?;
        let of_scheme = algorithms.iter().filter(|(scheme, _)| *scheme == signed.scheme);
        let mut candidates = of_scheme.flat_map(|(_, algorithms)| algorithms.iter());
        if !candidates.any(|it| own.verify_signature(*it, message, &signed.signature).is_ok()) {
            return Err("its signature is invalid".into());
        }
        Ok(())
    }

    fn acceptor(&self, policy: &TlsPolicy) -> Result<TlsAcceptor, TlsError> {
        let (chain, key) = self.identity()?.ok_or(TlsError::NoCertificate("a server"))?;
        let provider = Arc::new(policy.provider()?);
        let verifier = match self.roots()? {
            Some(roots) => {
                let authorities = self.trusted()?;
                WebPkiClientVerifier::builder_with_provider(roots.into(), Arc::clone(&provider))
                    .build()
                    .map(|issued| Arc::new(self_signed::Verifier { issued, authorities }) as _)?
            }
            None => WebPkiClientVerifier::no_client_auth(),
        };

        let mut versions: Vec<_> = provider.cipher_suites.iter().map(|it| it.version()).collect();
        versions.dedup();
        let builder =
            ServerConfig::builder_with_provider(provider).with_protocol_versions(&versions);
        let config = builder
            .and_then(|it| it.with_client_cert_verifier(verifier).with_single_cert(chain, key));
        let mut config = config.map_err(TlsError::Identity)?;
        config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
        Ok(Arc::new(config).into())
    }

    pub(crate) fn connector(&self) -> Result<TlsConnector, TlsError> {
        let roots = self.roots_or_system()?;
        let builder = ClientConfig::builder_with_provider(Arc::new(crypto_provider()))
            .with_safe_default_protocol_versions();
        let builder = builder?.with_root_certificates(roots);
        let mut config = match self.identity()? {
            Some((chain, key)) => builder.with_client_auth_cert(chain, key)?,
            None => builder.with_no_client_auth(),
        };
        config.alpn_protocols = vec![b"h2".to_vec()];
        Ok(Arc::new(config).into())
    }

    /// Checks that a client can use these files.
    ///
    /// # Errors
    ///
    /// Returns which file is unusable, and why.
    pub fn check_client(&self) -> Result<(), String> {
        self.connector().map(drop).map_err(|error| error.to_string())
    }

    fn versions(&self, policy: &TlsPolicy) -> [Option<FileVersion>; 4] {
        [&self.certificate, &self.key, &self.authorities, &policy.revocations]
            .map(|path| FileVersion::of(path.as_ref()?))
    }
}

/// A server's TLS configuration, with the versions of the files that it was read from.
#[derive(Clone)]
pub(crate) struct ServerTls {
    files: TlsFiles,
    policy: TlsPolicy,
    versions: [Option<FileVersion>; 4],
    acceptor: Acceptor,
}

/// Performs the handshakes of a server.
#[derive(Clone)]
pub(crate) struct Acceptor {
    tls: TlsAcceptor,
    revoked: Arc<Result<Revocations, RevocationsError>>,
}

impl ServerTls {
    pub(crate) fn new(files: TlsFiles, policy: TlsPolicy) -> Result<ServerTls, TlsError> {
        let versions = files.versions(&policy);
        let revoked = policy.revoked()?;
        let acceptor = Acceptor { tls: files.acceptor(&policy)?, revoked: Arc::new(Ok(revoked)) };
        Ok(ServerTls { files, policy, versions, acceptor })
    }

    /// Returns the acceptor for the next connection.
    pub(crate) fn acceptor(&mut self) -> Acceptor {
        let versions = self.files.versions(&self.policy);
        let has_changed = std::mem::replace(&mut self.versions, versions) != versions;
        // An error in reading the revocations may pass without a change to their file.
        if has_changed || self.acceptor.revoked.is_err() {
            let problem = self.reload();
            note_reload(problem.as_deref());
            match problem {
                None => info!("reloaded the certificates for etcd clients"),
                Some(problem) if has_changed => warn!("{problem}"),
                Some(_) => {}
            }
        }
        self.acceptor.clone()
    }

    /// Unusable certificates leave the previous ones in use, but unusable revocations admit nobody.
    fn reload(&mut self) -> Option<String> {
        self.acceptor.revoked = Arc::new(self.policy.revoked());
        let reloaded = self.files.acceptor(&self.policy).map(|tls| self.acceptor.tls = tls);
        match (&*self.acceptor.revoked, reloaded) {
            (Err(error), _) => Some(format!("the etcd listener refuses new connections: {error}")),
            (Ok(_), Err(error)) => Some(format!(
                "the etcd listener still uses its previous certificates, and would not start again: {error}"
            )),
            (Ok(_), Ok(())) => None,
        }
    }
}

impl Acceptor {
    pub(crate) async fn accept(&self, stream: TcpStream) -> io::Result<TlsStream<TcpStream>> {
        let refused = |why: String| io::Error::new(io::ErrorKind::InvalidData, why);
        let revoked = (*self.revoked).as_ref().map_err(|error| refused(error.to_string()))?;
        let stream = self.tls.accept(stream).await?;
        let chain = stream.get_ref().1.peer_certificates().unwrap_or_default();
        if chain.iter().any(|certificate| revoked.contains(certificate)) {
            return Err(refused("the client's certificate is revoked".into()));
        }
        Ok(stream)
    }
}
