//! The trusted root certificates for TLS connections to servers: this system's certificate
//! authorities.
//!
//! These are the roots that the system's own programs trust, so an operator's private CA works
//! wherever it is installed. `SSL_CERT_FILE` and `SSL_CERT_DIR` select other roots. Only TLS 1.3 is
//! supported, as between nodes.

use std::sync::Arc;

use rustls::version::TLS13;
use rustls::{ClientConfig, RootCertStore};

/// Why servers cannot be authenticated.
#[derive(Debug, thiserror::Error)]
pub enum RootsError {
    /// No root certificates were found.
    #[error(
        "this system has no certificate authorities{0}: install them (the package is often called \
         ca-certificates), or name a file in SSL_CERT_FILE"
    )]
    None(String),
    /// The TLS library reported an error.
    #[error("TLS cannot be used: {0}")]
    Tls(#[from] rustls::Error),
}

/// Builds the TLS client configuration for connections to servers. Reads the root certificates from
/// disk.
///
/// # Errors
///
/// Fails if there are no root certificates.
pub fn client_config() -> Result<Arc<ClientConfig>, RootsError> {
    let found = rustls_native_certs::load_native_certs();
    let mut roots = RootCertStore::empty();
    let (added, _) = roots.add_parsable_certificates(found.certs);
    if added == 0 {
        let why = found.errors.first().map(|error| format!(" ({error})"));
        return Err(RootsError::None(why.unwrap_or_default()));
    }
    if let Some(error) = found.errors.first() {
        tracing::warn!(%error, "cannot read some certificate authorities: check SSL_CERT_FILE and SSL_CERT_DIR");
    }
    let provider = Arc::new(crate::net::tls::crypto_provider());
    let config = ClientConfig::builder_with_provider(provider).with_protocol_versions(&[&TLS13])?;
    Ok(Arc::new(config.with_root_certificates(roots).with_no_client_auth()))
}
