//! Moves the variables from `env_file` out of a new definition, into a secret.

use quorate_app_host::registry::Registry;
use quorate_app_host::secrets::Secrets;
use quorate_core::apps::definition::Definition;
use quorate_core::apps::definition::sealed_env::{DRY_RUN_VERSION, SealedEnv, secret_name};
use quorate_core::apps::deploy::retained;
use quorate_core::apps::program::secrets::SecretName;
use quorate_runtime_tokio::host::secret;
use quorate_secrets::Value;

use super::Apps;
use crate::handles::NodeHandles;
use crate::protocol::Failure;

/// Like [`Apps::seal_env`], for the commands that are not about applications.
pub(crate) async fn seal(
    handles: &NodeHandles,
    definition: &mut Definition,
) -> Result<(), Failure> {
    let apps = Apps { handles, registry: Registry::new(handles.node.cluster()) };
    apps.seal_env(definition, false).await
}

impl Apps<'_> {
    /// Leaves only the names of these variables in `definition`. With `dry_run`, the values are not stored.
    pub(crate) async fn seal_env(
        &self,
        definition: &mut Definition,
        dry_run: bool,
    ) -> Result<(), Failure> {
        let Some(sealed) = definition.sealed_env.clone().filter(|it| it.secret.is_none()) else {
            return Ok(());
        };
        definition.check().map_err(|wrong| Failure::usage(wrong.to_string()))?;
        let value = Value::from(sealed.extract(&mut definition.env));

        // The same values keep their secret, so that the program is not restarted.
        let view = self.view().await?;
        let known = self.load_secrets().await?;
        let identity = self.handles.node.identity();
        let is_same = |name: &&SecretName| {
            let stored = known.get(name.as_str()).and_then(|it| it.open(name.as_str(), &identity));
            stored.as_ref() == Some(&value)
        };
        let same = (retained(&view, &definition.name).into_iter())
            .filter_map(Definition::env_secret)
            .find(is_same)
            .cloned();
        let needs_storing = same.is_none() && !dry_run;

        // A name that is derived from the values would let a reader of the registry guess them.
        let [a, b, c, d, ..] = secret();
        let random = u32::from_le_bytes([a, b, c, d]).max(DRY_RUN_VERSION + 1);
        let version = if dry_run { DRY_RUN_VERSION } else { random };
        let name = same.unwrap_or_else(|| secret_name(&definition.name, version));
        definition.sealed_env = Some(SealedEnv { secret: Some(name.clone()), ..sealed });

        if needs_storing {
            let stored = Secrets::new(&self.handles.node).set(name.as_str(), &value).await;
            stored.map_err(|error| Failure::refused(error.to_string()))?;
            self.await_sharing(&view, &name).await?;
        }
        Ok(())
    }
}
