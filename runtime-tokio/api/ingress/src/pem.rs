//! Reads a certificate chain and its key from one PEM text.

use std::sync::Arc;

use der::asn1::{AnyRef, GeneralizedTime, UtcTime};
use der::{Decode, SliceReader, Tag, Tagged};
use quorate_core::apps::ingress::HostName;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::server::ParsedCertificate;
use rustls::sign::CertifiedKey;

/// Begins the comment that names a certificate's ACME directory.
const ISSUER_COMMENT: &str = "# ACME directory: ";

/// Why a text is not a usable certificate.
#[derive(Debug, thiserror::Error)]
pub(crate) enum PemError {
    #[error("it has no certificate in PEM")]
    NoChain,
    #[error("it has no unencrypted private key in PEM: put the key after the certificate chain")]
    NoKey,
    #[error("its first certificate and its key cannot be used together: {0}")]
    Unusable(#[from] rustls::Error),
    #[error("it is not valid for this name")]
    OtherName,
    #[error("its dates cannot be read: {0}")]
    Dates(#[from] der::Error),
}

/// A certificate, with the start and the end of its validity in milliseconds since the Unix epoch.
pub(crate) type Loaded = (Arc<CertifiedKey>, (u64, u64));

pub(crate) fn load(pem: &[u8], host: &HostName) -> Result<Loaded, PemError> {
    let pem = &quorate_platform::pem::normalize(pem)[..];
    let chain: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem).collect();
    let chain = chain.ok().filter(|chain| !chain.is_empty()).ok_or(PemError::NoChain)?;
    let key = PrivateKeyDer::from_pem_slice(pem).map_err(|_| PemError::NoKey)?;
    // Only a wildcard covers a label that nobody would choose.
    let name = ServerName::try_from(host.as_str().replace('*', "any-label-at-all"));
    let parsed = ParsedCertificate::try_from(&chain[0])?;
    if !name.is_ok_and(|name| rustls::client::verify_server_name(&parsed, &name).is_ok()) {
        return Err(PemError::OtherName);
    }
    let validity = validity(&chain[0])?;
    let provider = rustls::crypto::ring::default_provider();
    Ok((Arc::new(CertifiedKey::from_der(chain, key, &provider)?), validity))
}

/// Returns the text of a certificate that `directory` has issued. It names that, because the secret outlives
/// the application's records.
pub(crate) fn compose(directory: &str, chain: &str, key: &str) -> String {
    format!("{ISSUER_COMMENT}{directory}\n{chain}\n{key}")
}

/// Returns the directory that [`compose`] has recorded.
pub(crate) fn issuer(pem: &[u8]) -> Option<String> {
    let first = std::str::from_utf8(pem).ok()?.lines().next()?;
    first.strip_prefix(ISSUER_COMMENT).map(str::to_owned)
}

fn validity(certificate: &[u8]) -> der::Result<(u64, u64)> {
    let signed = AnyRef::decode(&mut SliceReader::new(AnyRef::from_der(certificate)?.value())?)?;
    let mut fields = SliceReader::new(signed.value())?;
    // The version, the serial number, the algorithm and the issuer come first.
    for _ in 0..4 {
        AnyRef::decode(&mut fields)?;
    }
    let mut times = SliceReader::new(AnyRef::decode(&mut fields)?.value())?;
    let mut next = || {
        let time = AnyRef::decode(&mut times)?;
        let since_epoch = match time.tag() {
            Tag::UtcTime => time.decode_as::<UtcTime>()?.to_unix_duration(),
            _ => time.decode_as::<GeneralizedTime>()?.to_unix_duration(),
        };
        der::Result::Ok(since_epoch.as_secs() * 1_000)
    };
    Ok((next()?, next()?))
}
