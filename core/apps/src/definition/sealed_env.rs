//! The variables that come from `env_file`, which often are passwords.
//!
//! A request has their values in `env`, where they are validated with the others. The node that
//! receives it moves them into a secret before it stores or compares anything. Each set of values has
//! a secret of its own, so a rollback returns to the earlier ones.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use crate::values::Name;
use crate::values::secret_name::SecretName;

/// The feature of the nodes that know the key `sealed_env`.
pub const FEATURE: &str = "sealed-env";
/// The version that a dry run shows for new values. It is never stored.
pub const DRY_RUN_VERSION: u32 = 0;
/// Number of hexadecimal digits of the version in a secret's name.
const VERSION_DIGITS: usize = 8;

/// The variables whose values are stored as a secret.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct SealedEnv {
    /// The names of the variables.
    pub names: Vec<String>,
    /// The secret that has their values. Without one, the node moves them there from `env`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub secret: Option<SecretName>,
}

impl SealedEnv {
    /// Removes these variables from `env`, and returns them as the value of their secret. `env` must be
    /// valid, so that no name has `=`, and no value a zero byte.
    #[must_use]
    pub fn extract(&self, env: &mut BTreeMap<String, String>) -> Vec<u8> {
        let variables = self.names.iter().filter_map(|name| env.remove_entry(name));
        variables.flat_map(|(name, value)| format!("{name}={value}\0").into_bytes()).collect()
    }
}

/// Returns the variables in a secret's value, or `None` if [`SealedEnv::extract`] has not made it.
#[must_use]
pub fn decode(bytes: &[u8]) -> Option<BTreeMap<String, String>> {
    let entries = core::str::from_utf8(bytes).ok()?.split_terminator('\0');
    entries.map(|it| it.split_once('=').map(|(name, value)| (name.into(), value.into()))).collect()
}

/// Returns the name of the secret for a version of the variables of `app`.
#[must_use]
pub fn secret_name(app: &Name, version: u32) -> SecretName {
    let name = format!("{}{version:0VERSION_DIGITS$X}", prefix(app));
    name.parse().expect("an application's name is short, and has letters, digits and hyphens")
}

/// Returns whether `secret` is a name that [`secret_name`] returns for `app`.
#[must_use]
pub fn belongs_to(secret: &str, app: &Name) -> bool {
    let version = secret.strip_prefix(&prefix(app)).unwrap_or_default();
    version.len() == VERSION_DIGITS && version.bytes().all(|byte| byte.is_ascii_hexdigit())
}

fn prefix(app: &Name) -> String {
    format!("ENV_FILE_{}_", app.as_str().to_uppercase().replace('-', "_"))
}

#[cfg(test)]
mod tests {
    use alloc::vec;

    use super::*;

    fn variables(all: &[(&str, &str)]) -> BTreeMap<String, String> {
        all.iter().map(|(name, value)| (String::from(*name), String::from(*value))).collect()
    }

    #[test]
    fn only_the_named_variables_move_into_the_secret() {
        let mut env = variables(&[("EMPTY", ""), ("KEY", "a=b\n"), ("PORT", "80")]);
        let sealed = SealedEnv { names: vec!["EMPTY".into(), "KEY".into()], secret: None };
        let value = sealed.extract(&mut env);
        assert_eq!(env, variables(&[("PORT", "80")]));
        assert_eq!(decode(&value), Some(variables(&[("EMPTY", ""), ("KEY", "a=b\n")])));
        assert_eq!(decode(b"hunter2"), None);
    }

    #[test]
    fn a_secret_belongs_to_one_application() {
        let [short, long] = ["shop", "shop-2"].map(|it| it.parse::<Name>().unwrap());
        let secret = secret_name(&long, 0xAB);
        assert!(belongs_to(secret.as_str(), &long) && !belongs_to(secret.as_str(), &short));
    }
}
