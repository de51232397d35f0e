//! Certificates: the signed votes of a quorum, which can be verified with only the maintainers'
//! public keys.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use super::Refusal;
use super::maintainers::{MAX_MAINTAINERS, Maintainers};
use super::nostr::{Event, Verify};
use super::signal::{Proposal, Signal};

/// The votes for one proposal, one from each signing maintainer.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Certificate {
    /// The votes, as the Nostr events that the maintainers signed.
    pub signals: Vec<Event>,
}

/// The reason why a certificate is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BadCertificate {
    /// The certificate has no votes, or more than there can be maintainers.
    #[error("the certificate has {0} votes, but must have 1 to {MAX_MAINTAINERS}")]
    Number(usize),
    /// A vote is malformed or has an invalid signature.
    #[error("a vote is invalid: {0}")]
    Signal(Refusal),
    /// The votes are for different proposals.
    #[error("the votes are for different proposals")]
    Different,
    /// The votes are for another network.
    #[error("the votes are for another network")]
    WrongNetwork,
    /// Too few maintainers have signed to form a quorum.
    #[error("{signed} maintainers signed, but a quorum needs {needed}")]
    NoQuorum {
        /// The number of maintainers that signed.
        signed: usize,
        /// The number of maintainers needed.
        needed: u32,
    },
}

impl Certificate {
    /// Verifies the certificate and returns the proposal that a quorum of `maintainers` approved.
    /// No clock is consulted, so the caller must check separately whether the votes have expired.
    ///
    /// # Errors
    /// Returns the reason if the certificate is invalid.
    pub fn check(
        &self,
        maintainers: &Maintainers,
        network: &str,
        verify: Verify,
    ) -> Result<Proposal, BadCertificate> {
        let number = BadCertificate::Number(self.signals.len());
        if self.signals.len() > MAX_MAINTAINERS {
            return Err(number);
        }
        let mut proposal: Option<Proposal> = None;
        let mut signers = BTreeSet::new();
        for event in &self.signals {
            let signal = Signal::parse(event).map_err(BadCertificate::Signal)?;
            event.check(verify).map_err(BadCertificate::Signal)?;
            if proposal.as_ref().is_some_and(|first| first.id() != signal.proposal.id()) {
                return Err(BadCertificate::Different);
            }
            signers.insert(signal.author);
            proposal.get_or_insert(signal.proposal);
        }
        let proposal = proposal.ok_or(number)?;
        if proposal.network != network {
            return Err(BadCertificate::WrongNetwork);
        }
        if !maintainers.is_quorum(&signers) {
            let signed = maintainers.keys().intersection(&signers).count();
            return Err(BadCertificate::NoQuorum { signed, needed: maintainers.threshold() });
        }
        Ok(proposal)
    }
}
