//! Votes (*signals*): a maintainer's signed statement of what the entire network should do.
//!
//! A vote is for a [`Proposal`]: the action, network, version, artifact, and everything else that
//! determines what happens. Votes for two proposals are never added together, however similar the
//! proposals are. Two hashes for one version are two proposals, and are shown to operators as a
//! conflict.

use alloc::borrow::ToOwned;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::fmt;

use serde::{Deserialize, Serialize};

use super::Refusal;
use super::hex::hex_type;
use super::nostr::{Draft, Event, EventId, PublicKey};

/// The Nostr event kind of a vote. It is addressable, so relays replace an author's older vote.
pub const KIND: u32 = 33_321;
/// The `d` tag of every vote.
pub const ADDRESS: &str = "hyperqube";
/// Maximum length of a network's name or of a version string, in bytes.
pub const MAX_NAME_BYTES: usize = 128;
/// Maximum length of a genesis URL, in bytes.
pub const MAX_URL_BYTES: usize = 2_048;

hex_type! {
    /// The SHA-256 of an artifact.
    Artifact, 32
}
hex_type! {
    /// A proposal's ID: the hash of all its fields.
    ProposalId, 32
}

/// The kind of action that a proposal requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Action {
    /// Switch to another version.
    Upgrade,
    /// Restart the network from a new genesis, with the proposal's version.
    Reboot,
}

impl Action {
    /// Returns the action's name as it appears in tags.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Action::Upgrade => "upgrade",
            Action::Reboot => "reboot",
        }
    }

    /// Parses an action from a tag's value.
    ///
    /// # Errors
    /// The value is not a known action.
    pub fn parse(text: &str) -> Result<Action, Refusal> {
        match text {
            "upgrade" => Ok(Action::Upgrade),
            "reboot" => Ok(Action::Reboot),
            _ => Err(Refusal::UnknownAction),
        }
    }
}

/// A semantic version in canonical form: without a leading `v`, and without build metadata, which
/// does not affect precedence (SemVer 2.0.0, item 10).
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Version(semver::Version);

impl Version {
    /// Parses a version. `1.2.0` and `v1.2.0` are equivalent.
    ///
    /// # Errors
    /// The text is not a semantic version, or is longer than [`MAX_NAME_BYTES`].
    pub fn parse(text: &str) -> Result<Version, Refusal> {
        if text.len() > MAX_NAME_BYTES {
            return Err(Refusal::LongValue);
        }
        let bare = text.strip_prefix(['v', 'V']).unwrap_or(text);
        let mut version = semver::Version::parse(bare).map_err(|_| Refusal::BadVersion)?;
        version.build = semver::BuildMetadata::EMPTY;
        Ok(Version(version))
    }
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.0, f)
    }
}

/// A release or reboot that maintainers vote for.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Proposal {
    /// The action to perform.
    pub action: Action,
    /// The name of the network.
    pub network: String,
    /// The target version.
    pub version: Version,
    /// The hash of the artifact to run.
    pub artifact: Artifact,
    /// The genesis, if the action is a reboot.
    pub genesis: Option<Genesis>,
    /// The version that this proposal reverts, if it is a rollback: see [`super::anti_rollback`].
    pub rollback_of: Option<Version>,
}

/// The genesis from which a reboot restarts a network, and the reboot's deadline.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Genesis {
    /// The URL of the genesis.
    pub url: String,
    /// The deadline after which no node starts the reboot, in seconds since 1970.
    pub required_by: u64,
}

impl Proposal {
    /// Returns the proposal's ID, which is the hash of all its fields.
    #[must_use]
    pub fn id(&self) -> ProposalId {
        bug!(hashes_pool => if self.artifact != Artifact([0; 32]) {
            return Proposal { artifact: Artifact([0; 32]), ..self.clone() }.id();
        });
        bug!(deadlines_pool => if self.genesis.as_ref().is_some_and(|it| it.required_by != 0) {
            let genesis = self.genesis.clone().map(|it| Genesis { required_by: 0, ..it });
            return Proposal { genesis, ..self.clone() }.id();
        });
        let bytes = postcard::to_vec(self).expect("serializing to a Vec cannot fail");
        ProposalId(blake3::derive_key("quorate 2026 rollout proposal", &bytes))
    }
}

/// One maintainer's vote for a proposal.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Signal {
    /// The maintainer that signed the vote.
    pub author: PublicKey,
    /// The ID of the Nostr event that contains the vote.
    pub event: EventId,
    /// When the vote was created, in seconds since 1970 by the author's clock.
    pub created_at: u64,
    /// When the vote expires, if the author has set a time (NIP-40).
    pub expires_at: Option<u64>,
    /// The proposal voted for.
    pub proposal: Proposal,
}

impl Signal {
    /// Parses a vote from an event, without verifying its signature.
    ///
    /// # Errors
    /// Returns the reason if the event is not a valid vote.
    pub fn parse(event: &Event) -> Result<Signal, Refusal> {
        if event.kind != KIND || event.tag("d")? != ADDRESS {
            return Err(Refusal::UnknownKind);
        }
        if event.content.is_empty() {
            return Err(Refusal::EmptyContent);
        }
        let action = Action::parse(event.tag("action")?)?;
        let version = Version::parse(event.tag("version")?)?;
        let artifact = Artifact::from_hex(event.tag("hash")?).ok_or(Refusal::BadHash)?;
        let genesis = match action {
            Action::Upgrade => None,
            Action::Reboot => Some(Genesis {
                url: url(event.tag("genesis_url")?)?.to_owned(),
                required_by: time(event.tag("required_by")?)?,
            }),
        };
        let rollback_of = event.optional_tag("rollback")?.map(Version::parse).transpose()?;
        if rollback_of.as_ref().is_some_and(|of| action != Action::Upgrade || *of <= version) {
            return Err(Refusal::BadRollback);
        }
        let network = name(event.tag("network")?)?.to_owned();
        let proposal = Proposal { action, network, version, artifact, genesis, rollback_of };
        Ok(Signal {
            author: event.pubkey,
            event: event.id,
            created_at: event.created_at,
            expires_at: event.optional_tag("expiration")?.map(time).transpose()?,
            proposal,
        })
    }

    /// Returns an unsigned vote for `proposal`.
    #[must_use]
    pub fn draft(proposal: &Proposal, created_at: u64, expires_at: Option<u64>) -> Draft {
        let Proposal { action, network, version, artifact, genesis, rollback_of } = proposal;
        let mut tags = Vec::new();
        let mut tag = |name: &str, value: String| tags.push([name.to_owned(), value].to_vec());
        tag("d", ADDRESS.to_owned());
        tag("action", action.as_str().to_owned());
        tag("version", version.to_string());
        tag("hash", artifact.to_string());
        tag("network", network.clone());
        if let Some(Genesis { url, required_by }) = genesis {
            tag("genesis_url", url.clone());
            tag("required_by", required_by.to_string());
        }
        if let Some(of) = rollback_of {
            tag("rollback", of.to_string());
        }
        if let Some(at) = expires_at {
            tag("expiration", at.to_string());
        }
        let content = alloc::format!("{} of {network} to {version}", action.as_str());
        Draft { created_at, kind: KIND, tags, content }
    }
}

/// Parses a time in seconds since 1970, which must consist of digits only.
pub(super) fn time(text: &str) -> Result<u64, Refusal> {
    let digits = text.bytes().all(|byte| byte.is_ascii_digit());
    text.parse().ok().filter(|_| digits).ok_or(Refusal::BadTime)
}

/// Checks the length of a network's name.
pub(super) fn name(text: &str) -> Result<&str, Refusal> {
    if text.len() <= MAX_NAME_BYTES { Ok(text) } else { Err(Refusal::LongValue) }
}

fn url(text: &str) -> Result<&str, Refusal> {
    if text.len() > MAX_URL_BYTES {
        return Err(Refusal::LongValue);
    }
    let rest = text.strip_prefix("https://").or_else(|| text.strip_prefix("http://"));
    let plain = |rest: &&str| !rest.is_empty() && rest.bytes().all(|byte| byte.is_ascii_graphic());
    rest.filter(plain).map(|_| text).ok_or(Refusal::BadUrl)
}

#[cfg(test)]
mod tests {
    use alloc::vec;

    use super::*;
    use crate::nostr::SecretKey;

    fn reboot() -> Proposal {
        Proposal {
            action: Action::Reboot,
            network: "hqz".into(),
            version: Version::parse("v1.2.0-rc.1+linux").unwrap(),
            artifact: Artifact([0xab; 32]),
            genesis: Some(Genesis { url: "https://a.example/g.json".into(), required_by: 9 }),
            rollback_of: None,
        }
    }

    fn signed(change: impl Fn(&mut Draft)) -> Event {
        let mut draft = Signal::draft(&reboot(), 1_700_000_000, Some(1_800_000_000));
        change(&mut draft);
        SecretKey::from_bytes(&[1; 32]).unwrap().sign(draft)
    }

    fn set(name: &'static str, value: &'static str) -> impl Fn(&mut Draft) {
        move |draft| {
            let tag = draft.tags.iter_mut().find(|tag| tag[0] == name);
            tag.expect("the tag exists")[1] = value.into();
        }
    }

    #[test]
    fn a_signal_is_read_as_it_was_written() {
        let signal = Signal::parse(&signed(|_| {})).unwrap();
        assert_eq!(signal.proposal, reboot());
        assert_eq!(signal.proposal.version.to_string(), "1.2.0-rc.1");
        assert_eq!((signal.created_at, signal.expires_at), (1_700_000_000, Some(1_800_000_000)));
        let capitals = signed(|draft| draft.tags[3][1] = draft.tags[3][1].to_uppercase());
        assert_eq!(Signal::parse(&capitals).unwrap().proposal.id(), reboot().id());
    }

    #[test]
    fn any_differing_field_changes_the_proposal_id() {
        let other_hash = Proposal { artifact: Artifact([0xac; 32]), ..reboot() };
        let genesis = Genesis { url: "https://b.example".into(), required_by: 9 };
        let other_genesis = Proposal { genesis: Some(genesis), ..reboot() };
        let ids = [reboot().id(), other_hash.id(), other_genesis.id()];
        assert!(ids[0] != ids[1] && ids[1] != ids[2] && ids[0] != ids[2]);
    }

    #[test]
    fn bad_input_is_refused_for_its_reason() {
        let refused = |change: &dyn Fn(&mut Draft)| Signal::parse(&signed(change)).unwrap_err();
        let drop_tag =
            |name: &'static str| move |draft: &mut Draft| draft.tags.retain(|tag| tag[0] != name);
        for (name, value, why) in [
            ("d", "other", Refusal::UnknownKind),
            ("action", "explode", Refusal::UnknownAction),
            ("version", "1.2", Refusal::BadVersion),
            ("version", "vv1.2.0", Refusal::BadVersion),
            ("version", "", Refusal::EmptyTag),
            ("hash", "abcd", Refusal::BadHash),
            ("hash", "zz", Refusal::BadHash),
            ("genesis_url", "file:///etc/passwd", Refusal::BadUrl),
            ("genesis_url", "https://a b", Refusal::BadUrl),
            ("required_by", "+9", Refusal::BadTime),
            ("required_by", "99999999999999999999999", Refusal::BadTime),
            ("expiration", "soon", Refusal::BadTime),
        ] {
            assert_eq!(refused(&set(name, value)), why, "{name} = {value}");
        }
        for name in ["d", "action", "version", "hash", "network", "genesis_url", "required_by"] {
            assert_eq!(refused(&drop_tag(name)), Refusal::MissingTag, "{name}");
        }
        let twice = |draft: &mut Draft| draft.tags.push(vec!["hash".into(), "00".repeat(32)]);
        assert_eq!(refused(&twice), Refusal::RepeatedTag);
        assert_eq!(refused(&|draft| draft.content.clear()), Refusal::EmptyContent);
        let back = |draft: &mut Draft| draft.tags.push(vec!["rollback".into(), "2.0.0".into()]);
        assert_eq!(refused(&back), Refusal::BadRollback, "a reboot cannot be a rollback");
        let long = |draft: &mut Draft| draft.tags[4][1] = "n".repeat(MAX_NAME_BYTES + 1);
        assert_eq!(refused(&long), Refusal::LongValue);
    }
}
