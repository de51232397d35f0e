//! Nostr events (NIP-01): the only signed format for maintainers' statements, on every transport.
//!
//! An event's ID is the SHA-256 of a fixed serialization, and its signature is a BIP-340 signature
//! of that ID. A vote is therefore the same bytes whether it comes from a Nostr relay, a store or a
//! certificate file, and it passes the same check here and in every Nostr program.

use alloc::string::String;
use alloc::vec::Vec;

use k256::schnorr::{SigningKey, VerifyingKey};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use super::Refusal;
use super::hex::hex_type;

/// Maximum size of an event's JSON, in bytes. Larger input is rejected without parsing.
pub const MAX_EVENT_BYTES: usize = 16 * 1024;

hex_type! {
    /// A signer's public key: the x coordinate of a secp256k1 point, as in BIP-340.
    PublicKey, 32
}
hex_type! {
    /// An event's ID: the SHA-256 of its serialization.
    EventId, 32
}
hex_type! {
    /// A BIP-340 signature.
    Signature, 64
}

/// An unsigned Nostr event.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Draft {
    /// The creation time according to the author, in seconds since 1970.
    pub created_at: u64,
    /// The event kind, such as [`super::signal::KIND`].
    pub kind: u32,
    /// The tags, each a name followed by values.
    pub tags: Vec<Vec<String>>,
    /// The human-readable content.
    pub content: String,
}

/// A Nostr event. Its fields are unverified until [`check`](Event::check) has passed.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[cfg_attr(feature = "schema", schemars(rename = "NostrEvent"))]
pub struct Event {
    /// The hash of all other fields except the signature.
    #[cfg_attr(feature = "schema", schemars(with = "String"))]
    pub id: EventId,
    /// The author's public key.
    #[cfg_attr(feature = "schema", schemars(with = "String"))]
    pub pubkey: PublicKey,
    /// The creation time according to the author, in seconds since 1970.
    pub created_at: u64,
    /// The event kind.
    pub kind: u32,
    /// The tags, each a name followed by values.
    pub tags: Vec<Vec<String>>,
    /// The human-readable content.
    pub content: String,
    /// The author's signature of the ID.
    #[cfg_attr(feature = "schema", schemars(with = "String"))]
    pub sig: Signature,
}

/// A function that verifies event signatures: [`verify`], or a memoized version of it.
pub type Verify = fn(&PublicKey, &EventId, &Signature) -> bool;

/// Returns whether `signature` is a valid BIP-340 signature of `id` by `key`.
#[must_use]
pub fn verify(key: &PublicKey, id: &EventId, signature: &Signature) -> bool {
    let Ok(key) = VerifyingKey::from_bytes(&key.0.into()) else { return false };
    let Ok(signature) = k256::schnorr::Signature::try_from(&signature.0[..]) else { return false };
    key.verify_raw(&id.0, &signature).is_ok()
}

impl Event {
    /// Parses an event from untrusted JSON, without verifying its signature.
    ///
    /// # Errors
    /// The input is too long, is not UTF-8, or is not an event.
    pub fn from_json(text: &[u8]) -> Result<Event, Refusal> {
        if text.len() > MAX_EVENT_BYTES {
            return Err(Refusal::Giant);
        }
        let text = core::str::from_utf8(text).map_err(|_| Refusal::NotUtf8)?;
        let event: Event = serde_json::from_str(text).map_err(|_| Refusal::Malformed)?;
        // NIP-01 requires every tag to have a name. Relays that accept unnamed tags index them
        // inconsistently.
        let named = |tag: &Vec<String>| tag.first().is_some_and(|name| !name.is_empty());
        if event.tags.iter().all(named) { Ok(event) } else { Err(Refusal::EmptyTag) }
    }

    /// Returns the event's JSON, as Nostr relays accept it.
    #[must_use]
    pub fn to_json(&self) -> String {
        serde_json::to_string(self).expect("strings and numbers always serialize")
    }

    /// Verifies that the ID is the event's hash and that the signature is its author's.
    ///
    /// # Errors
    /// Returns which of the two checks failed.
    pub fn check(&self, verify: Verify) -> Result<(), Refusal> {
        if self.id != self.hash() {
            return Err(Refusal::WrongId);
        }
        if !verify(&self.pubkey, &self.id, &self.sig) {
            bug!(forged_signals_count => return Ok(()));
            return Err(Refusal::BadSignature);
        }
        Ok(())
    }

    /// Computes the ID that this event must have.
    #[must_use]
    pub fn hash(&self) -> EventId {
        hash(&self.pubkey, self.created_at, self.kind, &self.tags, &self.content)
    }

    /// Returns the values of all tags with this name.
    pub(super) fn values(&self, name: &str) -> impl Iterator<Item = &str> {
        let all = self.tags.iter().filter(move |tag| tag[0] == name);
        all.filter_map(|tag| Some(tag.get(1)?.as_str()))
    }

    /// Returns the value of the tag `name`.
    ///
    /// # Errors
    /// The tag is missing, empty or repeated. Repeats are rejected because programs disagree on
    /// which one counts.
    pub(super) fn tag(&self, name: &str) -> Result<&str, Refusal> {
        self.optional_tag(name)?.ok_or(Refusal::MissingTag)
    }

    /// Like [`tag`](Self::tag), but returns `None` if the tag is missing.
    pub(super) fn optional_tag(&self, name: &str) -> Result<Option<&str>, Refusal> {
        let mut all = self.tags.iter().filter(|tag| tag[0] == name);
        let Some(tag) = all.next() else { return Ok(None) };
        if all.next().is_some() {
            return Err(Refusal::RepeatedTag);
        }
        match tag.get(1) {
            Some(value) if !value.is_empty() => Ok(Some(value)),
            _ => Err(Refusal::EmptyTag),
        }
    }
}

/// Computes an event ID according to NIP-01: "the sha256 of the serialized event data. The
/// serialization is done over the UTF-8 JSON-serialized string": `[0, pubkey, created_at, kind,
/// tags, content]`. For control characters without a short escape, the specification differs from
/// nearly all implementations, and this function follows the implementations.
fn hash(
    key: &PublicKey,
    created_at: u64,
    kind: u32,
    tags: &[Vec<String>],
    content: &str,
) -> EventId {
    let text = serde_json::to_vec(&(0, key, created_at, kind, tags, content));
    let text = text.expect("strings and numbers always serialize");
    EventId(Sha256::digest(text).into())
}

/// A maintainer's secret key.
#[derive(Clone)]
pub struct SecretKey {
    key: SigningKey,
    /// Whether `key` is the negation of the original scalar. BIP-340 signs with the negation for
    /// half of all keys.
    negated: bool,
}

impl SecretKey {
    /// Creates a key from its 32 bytes. Returns `None` for the few values that are not valid keys.
    ///
    /// ```
    /// # mod quorate_core { pub use quorate_quorum as quorum; }
    /// use quorate_core::quorum::nostr::{Draft, SecretKey, verify};
    ///
    /// let key = SecretKey::from_bytes(&[1; 32]).unwrap();
    /// let draft = Draft { created_at: 0, kind: 1, tags: vec![], content: "hello".into() };
    /// let event = key.sign(draft);
    /// assert_eq!(event.check(verify), Ok(()));
    /// ```
    #[must_use]
    pub fn from_bytes(bytes: &[u8; 32]) -> Option<SecretKey> {
        let key = SigningKey::from_bytes(bytes.into()).ok()?;
        let negated = key.to_bytes()[..] != bytes[..];
        Some(SecretKey { key, negated })
    }

    /// Returns the 32 bytes from which the key was created. They must be stored secretly.
    #[must_use]
    pub fn to_bytes(&self) -> [u8; 32] {
        let key = *self.key.as_nonzero_scalar();
        let given = if self.negated { -key } else { key };
        given.to_bytes().into()
    }

    /// Returns the public key.
    #[must_use]
    pub fn public(&self) -> PublicKey {
        PublicKey(self.key.verifying_key().to_bytes().into())
    }

    /// Signs a draft. Deterministic: BIP-340's auxiliary randomness is zero.
    #[must_use]
    pub fn sign(&self, draft: Draft) -> Event {
        let Draft { created_at, kind, tags, content } = draft;
        let pubkey = self.public();
        let id = hash(&pubkey, created_at, kind, &tags, &content);
        let sig =
            self.key.sign_raw(&id.0, &[0; 32]).expect("signing a 32-byte message cannot fail");
        let sig = Signature(sig.to_bytes());
        Event { id, pubkey, created_at, kind, tags, content, sig }
    }
}

impl core::fmt::Debug for SecretKey {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        f.debug_tuple("SecretKey").field(&self.public()).finish()
    }
}

#[cfg(test)]
mod tests {
    use alloc::string::ToString;
    use alloc::vec;

    use super::*;

    /// Checks BIP-340's test vectors 0 and 1, and vector 5, whose key is not on the curve.
    #[test]
    fn signatures_are_those_of_bip_340() {
        let key =
            PublicKey::from_hex("DFF1D77F2A671C5F36183726DB2341BE58FEAE1DA2DECED843240F7B502BA659");
        let id =
            EventId::from_hex("243F6A8885A308D313198A2E03707344A4093822299F31D0082EFA98EC4E6C89");
        let signature = Signature::from_hex(concat!(
            "6896BD60EEAE296DB48A229FF71DFE071BDE413E6D43F917DC8DCF8C78DE3341",
            "8906D11AC976ABCCB20B091292BFF4EA897EFCB639EA871CFA95F6DE339E4B0A"
        ));
        let (key, id, signature) = (key.unwrap(), id.unwrap(), signature.unwrap());
        assert!(verify(&key, &id, &signature));
        assert!(!verify(&key, &EventId([0; 32]), &signature));
        let nowhere =
            PublicKey::from_hex("EEFDEA4CDB677750A420FEE807EACF21EB9898AE79B9768766E4FAA04A2D4A34");
        assert!(!verify(&nowhere.unwrap(), &id, &signature));
        let mut three = [0; 32];
        three[31] = 3;
        let three = SecretKey::from_bytes(&three).unwrap();
        let f9 = "f9308a019258c31049344f85f89d5229b531c845836f99b08601f113bce036f9";
        assert_eq!(three.public(), PublicKey::from_hex(f9).unwrap());
        // About half of these keys are negated for signing.
        for n in 1..=20 {
            assert_eq!(SecretKey::from_bytes(&[n; 32]).unwrap().to_bytes(), [n; 32]);
        }
    }

    /// The event was made by another program: it is the example in the documentation of `nak`.
    #[test]
    fn an_event_of_another_program_passes() {
        let text = concat!(
            r#"{"id":"53443506e7d09e55b922a2369b80f926007a8a8a8ea5f09df1db59fe1993335e","#,
            r#""pubkey":"79be667ef9dcbbac55a06295ce870b07029bfcdb2dce28d959f2815b16f81798","#,
            r#""created_at":1698632644,"kind":1,"tags":[],"#,
            r#""content":"hello from the nostr army knife","#,
            r#""sig":"4bdb609c975b2b61338c2ff4c7ce91d4afe74bea4ed1601a62e1fd125bd4c0ae"#,
            r#"6e0166cca96e5cfb7e0f50583eb6a0dd0b66072566299b6007742db56278010c"}"#
        );
        let event = Event::from_json(text.as_bytes()).unwrap();
        assert_eq!(event.check(verify), Ok(()));
        assert_eq!(Event::from_json(event.to_json().as_bytes()), Ok(event.clone()));
        let longer = Event { content: event.content.clone() + " ", ..event };
        assert_eq!(longer.check(verify), Err(Refusal::WrongId));
    }

    #[test]
    fn malformed_events_are_refused_with_a_reason() {
        let refused = |text: &[u8]| Event::from_json(text).unwrap_err();
        assert_eq!(refused(&[b' '; MAX_EVENT_BYTES + 1]), Refusal::Giant);
        assert_eq!(refused(b"{\"content\":\"\xff\"}"), Refusal::NotUtf8);
        assert_eq!(refused(b"{}"), Refusal::Malformed);
        let draft = Draft { created_at: 0, kind: 1, tags: vec![vec![]], content: "x".into() };
        let event = SecretKey::from_bytes(&[1; 32]).unwrap().sign(draft);
        assert_eq!(refused(event.to_json().as_bytes()), Refusal::EmptyTag);
        let short = event.to_json().replacen(&event.sig.to_string()[..2], "", 1);
        assert_eq!(refused(short.as_bytes()), Refusal::Malformed);
    }
}
