//! The signed roots that members publish in the store, so that other nodes can serve them.
//!
//! ```text
//! .quorate/roots/NODE     the node's latest published root, in text form
//! ```

use std::cmp::Reverse;
use std::collections::BTreeSet;

use quorate_machine::NodeId;
use quorate_proof::{MAX_SIGNATURES, Root, RootSignature, SignedRoot, text};
use quorate_runtime_tokio::node::read::{Keys, Snapshot};
use quorate_runtime_tokio::node::values::{Row, RowValue};

use crate::error::ProverError;

pub(crate) const PREFIX: &str = ".quorate/roots/";
/// Maximum number of published roots that are read.
const MAX_PUBLISHED: usize = 4_096;

/// Returns the key under which `node` publishes its signed root.
#[must_use]
pub fn published_key(node: NodeId) -> String {
    format!("{PREFIX}{node}")
}

/// Puts `signature` first, in place of any other by the same signer.
pub fn add_signature(root: &mut SignedRoot, signature: RootSignature) {
    root.signatures.retain(|other| other.signer != signature.signer);
    root.signatures.insert(0, signature);
    root.signatures.truncate(MAX_SIGNATURES);
}

/// Reads the published roots, without verifying them.
pub(crate) async fn read(snapshot: &Snapshot) -> Result<Vec<(Root, RootSignature)>, ProverError> {
    let parse = |row: Row<'_>| {
        let RowValue::Register(bytes) = row.value else { return None };
        let signed = SignedRoot::decode(&text::decode(str::from_utf8(bytes).ok()?).ok()?).ok()?;
        Some((signed.root, *signed.signatures.first()?))
    };
    let mut pages = snapshot.pages(Keys { prefix: PREFIX.into(), ..Keys::default() });
    let mut published = Vec::new();
    while published.len() < MAX_PUBLISHED {
        let rows = pages.next_rows().await?;
        if rows.is_empty() {
            break;
        }
        published.extend(rows.iter().filter_map(parse).take(MAX_PUBLISHED - published.len()));
    }
    Ok(published)
}

/// Returns the newest valid signatures on `root`. One invalid signature would make verifiers refuse
/// every proof, and any member can write these keys.
pub(crate) fn matching(published: &[(Root, RootSignature)], root: &Root) -> Vec<RootSignature> {
    let mut signatures: Vec<_> =
        published.iter().filter(|it| it.0 == *root).map(|it| it.1).collect();
    signatures.sort_by_key(|signature| Reverse(signature.time_ms));
    let mut seen = BTreeSet::new();
    let valid = signatures.into_iter().filter(|it| it.is_valid_for(root) && seen.insert(it.signer));
    valid.take(MAX_SIGNATURES).collect()
}

#[cfg(test)]
mod tests {
    use quorate_store::identity::Identity;

    use super::*;

    #[test]
    fn outdated_forged_and_repeated_signatures_are_not_attached() {
        let root = Root { store: [1; 32], hash: [2; 32], keys: 3 };
        let old = Root { keys: 2, ..root };
        let sign = |seed, root: Root, time_ms| {
            let identity = Identity::from_seed([seed; 32]);
            root.sign(identity.id().0, time_ms, |message| identity.sign(message).to_bytes())
        };
        let (good, forged) = (sign(1, root, 5), RootSignature { time_ms: 9, ..sign(1, root, 5) });
        let published =
            [(old, sign(2, old, 5)), (root, forged), (root, sign(1, root, 4)), (root, good)];
        assert_eq!(matching(&published, &root), [good]);
    }
}
