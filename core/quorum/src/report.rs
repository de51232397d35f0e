//! Reports: the result of an action on a node, signed with that node's own key.
//!
//! The signature covers the report itself, not its envelope. On a Nostr relay, a report travels as
//! an event of kind 3333 with the tags that relays require and an additional one, `node_sig`. The
//! Nostr key that signed the envelope is irrelevant, since any key can publish there. A store entry
//! contains the same report.
//!
//! **Attached votes.** A Nostr relay retains one vote per maintainer, and a newer vote replaces it
//! even if it is for another network. A node that was down would then never receive the older vote,
//! which still counts in this network. A report for Nostr relays therefore carries the votes on
//! which its node acted ([`Publication`]), each in its own tag and exactly as signed.

use alloc::borrow::ToOwned;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use quorate_machine::NodeId;
use quorate_store::identity::{Claim, Identity, Signature};
use serde::{Deserialize, Serialize};

use super::nostr::{Draft, Event, MAX_EVENT_BYTES, PublicKey};
use super::signal::{self, Action, Proposal, ProposalId, Version};
use super::{Refusal, hex};

/// The Nostr event kind of a report.
pub const KIND: u32 = 3_333;
/// Maximum length of the error text in a report, in bytes.
pub const MAX_ERROR_BYTES: usize = 256;
/// The name of a tag that contains an attached vote.
pub(super) const SIGNAL_TAG: &str = "signal";
/// The bytes of an event that are reserved for the report itself, excluding attached votes.
const OWN_BYTES: usize = 4 * 1024;

/// The reported result of an action.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Status {
    /// The action succeeded.
    Success,
    /// The action failed or did not run, for this reason.
    Failure(String),
}

/// The result of an action on one node.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Report {
    /// The proposal's ID.
    pub proposal: ProposalId,
    /// The proposal's network.
    pub network: String,
    /// The proposal's action.
    pub action: Action,
    /// The proposal's version.
    pub version: Version,
    /// The reporting node.
    pub node: NodeId,
    /// The result of the action.
    pub status: Status,
    /// When the action ended, in seconds since 1970 by the node's clock.
    pub at: u64,
}

/// A report with its node's signature.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct SignedReport {
    /// The signed report.
    pub report: Report,
    /// The reporting node's signature.
    pub signature: Signature,
}

/// A report with the additional data that transports need to publish it.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Publication {
    /// The signed report.
    pub signed: SignedReport,
    /// A maintainer on whose vote the node acted. Nostr relays require one to be named.
    pub author: PublicKey,
    /// The attached votes, for nodes that have missed one.
    pub signals: Vec<Event>,
}

impl Publication {
    /// Returns the Nostr event that carries the report, dated `created_at` seconds since 1970. Any
    /// key can sign it. If the votes do not all fit in the event, none is attached.
    #[must_use]
    pub fn draft(&self, created_at: u64) -> Draft {
        let mut draft = self.signed.draft(&self.author);
        draft.created_at = created_at;
        let signals: Vec<String> = self.signals.iter().map(Event::to_json).collect();
        // Inside a tag's value, a quote or a backslash is escaped and takes two bytes.
        let escaped = |text: &String| text.len() + text.matches(['"', '\\']).count() + 16;
        if signals.iter().map(escaped).sum::<usize>() <= MAX_EVENT_BYTES - OWN_BYTES {
            draft
                .tags
                .extend(signals.into_iter().map(|text| [SIGNAL_TAG.to_owned(), text].to_vec()));
        }
        draft
    }
}

impl Report {
    /// Creates the report of `node` on `proposal`. An error text that is too long is truncated.
    #[must_use]
    pub fn new(proposal: &Proposal, node: NodeId, status: Status, at: u64) -> Report {
        let status = match status {
            Status::Failure(error) => Status::Failure(shortened(error)),
            Status::Success => Status::Success,
        };
        Report {
            proposal: proposal.id(),
            network: proposal.network.clone(),
            action: proposal.action,
            version: proposal.version.clone(),
            node,
            status,
            at,
        }
    }

    /// Signs the report with the identity of the reporting node.
    #[must_use]
    pub fn sign(self, identity: &Identity) -> SignedReport {
        let signature = identity.sign(&self.signed_bytes());
        SignedReport { report: self, signature }
    }

    pub(super) fn signed_bytes(&self) -> Vec<u8> {
        let mut bytes = b"quorate 2026 rollout report\0".to_vec();
        postcard::to_extend(self, &mut bytes).expect("serializing to a Vec cannot fail");
        bytes
    }
}

impl SignedReport {
    /// Parses a report from an event of kind 3333, without verifying any signature.
    ///
    /// # Errors
    /// Returns the reason if the event is not a valid report.
    pub fn parse(event: &Event) -> Result<SignedReport, Refusal> {
        if event.kind != KIND {
            return Err(Refusal::UnknownKind);
        }
        if event.content.is_empty() {
            return Err(Refusal::EmptyContent);
        }
        let mut address = event.tag("a")?.split(':');
        let kind_and_author = (address.next(), address.next().and_then(PublicKey::from_hex));
        let (Some("33321"), Some(_), Some(signal::ADDRESS), None) =
            (kind_and_author.0, kind_and_author.1, address.next(), address.next())
        else {
            return Err(Refusal::BadAddress);
        };
        let status = match event.tag("status")? {
            "success" => Status::Success,
            "failure" => Status::Failure(error(event.tag("error")?)?.to_owned()),
            _ => return Err(Refusal::BadStatus),
        };
        let node = NodeId(hex::decode(event.tag("node_id")?).ok_or(Refusal::BadAddress)?);
        let signature: [u8; 64] = hex::decode(event.tag("node_sig")?).ok_or(Refusal::BadAddress)?;
        let proposal = ProposalId::from_hex(event.tag("proposal")?).ok_or(Refusal::BadHash)?;
        let report = Report {
            proposal,
            network: signal::name(event.tag("network")?)?.to_owned(),
            action: Action::parse(event.tag("action")?)?,
            version: Version::parse(event.tag("version")?)?,
            node,
            status,
            at: signal::time(event.tag("action_at")?)?,
        };
        Ok(SignedReport { report, signature: Signature::from_bytes(&signature) })
    }

    /// Returns the event that carries the report over Nostr relays. Any key can sign it. `author`
    /// is a maintainer on whose vote the node acted.
    #[must_use]
    pub fn draft(&self, author: &PublicKey) -> Draft {
        let Report { proposal, network, action, version, node, status, at } = &self.report;
        let mut tags = Vec::new();
        let mut tag = |name: &str, value: String| tags.push([name.to_owned(), value].to_vec());
        tag("a", alloc::format!("{}:{author}:{}", signal::KIND, signal::ADDRESS));
        tag("p", author.to_string());
        tag("version", version.to_string());
        tag("network", network.clone());
        tag("action", action.as_str().to_owned());
        let label = match status {
            Status::Success => "success",
            Status::Failure(error) => {
                tag("error", error.clone());
                "failure"
            }
        };
        tag("status", label.to_owned());
        tag("node_id", node.to_string());
        tag("action_at", at.to_string());
        tag("proposal", proposal.to_string());
        tag("node_sig", data_encoding::HEXLOWER.encode(&self.signature.to_bytes()));
        let content = alloc::format!("{} of {network} to {version}: {label}", action.as_str());
        Draft { created_at: *at, kind: KIND, tags, content }
    }

    /// Returns whether every report was signed by the node that it names.
    pub(super) fn signed(all: &[&SignedReport], verify: quorate_store::identity::Verify) -> bool {
        let bytes: Vec<Vec<u8>> = all.iter().map(|signed| signed.report.signed_bytes()).collect();
        let claims: Vec<Claim<'_>> = (all.iter().zip(&bytes))
            .map(|(signed, message)| Claim {
                author: &signed.report.node,
                message,
                signature: signed.signature,
            })
            .collect();
        verify(&claims)
    }
}

/// Checks the length of a failure's error text.
fn error(text: &str) -> Result<&str, Refusal> {
    if text.len() <= MAX_ERROR_BYTES { Ok(text) } else { Err(Refusal::LongValue) }
}

/// Makes an error text valid as a tag value: not empty, and not too long.
fn shortened(mut text: String) -> String {
    if text.is_empty() {
        return "no reason was given".to_owned();
    }
    let end = (0..=MAX_ERROR_BYTES.min(text.len())).rev().find(|at| text.is_char_boundary(*at));
    text.truncate(end.unwrap_or(0));
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::nostr::SecretKey;
    use crate::signal::Artifact;
    use quorate_store::identity::verify;

    fn failure() -> SignedReport {
        let proposal = Proposal {
            action: Action::Upgrade,
            network: "hqz".into(),
            version: Version::parse("1.0.0").unwrap(),
            artifact: Artifact([1; 32]),
            genesis: None,
            rollback_of: None,
        };
        let identity = Identity::from_seed([9; 32]);
        let status = Status::Failure("é".repeat(MAX_ERROR_BYTES));
        Report::new(&proposal, identity.id(), status, 1_700_000_000).sign(&identity)
    }

    fn carried(change: impl Fn(&mut Draft)) -> Event {
        let key = SecretKey::from_bytes(&[3; 32]).unwrap();
        let mut draft = failure().draft(&key.public());
        change(&mut draft);
        key.sign(draft)
    }

    #[test]
    fn a_report_is_read_as_it_was_written() {
        let read = SignedReport::parse(&carried(|_| {})).unwrap();
        assert_eq!(read, failure());
        assert!(SignedReport::signed(&[&read], verify));
        let forged = SignedReport { report: Report { at: 0, ..read.report }, ..read };
        assert!(!SignedReport::signed(&[&forged], verify));
    }

    #[test]
    fn votes_are_attached_if_they_fit() {
        let key = SecretKey::from_bytes(&[3; 32]).unwrap();
        let draft = Draft {
            created_at: 1,
            kind: signal::KIND,
            tags: Vec::new(),
            content: "\"".repeat(700),
        };
        let signal = key.sign(draft);
        for (count, expected) in [(0, 0), (3, 3), (4, 0)] {
            let signals = alloc::vec![signal.clone(); count];
            let publication = Publication { signed: failure(), author: key.public(), signals };
            let event = key.sign(publication.draft(1_700_000_009));
            assert_eq!(SignedReport::parse(&event), Ok(failure()));
            assert_eq!(Event::from_json(event.to_json().as_bytes()), Ok(event.clone()));
            let along: Vec<&str> = event.values(SIGNAL_TAG).collect();
            assert_eq!(along.len(), expected);
            assert!(
                along.iter().all(|text| Event::from_json(text.as_bytes()) == Ok(signal.clone()))
            );
        }
    }

    #[test]
    fn bad_input_is_refused_for_its_reason() {
        let refused = |change: &dyn Fn(&mut Draft)| SignedReport::parse(&carried(change));
        for (name, value, why) in [
            ("a", "33321:00:hyperqube", Refusal::BadAddress),
            ("a", "1:2", Refusal::BadAddress),
            ("status", "done", Refusal::BadStatus),
            ("node_id", "hyperqube-node-xyz789", Refusal::BadAddress),
            ("node_sig", "00", Refusal::BadAddress),
            ("proposal", "00", Refusal::BadHash),
            ("action_at", "-1", Refusal::BadTime),
            ("action", "dance", Refusal::UnknownAction),
            ("error", "", Refusal::EmptyTag),
        ] {
            let set = |draft: &mut Draft| {
                let tag = draft.tags.iter_mut().find(|tag| tag[0] == name);
                tag.expect("the tag exists")[1] = value.into();
            };
            assert_eq!(refused(&set), Err(why), "{name} = {value}");
        }
        let names =
            ["a", "version", "network", "action", "status", "error", "node_id", "action_at"];
        for name in names {
            let drop = |draft: &mut Draft| draft.tags.retain(|tag| tag[0] != name);
            assert_eq!(refused(&drop), Err(Refusal::MissingTag), "{name}");
        }
        assert_eq!(refused(&|draft| draft.kind = 1), Err(Refusal::UnknownKind));
    }
}
