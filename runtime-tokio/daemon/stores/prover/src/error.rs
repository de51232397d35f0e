//! The reasons for which a node makes no root or proof.

use quorate_proof::MAX_PROOF_BYTES;
use quorate_runtime_tokio::node::NodeError;

/// Why a root or a proof was not made.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ProverError {
    /// The store could not be read.
    #[error(transparent)]
    Node(Box<NodeError>),
    /// The query is reserved or too long.
    #[error(transparent)]
    Query(quorate_proof::Error),
    /// The node has not received its store.
    #[error("this node has not received its store yet: try again once it has synced")]
    NoStore,
    /// The node has entries that it cannot read, so it would prove existing keys absent.
    #[error(
        "this node has not decrypted or received all of the store's entries, so it cannot prove \
         the store's state: try again after `quorate sync`, or ask a member that has all of the \
         encryption keys"
    )]
    Incomplete,
    /// The trees of this node would exceed their memory limit.
    #[error(
        "the Merkle trees of this node would exceed their memory limit of {} MB: ask a node with \
         more memory, or move the keys that need proofs to a smaller store",
        .limit_bytes / 1_000_000
    )]
    MemoryLimit {
        /// The limit for all trees of the node.
        limit_bytes: u64,
    },
    /// The proof would exceed [`MAX_PROOF_BYTES`].
    #[error(
        "the proof would exceed {} MiB: prove a longer prefix, or split the set",
        MAX_PROOF_BYTES >> 20
    )]
    TooLarge,
    /// The tree was found to be wrong, or the task that updates it ended.
    #[error("the Merkle tree failed and was discarded: try again, and report this if it recurs")]
    Internal,
}

impl From<NodeError> for ProverError {
    fn from(error: NodeError) -> ProverError {
        ProverError::Node(Box::new(error))
    }
}

impl ProverError {
    /// Returns whether the store was pruned during a read, so that a new snapshot may succeed.
    pub(crate) fn is_pruned(&self) -> bool {
        matches!(self, ProverError::Node(error) if matches!(**error, NodeError::Forgotten))
    }
}
