//! The declarations of secondary stores, which are kept in the mesh's main store.
//!
//! ```text
//! .quorate/stores/STORE        a declaration
//! .quorate/ends/STORE/NODE     the end of a removed member's chain in that store; the lowest value wins
//! ```
//!
//! A declaration is keyed by the store's ID. Two stores created with the same name on opposite
//! sides of a network partition are therefore distinct, and the older one keeps the name.

use std::collections::{BTreeMap, BTreeSet};

use quorate_core::dag::SlotName;
use quorate_core::hash::Hash;
use quorate_core::machine::NodeId;
use quorate_core::store::{Founding, Store};
use tracing::warn;

use crate::node::read::ENDS;
use crate::node::read::{Keys, Value, VersionChange};
use crate::node::{Node, NodeError};

/// Maximum number of stores in a mesh.
pub const MAX_STORES: usize = 1_000;
/// Maximum length of a store name, in bytes.
pub const MAX_NAME_BYTES: usize = 48;

const STORES: &str = ".quorate/stores/";
/// The format version of a declaration. Declarations with a later version are skipped.
const FORMAT_VERSION: u8 = 1;

/// The declaration of a secondary store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Declared {
    /// The store's genesis record, from which its ID is derived.
    pub founding: Founding,
    /// The store's name on this node.
    pub name: String,
    /// The node that created the store.
    pub by: NodeId,
    /// The creation time by the creator's clock, in milliseconds since the Unix epoch.
    pub made_ms: u64,
    /// The nodes that hold the store, or `None` for all members.
    pub only_for: Option<BTreeSet<NodeId>>,
    /// Whether the store is archived: closed, but retained on disk.
    pub archived: bool,
}

impl Declared {
    /// Returns whether `node` should hold this store, provided that it is a member of the mesh.
    #[must_use]
    pub fn is_for(&self, node: &NodeId) -> bool {
        self.only_for.as_ref().is_none_or(|nodes| nodes.contains(node))
    }
}

/// The encoded form of a declaration in the main store.
type EncodedDeclaration = (u8, Founding, String, NodeId, u64, Option<BTreeSet<NodeId>>, bool);

/// Returns whether `name` is a valid store name, which is safe as a file name on any system and in
/// a URL.
#[must_use]
pub fn is_name(name: &str) -> bool {
    let fits = |at: usize, byte: u8| {
        byte.is_ascii_lowercase() || byte.is_ascii_digit() || (at > 0 && b"-_.".contains(&byte))
    };
    !name.is_empty()
        && name.len() <= MAX_NAME_BYTES
        && name != super::FIRST
        && name.bytes().enumerate().all(|(at, byte)| fits(at, byte))
}

/// Returns every declared store, sorted by name. If several have the same name, the oldest one that
/// is not archived keeps it, and the others get a prefix of their ID appended.
///
/// # Errors
///
/// Fails if the node has stopped, or if the declarations are corrupt on disk.
pub async fn all(node: &Node) -> Result<Vec<Declared>, NodeError> {
    let snapshot = node.snapshot_at_once().await?;
    let (keys, mut last) = (keys(STORES), None::<Vec<u8>>);
    let mut all = Vec::new();
    loop {
        let page = snapshot.page(&keys, last.as_deref()).await?;
        let Some(item) = page.last() else { break };
        last = Some(item.key.clone());
        for item in page {
            let Value::Register(bytes) = &item.value else { continue };
            let Some(mut declared) = read(bytes) else {
                warn!(key = %String::from_utf8_lossy(&item.key), "cannot decode a store declaration");
                continue;
            };
            if item.conflict {
                // With concurrent changes, the store is archived if any of them archived it.
                let heads = snapshot.heads(&item.key).await?;
                let mut heads = heads.iter().filter_map(|head| match &head.change {
                    VersionChange::Put(bytes) => read(bytes),
                    _ => None,
                });
                declared.archived = heads.any(|head| head.archived);
            }
            all.push(declared);
        }
    }
    all.sort_by_key(|store| (store.archived, store.made_ms, store.founding.store()));
    let mut taken = BTreeSet::new();
    for store in &mut all {
        if store.archived || !taken.insert(store.name.clone()) {
            let id = store.founding.store().to_string();
            let what = if store.archived { "archived-" } else { "" };
            store.name = format!("{}~{what}{}", store.name, &id[..8]);
        }
    }
    all.sort_by(|one, other| one.name.cmp(&other.name));
    Ok(all)
}

/// Returns a digest of all declarations and chain ends, which changes whenever they do.
pub(super) fn digest(store: &Store) -> Hash {
    let mut bytes = Vec::new();
    for prefix in [STORES, ENDS] {
        let start = SlotName::prefix(prefix.as_bytes()).into_vec();
        let slots = store.dag().slots_from(&start);
        for (name, heads) in slots.take_while(|(name, _)| name.starts_with(&start)) {
            bytes.extend_from_slice(&name);
            for head in heads.iter() {
                bytes.extend(head.place.author.0.to_le_bytes());
                bytes.extend(head.place.seq.to_le_bytes());
                bytes.extend(head.op.to_le_bytes());
            }
        }
    }
    Hash::of(&bytes)
}

/// Writes a store's declaration to the main store.
pub(super) async fn declare(node: &Node, declared: &Declared) -> Result<(), NodeError> {
    let Declared { founding, name, by, made_ms, only_for, archived } = declared;
    let name = name.split('~').next().unwrap_or_default().to_owned();
    let written: EncodedDeclaration =
        (FORMAT_VERSION, *founding, name, *by, *made_ms, only_for.clone(), *archived);
    let bytes = postcard::to_allocvec(&written).expect("serializing to a Vec cannot fail");
    node.put(format!("{STORES}{}", founding.store()).as_bytes(), &bytes).await.map(drop)
}

/// Returns the recorded ends of removed members' chains, by store and member.
pub(super) async fn ends(node: &Node) -> Result<BTreeMap<(String, NodeId), u64>, NodeError> {
    let (snapshot, keys) = (node.snapshot_at_once().await?, keys(ENDS));
    let (mut ends, mut last) = (BTreeMap::new(), None::<Vec<u8>>);
    loop {
        let page = snapshot.page(&keys, last.as_deref()).await?;
        let Some(item) = page.last() else { return Ok(ends) };
        last = Some(item.key.clone());
        for item in page {
            let text = std::str::from_utf8(&item.key[ENDS.len()..]).unwrap_or_default();
            let Some((store, member)) = text.split_once('/') else { continue };
            let Some(member) = node_id(member) else { continue };
            let heights = snapshot.heads(&item.key).await?;
            let heights = heights.iter().filter_map(|head| match &head.change {
                VersionChange::Put(height) => std::str::from_utf8(height).ok()?.parse().ok(),
                _ => None,
            });
            ends.extend(heights.min().map(|height: u64| ((store.to_owned(), member), height)));
        }
    }
}

/// Records the sequence number at which the chain of the removed `member` ends in `store`.
pub(super) async fn end(
    node: &Node,
    store: &Hash,
    member: NodeId,
    height: u64,
) -> Result<(), NodeError> {
    let key = format!("{ENDS}{store}/{member}");
    node.put(key.as_bytes(), height.to_string().as_bytes()).await.map(drop)
}

fn keys(prefix: &str) -> Keys {
    Keys { prefix: prefix.as_bytes().to_vec(), ..Keys::default() }
}

fn read(bytes: &[u8]) -> Option<Declared> {
    let (form, founding, name, by, made_ms, only_for, archived): EncodedDeclaration =
        postcard::from_bytes(bytes).ok()?;
    let declared = Declared { founding, name, by, made_ms, only_for, archived };
    (form == FORMAT_VERSION && is_name(&declared.name)).then_some(declared)
}

fn node_id(hex: &str) -> Option<NodeId> {
    let digits = Some(hex).filter(|hex| hex.len() == 64 && hex.is_ascii())?;
    let mut id = [0; 32];
    for (at, byte) in id.iter_mut().enumerate() {
        *byte = u8::from_str_radix(&digits[2 * at..2 * at + 2], 16).ok()?;
    }
    Some(NodeId(id))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_store_name_is_a_portable_file_name() {
        for good in ["a", "orders", "2026-12", "a.b_c-d"] {
            assert!(is_name(good), "{good}");
        }
        let long = "x".repeat(MAX_NAME_BYTES + 1);
        for bad in ["", "main", ".a", "-a", "a/b", "..", "A", "a~b", "é", "a b", &long] {
            assert!(!is_name(bad), "{bad}");
        }
    }
}
