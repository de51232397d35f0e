//! The variables that a definition has from `env_file`.

use std::collections::BTreeMap;

use quorate_core::apps::definition::Definition;
use quorate_core::apps::definition::sealed_env::decode;
use quorate_runtime_tokio::node::cluster::Read;

use super::{Provisions, lock};
use crate::secrets::{SecretError, Secrets};

impl Provisions {
    /// Returns `env`, and the variables from `env_file` with which the program was last started.
    pub(crate) fn defined_variables(&self, definition: &Definition) -> BTreeMap<String, String> {
        let values = lock(&self.sealed_env).get(&definition.name).cloned().unwrap_or_default();
        let names = definition.sealed_env.iter().flat_map(|it| &it.names);
        let sealed = names.filter_map(|name| {
            let value = String::from_utf8_lossy(values.get(name)?.expose());
            Some((name.clone(), value.into_owned()))
        });
        sealed.chain(definition.env.clone()).collect()
    }

    /// Returns the definition with all of its variables in `env`. The result must not be stored.
    pub(crate) async fn unseal(&self, definition: &Definition) -> Result<Definition, SecretError> {
        let mut env = self.open_sealed_env(definition).await?;
        env.extend(definition.env.clone());
        Ok(Definition { env, ..definition.clone() })
    }

    pub(super) async fn open_sealed_env(
        &self,
        definition: &Definition,
    ) -> Result<BTreeMap<String, String>, SecretError> {
        let Some(name) = definition.env_secret() else { return Ok(BTreeMap::new()) };
        let secrets = Secrets::new(&self.node);
        let mut opened = secrets.open(name.as_str()).await;
        if matches!(opened, Err(SecretError::Missing(_))) {
            // A version is staged just after its secret is stored. A quorum read updates this node's replica.
            secrets.load(Read::Linearizable).await?;
            opened = secrets.open(name.as_str()).await;
        }

        match opened {
            Ok(value) => decode(value.expose()).ok_or(SecretError::NoVariables),
            Err(SecretError::Missing(_) | SecretError::Unreadable(_)) => {
                Err(SecretError::NoVariables)
            }
            Err(error) => Err(error),
        }
    }
}
