//! Whether the nodes have the secrets that an application needs.

use std::time::Duration;

use quorate_app_host::secrets::{self, SecretError, Secrets};
use quorate_core::apps::definition::Definition;
use quorate_core::apps::definition::sealed_env::{self, DRY_RUN_VERSION};
use quorate_core::apps::program::secrets::SecretName;
use quorate_core::apps::record::{App, View};
use quorate_runtime_tokio::node::cluster::{Cluster, ClusterError, Read};
use quorate_secrets::Value;
use tokio::time::{Instant, sleep};

use super::{Apps, POLL_INTERVAL};
use crate::handles::NodeHandles;
use crate::protocol::Failure;
use crate::protocol::app::AppDoc;

/// How long `secret set` waits for the nodes that run applications to be able to read it.
const SHARING_TIMEOUT: Duration = Duration::from_secs(3);

/// Checks only that both are present. The ingress checks that they match each other and the host names.
fn has_certificate_and_key(value: &Value) -> bool {
    let pem = String::from_utf8_lossy(value.expose());
    pem.contains("BEGIN CERTIFICATE") && pem.contains("PRIVATE KEY") && !pem.contains("ENCRYPTED")
}

impl Apps<'_> {
    pub(crate) async fn load_secrets(&self) -> Result<secrets::Known, Failure> {
        let known = Secrets::new(&self.handles.node).load(Read::Linearizable).await;
        known.map_err(|error| self.failed("the secrets", &error))
    }

    /// Waits until the secret no longer depends on this node alone. Nodes that are late get it later.
    pub(crate) async fn await_sharing(
        &self,
        view: &View,
        name: &SecretName,
    ) -> Result<(), Failure> {
        let deadline = Instant::now() + SHARING_TIMEOUT;
        while Instant::now() < deadline {
            let known = self.load_secrets().await?;
            let reads =
                |node| known.get(name.as_str()).is_none_or(|it| it.readers().any(|it| it == node));
            if view.nodes().into_iter().filter(|node| view.is_up(*node)).all(reads) {
                break;
            }
            sleep(POLL_INTERVAL.0).await;
        }
        Ok(())
    }

    /// Refuses a definition that could not start for lack of a secret.
    pub(crate) async fn check_secrets(&self, definition: &Definition) -> Result<(), Failure> {
        if definition.all_secrets().next().is_none() {
            return Ok(());
        }
        let known = self.load_secrets().await?;
        let is_certificate = |name: &SecretName| {
            definition.http.iter().any(|http| http.certificate.as_ref() == Some(name))
        };
        // A deploy stores its project later, and the nodes check it when they stage the version.
        let is_project =
            |name: &&SecretName| definition.stack.iter().any(|it| it.project == **name);
        let of_dry_run = sealed_env::secret_name(&definition.name, DRY_RUN_VERSION);
        for name in definition.all_secrets().filter(|it| !is_project(it) && **it != of_dry_run) {
            let value = known
                .get(name.as_str())
                .map(|it| it.open(name.as_str(), &self.handles.node.identity()));
            let error = match value {
                None => unset_error(definition, name),
                Some(Some(value))
                    if definition.secrets.contains(name) && value.as_variable().is_none() =>
                {
                    SecretError::NotText(name.to_string())
                }
                Some(Some(value)) if is_certificate(name) && !has_certificate_and_key(&value) => {
                    let message = format!(
                        "the secret {name} must have a certificate and its unencrypted private key, in PEM"
                    );
                    return Err(Failure::refused(message));
                }
                Some(_) => continue,
            };
            return Err(Failure::refused(error.to_string()));
        }
        Ok(())
    }
}

/// Returns why the application could not start in this zone, if one of its secrets is not set here.
pub(crate) async fn missing(
    handles: &NodeHandles,
    definition: &Definition,
    read: Read,
) -> Result<Option<SecretError>, ClusterError> {
    if definition.all_secrets().next().is_none() {
        return Ok(None);
    }
    let known = Secrets::new(&handles.node).load(read).await?;
    let unset = definition.all_secrets().find(|name| known.get(name.as_str()).is_none());
    Ok(unset.map(|name| unset_error(definition, name)))
}

fn unset_error(definition: &Definition, secret: &SecretName) -> SecretError {
    match definition.env_secret() == Some(secret) {
        true => SecretError::NoVariables,
        false => SecretError::Missing(secret.to_string()),
    }
}

/// Names a secret that `definition` needs, and how to provide it.
pub(crate) fn missing_secret(definition: &Definition, secret: &SecretName) -> String {
    match definition.stack.iter().any(|it| it.project == *secret) {
        true => format!(
            "the Compose project of `{}`, which is a secret: run `quorate deploy` with its files, which \
             continues with the restored data",
            definition.name
        ),
        false if definition.env_secret() == Some(secret) => format!(
            "the variables that `{}` has from `env_file`, which are a secret: apply its definition file again",
            definition.name
        ),
        false => format!("the secret {secret}: run `quorate secret set {secret}`"),
    }
}

/// Adds a warning for each missing secret of a stopped application. A running one reports it when its start fails.
pub(crate) async fn annotate(cluster: &Cluster, view: &View, app: &mut AppDoc) {
    let record = app.name.parse().ok().and_then(|name| view.app(&name));
    let Some(App { definition, stopped: true, .. }) = record else { return };
    for name in definition.all_secrets() {
        if let Ok((_, None)) = cluster.get(secrets::key(name.as_str()), Read::Local).await {
            app.warnings.push(format!("it is missing {}", missing_secret(definition, name)));
        }
    }
}
