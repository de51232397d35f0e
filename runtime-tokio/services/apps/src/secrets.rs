//! Secrets in the registry. [`quorate_secrets`] encrypts them.
//!
//! ```text
//! .quorate/secret/value/NAME       a Sealed
//! .quorate/secret/recipient/NODE   the public key of a node that needs the secrets
//! ```
//!
//! The ingress keeps its certificates here too, under names with a colon, which no user's secret has.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_core::apps::words::Id;
use quorate_core::machine::NodeId;
use quorate_core::membership::State;
use quorate_runtime_tokio::Node;
use quorate_runtime_tokio::host::{secret, wall};
use quorate_runtime_tokio::node::cluster::{Cluster, ClusterError, Read, WriteOptions};
use quorate_secrets::{Sealed, Value};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use tracing::debug;

use crate::RETRY;
use crate::follow::{Update, follow};
use crate::registry::Registry;

/// The prefix of all these keys.
pub const PREFIX: &str = ".quorate/secret/";
/// The prefix of the secrets' keys.
pub const VALUES: &str = ".quorate/secret/value/";
const RECIPIENTS: &str = ".quorate/secret/recipient/";
/// How long a new node waits for another to encrypt a secret for it.
const SHARING_TIMEOUT: Duration = Duration::from_secs(5);
/// Interval at which rotated keys and removed nodes are looked for.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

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

/// The secrets and their recipients at one revision.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Known {
    /// Each secret, with the bytes from which it was decoded.
    secrets: BTreeMap<String, (Sealed, Vec<u8>)>,
    recipients: BTreeMap<NodeId, NodeId>,
}

impl Known {
    /// Returns all secrets by name.
    pub fn all(&self) -> impl Iterator<Item = (&str, &Sealed)> {
        self.secrets.iter().map(|(name, (sealed, _))| (name.as_str(), sealed))
    }

    /// Returns one secret.
    #[must_use]
    pub fn get(&self, name: &str) -> Option<&Sealed> {
        self.secrets.get(name).map(|(sealed, _)| sealed)
    }

    /// Applies a key's new value, or its deletion.
    pub fn take(&mut self, key: &[u8], value: Option<&[u8]>) {
        let key = String::from_utf8_lossy(key);
        let id = |text: &str| text.parse::<Id>().ok().map(|id| id.0);
        if let Some(name) = key.strip_prefix(VALUES) {
            match value.and_then(|bytes| Some((Sealed::decode(bytes)?, bytes.to_vec()))) {
                Some(secret) => self.secrets.insert(name.to_owned(), secret),
                None => self.secrets.remove(name),
            };
        } else if let Some(node) = key.strip_prefix(RECIPIENTS).and_then(id) {
            match value.and_then(|bytes| id(std::str::from_utf8(bytes).ok()?)) {
                Some(public) => self.recipients.insert(node, public),
                None => self.recipients.remove(&node),
            };
        }
    }
}

/// Returns the registry key of a secret.
#[must_use]
pub fn key(name: &str) -> String {
    format!("{VALUES}{name}")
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
        let (_, entries) = Registry::new(self.cluster.clone()).load_from(&[PREFIX], read).await?;
        let mut known = Known::default();
        entries.iter().for_each(|(key, value)| known.take(key, value.as_deref()));
        Ok(known)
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
        let removed = self.removed(known.recipients.keys().copied().collect()).await;
        Ok(sealed.shared(&identity, &known.recipients, &removed).unwrap_or(sealed))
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

    /// Encrypts the secrets that this node can read for every recipient, until the node stops. With
    /// `is_recipient`, this node becomes one as soon as there is a secret.
    pub async fn share(self, is_recipient: bool) {
        let (sender, mut changes) = watch::channel(Known::default());
        let share = async {
            loop {
                let known = changes.borrow_and_update().clone();
                if known.secrets.is_empty() {
                    let _ = changes.changed().await;
                    continue;
                }
                if let Err(error) = self.share_once(&known, is_recipient).await {
                    debug!(%error, "cannot share the secrets now");
                }
                let _ = timeout(CHECK_INTERVAL, changes.changed()).await;
            }
        };
        tokio::select! {
            () = self.follow(&sender) => {}
            () = share => {}
        }
    }

    async fn share_once(&self, known: &Known, is_recipient: bool) -> Result<(), ClusterError> {
        let identity = self.node.identity();
        let me = identity.id();
        let public = identity.newest().id();
        let wanted = (is_recipient && identity.newest().can_agree()).then_some(public);
        if known.recipients.get(&me).copied() != wanted {
            let own_key = format!("{RECIPIENTS}{me}");
            let options = WriteOptions::default();
            match wanted {
                Some(public) => drop(self.cluster.put(own_key, public.to_string(), options).await?),
                None => drop(self.cluster.delete(own_key, options).await?),
            }
        }
        let readers = known.all().flat_map(|(_, sealed)| sealed.readers());
        let removed = self.removed(readers.chain(known.recipients.keys().copied()).collect()).await;
        // A node that has only set a secret follows its own key rotations too.
        let mut recipients = known.recipients.clone();
        recipients.insert(me, public);
        for (name, (sealed, bytes)) in &known.secrets {
            let Some(shared) = sealed.shared(&identity, &recipients, &removed) else { continue };
            let (_, item) = self.cluster.get(key(name), Read::Local).await?;
            // A newer value must not be overwritten.
            let Some(item) = item.filter(|item| item.value == *bytes) else { continue };
            let options =
                WriteOptions { previous: Some(item.mod_revision), ..WriteOptions::default() };
            self.cluster.put(key(name), shared.encode(), options).await?;
        }
        Ok(())
    }

    async fn removed(&self, nodes: std::collections::BTreeSet<NodeId>) -> Vec<NodeId> {
        let mut removed = Vec::new();
        for node in nodes {
            let standing = self.node.standing(node).await;
            // A revoked key leaves its member forked until a new one is approved.
            let has_no_key = matches!(standing, Ok(Some(State::Removed | State::Forked)));
            removed.extend(has_no_key.then_some(node));
        }
        removed
    }
}
