//! The declarations of secondary stores, which are kept in the mesh's main store.
//!
//! ```text
//! .quorate/stores/STORE        a declaration
//! .quorate/ends/STORE/NODE     the end of a removed member's chain in that store; the lowest value wins
//! .quorate/ends/since/KEY      the time after which a revoked key's entries are discarded in every store
//! ```
//!
//! A declaration is keyed by the store's ID. Two stores created with the same name on opposite
//! sides of a network partition are therefore distinct, and the older one keeps the name.

use std::collections::BTreeMap;

use quorate_machine::NodeId;
use quorate_machine::sorted::SortedMap;
use quorate_node::secondary::declaration::assign_names;
pub use quorate_node::secondary::declaration::{Declared, MAX_NAME_BYTES, is_name};
use quorate_node::secondary::members::chain_end;
use quorate_store::dag::SlotName;
use quorate_store::hash::Hash;
use quorate_store::store::Store;
use tracing::warn;

use crate::node::read::ENDS;
use crate::node::read::{Keys, Value, VersionChange};
use crate::node::{Node, NodeError};

/// Maximum number of stores in a mesh.
pub const MAX_STORES: usize = 1_000;

const STORES: &str = ".quorate/stores/";

/// The recorded ends of removed members' chains, by store ID and member.
pub(super) type Ends = SortedMap<String, BTreeMap<NodeId, u64>>;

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
            let Some(mut declared) = Declared::decode(bytes) else {
                warn!(key = %String::from_utf8_lossy(&item.key), "cannot decode a store declaration");
                continue;
            };
            if item.conflict {
                // With concurrent changes, the store is archived if any of them archived it.
                let heads = snapshot.heads(&item.key).await?;
                let mut heads = heads.iter().filter_map(|head| match &head.change {
                    VersionChange::Put(bytes) => Declared::decode(bytes),
                    _ => None,
                });
                declared.archived = heads.any(|head| head.archived);
            }
            all.push(declared);
        }
    }
    assign_names(&mut all);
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
    let key = format!("{STORES}{}", declared.founding.store());
    node.put(key.as_bytes(), &declared.encode()).await.map(drop)
}

/// Returns the recorded ends of removed members' chains, by store and member.
pub(super) async fn ends(node: &Node) -> Result<Ends, NodeError> {
    let (snapshot, keys) = (node.snapshot_at_once().await?, keys(ENDS));
    let (mut ends, mut last) = (Ends::new(), None::<Vec<u8>>);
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
                VersionChange::Put(height) => Some(&height[..]),
                _ => None,
            });
            let end = chain_end(heights).map(|height| (member, height));
            ends.entry(store.to_owned()).or_default().extend(end);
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

fn node_id(hex: &str) -> Option<NodeId> {
    let id = data_encoding::HEXLOWER_PERMISSIVE.decode(hex.as_bytes()).ok()?.try_into().ok()?;
    Some(NodeId(id))
}
