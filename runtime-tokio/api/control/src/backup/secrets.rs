//! Secrets in a backup. A restore creates new nodes, which could not decrypt the registry's records. So an
//! encrypted backup has the values, and any other has nothing.

use bytes::Bytes;
use quorate_app_host::secrets::{Known, PREFIX, key};
use quorate_core::apps::secrets::SecretName;
use quorate_runtime_tokio::host::{secret, wall};
use quorate_runtime_tokio::node::cluster::Item;
use quorate_secrets::Sealed;

use super::support::refused;
use crate::hosted::Hosted;
use crate::protocol::Failure;

/// The prefix of a value's key in a backup. Earlier versions drop it with the other records of nodes, so
/// they do not write the value to their journal.
pub(super) const SAVED: &str = ".quorate/node/saved-secret/";

/// What a backup lacks.
#[derive(Debug, Default)]
pub(super) struct Omitted {
    /// Whether it has no secrets because it is not encrypted.
    pub(super) is_unencrypted: bool,
    /// The secrets that this node cannot decrypt. Certificates do not count, since they are ordered again.
    pub(super) unreadable: Vec<String>,
}

/// Replaces the registry's records of secrets with what the backup has of them.
pub(super) fn save(hosted: &Hosted, items: &mut Vec<Item>, is_encrypted: bool) -> Omitted {
    let mut omitted = Omitted::default();
    let records: Vec<Item> =
        items.extract_if(.., |item| item.key.starts_with(PREFIX.as_bytes())).collect();
    for item in records {
        let mut known = Known::default();
        known.take(&item.key, Some(&item.value));
        let Some((name, sealed)) = known.all().next() else { continue };
        omitted.is_unencrypted |= !is_encrypted;
        match is_encrypted.then(|| sealed.open(name, &hosted.node.identity())) {
            Some(Some(value)) => {
                let value = Bytes::copy_from_slice(value.expose());
                items.push(Item { key: format!("{SAVED}{name}").into(), value, ..item });
            }
            Some(None) if name.parse::<SecretName>().is_ok() => {
                omitted.unreadable.push(name.to_owned());
            }
            _ => {}
        }
    }
    omitted
}

/// Encrypts a saved value for this node, which shares it with the others as they join.
pub(super) fn restore(hosted: &Hosted, item: Item) -> Result<Item, Failure> {
    let name = String::from_utf8_lossy(&item.key[SAVED.len()..]).into_owned();
    let sealed = Sealed::new(
        &name,
        &item.value.to_vec().into(),
        secret(),
        &hosted.node.identity(),
        wall().0,
    );
    let sealed = sealed.ok_or_else(|| {
        refused("this node's key cannot encrypt the backup's secrets: use another node")
    })?;
    Ok(Item { key: key(&name).into(), value: sealed.encode().into(), ..item })
}
