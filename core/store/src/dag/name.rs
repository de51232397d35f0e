//! The names of slots.

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::borrow::Borrow;
use core::cmp::Ordering;
use core::fmt;

/// Maximum length of a name that is stored inline, without an allocation or a pointer to follow
/// during searches. This is the most that fits in the space of a pointer, a length and a tag.
const SHORT_BYTES: usize = 22;

/// The name of a slot: a key, or a key and a member of its set. The encoding preserves key order,
/// as in FoundationDB's tuple layer. A zero byte in the key becomes `00 ff`, and the key ends with
/// `00 01` (the value slot) or with `00 02` followed by the member.
#[derive(Clone, serde::Serialize, serde::Deserialize)]
pub struct SlotName(Name);

#[derive(Clone, serde::Serialize, serde::Deserialize)]
enum Name {
    Short { len: u8, bytes: [u8; SHORT_BYTES] },
    Long(Box<[u8]>),
}

impl SlotName {
    /// Returns the name of the slot for the register or counter at `key`.
    #[must_use]
    pub fn value(key: &[u8]) -> SlotName {
        SlotName::new(key, &[0, 1], &[])
    }

    /// Returns the name of the slot for `member` of the set at `key`.
    #[must_use]
    pub fn member(key: &[u8], member: &[u8]) -> SlotName {
        SlotName::new(key, &[0, 2], member)
    }

    /// Returns the encoded prefix shared by the slot names of all keys that start with `prefix`.
    #[must_use]
    pub fn prefix(prefix: &[u8]) -> Box<[u8]> {
        escape(prefix, &[], &[])
    }

    /// Creates a name from its encoded bytes.
    pub(super) fn encoded(name: &[u8]) -> SlotName {
        if name.len() > SHORT_BYTES {
            return SlotName(Name::Long(name.into()));
        }
        let mut bytes = [0; SHORT_BYTES];
        bytes[..name.len()].copy_from_slice(name);
        SlotName(Name::Short { len: name.len() as u8, bytes })
    }

    /// Returns the encoded name.
    #[must_use]
    pub fn as_bytes(&self) -> &[u8] {
        match &self.0 {
            Name::Short { len, bytes } => &bytes[..usize::from(*len)],
            Name::Long(bytes) => bytes,
        }
    }

    /// Returns the prefix of an encoded name that all slots of the same key share.
    #[must_use]
    pub fn stem(name: &[u8]) -> &[u8] {
        let mut at = 0;
        loop {
            let zero = name[at..].iter().position(|byte| *byte == 0);
            match zero.map(|zero| at + zero) {
                Some(zero) if name.get(zero + 1) == Some(&0xff) => at = zero + 2,
                Some(zero) => return &name[..=zero],
                None => return name,
            }
        }
    }

    /// Decodes a [stem](Self::stem) into the buffer `key`.
    pub(crate) fn key(stem: &[u8], key: &mut Vec<u8>) {
        key.clear();
        let mut rest = stem.strip_suffix(&[0]).unwrap_or(stem);
        // Skip the escape byte after each zero.
        while let Some(zero) = rest.iter().position(|byte| *byte == 0) {
            key.extend_from_slice(&rest[..=zero]);
            rest = rest.get(zero + 2..).unwrap_or_default();
        }
        key.extend_from_slice(rest);
    }

    /// Decodes a name into its key and, for a set member's slot, the member.
    #[must_use]
    pub fn parts(name: &[u8]) -> (Vec<u8>, Option<&[u8]>) {
        let plain = name.iter().position(|byte| *byte == 0).unwrap_or(name.len());
        let (begin, mut rest) = name.split_at(plain);
        let mut key = begin.to_vec();
        loop {
            match rest {
                [0, 0xff, tail @ ..] => {
                    key.push(0);
                    rest = tail;
                }
                [0, 2, member @ ..] => return (key, Some(member)),
                [0, ..] | [] => return (key, None),
                [byte, tail @ ..] => {
                    key.push(*byte);
                    rest = tail;
                }
            }
        }
    }

    fn new(key: &[u8], end: &[u8], member: &[u8]) -> SlotName {
        let len = key.len() + end.len() + member.len();
        if len > SHORT_BYTES || key.contains(&0) {
            return SlotName(Name::Long(escape(key, end, member)));
        }
        let mut bytes = [0; SHORT_BYTES];
        bytes[..key.len()].copy_from_slice(key);
        bytes[key.len()..][..end.len()].copy_from_slice(end);
        bytes[key.len() + end.len()..len].copy_from_slice(member);
        SlotName(Name::Short { len: len as u8, bytes })
    }
}

fn escape(key: &[u8], end: &[u8], member: &[u8]) -> Box<[u8]> {
    let zeros = key.iter().filter(|byte| **byte == 0).count();
    let mut name = Vec::with_capacity(key.len() + zeros + end.len() + member.len());
    let mut rest = key;
    while zeros > 0
        && let Some(zero) = rest.iter().position(|byte| *byte == 0)
    {
        name.extend_from_slice(&rest[..=zero]);
        name.push(0xff);
        rest = &rest[zero + 1..];
    }
    name.extend_from_slice(rest);
    name.extend_from_slice(end);
    name.extend_from_slice(member);
    name.into_boxed_slice()
}

// Names compare by their bytes, whether they are stored inline or on the heap.

impl Borrow<[u8]> for SlotName {
    fn borrow(&self) -> &[u8] {
        self.as_bytes()
    }
}

impl PartialEq for SlotName {
    fn eq(&self, other: &SlotName) -> bool {
        self.as_bytes() == other.as_bytes()
    }
}

impl Eq for SlotName {}

impl PartialOrd for SlotName {
    fn partial_cmp(&self, other: &SlotName) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for SlotName {
    fn cmp(&self, other: &SlotName) -> Ordering {
        self.as_bytes().cmp(other.as_bytes())
    }
}

impl core::hash::Hash for SlotName {
    fn hash<H: core::hash::Hasher>(&self, state: &mut H) {
        self.as_bytes().hash(state);
    }
}

impl fmt::Debug for SlotName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "SlotName({})", self.as_bytes().escape_ascii())
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Generates bytes with and without zeros to escape, both shorter and longer than the inline
    /// limit.
    fn part() -> impl Strategy<Value = Vec<u8>> {
        proptest::collection::vec(0u8..4, 0..2 * SHORT_BYTES)
    }

    #[test]
    #[cfg(target_pointer_width = "64")]
    fn a_name_is_three_words() {
        assert_eq!(size_of::<SlotName>(), 24);
    }

    proptest! {
        #[test]
        fn a_name_is_read_back(key in part(), member in proptest::option::of(part())) {
            let name = match &member {
                Some(member) => SlotName::member(&key, member),
                None => SlotName::value(&key),
            };
            let stem = [&SlotName::prefix(&key)[..], &[0]].concat();
            prop_assert_eq!(SlotName::stem(name.as_bytes()), &stem[..]);
            let mut found = alloc::vec![7];
            SlotName::key(&stem, &mut found);
            prop_assert_eq!(&found, &key);
            prop_assert_eq!(SlotName::parts(name.as_bytes()), (key, member.as_deref()));
        }

        #[test]
        fn names_keep_the_order_of_keys(a in part(), b in part()) {
            let names = (SlotName::value(&a), SlotName::value(&b));
            prop_assert_eq!(names.0.cmp(&names.1), a.cmp(&b));
            if b.starts_with(&a) {
                prop_assert!(SlotName::value(&b).as_bytes().starts_with(&SlotName::prefix(&a)));
            }
        }

        #[test]
        fn short_and_long_names_are_encoded_alike(key in part(), member in part()) {
            let name = SlotName::member(&key, &member);
            prop_assert_eq!(name.as_bytes(), &escape(&key, &[0, 2], &member)[..]);
        }
    }
}
