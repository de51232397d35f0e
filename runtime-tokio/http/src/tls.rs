//! The operator's own certificate. It is read again when its file has changed, so a renewed one counts at once.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::SystemTime;

use rustls::ServerConfig;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio_rustls::TlsAcceptor;
use tracing::{info, warn};

use quorate_control::protocol::{Code, Failure};

/// Where the certificate is, with those that lead to its authority, and its key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Certificate {
    pub chain: PathBuf,
    pub key: PathBuf,
}

impl Certificate {
    /// Whether it can be used.
    pub fn check(&self) -> Result<(), Failure> {
        read(self).map(drop)
    }
}

/// What connections are encrypted with, and when its files were written.
pub(super) struct Tls {
    files: Certificate,
    now: Mutex<(Option<[SystemTime; 2]>, TlsAcceptor)>,
}

impl Tls {
    pub(super) fn new(files: Certificate) -> Result<Tls, Failure> {
        let written = written(&files);
        let acceptor = read(&files)?;
        Ok(Tls { files, now: Mutex::new((written, acceptor)) })
    }

    /// What the next connection is encrypted with. A file that cannot be read leaves the one before.
    pub(super) fn acceptor(&self) -> TlsAcceptor {
        let mut now = self.now.lock().unwrap_or_else(PoisonError::into_inner);
        let written = written(&self.files);
        if written.is_some() && written != now.0 {
            now.0 = written;
            match read(&self.files) {
                Ok(acceptor) => {
                    info!("the certificate for HTTP has changed, and counts from now on");
                    now.1 = acceptor;
                }
                Err(error) => warn!(%error, "the certificate for HTTP stays the one before"),
            }
        }
        now.1.clone()
    }
}

fn written(files: &Certificate) -> Option<[SystemTime; 2]> {
    let at = |path: &Path| fs::metadata(path).and_then(|file| file.modified()).ok();
    Some([at(&files.chain)?, at(&files.key)?])
}

fn read(files: &Certificate) -> Result<TlsAcceptor, Failure> {
    let wrong = |path: &Path, why: &dyn std::fmt::Display| {
        let message = format!("the certificate for HTTP, {}: {why}", path.display());
        Failure::new(Code::Usage, message)
    };
    let chain = CertificateDer::pem_file_iter(&files.chain)
        .and_then(Iterator::collect::<Result<Vec<CertificateDer<'static>>, _>>)
        .map_err(|error| wrong(&files.chain, &error))?;
    let key = PrivateKeyDer::from_pem_file(&files.key)
        .map_err(|error| wrong(&files.key, &format_args!("its key: {error}")))?;
    if chain.is_empty() {
        return Err(wrong(&files.chain, &io::Error::other("there is none in it")));
    }
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let mut config = ServerConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&rustls::version::TLS13])
        .and_then(|config| config.with_no_client_auth().with_single_cert(chain, key))
        .map_err(|error| wrong(&files.chain, &error))?;
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    Ok(TlsAcceptor::from(Arc::new(config)))
}
