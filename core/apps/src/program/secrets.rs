//! The settings `secrets` and `secret_files`. A definition has only the names; the package
//! `quorate-secrets` encrypts the values.

use alloc::format;
use alloc::string::ToString;

use crate::definition::{Definition, MAX_LISTED};
use crate::record::View;
use crate::update::Trial;
pub use crate::values::secret_name::SecretName;
use crate::values::{Name, ValidationError};

impl Definition {
    /// Returns the secrets that the program receives.
    pub fn program_secrets(&self) -> impl Iterator<Item = &SecretName> {
        self.secrets.iter().chain(&self.secret_files)
    }

    /// Returns the secret that has the variables from `env_file`.
    #[must_use]
    pub fn env_secret(&self) -> Option<&SecretName> {
        self.sealed_env.as_ref()?.secret.as_ref()
    }

    /// Returns the secrets that a deploy has created for this version, rather than `quorate secret set`.
    pub fn version_secrets(&self) -> impl Iterator<Item = &SecretName> {
        self.stack.iter().map(|it| &it.project).chain(self.env_secret())
    }

    /// Returns all secrets that the definition refers to.
    pub fn all_secrets(&self) -> impl Iterator<Item = &SecretName> {
        let certificate = self.http.iter().flat_map(|http| &http.certificate);
        self.program_secrets().chain(certificate).chain(self.version_secrets())
    }

    pub(crate) fn check_secrets(&self) -> Result<(), ValidationError> {
        if self.program_secrets().count() > MAX_LISTED {
            return Err(ValidationError(format!(
                "`secrets` and `secret_files` can have {MAX_LISTED} names"
            )));
        }
        let files = self.secret_files.iter().map(SecretName::file_variable);
        let mut names = self.secrets.iter().map(ToString::to_string);
        if let Some(name) = names.find(|name| files.clone().any(|variable| variable == *name)) {
            return Err(ValidationError(format!(
                "`secrets` and `secret_files` both set {name}: rename one"
            )));
        }
        let mut variables = self.secrets.iter().map(ToString::to_string).chain(files);
        match variables.find(|variable| self.env.contains_key(variable)) {
            Some(name) => {
                Err(ValidationError(format!("`env` sets {name}, and so does a secret: remove one")))
            }
            None => Ok(()),
        }
    }
}

/// Returns the applications that need a secret, now, for a deploy, or after an automatic rollback.
pub fn users<'a>(view: &'a View, secret: &'a SecretName) -> impl Iterator<Item = &'a Name> {
    let uses = move |definition: &Definition| definition.all_secrets().any(|it| it == secret);
    let all = view.apps().filter(move |(name, app)| {
        let mut unfinished = view.deploys(name).filter(|it| !it.phase.is_over());
        uses(&app.definition)
            || Trial::of(view, name).is_some_and(|it| uses(&it.update.previous))
            || unfinished.any(|it| uses(&it.definition))
    });
    all.map(|(name, _)| name)
}
