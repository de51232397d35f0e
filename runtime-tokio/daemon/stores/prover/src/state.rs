//! One store's tree, and the snapshot that it describes. Hashing runs on blocking threads.

use std::sync::Arc;

use quorate_proof::tree::Tree;
use quorate_proof::{Root, RootSignature, SignedRoot};
use quorate_runtime_tokio::node::diff::VersionedSnapshot;
use quorate_runtime_tokio::node::read::Keys;
use quorate_runtime_tokio::node::values::Rows;

use crate::budget::{Budget, Reservation};
use crate::error::ProverError;
use crate::items::{provable, value_hash};
use crate::published;

/// Maximum memory for the list of changed keys. Beyond that the tree is rebuilt.
const MAX_CHANGED_BYTES: usize = 64 << 20;
/// A list this long is used however small the tree is.
const MIN_CHANGED_BYTES: usize = 64 << 10;
/// Number of changed keys whose values are read at once. An inline value has up to 256 KiB.
const BATCH_KEYS: usize = 1_024;

#[derive(Debug)]
pub(crate) struct State {
    pub(crate) snapshot: Arc<VersionedSnapshot>,
    pub(crate) tree: Tree,
    /// The tree's root, with the published signatures that match it.
    pub(crate) root: SignedRoot,
    published: Vec<(Root, RootSignature)>,
    reservation: Reservation,
}

pub(crate) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, ProverError> {
    tokio::task::spawn_blocking(work).await.map_err(|_| ProverError::Internal)
}

impl State {
    /// Returns the state of `snapshot`, derived from `previous` if that is possible.
    pub(crate) async fn advance(
        previous: Option<State>,
        snapshot: VersionedSnapshot,
        budget: &Budget,
    ) -> Result<State, ProverError> {
        let snapshot = Arc::new(snapshot);
        let current = Arc::clone(&snapshot);
        // An unusable tree is freed here, before its replacement is built.
        let changes = blocking(move || {
            let previous = previous?;
            // Once most keys have changed, a scan in key order costs less than a lookup for each.
            let tree_bytes = usize::try_from(previous.tree.memory_bytes()).unwrap_or(usize::MAX);
            let limit = tree_bytes.clamp(MIN_CHANGED_BYTES, MAX_CHANGED_BYTES);
            let keys = current.keys_changed_since(&previous.snapshot, limit)?;
            Some((State { snapshot: current, ..previous }, keys))
        });
        let mut state = match changes.await? {
            Some((state, keys)) => state.update(keys).await?,
            None => State::build(snapshot, budget.reserve()).await?,
        };
        blocking(move || {
            let (hash, keys) = (state.tree.hash(), state.tree.keys());
            let root = Root { store: state.snapshot.store.0, hash, keys };
            let signatures = published::matching(&state.published, &root);
            State { root: SignedRoot { root, signatures }, ..state }
        })
        .await
    }

    async fn build(
        snapshot: Arc<VersionedSnapshot>,
        reservation: Reservation,
    ) -> Result<State, ProverError> {
        let mut pages = snapshot.snapshot.pages(Keys::default());
        let published = published::read(&snapshot.snapshot).await?;
        let root = Root { store: snapshot.store.0, hash: [0; 32], keys: 0 };
        let root = SignedRoot { root, signatures: Vec::new() };
        let mut state = State { snapshot, tree: Tree::default(), root, published, reservation };
        loop {
            let rows = pages.next_rows().await?;
            if rows.is_empty() {
                return Ok(state);
            }
            state = blocking(move || {
                state.apply(&[], &rows)?;
                // Rows are sorted, so few nodes are hashed twice, and hashing frees spare capacity.
                state.tree.hash();
                Ok::<_, ProverError>(state)
            })
            .await??;
        }
    }

    async fn update(mut self, keys: Vec<Vec<u8>>) -> Result<State, ProverError> {
        if keys.iter().any(|key| key.starts_with(published::PREFIX.as_bytes())) {
            self.published = published::read(&self.snapshot.snapshot).await?;
        }
        let mut keys = keys.into_iter();
        loop {
            let batch: Vec<_> = keys.by_ref().take(BATCH_KEYS).collect();
            if batch.is_empty() {
                return Ok(self);
            }
            let rows = self.snapshot.snapshot.rows_at(&batch).await?;
            self = blocking(move || self.apply(&batch, &rows).map(|()| self)).await??;
        }
    }

    /// Inserts `rows`, and removes those of the `changed` keys that have no row.
    fn apply(&mut self, changed: &[Vec<u8>], rows: &Rows) -> Result<(), ProverError> {
        let mut present = rows.iter().peekable();
        for key in changed {
            if present.next_if(|row| row.key == &key[..]).is_none() {
                self.tree.remove(key);
            }
        }
        for row in provable(rows) {
            self.tree.insert(row.key, &value_hash(row.value));
        }
        self.reservation.resize(self.tree.memory_bytes())
    }
}
