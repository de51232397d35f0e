//! A node's access to the [secrets in the registry](quorate_core::procedures::secrets).

#[doc(hidden)]
pub mod artifacts;

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_core::machine::NodeId;
use quorate_core::membership::State;
use quorate_core::procedures::backup::duty;
use quorate_core::procedures::secrets;
pub use quorate_core::procedures::secrets::{Known, Needs, PREFIX, VALUES, key};
use quorate_runtime_tokio::Node;
use quorate_runtime_tokio::host::{secret, wall};
use quorate_runtime_tokio::node::cluster::{Cluster, ClusterError, Read, WriteOptions};
use quorate_runtime_tokio::node::follow::{Update, follow};
use quorate_secrets::{Sealed, Value};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use tracing::debug;

use crate::RETRY;
use crate::registry::Registry;

/// How long a new node waits for another to encrypt a secret for it.
const SHARING_TIMEOUT: Duration = Duration::from_secs(5);
/// Interval at which rotated keys and removed nodes are looked for.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// The same while some node has only an ingress, and so waits for the certificates of new definitions.
const INGRESS_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Why a secret cannot be used.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum SecretError {
    /// It does not exist.
    #[error("the secret {0} is not set: run `quorate secret set {0}`")]
    Missing(String),
    /// It is not encrypted for this node.
    #[error(
        "no running node has encrypted the secret {0} for this one: start a node that `quorate \
         secret list` names, or run `quorate secret set {0}`"
    )]
    Unreadable(String),
    /// The variables from `env_file` are missing, or not encrypted for this node.
    #[error(
        "the variables from `env_file` are missing, or no running node can read them: apply the \
         definition file to this cluster again"
    )]
    NoVariables,
    /// It cannot be an environment variable.
    #[error(
        "the secret {0} is not UTF-8 text, or has a NUL byte: set it again, or list it in `secret_files`"
    )]
    NotText(String),
    /// The node's key only signs.
    #[error("this node's key does not support encryption: use another node")]
    NoKey,
    /// The registry cannot be used.
    #[error(transparent)]
    Registry(#[from] ClusterError),
}

/// A node's access to the secrets.
#[derive(Clone, Debug)]
pub struct Secrets {
    node: Node,
    cluster: Cluster,
}

impl Secrets {
    /// Creates the handle.
    #[must_use]
    pub fn new(node: &Node) -> Secrets {
        Secrets { node: node.clone(), cluster: node.cluster() }
    }

    /// Reads all secrets.
    pub async fn load(&self, read: Read) -> Result<Known, ClusterError> {
        secrets::load(&self.cluster, read).await
    }

    /// Keeps `known` up to date with this node's replica of the registry, until the node stops.
    pub async fn follow(&self, known: &watch::Sender<Known>) {
        let apply = |update| {
            known.send_modify(|known| {
                if !matches!(update, Update::Changed(..)) {
                    *known = Known::default();
                }
                if let Update::Loaded(_, entries) | Update::Changed(_, entries) = update {
                    entries.iter().for_each(|(key, value)| known.take(key, value.as_deref()));
                }
            });
        };
        follow(self.cluster.clone(), PREFIX, apply).await;
    }

    /// Encrypts a value for this node and for the recipients in `known`.
    pub async fn seal(
        &self,
        name: &str,
        value: &Value,
        known: &Known,
    ) -> Result<Sealed, SecretError> {
        let identity = self.node.identity();
        let sealed = Sealed::new(name, value, secret(), &identity, wall().0);
        let sealed = sealed.ok_or(SecretError::NoKey)?;
        Ok(known.share_new(sealed, &identity, &self.removed(known).await))
    }

    /// Encrypts and stores a value.
    pub async fn set(&self, name: &str, value: &Value) -> Result<(), SecretError> {
        let sealed = self.seal(name, value, &self.load(Read::Local).await?).await?;
        self.cluster.put(key(name), sealed.encode(), WriteOptions::default()).await?;
        Ok(())
    }

    /// Decrypts a secret from this node's replica of the registry, which needs no quorum.
    pub async fn open(&self, name: &str) -> Result<Value, SecretError> {
        let deadline = Instant::now() + SHARING_TIMEOUT;
        loop {
            let (_, item) = self.cluster.get(key(name), Read::Local).await?;
            let item = item.ok_or_else(|| SecretError::Missing(name.to_owned()))?;
            match Sealed::decode(&item.value).and_then(|it| it.open(name, &self.node.identity())) {
                Some(value) => return Ok(value),
                None if Instant::now() < deadline => sleep(RETRY).await,
                None => return Err(SecretError::Unreadable(name.to_owned())),
            }
        }
    }

    /// Encrypts the secrets that this node can read for the nodes that need them, until the node stops.
    /// It asks for what it `needs` as soon as there is a secret.
    pub async fn share(self, needs: Needs) {
        let (sender, mut changes) = watch::channel(Known::default());
        let share = async {
            loop {
                let known = changes.borrow_and_update().clone();
                if known.all().next().is_none() {
                    let _ = changes.changed().await;
                    continue;
                }
                if let Err(error) = self.share_once(&known, needs).await {
                    debug!(%error, "cannot share the secrets now");
                }
                let interval =
                    if known.has_ingresses() { INGRESS_CHECK_INTERVAL } else { CHECK_INTERVAL };
                let _ = timeout(interval, changes.changed()).await;
            }
        };
        tokio::select! {
            () = self.follow(&sender) => {}
            () = share => {}
        }
    }

    async fn share_once(&self, known: &Known, mut needs: Needs) -> Result<(), ClusterError> {
        if needs == Needs::Nothing
            && known.get(secrets::BACKUPS).is_some()
            && duty::falls_to_all(&Registry::new(self.cluster.clone()).heard().await?)
        {
            needs = Needs::All;
        }
        let certificates = if known.has_ingresses() {
            secrets::own_certificates(&Registry::new(self.cluster.clone()).heard().await?)
        } else {
            BTreeSet::new()
        };
        let identity = self.node.identity();
        let removed = self.removed(known).await;
        secrets::share(&self.cluster, known, &identity, needs, &certificates, &removed).await
    }

    async fn removed(&self, known: &Known) -> Vec<NodeId> {
        // An external registry has no members. Only a node that stays a reader drops others, so one remains.
        let members = self.cluster.status().await.map_or_default(|it| it.members);
        let knows_members = !self.cluster.is_external() && !members.is_empty();
        let has_left = |node| knows_members && members.iter().all(|it| it.node != node);

        let mut removed = Vec::new();
        for node in known.nodes() {
            let standing = self.node.standing(node).await;
            // A revoked key leaves its member forked until a new one is approved.
            let has_no_key = matches!(standing, Ok(Some(State::Removed | State::Forked)));
            removed.extend((has_no_key || has_left(node)).then_some(node));
        }
        removed
    }
}
