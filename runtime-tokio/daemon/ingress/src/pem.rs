//! Reads a certificate chain and its key from one PEM text.

use std::sync::Arc;

use der::asn1::{AnyRef, GeneralizedTime, UtcTime};
use der::{Decode, Reader, SliceReader, Tag, Tagged};
use instant_acme::CertificateIdentifier;
use quorate_core::apps::definition::ingress::HostName;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::server::ParsedCertificate;
use rustls::sign::CertifiedKey;

/// Begins the comment that names a certificate's ACME directory.
const ISSUER_COMMENT: &str = "# ACME directory: ";
/// The encoded object identifier of the extension with the authority's key identifier, 2.5.29.35.
const AUTHORITY_KEY: [u8; 3] = [0x55, 0x1d, 0x23];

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
    #[error("it cannot be created: {0}")]
    NotCreated(#[from] rcgen::Error),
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
    let provider = quorate_runtime_tokio::net::tls::crypto_provider();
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

/// Returns a new certificate that names no host.
pub(crate) fn self_signed() -> Result<Arc<CertifiedKey>, PemError> {
    let created = rcgen::generate_simple_self_signed(["quorate.invalid".to_owned()])?;
    let key = PrivateKeyDer::Pkcs8(created.signing_key.serialize_der().into());
    let provider = quorate_runtime_tokio::net::tls::crypto_provider();
    Ok(Arc::new(CertifiedKey::from_der(vec![created.cert.der().clone()], key, &provider)?))
}

/// Returns the name by which ACME refers to a certificate: its authority's key and its serial number.
pub(crate) fn identifier(certificate: &[u8]) -> Option<CertificateIdentifier<'static>> {
    let fields = signed_fields(certificate).ok()?;
    let extensions = children(*children(*fields.last()?).ok()?.first()?).ok()?;
    let mut extensions = extensions.into_iter().filter_map(|it| children(it).ok());
    let extension =
        extensions.find(|it| it.first().is_some_and(|id| id.value() == AUTHORITY_KEY))?;
    let key = *children(AnyRef::from_der(extension.last()?.value()).ok()?).ok()?.first()?;
    Some(CertificateIdentifier::new(key.value().into(), fields.get(1)?.value().into()))
}

/// Returns the version, the serial number, the algorithm, the issuer, the validity, and so on.
fn signed_fields(certificate: &[u8]) -> der::Result<Vec<AnyRef<'_>>> {
    children(AnyRef::decode(&mut SliceReader::new(AnyRef::from_der(certificate)?.value())?)?)
}

fn children(parent: AnyRef<'_>) -> der::Result<Vec<AnyRef<'_>>> {
    let mut reader = SliceReader::new(parent.value())?;
    let mut all = Vec::new();
    while !reader.is_finished() {
        all.push(AnyRef::decode(&mut reader)?);
    }
    Ok(all)
}

fn validity(certificate: &[u8]) -> der::Result<(u64, u64)> {
    let fields = signed_fields(certificate)?;
    let mut times = SliceReader::new(fields.get(4).map_or(&[][..], |it| it.value()))?;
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
