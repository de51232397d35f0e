//! TLS with the operator's certificates. A server reads the files again when they change.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;

use quorate_control::failures::pem_key_error;
use rustls::crypto::ring::default_provider;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::WebPkiClientVerifier;
use rustls::{ClientConfig, RootCertStore, ServerConfig};
use tokio_rustls::{TlsAcceptor, TlsConnector};
use tracing::{info, warn};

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

type Identity = (Vec<CertificateDer<'static>>, PrivateKeyDer<'static>);

fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, String> {
    match CertificateDer::pem_file_iter(path).and_then(Iterator::collect::<Result<Vec<_>, _>>) {
        Ok(all) if all.is_empty() => Err(format!("{} contains no certificate", path.display())),
        read => read.map_err(|error| format!("cannot read {}: {error}", path.display())),
    }
}

impl TlsFiles {
    fn identity(&self) -> Result<Option<Identity>, String> {
        let Some(certificate) = &self.certificate else { return Ok(None) };
        let (chain, path) = (certificates(certificate)?, self.key.as_ref().unwrap_or(certificate));
        let key = PrivateKeyDer::from_pem_file(path);
        Ok(Some((
            chain,
            key.map_err(|error| {
                format!(
                    "cannot read a private key from {}: {}",
                    path.display(),
                    pem_key_error(path, &error)
                )
            })?,
        )))
    }

    fn roots(&self) -> Result<Option<RootCertStore>, String> {
        let Some(path) = &self.authorities else { return Ok(None) };
        let mut roots = RootCertStore::empty();
        let added = certificates(path)?.into_iter().try_for_each(|it| roots.add(it));
        added
            .map(|()| Some(roots))
            .map_err(|error| format!("cannot use {}: {error}", path.display()))
    }

    fn acceptor(&self) -> Result<TlsAcceptor, String> {
        let (chain, key) = self.identity()?.ok_or("a server needs a certificate")?;
        let provider = Arc::new(default_provider());
        let verifier = match self.roots()? {
            Some(roots) => {
                WebPkiClientVerifier::builder_with_provider(roots.into(), Arc::clone(&provider))
                    .build()
            }
            None => Ok(WebPkiClientVerifier::no_client_auth()),
        };
        let verifier = verifier.map_err(|error| error.to_string())?;
        let builder =
            ServerConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
        let config = builder
            .and_then(|it| it.with_client_cert_verifier(verifier).with_single_cert(chain, key));
        let mut config =
            config.map_err(|error| format!("cannot use the certificate and its key: {error}"))?;
        config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
        Ok(Arc::new(config).into())
    }

    pub(crate) fn connector(&self) -> Result<TlsConnector, String> {
        let roots = self.roots()?.unwrap_or_else(|| {
            let mut roots = RootCertStore::empty();
            roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
            roots
        });
        let builder = ClientConfig::builder_with_provider(Arc::new(default_provider()))
            .with_safe_default_protocol_versions();
        let builder = builder.map_err(|error| error.to_string())?.with_root_certificates(roots);
        let mut config = match self.identity()? {
            Some((chain, key)) => {
                builder.with_client_auth_cert(chain, key).map_err(|error| error.to_string())?
            }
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
        self.connector().map(drop)
    }

    fn modified(&self) -> [Option<SystemTime>; 3] {
        [&self.certificate, &self.key, &self.authorities]
            .map(|path| path.as_ref()?.metadata().ok()?.modified().ok())
    }
}

/// A server's TLS configuration, with the times of the files that it was read from.
pub(crate) struct ServerTls {
    files: TlsFiles,
    modified: [Option<SystemTime>; 3],
    acceptor: TlsAcceptor,
}

impl ServerTls {
    pub(crate) fn new(files: TlsFiles) -> Result<ServerTls, String> {
        Ok(ServerTls { modified: files.modified(), acceptor: files.acceptor()?, files })
    }

    /// Returns the acceptor for the next connection. If changed files are unusable, the previous
    /// ones stay in use.
    pub(crate) fn acceptor(&mut self) -> TlsAcceptor {
        let modified = self.files.modified();
        if std::mem::replace(&mut self.modified, modified) != modified {
            match self.files.acceptor() {
                Ok(acceptor) => {
                    info!("reloaded the certificates for etcd clients");
                    self.acceptor = acceptor;
                }
                Err(error) => warn!(
                    error,
                    "cannot reload the certificates for etcd clients; keeping the previous ones"
                ),
            }
        }
        self.acceptor.clone()
    }
}
