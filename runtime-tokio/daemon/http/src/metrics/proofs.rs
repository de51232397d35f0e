//! The metrics of Merkle trees. Only a store that has a tree has these series.

use quorate_control::stores::{Store, visit_all};

use crate::ApiState;
use quorate_control::exposition::Exposition;

pub(super) async fn export(out: &mut Exposition, state: &ApiState) {
    let status =
        |store: Store| std::future::ready(Ok(state.handles.provers.status(&store.handles.data)));
    let stores = visit_all(&state.handles, status).await.unwrap_or_default();
    let trees: Vec<_> =
        stores.into_iter().filter_map(|(name, it)| Some((name, it.ok()??))).collect();
    if trees.is_empty() {
        return;
    }
    out.gauge("quorate_proof_tree_keys", "Keys in the store's Merkle tree when it was last used");
    out.each("store", &trees, |tree| tree.root.keys);
    out.gauge("quorate_proof_tree_bytes", "Memory used by the store's Merkle tree");
    out.each("store", &trees, |tree| tree.memory_bytes);
    let help = "Published signatures that matched the store's Merkle root when it was last used";
    out.gauge("quorate_proof_published_signatures", help);
    out.each("store", &trees, |tree| tree.published);
}
