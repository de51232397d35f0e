//! A generated passphrase, in a form that survives being printed and typed again.

use std::fmt;
use std::str::FromStr;

use zeroize::Zeroizing;

use crate::error::Error;
use crate::random;

const PREFIX: &str = "qr1";
/// Crockford's alphabet, which has no two characters that look alike.
const ALPHABET: &[u8; 32] = b"0123456789abcdefghjkmnpqrstvwxyz";
/// Six groups of five characters make 150 bits.
const GROUPS: usize = 6;
const GROUP_LENGTH: usize = 5;

/// The passphrase that Quorate generates, such as `qr1-7fk2m-…`. It has no `Display`, so that it is
/// never logged by accident.
#[derive(Clone, PartialEq, Eq)]
pub struct RecoveryKey(Zeroizing<String>);

impl RecoveryKey {
    /// Generates a new key.
    #[must_use]
    pub fn generate() -> RecoveryKey {
        let bytes = Zeroizing::new(random::<{ GROUPS * GROUP_LENGTH }>());
        let mut text = Zeroizing::new(PREFIX.to_owned());
        for group in bytes.chunks(GROUP_LENGTH) {
            text.push('-');
            text.extend(group.iter().map(|byte| char::from(ALPHABET[usize::from(byte % 32)])));
        }
        RecoveryKey(text)
    }

    /// Returns the text that the user must keep.
    #[must_use]
    pub fn expose(&self) -> &str {
        &self.0
    }
}

impl FromStr for RecoveryKey {
    type Err = Error;

    /// Accepts capitals, surrounding white space, and the letters that are mistaken for 0 and 1.
    fn from_str(text: &str) -> Result<RecoveryKey, Error> {
        let correct = |character: char| match character.to_ascii_lowercase() {
            'o' => '0',
            'i' | 'l' => '1',
            other => other,
        };
        let text = Zeroizing::new(text.trim().chars().map(correct).collect::<String>());

        let is_group = |group: &str| {
            group.len() == GROUP_LENGTH && group.bytes().all(|byte| ALPHABET.contains(&byte))
        };
        let mut groups = text.split('-');
        if groups.next() == Some(PREFIX) && groups.clone().count() == GROUPS && groups.all(is_group)
        {
            return Ok(RecoveryKey(text));
        }
        Err(Error::Usage(format!(
            "a recovery key is `{PREFIX}-` and {GROUPS} groups of {GROUP_LENGTH} characters"
        )))
    }
}

impl fmt::Debug for RecoveryKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("RecoveryKey")
    }
}
