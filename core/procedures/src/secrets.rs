//! Secrets in the registry. [`quorate_secrets`] encrypts them.
//!
//! ```text
//! .quorate/secret/value/NAME       a Sealed
//! .quorate/secret/recipient/NODE   the public key of a node that needs all secrets
//! .quorate/secret/ingress/NODE     the public key of a node that needs only the certificates
//! .quorate/secret/notifier/NODE    the public key of any node, once there is a webhook
//! ```
//!
//! The ingress keeps its certificates here too, under names with a colon, which no user's secret has. So do
//! the [notifications](crate::notifications) their webhooks, which every node reads, since any may have to send.

use alloc::borrow::ToOwned;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use quorate_apps::deploy::retained;
use quorate_apps::record::View;
use quorate_apps::values::Id;
use quorate_cluster::client::{ClusterError, Connection};
use quorate_cluster::cluster::Read;
use quorate_machine::NodeId;
use quorate_secrets::Sealed;
use quorate_store::identity::Identity;

use crate::keys::{Condition, Keys};

/// The prefix of all these keys.
pub const PREFIX: &str = ".quorate/secret/";
/// The prefix of the secrets' keys.
pub const VALUES: &str = ".quorate/secret/value/";
const RECIPIENTS: &str = ".quorate/secret/recipient/";
/// Version 0.3 ignores these keys, and so does not give such a node every secret.
const INGRESSES: &str = ".quorate/secret/ingress/";
const NOTIFIERS: &str = ".quorate/secret/notifier/";
/// The prefix of the names of the secrets that have a webhook.
pub const WEBHOOKS: &str = "notify:";
/// The name of the secret with the backup setting. Its key opens every other secret in the backups.
pub const BACKUPS: &str = "backup:setting";

/// Which secrets a node needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Needs {
    /// It keeps only those that were set on it.
    Nothing,
    /// It has an ingress, and runs no applications.
    Certificates,
    /// It takes backups, or runs applications. A failover must not wait for a secret, and any placement
    /// can change, so it needs them all beforehand.
    All,
}

impl Needs {
    /// Returns what a node with these duties needs.
    #[must_use]
    pub fn of(has_apps_or_backups: bool, has_ingress: bool) -> Needs {
        match (has_apps_or_backups, has_ingress) {
            (true, _) => Needs::All,
            (false, true) => Needs::Certificates,
            (false, false) => Needs::Nothing,
        }
    }
}

/// The secrets and their recipients at one revision.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Known {
    /// Each secret, with the bytes from which it was decoded.
    secrets: BTreeMap<String, (Sealed, Vec<u8>)>,
    recipients: BTreeMap<NodeId, NodeId>,
    ingresses: BTreeMap<NodeId, NodeId>,
    notifiers: BTreeMap<NodeId, NodeId>,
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

    /// Returns the nodes that read a secret, or ask to.
    #[must_use]
    pub fn nodes(&self) -> BTreeSet<NodeId> {
        let readers = self.all().flat_map(|(_, sealed)| sealed.readers());
        let asking = [&self.recipients, &self.ingresses, &self.notifiers];
        readers.chain(asking.into_iter().flat_map(BTreeMap::keys).copied()).collect()
    }

    /// Returns whether any node needs only the certificates.
    #[must_use]
    pub fn has_ingresses(&self) -> bool {
        !self.ingresses.is_empty()
    }

    /// Encrypts a new secret for the recipients too, except those that were `removed`.
    #[must_use]
    pub fn share_new(&self, sealed: Sealed, identity: &Identity, removed: &[NodeId]) -> Sealed {
        sealed.shared(identity, &self.recipients, removed).unwrap_or(sealed)
    }

    /// Applies a key's new value, or its deletion.
    pub fn take(&mut self, key: &[u8], value: Option<&[u8]>) {
        let key = String::from_utf8_lossy(key);
        let id = |text: &str| text.parse::<Id>().ok().map(|id| id.0);
        let update = |nodes: &mut BTreeMap<NodeId, NodeId>, node: NodeId| {
            match value.and_then(|bytes| id(core::str::from_utf8(bytes).ok()?)) {
                Some(public) => nodes.insert(node, public),
                None => nodes.remove(&node),
            };
        };
        if let Some(name) = key.strip_prefix(VALUES) {
            match value.and_then(|bytes| Some((Sealed::decode(bytes)?, bytes.to_vec()))) {
                Some(secret) => self.secrets.insert(name.to_owned(), secret),
                None => self.secrets.remove(name),
            };
        } else if let Some(node) = key.strip_prefix(RECIPIENTS).and_then(id) {
            update(&mut self.recipients, node);
        } else if let Some(node) = key.strip_prefix(INGRESSES).and_then(id) {
            update(&mut self.ingresses, node);
        } else if let Some(node) = key.strip_prefix(NOTIFIERS).and_then(id) {
            update(&mut self.notifiers, node);
        }
    }
}

/// Returns the registry key of a secret.
#[must_use]
pub fn key(name: &str) -> String {
    format!("{VALUES}{name}")
}

/// Reads all secrets.
pub async fn load(cluster: &impl Connection, read: Read) -> Result<Known, ClusterError> {
    load_from(cluster, PREFIX, read).await
}

/// Reads only the secrets that have a webhook.
pub async fn load_webhooks(cluster: &impl Connection, read: Read) -> Result<Known, ClusterError> {
    load_from(cluster, &key(WEBHOOKS), read).await
}

async fn load_from(
    cluster: &impl Connection,
    prefix: &str,
    read: Read,
) -> Result<Known, ClusterError> {
    let (_, items) = cluster.list_keys(prefix, read).await?;
    let mut known = Known::default();
    items.iter().for_each(|item| known.take(&item.key, Some(&item.value)));
    Ok(known)
}

/// Returns the secrets that `http.certificate` names, in any version that may have to be served.
#[must_use]
pub fn own_certificates(view: &View) -> BTreeSet<String> {
    let versions = view.apps().flat_map(|(name, _)| retained(view, name));
    let named = versions.filter_map(|it| it.http.as_ref()?.certificate.as_ref());
    let served = view.deployments().certificates.values().filter_map(|it| it.secret.clone());
    named.map(ToString::to_string).chain(served).collect()
}

/// Publishes this node's public key under the prefix for what it `needs`.
async fn register(
    cluster: &impl Connection,
    known: &Known,
    identity: &Identity,
    needs: Needs,
) -> Result<(), ClusterError> {
    let me = identity.id();
    let public = identity.newest().can_agree().then(|| identity.newest().id());
    let lists = [
        (RECIPIENTS, &known.recipients, needs == Needs::All),
        (INGRESSES, &known.ingresses, needs == Needs::Certificates),
        (NOTIFIERS, &known.notifiers, known.all().any(|(name, _)| name.starts_with(WEBHOOKS))),
    ];
    for (prefix, listed, belongs) in lists {
        let wanted = public.filter(|_| belongs);
        if listed.get(&me).copied() == wanted {
            continue;
        }
        let own_key = format!("{prefix}{me}");
        match wanted.map(|public| public.to_string().into_bytes()) {
            Some(value) => _ = cluster.put_key(&own_key, value, Condition::Always).await?,
            None => _ = cluster.delete_key(&own_key, Condition::Always).await?,
        }
    }
    Ok(())
}

/// Publishes what this node `needs`. Then encrypts the secrets that it can read for the nodes that need them,
/// and no longer for the `removed` nodes. `certificates` is the result of [`own_certificates`].
pub async fn share(
    cluster: &impl Connection,
    known: &Known,
    identity: &Identity,
    needs: Needs,
    certificates: &BTreeSet<String>,
    removed: &[NodeId],
) -> Result<(), ClusterError> {
    register(cluster, known, identity, needs).await?;

    // A node that has only set a secret follows its own key rotations too.
    let mut recipients = known.recipients.clone();
    recipients.insert(identity.id(), identity.newest().id());
    let mut with_ingresses = known.ingresses.clone();
    with_ingresses.extend(recipients.clone());
    let mut with_notifiers = known.notifiers.clone();
    with_notifiers.extend(recipients.clone());
    // Only a node that keeps a secret takes it from an ingress, which may be its last running reader.
    let mut excluded = removed.to_vec();
    if needs == Needs::All {
        excluded.extend(known.ingresses.keys().filter(|node| !recipients.contains_key(*node)));
    }

    for (name, (sealed, bytes)) in &known.secrets {
        let shared = if name.starts_with(WEBHOOKS) {
            sealed.shared(identity, &with_notifiers, removed)
        } else if name != BACKUPS && name.contains(':') || certificates.contains(name) {
            sealed.shared(identity, &with_ingresses, removed)
        } else {
            sealed.shared(identity, &recipients, &excluded)
        };
        let Some(shared) = shared else { continue };
        let key = key(name);
        let (_, item) = cluster.get_key(&key, Read::Local).await?;
        // A newer value must not be overwritten.
        let Some(item) = item.filter(|item| item.value == *bytes) else { continue };
        let unchanged = Condition::Revision(item.mod_revision);
        bug!(sharing_overwrites_a_new_value => let unchanged = Condition::Always);
        cluster.put_key(&key, shared.encode(), unchanged).await?;
    }
    Ok(())
}
