//! `quorate secret`.

use std::time::Duration;

use quorate_app_host::secrets::{self, SecretError, Secrets};
use quorate_core::apps::definition::Definition;
use quorate_core::apps::definition::sealed_env::{self, DRY_RUN_VERSION};
use quorate_core::apps::program::secrets::{SecretName, users};
use quorate_core::apps::record::{App, Key, View, encode};
use quorate_core::apps::values::Name;
use quorate_runtime_tokio::node::cluster::{
    Cluster, ClusterError, Compare, Op, Read, Relation, Subject, Txn, WriteOptions,
};
use quorate_secrets::{MAX_VALUE_BYTES, Value};
use tokio::time::{Instant, sleep};

use super::{Apps, MAX_ATTEMPTS, POLL_INTERVAL};
use crate::handles::NodeHandles;
use crate::protocol::app::{AppAnswer, AppDoc};
use crate::protocol::deploy::SecretDoc;
use crate::protocol::{Code, Failure};

/// How long `secret set` waits for the nodes that run applications to be able to read it.
const SHARING_TIMEOUT: Duration = Duration::from_secs(3);

fn list(names: &[Name]) -> String {
    names.iter().map(|name| format!("`{name}`")).collect::<Vec<_>>().join(", ")
}

/// Checks only that both are present. The ingress checks that they match each other and the host names.
fn has_certificate_and_key(value: &Value) -> bool {
    let pem = String::from_utf8_lossy(value.expose());
    pem.contains("BEGIN CERTIFICATE") && pem.contains("PRIVATE KEY") && !pem.contains("ENCRYPTED")
}

impl Apps<'_> {
    fn secrets(&self) -> Secrets {
        Secrets::new(&self.handles.node)
    }

    pub(super) async fn load_secrets(&self) -> Result<secrets::Known, Failure> {
        let known = self.secrets().load(Read::Linearizable).await;
        known.map_err(|error| self.failed("the secrets", &error))
    }

    pub(super) async fn list_secrets(&self) -> Result<(), Failure> {
        let view = self.view().await?;
        for (name, sealed) in self.load_secrets().await?.all() {
            // The others are the ingress's own.
            let Ok(name) = name.parse::<SecretName>() else { continue };
            let doc = SecretDoc {
                name: name.to_string(),
                set_ms: sealed.set_ms,
                apps: users(&view, &name).map(Name::to_string).collect(),
                nodes: sealed.readers().map(|node| node.to_string()).collect(),
            };
            self.send(AppAnswer::Secret(doc)).await?;
        }
        Ok(())
    }

    pub(super) async fn set_secret(&self, name: &SecretName, value: &Value) -> Result<(), Failure> {
        if value.as_variable() == Some("") || value.expose().len() > MAX_VALUE_BYTES {
            let message = format!("the value of {name} must have 1 to {MAX_VALUE_BYTES} bytes");
            return Err(Failure::usage(message));
        }
        super::stacks::check_own_secret(&self.view().await?, name.as_str())?;
        for _ in 0..MAX_ATTEMPTS {
            let known = self.load_secrets().await?;
            let identity = self.handles.node.identity();
            if known.get(name.as_str()).and_then(|it| it.open(name.as_str(), &identity)).as_ref()
                == Some(value)
            {
                return self.secret_done(name, "unchanged", None).await;
            }
            let sealed = self.secrets().seal(name.as_str(), value, &known).await;
            let sealed = sealed.map_err(|error| Failure::refused(error.to_string()))?;
            let view = self.view().await?;
            let (mut txn, restarted) = self.restart_users(&view, name, value).await?;
            txn.then.push(Op::Put {
                key: secrets::key(name.as_str()).into(),
                value: sealed.encode().into(),
                lease: None,
            });
            let done = self.registry.cluster().txn(txn).await;
            if done.map_err(|error| self.failed(name.as_str(), &error))?.held {
                self.await_sharing(&view, name).await?;
                let note =
                    (!restarted.is_empty()).then(|| format!("restarting {}", list(&restarted)));
                return self.secret_done(name, "set", note).await;
            }
        }
        Err(Failure::new(
            Code::Stale,
            format!("the applications that use {name} keep changing: try again"),
        ))
    }

    /// Returns the transaction that restarts the programs that receive a secret, and their names.
    async fn restart_users(
        &self,
        view: &View,
        secret: &SecretName,
        value: &Value,
    ) -> Result<(Txn, Vec<Name>), Failure> {
        let mut txn = Txn::default();
        let mut restarted = Vec::new();
        for name in users(view, secret) {
            let read = self.registry.app(name).await;
            let (app, previous, revision) =
                read.map_err(|error| self.failed(name.as_str(), &error))?;
            let Some(mut app) =
                app.filter(|app| app.definition.program_secrets().any(|it| it == secret))
            else {
                continue;
            };
            if app.definition.secrets.contains(secret) && value.as_variable().is_none() {
                let message = format!(
                    "`{name}` receives {secret} as a variable, so it must be UTF-8 text without NUL bytes"
                );
                return Err(Failure::usage(message));
            }
            app.build = revision;
            let key = Key::App(name.clone()).text();
            let subject = Subject::ModRevision(previous);
            txn.compare.push(Compare {
                key: key.clone().into(),
                subject,
                relation: Relation::Equal,
            });
            txn.then.push(Op::Put { key: key.into(), value: encode(&app).into(), lease: None });
            restarted.extend(app.runs().then(|| name.clone()));
        }
        Ok((txn, restarted))
    }

    /// Waits until the secret no longer depends on this node alone. Nodes that are late get it later.
    pub(super) async fn await_sharing(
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

    pub(super) async fn remove_secret(&self, name: &SecretName) -> Result<(), Failure> {
        let users: Vec<Name> = users(&self.view().await?, name).cloned().collect();
        if !users.is_empty() {
            let message = format!(
                "{name} is used by {}: remove it from the definition first, and let any trial of that update end",
                list(&users)
            );
            return Err(Failure::refused(message));
        }
        let deleted = self
            .registry
            .cluster()
            .delete(secrets::key(name.as_str()), WriteOptions::default())
            .await;
        if !deleted.map_err(|error| self.failed(name.as_str(), &error))?.existed {
            return Err(Failure::not_found(format!(
                "there is no secret {name}: see `quorate secret list`"
            )));
        }
        self.secret_done(name, "removed", None).await
    }

    /// Refuses a definition that could not start for lack of a secret.
    pub(super) async fn check_secrets(&self, definition: &Definition) -> Result<(), Failure> {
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

    async fn secret_done(
        &self,
        name: &SecretName,
        done: &str,
        note: Option<String>,
    ) -> Result<(), Failure> {
        self.send(AppAnswer::SecretChanged { name: name.to_string(), done: done.to_owned(), note })
            .await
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
pub(super) async fn annotate(cluster: &Cluster, view: &View, app: &mut AppDoc) {
    let record = app.name.parse().ok().and_then(|name| view.app(&name));
    let Some(App { definition, stopped: true, .. }) = record else { return };
    for name in definition.all_secrets() {
        if let Ok((_, None)) = cluster.get(secrets::key(name.as_str()), Read::Local).await {
            app.warnings.push(format!("it is missing {}", missing_secret(definition, name)));
        }
    }
}
