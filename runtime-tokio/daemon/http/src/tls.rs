//! TLS with the operator's certificate. The files are reloaded when they change, so a renewed
//! certificate takes effect immediately.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};

use rustls::ServerConfig;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio_rustls::TlsAcceptor;
use tracing::{info, warn};

use quorate_control::access::certificates::FileVersion;
use quorate_control::failures::pem_key_error;
use quorate_control::protocol::Failure;

/// The paths of a TLS certificate chain and its private key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Certificate {
    pub chain: PathBuf,
    pub key: PathBuf,
}

impl Certificate {
    /// Checks that the certificate and key can be loaded.
    pub fn check(&self) -> Result<(), Failure> {
        read(self).map(drop)
    }
}

/// The current TLS configuration, with the versions of the files that it was loaded from.
pub(super) struct Tls {
    files: Certificate,
    now: Mutex<(Option<[FileVersion; 2]>, TlsAcceptor)>,
}

impl Tls {
    pub(super) fn new(files: Certificate) -> Result<Tls, Failure> {
        let written = versions(&files);
        let acceptor = read(&files)?;
        Ok(Tls { files, now: Mutex::new((written, acceptor)) })
    }

    /// Returns the TLS acceptor for the next connection, reloading changed files. If they cannot be
    /// loaded, the previous certificate stays in use.
    pub(super) fn acceptor(&self) -> TlsAcceptor {
        let mut now = self.now.lock().unwrap_or_else(PoisonError::into_inner);
        let written = versions(&self.files);
        if written.is_some() && written != now.0 {
            now.0 = written;
            match read(&self.files) {
                Ok(acceptor) => {
                    info!("reloaded the HTTP certificate");
                    now.1 = acceptor;
                }
                Err(error) => {
                    warn!(%error, "cannot reload the HTTP certificate; keeping the previous one");
                }
            }
        }
        now.1.clone()
    }
}

fn versions(files: &Certificate) -> Option<[FileVersion; 2]> {
    Some([FileVersion::of(&files.chain)?, FileVersion::of(&files.key)?])
}

fn read(files: &Certificate) -> Result<TlsAcceptor, Failure> {
    let wrong = |path: &Path, why: &dyn std::fmt::Display| {
        let message = format!("cannot load the HTTP certificate from {}: {why}", path.display());
        Failure::usage(message)
    };
    let text = |path: &Path| quorate_platform::pem::read(path).map_err(|error| wrong(path, &error));
    let chain = CertificateDer::pem_slice_iter(&text(&files.chain)?)
        .collect::<Result<Vec<CertificateDer<'static>>, _>>()
        .map_err(|error| wrong(&files.chain, &error))?;
    let key = PrivateKeyDer::from_pem_slice(&text(&files.key)?)
        .map_err(|error| wrong(&files.key, &pem_key_error(&files.key, &error)))?;
    if chain.is_empty() {
        return Err(wrong(&files.chain, &io::Error::other("the file contains no certificate")));
    }
    let provider = Arc::new(quorate_runtime_tokio::net::tls::crypto_provider());
    let mut config = ServerConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&rustls::version::TLS13])
        .and_then(|config| config.with_no_client_auth().with_single_cert(chain, key))
        .map_err(|error| wrong(&files.chain, &error))?;
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    Ok(TlsAcceptor::from(Arc::new(config)))
}
