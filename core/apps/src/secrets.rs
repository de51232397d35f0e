//! The settings `secrets` and `secret_files`. A definition has only the names; the package
//! `quorate-secrets` encrypts the values.

use alloc::format;
use alloc::string::{String, ToString};
use core::fmt;
use core::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::definition::{Definition, MAX_LISTED};
use crate::record::View;
use crate::update::Trial;
use crate::words::{Name, Wrong, as_text};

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
    type Err = Wrong;

    fn from_str(text: &str) -> Result<SecretName, Wrong> {
        let is_word = text.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_');
        let begins_well = text.starts_with(|first: char| !first.is_ascii_digit());
        let is_reserved = text.starts_with("QUORATE_") || text == "NOTIFY_SOCKET";
        if is_word && begins_well && !is_reserved && text.len() <= MAX_NAME_BYTES {
            return Ok(SecretName(text.into()));
        }
        // The text is not quoted, because it may be `NAME=value`.
        Err(Wrong(
            "a secret's name consists of letters, digits and `_`, as in SMTP_PASSWORD, and does not \
             begin with a digit or `QUORATE_`. Its value is given separately"
                .into(),
        ))
    }
}

impl Definition {
    /// Returns the secrets that the program receives.
    pub fn program_secrets(&self) -> impl Iterator<Item = &SecretName> {
        self.secrets.iter().chain(&self.secret_files)
    }

    /// Returns all secrets that the definition refers to.
    pub fn all_secrets(&self) -> impl Iterator<Item = &SecretName> {
        self.program_secrets().chain(self.http.iter().flat_map(|http| &http.certificate))
    }

    pub(crate) fn check_secrets(&self) -> Result<(), Wrong> {
        if self.program_secrets().count() > MAX_LISTED {
            return Err(Wrong(format!("`secrets` and `secret_files` can have {MAX_LISTED} names")));
        }
        let files = self.secret_files.iter().map(SecretName::file_variable);
        let mut variables = self.secrets.iter().map(ToString::to_string).chain(files);
        match variables.find(|variable| self.env.contains_key(variable)) {
            Some(name) => {
                Err(Wrong(format!("`env` sets {name}, and so does a secret: remove one")))
            }
            None => Ok(()),
        }
    }
}

/// Returns the applications that need a secret, now or after an automatic rollback.
pub fn users<'a>(view: &'a View, secret: &'a SecretName) -> impl Iterator<Item = &'a Name> {
    let uses = move |definition: &Definition| definition.all_secrets().any(|it| it == secret);
    let all = view.apps().filter(move |(name, app)| {
        uses(&app.definition) || Trial::of(view, name).is_some_and(|it| uses(&it.update.previous))
    });
    all.map(|(name, _)| name)
}
