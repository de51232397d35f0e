//! Lists of revoked client certificates. As in etcd, the file is trusted: its signatures and dates
//! are not checked, and it may have version 1, which is `openssl ca`'s default and webpki refuses.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};

use der::asn1::AnyRef;
use der::{Decode, SliceReader, Tag, Tagged};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer};

/// The issuer and the serial number of each revoked certificate.
#[derive(Debug, Default)]
pub(crate) struct Revocations(BTreeSet<(Vec<u8>, Vec<u8>)>);

#[derive(Debug, thiserror::Error)]
pub(crate) enum RevocationsError {
    #[error("cannot read {}: {error}", .path.display())]
    Unreadable { path: PathBuf, error: io::Error },
    #[error("{} is not a certificate revocation list in PEM or DER", .0.display())]
    Malformed(PathBuf),
}

/// Returns the elements that `bytes` consists of, or `None` if it has anything else.
fn elements(bytes: &[u8]) -> Option<Vec<AnyRef<'_>>> {
    let mut reader = SliceReader::new(bytes).ok()?;
    let mut all = Vec::new();
    while !der::Reader::is_finished(&reader) {
        all.push(AnyRef::decode(&mut reader).ok()?);
    }
    Some(all)
}

impl Revocations {
    pub(crate) fn read(path: &Path) -> Result<Revocations, RevocationsError> {
        let unreadable = |error| RevocationsError::Unreadable { path: path.to_owned(), error };
        let bytes = std::fs::read(path).map_err(unreadable)?;
        Revocations::parse(&bytes).ok_or_else(|| RevocationsError::Malformed(path.to_owned()))
    }

    fn parse(bytes: &[u8]) -> Option<Revocations> {
        let text = quorate_platform::pem::normalize(bytes);
        let lists = CertificateRevocationListDer::pem_slice_iter(&text);
        let mut lists = lists.collect::<Result<Vec<_>, _>>().ok()?;
        if lists.is_empty() {
            lists.push(bytes.to_vec().into());
        }
        let mut revoked = Revocations::default();
        for list in lists {
            revoked.add(&list)?;
        }
        Some(revoked)
    }

    /// Adds a `CertificateList` of RFC 5280.
    fn add(&mut self, list: &[u8]) -> Option<()> {
        let [signed] = elements(list)?[..] else { return None };
        let [contents, _, _] = elements(signed.value())?[..] else { return None };
        let mut fields = elements(contents.value())?.into_iter().peekable();
        let _version = fields.next_if(|it| it.tag() == Tag::Integer);
        let issuer = fields.nth(1).filter(|it| it.tag() == Tag::Sequence)?;
        let _issued =
            fields.next().filter(|it| matches!(it.tag(), Tag::UtcTime | Tag::GeneralizedTime))?;
        let Some(entries) = fields.find(|it| it.tag() == Tag::Sequence) else { return Some(()) };
        for entry in elements(entries.value())? {
            let serial = *elements(entry.value())?.first()?;
            self.0.insert((issuer.value().to_vec(), serial.value().to_vec()));
        }
        Some(())
    }

    pub(crate) fn contains(&self, certificate: &CertificateDer<'_>) -> bool {
        let parsed = webpki::EndEntityCert::try_from(certificate);
        parsed.is_ok_and(|it| self.0.contains(&(it.issuer().to_vec(), it.serial().to_vec())))
    }
}
