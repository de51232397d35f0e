//! The declaration of a secondary store, which is kept in the mesh's main store.

use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use quorate_machine::NodeId;
use quorate_machine::sorted::SortedSet;
use quorate_store::store::Founding;

/// Maximum length of a store name, in bytes.
pub const MAX_NAME_BYTES: usize = 48;
/// The format version of a declaration. Declarations with a later version are skipped.
const FORMAT_VERSION: u8 = 1;

/// The encoded form of a declaration.
type Encoded = (u8, Founding, String, NodeId, u64, Option<BTreeSet<NodeId>>, bool);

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

    /// Encodes the declaration, without the suffix that [`assign_names`] may have added.
    ///
    /// # Panics
    ///
    /// Never: serializing to memory cannot fail.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let Declared { founding, name, by, made_ms, only_for, archived } = self.clone();
        let name = name.split('~').next().unwrap_or_default().to_string();
        let encoded: Encoded = (FORMAT_VERSION, founding, name, by, made_ms, only_for, archived);
        postcard::to_vec(&encoded).expect("serializing to a Vec cannot fail")
    }

    /// Decodes a declaration. Returns `None` if it is malformed or from a later version.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<Declared> {
        let (version, founding, name, by, made_ms, only_for, archived): Encoded =
            postcard::from_bytes(bytes).ok()?;
        let declared = Declared { founding, name, by, made_ms, only_for, archived };
        (version == FORMAT_VERSION && is_name(&declared.name)).then_some(declared)
    }
}

/// Returns whether `name` is a valid store name, which is safe as a file name on any system and in
/// a URL.
#[must_use]
pub fn is_name(name: &str) -> bool {
    let fits = |at: usize, byte: u8| {
        byte.is_ascii_lowercase() || byte.is_ascii_digit() || (at > 0 && b"-_.".contains(&byte))
    };
    !name.is_empty()
        && name.len() <= MAX_NAME_BYTES
        && name != "main"
        && name.bytes().enumerate().all(|(at, byte)| fits(at, byte))
}

/// Gives each store a distinct name, and sorts by it. If several have the same name, the oldest one
/// that is not archived keeps it, and the others get a prefix of their ID appended.
pub fn assign_names(all: &mut [Declared]) {
    all.sort_by_key(|store| (store.archived, store.made_ms, store.founding.store()));
    let mut taken = SortedSet::new();
    for store in all.iter_mut() {
        if store.archived || !taken.insert(store.name.clone()) {
            let id = store.founding.store().to_string();
            let what = if store.archived { "archived-" } else { "" };
            store.name = format!("{}~{what}{}", store.name, &id[..8]);
        }
    }
    all.sort_by(|one, other| one.name.cmp(&other.name));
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
