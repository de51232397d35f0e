//! The names of secrets.

use alloc::format;
use alloc::string::{String, ToString};
use core::fmt;
use core::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::values::{ValidationError, as_text};

/// Maximum length of a secret's name, in bytes.
const MAX_NAME_BYTES: usize = 128;

/// The name of a secret, which is also that of its environment variable.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct SecretName(String);

as_text! { SecretName }

impl SecretName {
    /// Returns the name as a string.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Returns the variable that has the path of the secret's file.
    #[must_use]
    pub fn file_variable(&self) -> String {
        format!("{self}_FILE")
    }
}

impl fmt::Display for SecretName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl FromStr for SecretName {
    type Err = ValidationError;

    fn from_str(text: &str) -> Result<SecretName, ValidationError> {
        let is_word = text.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_');
        let begins_well = text.starts_with(|first: char| !first.is_ascii_digit());
        let is_reserved = text.starts_with("QUORATE_") || text == "NOTIFY_SOCKET";
        if is_word && begins_well && !is_reserved && text.len() <= MAX_NAME_BYTES {
            return Ok(SecretName(text.into()));
        }
        // The text is not quoted, because it may be `NAME=value`.
        Err(ValidationError(
            "a secret's name consists of letters, digits and `_`, as in SMTP_PASSWORD, and does not \
             begin with a digit or `QUORATE_`. Its value is given separately"
                .into(),
        ))
    }
}
