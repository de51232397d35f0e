//! Secrets in the registry. [`quorate_secrets`] encrypts them.
//!
//! ```text
//! .quorate/secret/value/NAME       a Sealed
//! .quorate/secret/recipient/NODE   the public key of a node that needs the secrets
//! ```
//!
//! The ingress keeps its certificates here too, under names with a colon, which no user's secret has.

use alloc::borrow::ToOwned;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use quorate_apps::words::Id;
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

    /// Returns the nodes that read a secret, or ask to.
    #[doc(hidden)]
    #[must_use]
    pub fn nodes(&self) -> BTreeSet<NodeId> {
        let readers = self.all().flat_map(|(_, sealed)| sealed.readers());
        readers.chain(self.recipients.keys().copied()).collect()
    }

    /// Encrypts a new secret for the recipients too, except those that were `removed`.
    #[doc(hidden)]
    #[must_use]
    pub fn share_new(&self, sealed: Sealed, identity: &Identity, removed: &[NodeId]) -> Sealed {
        sealed.shared(identity, &self.recipients, removed).unwrap_or(sealed)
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
            match value.and_then(|bytes| id(core::str::from_utf8(bytes).ok()?)) {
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

/// Reads all secrets.
pub async fn load(cluster: &impl Connection, read: Read) -> Result<Known, ClusterError> {
    let (_, items) = cluster.list_keys(PREFIX, read).await?;
    let mut known = Known::default();
    items.iter().for_each(|item| known.take(&item.key, Some(&item.value)));
    Ok(known)
}

/// Encrypts the secrets that this node can read for every recipient, and no longer for the `removed` nodes.
/// With `is_recipient`, this node becomes one.
pub async fn share(
    cluster: &impl Connection,
    known: &Known,
    identity: &Identity,
    is_recipient: bool,
    removed: &[NodeId],
) -> Result<(), ClusterError> {
    let me = identity.id();
    let public = identity.newest().id();
    let wanted = (is_recipient && identity.newest().can_agree()).then_some(public);
    if known.recipients.get(&me).copied() != wanted {
        let own_key = format!("{RECIPIENTS}{me}");
        match wanted.map(|public| public.to_string().into_bytes()) {
            Some(value) => _ = cluster.put_key(&own_key, value, Condition::Always).await?,
            None => _ = cluster.delete_key(&own_key, Condition::Always).await?,
        }
    }
    // A node that has only set a secret follows its own key rotations too.
    let mut recipients = known.recipients.clone();
    recipients.insert(me, public);
    for (name, (sealed, bytes)) in &known.secrets {
        let Some(shared) = sealed.shared(identity, &recipients, removed) else { continue };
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
